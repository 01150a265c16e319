// Checks the types of typical React code. Compiled, but never run.
import { PresenceProvider, useActivity, useCount, useGroupCounts, useMembers, useMessage, usePresence, useRoom, useRooms, useStatuses, useTyping } from "presence-actors/react"

export const App = ({ token }: { token?: string }) => (
  <PresenceProvider url="wss://one.example" token={token ?? (() => fetch("/token"))} activity>
    <Page />
    {/* @ts-expect-error a provider needs a token, or null */}
    <PresenceProvider url="wss://one.example" />
  </PresenceProvider>
)

function Page() {
  const { users, view, patch, send, error } = useRoom("doc-7", { meta: { section: 1 } })
  const { statuses } = useStatuses(["bob", "carol"], { permit: () => fetch("/permit") })
  const { typists, keystroke, stop } = useTyping("doc-7")
  const { client } = usePresence()
  useMessage("doc-7", "cursor", ({ user, payload }) => console.log(user, payload))
  // @ts-expect-error a snapshot is read-only
  users.delete("bob")
  // @ts-expect-error a meta is JSON
  useRoom("doc-7", { meta: { when: new Date() } })
  return (
    <main onPointerMove={({ clientX }) => send("cursor", clientX, { throttleMs: 50 })}>
      {error?.code} {view.quality} {users.get("bob")?.[0].device} {statuses.get("bob")?.certain}
      <input onInput={keystroke} onBlur={stop} onFocus={() => patch({ section: 2 })} />
      <button onClick={() => client?.setIntent({ status: "dnd" })}>{typists.join()}</button>
    </main>
  )
}

interface Cursor {
  x: number
}

export function Typed({ id, cursor }: { id?: string; cursor: Cursor }) {
  useRoom(null, { meta: cursor }).send("cursor", cursor)
  useRoom(id, { meta: { one: 1 } }).patch({ other: 2 })
  useStatuses([id])
  useGroupCounts(id, { permit: "text" }).counts?.present.toFixed()
  useMembers(id, { start: 50 }).members.map(({ user, key = user, status }) => key + status)
  useCount(id, { meta: cursor }).count?.users.toFixed()
  // @ts-expect-error a count has no users
  void useCount(id).users
  useActivity("pointing", !!id && cursor)
  // @ts-expect-error an activity is an object
  useActivity("game", "chess")
  useMessage<Cursor>(id, "cursor", ({ payload }) => payload?.x.toFixed())
  // @ts-expect-error a typed room checks its fields
  useRoom<Cursor>(id, { meta: { x: "1" } })
  // @ts-expect-error an id is a string
  useStatuses([42])
  useRooms<Cursor>([id, "doc-8"], { permit: "text" }).rooms.get("doc-8")?.users.get("bob")?.[0].meta.x.toFixed()
  // @ts-expect-error these rooms are only watched
  useRooms([id], { meta: cursor })
  return useRoom<Cursor>(id, { meta: cursor }).users.get("bob")?.[0].meta.x.toFixed()
}

// Checks the types of typical application code. Compiled, but never run.
import { connect, LoggedOut, PresenceError, type Entry, type Meta, type Status } from "presence-actors"

const client = connect(["wss://one.example", "wss://two.example"], {
  token: async () => "a token",
  device: "web",
})
const room = client.join("lobby", { mood: "curious", lines: [1, 2] })
const stop: () => void = room.onJoin(({ user, entry }) => console.log(user, entry.meta.mood))
room.onUpdate(({ entry, previous }) => console.log(entry.status, previous.status))
room.onLeave(({ user, reason }) => console.log(user, reason === "timeout"))
room.onSync((synced) => synced.who().forEach((entries: Entry[], user: string) => console.log(user, entries)))
room.onView(({ quality }) => console.log(quality))
stop()

await room.ready
await room.patch({ mood: null })
await room.set({ mood: "calm" }).catch((error: PresenceError) => console.log(error.code))
await client.setStatus("away")
await client.setIntent({ status: "invisible", until: Date.now() + 60_000 })

const part = client.observe("hall", { start: "b", end: "d" })
const end: string | undefined = part.keys?.end
client.observe("hall", { start: "d" }).onJoin(({ user }) => console.log(user, end))

const watch = client.watch(["bob", "carol"])
const bob: Status | undefined = watch.statuses.get("bob")
watch.onStatus(({ user, status, certain }) => console.log(user, status.status, certain, bob?.certain))
client.join("team", {}, { permit: async () => "a permit", start: "b" })
await client.watch("dave", { permit: "a permit" }).add(["erin"], { permit: () => "another" })
client.onRefused(({ target, action }) => console.log(target, action === "join"))
client.onLink((event) => {
  if (event.state === "lost") console.log(event.retryMs)
})

// @ts-expect-error a status is one of three words
client.setStatus("busy")
// @ts-expect-error the bounds of a range are strings
client.observe("hall", { from: "b" })
// @ts-expect-error a meta is JSON
room.set({ when: new Date() })
// @ts-expect-error there is no client without a token
connect("wss://one.example", {})
client.close()

room.onMessage("cursor", ({ user, payload }) => console.log(user?.length, payload))
const accepted: boolean = await room.send("cursor", { x: 1 }, { throttleMs: 50, echo: true })
document.body.oninput = room.typing.keystroke
room.typing.onChange((users) => console.log(users.join(), accepted))
client.join("stadium", {}, { counts: true }).close()
client.group("all", { window: { size: 50 } }).onChange(({ counts, members, start }) => console.log(counts?.total, members[start]?.key))
// @ts-expect-error a window has a size
client.group("all").move({ start: 50 })
client.count("stadium", { permit: "a permit" }).onCount(({ users }) => console.log(users + 1))
connect("wss://one.example", { token: "a token", activity: true }).noteActivity()
// @ts-expect-error a payload is JSON
room.send("cursor", new Date())

watch.remove(["carol"])
connect("wss://one.example", { token: () => fetch("/token"), lifecycle: false })
connect("wss://one.example", { token: () => Promise.reject(new LoggedOut()) })

interface Seat {
  row: number
  place?: { x: number; y: number }
  tags: readonly string[]
}
declare const seat: Seat
client.join("hall", seat).patch({ other: 1 })
await Promise.all([room.set(seat), room.patch(seat), room.send("seat", seat), room.send("seats", { all: [seat] })])
const typed = client.join<Seat>("hall", seat, { permit: "a permit", retry: true })
typed.onJoin(({ entry }) => entry.meta.row.toFixed())
typed.onMessage<Seat>("seat", ({ payload, ref }) => console.log(payload?.row.toFixed(), ref?.length))
typed.patch({ place: { x: 1 }, tags: null })
// @ts-expect-error a typed room checks its fields
typed.patch({ row: "one" })
// @ts-expect-error a typed room needs its fields
typed.set({ row: 1 })
// @ts-expect-error a meta is an object
room.set("calm")
export const wrapper = <T extends Meta>(meta: T) => [client.join("hall", meta), room.patch(meta), room.send("a", meta)]

client.onIntent(({ status, text }) => console.log(status === "invisible", text.length))
await client.updateIntent({ text: client.intent?.emoji })

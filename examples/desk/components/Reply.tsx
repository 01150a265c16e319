import { useRoom } from "presence-actors/react"
import { useEffect, useState } from "react"

import type { Ticket } from "@/lib/desk"

import { type DeskState, request } from "./hooks"
import { timeOf } from "./Tickets"

interface Props extends DeskState {
  ticket: Ticket
  isReady: boolean
  /** What she has typed and not saved. */
  typed?: string
  keep: (id: string, text?: string) => void
}

export function Reply({ me, desk, load, change, isBusy, ticket: { id, draft = "" }, isReady, typed, keep }: Props) {
  const { users, view } = useRoom(`ticket:${id}`)
  const holder = desk.locks[id]?.agent
  const release = desk.releases.findLast((one) => one.ticket === id)
  const why = release?.reason === "kicked" ? "signed off" : release?.reason // "End shift" is a kick.

  // Looking takes no lock. She asks for it once she types, and until somebody has it.
  const needsLock = typed !== undefined && !holder && users.has(me)
  const [isAsking, setAsking] = useState(false)
  const [hasFailed, setFailed] = useState(false)
  useEffect(() => {
    if (!needsLock || isAsking) return
    const timer = setTimeout(async () => {
      setAsking(true)
      setFailed(await request("POST", `lock?as=${me}&id=${id}`).then(() => false, () => true))
      await load()
      setAsking(false)
    }, hasFailed ? 2000 : 0)
    return () => clearTimeout(timer)
  }, [me, id, load, needsLock, isAsking, hasFailed])

  function lock() {
    if (holder === me) return "Locked for you"
    if (holder) return <>Locked for <b>{holder}</b>{view.quality === "complete" && !users.has(holder) && ", who has left it. It unlocks shortly"}</>
    if (typed === undefined) return "Not locked. Type to lock it"
    return hasFailed ? "Not locked yet. Asking again…" : "Not locked yet"
  }
  return (
    <div className="reply">
      <textarea
        aria-label="Draft"
        rows={3}
        value={typed ?? draft}
        readOnly={!isReady || (!!holder && holder !== me)}
        onChange={({ target }) => keep(id, target.value)}
      />
      <span data-lock>
        {lock()}
        {release && <small><b>{release.agent}</b> had it until {timeOf(release.at)}{why && ` (${why})`}</small>}
      </span>
      {typed !== undefined && <button name="discard" disabled={isBusy} onClick={() => keep(id, undefined)}>Discard</button>}
      {typed === undefined && holder === me && <button name="unlock" disabled={isBusy} onClick={() => change("DELETE", "lock", id)}>Unlock</button>}
      <button name="save" disabled={isBusy || typed === undefined || holder !== me} onClick={() => change("POST", "draft", id, typed)}>
        Save draft
      </button>
      <small data-saved>{typed === undefined ? draft && "Saved" : `Not saved.${draft && ` The saved draft is: ${draft}`}`}</small>
    </div>
  )
}

"use client"

import { useSearchParams } from "next/navigation"
import { PresenceProvider, useMessage, usePresence, useRoom } from "presence-actors/react"
import { useCallback, useEffect, useRef, useState } from "react"

import type { Desk } from "@/lib/desk"

import { Team } from "./People"
import { OpenTicket, TicketList } from "./Tickets"

export function Shift({ me, gateways, initial }: { me: string; gateways: string[]; initial: Desk }) {
  const [isOver, setOver] = useState(false)
  if (isOver) {
    return (
      <main className="notice">
        <h1>Your shift is over</h1>
        <p>Your tickets go to the colleagues who are at work, or back to the queue.</p>
        <button onClick={() => setOver(false)}>Start another</button>
      </main>
    )
  }
  // Unmounting the provider signs off at once. A closed tab first gets the grace period.
  return (
    <PresenceProvider url={gateways} token={() => fetch(`/api/token?as=${me}`, { method: "POST" })}>
      <Workplace me={me} initial={initial} onEnd={() => setOver(true)} />
    </PresenceProvider>
  )
}

/** The desk's data, loaded again whenever the backend says that it has changed. */
function useDesk(me: string, initial: Desk) {
  const [desk, setDesk] = useState(initial)
  const loads = useRef(0)
  // Not `router.refresh`: while the app is down, that would replace the page with the browser's error.
  const load = useCallback(async () => {
    const number = ++loads.current
    const loaded = await fetch(`/api/desk?as=${me}`).then((answer) => answer.json()).catch(() => undefined)
    if (loaded && number === loads.current) setDesk(loaded)
  }, [me])
  useMessage("desk", "changed", load)

  // The page misses that message while it is cut off, so it also loads afterwards.
  const { connected } = usePresence()
  const { quality } = useRoom("desk").view
  useEffect(() => void load(), [connected, quality, load])
  return { desk, quality, load }
}

function Workplace({ me, initial, onEnd }: { me: string; initial: Desk; onEnd: () => void }) {
  const { desk, quality, load } = useDesk(me, initial)
  const { error, connectionError } = usePresence()
  // The address names the open ticket, so that a reload returns to its room.
  const openId = useSearchParams().get("ticket")
  const open = (id: string) => history.replaceState(null, "", `?as=${me}&ticket=${id}`)
  const [refusal, setRefusal] = useState("")

  /** Return the text of the answer, or show why there is none. */
  async function ask(route: string, id: string, body?: string) {
    const answer = await fetch(`/api/${route}?as=${me}&id=${id}`, { method: "POST", body }).catch(() => undefined)
    const text = await answer?.text()
    setRefusal(answer?.ok ? "" : text || "The desk does not answer. Try again.")
    await load()
    return answer?.ok ? text : undefined
  }
  const take = (id = "") => ask("take", id).then((taken) => taken && open(taken))
  const ticket = desk.tickets.find(({ id }) => id === openId)

  const trouble = error?.message ?? (connectionError && "Reconnecting…") ??
    (quality === "partial" && "A server is out of contact. No ticket moves or unlocks until it is certain who has left.")
  return (
    <div className="desk">
      <header>
        <h1>Support desk</h1>
        <button name="next" className="primary" onClick={() => take()}>Take next ticket</button>
        <button name="end" onClick={onEnd}>End shift</button>
      </header>
      {trouble && <p role="status">{trouble}</p>}
      {refusal && <p role="alert">{refusal} <button onClick={() => setRefusal("")}>Close</button></p>}
      <TicketList me={me} desk={desk} openId={openId} onOpen={open} />
      {ticket
        ? <OpenTicket me={me} desk={desk} ticket={ticket} onTake={take} onSave={(draft) => ask("draft", ticket.id, draft)} />
        : <main><p className="hint">Open a ticket, or take the next one.</p></main>}
      <Team me={me} desk={desk} />
    </div>
  )
}

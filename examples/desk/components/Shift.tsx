"use client"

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
  const [openId, setOpenId] = useState(initial.tickets.find(({ agent }) => agent === me)?.id)
  const [refusal, setRefusal] = useState("")

  async function take(id = "") {
    const answer = await fetch(`/api/take?as=${me}&id=${id}`, { method: "POST" }).catch(() => undefined)
    const text = (await answer?.text()) || "The desk does not answer. Try again."
    setRefusal(answer?.ok ? "" : text)
    if (answer?.ok) setOpenId(text)
    await load()
  }

  const trouble = error?.message ?? (connectionError && "Reconnecting…") ??
    (quality === "partial" && "A server is out of contact. No ticket moves until it is certain who has left.")
  return (
    <div className="desk">
      <header>
        <h1>Support desk</h1>
        <button name="next" className="primary" onClick={() => take()}>Take next ticket</button>
        <button name="end" onClick={onEnd}>End shift</button>
      </header>
      {trouble && <p role="status">{trouble}</p>}
      {refusal && <p role="alert">{refusal} <button onClick={() => setRefusal("")}>Close</button></p>}
      <TicketList me={me} tickets={desk.tickets} openId={openId} onOpen={setOpenId} />
      <OpenTicket ticket={desk.tickets.find(({ id }) => id === openId)} onTake={take} />
      <Team me={me} desk={desk} />
    </div>
  )
}

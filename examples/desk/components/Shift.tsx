"use client"

import { useSearchParams } from "next/navigation"
import { PresenceProvider, useMessage, usePresence, useRoom } from "presence-actors/react"
import { type MouseEvent, useEffect } from "react"

import type { DeskView } from "@/lib/desk"

import { type DeskState, NO_ANSWER, useDesk, useUnsaved } from "./hooks"
import { Team } from "./People"
import { Reply } from "./Reply"
import { OpenTicket, TicketList } from "./Tickets"

/** After a quick answer, the second half of a double click would take another ticket, or hit another button. */
const dropSecondClick = (event: MouseEvent) => event.detail > 1 && event.stopPropagation()

export function Shift({ me, gateways, initial }: { me: string; gateways: string[]; initial: DeskView }) {
  const state = useDesk(me, initial)
  if (state.desk.isOver) {
    return (
      <main className="notice" onClickCapture={dropSecondClick}>
        <h1>Your shift is over</h1>
        <p>Your tickets go to the colleagues who are at work, or back to the queue.</p>
        <button name="start" disabled={state.isBusy} onClick={() => state.change("POST", "shift")}>Start another</button>
        {state.failure && <p role="alert">{state.failure}</p>}
      </main>
    )
  }
  // Unmounting the provider signs off at once. A closed tab first gets the grace period.
  return (
    <PresenceProvider url={gateways} token={() => fetch(`/api/token?as=${me}`, { method: "POST" })}>
      <Workplace {...state} />
    </PresenceProvider>
  )
}

function Workplace(state: DeskState) {
  const { me, desk, isStale, load, change, isBusy, failure, dismiss } = state
  const { connected, error, connectionError } = usePresence()
  const { unsaved, keep } = useUnsaved(state)

  // The page misses this message while it is cut off, so it also loads afterwards.
  useMessage("desk", "changed", load)
  const { quality } = useRoom("desk").view
  useEffect(() => void load(), [connected, error, quality, load])

  // The address names the open ticket, so that a reload returns to its room.
  const openId = useSearchParams().get("ticket")
  const ticket = desk.tickets.find(({ id }) => id === openId)
  function open(id: string) {
    history.replaceState(null, "", `?as=${me}&ticket=${id}`)
    scrollTo(0, 0) // On a phone, the ticket is above the list.
  }
  const mayTake = connected && desk.isAtWork && !isBusy
  const take = (id?: string) => change("POST", "take", id).then((taken) => taken && open(taken))

  function trouble() {
    if (error) return <>You are signed off: {error.message} <button onClick={() => location.reload()}>Sign in again</button></>
    if (connectionError) return "Reconnecting…"
    if (isStale) return `${NO_ANSWER} The tickets may be out of date.`
    if (quality === "partial") return "A server is out of contact. No ticket moves or unlocks until it is certain who has left."
  }
  return (
    <div className="desk" onClickCapture={dropSecondClick}>
      <header>
        <h1>Support desk</h1>
        <button name="next" className="primary" disabled={!mayTake} onClick={() => take()}>
          {desk.isAtWork || error ? "Take next ticket" : "Starting your shift…"}
        </button>
        <button name="end" disabled={isBusy} onClick={() => change("DELETE", "shift")}>End shift</button>
      </header>
      <div className="banners">
        {trouble() && <p role="status">{trouble()}</p>}
        {failure && <p role="alert">{failure} <button onClick={dismiss}>Close</button></p>}
      </div>
      <TicketList me={me} desk={desk} unsaved={unsaved} openId={openId} onOpen={open} />
      {ticket
        ? (
          <OpenTicket ticket={ticket} mayTake={mayTake} onTake={take}>
            <Reply key={ticket.id} {...state} ticket={ticket} isReady={!!unsaved} typed={unsaved?.[ticket.id]} keep={keep} />
          </OpenTicket>
        )
        : <main><p className="hint">Open a ticket, or take the next one.</p></main>}
      <Team me={me} desk={desk} />
    </div>
  )
}

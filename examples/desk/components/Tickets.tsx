import { useRoom, useRooms } from "presence-actors/react"
import { useEffect } from "react"

import type { Desk, Ticket } from "@/lib/desk"

import { Viewers } from "./People"

interface ListProps {
  me: string
  desk: Desk
  openId: string | null
  onOpen: (id: string) => void
}

export function TicketList({ me, desk: { tickets, locks }, openId, onOpen }: ListProps) {
  const { rooms } = useRooms(tickets.map(({ id }) => `ticket:${id}`))
  const groups = {
    Yours: tickets.filter(({ agent }) => agent === me),
    Waiting: tickets.filter(({ agent }) => !agent),
    "With colleagues": tickets.filter(({ agent }) => agent && agent !== me),
  }
  return (
    <nav>
      {Object.entries(groups).map(([title, group]) => group.length > 0 && (
        <section key={title} aria-label={title}>
          <h2>{title} · {group.length}</h2>
          {group.map(({ id, subject, agent }) => {
            const room = rooms.get(`ticket:${id}`)
            return (
              <button key={id} data-ticket={id} aria-current={id === openId} onClick={() => onOpen(id)}>
                <span>{subject}<small>#{id}{agent && <> · <b>{agent}</b></>}{locks[id] && " · locked"}</small></span>
                {room && <Viewers {...room} />}
              </button>
            )
          })}
        </section>
      ))}
    </nav>
  )
}

interface OpenProps {
  me: string
  desk: Desk
  ticket: Ticket
  onTake: (id: string) => void
  onSave: (draft: string) => void
}

const timeOf = (ms: number) => `${new Date(ms).toISOString().slice(11, 19)} UTC`

export function OpenTicket({ me, desk, ticket, onTake, onSave }: OpenProps) {
  // With a meta, the hook joins the room, and the others see this agent on the ticket.
  const room = useRoom(`ticket:${ticket.id}`, { meta: {} })
  const [holder, isHere] = [desk.locks[ticket.id]?.agent, room.users.has(me)]
  // Whoever has a free ticket open asks for its lock. A request that fails is repeated with the next load.
  useEffect(() => {
    if (isHere && !holder) fetch(`/api/lock?as=${me}&id=${ticket.id}`, { method: "POST" }).catch(() => {})
  }, [me, ticket, holder, isHere])
  const release = desk.releases.findLast((one) => one.ticket === ticket.id)
  return (
    <main>
      <small>#{ticket.id} · {ticket.agent ? <>With <b>{ticket.agent}</b></> : "Waiting"}</small>
      <h3>{ticket.subject}</h3>
      <blockquote>{ticket.text}</blockquote>
      {!ticket.agent && <button name="take" className="primary" onClick={() => onTake(ticket.id)}>Take this ticket</button>}
      <h2>Reply</h2>
      <form key={`${ticket.id} ${ticket.draft}`} action={(form) => onSave(`${form.get("draft")}`)}>
        <textarea name="draft" aria-label="Draft" rows={3} defaultValue={ticket.draft} disabled={holder !== me} />
        <span data-lock>
          {holder === me ? "Locked for you" : holder ? <>Locked for <b>{holder}</b></> : "Not locked"}
          {release && <small><b>{release.agent}</b> had it until {timeOf(release.at)} ({release.reason ?? "never came"})</small>}
        </span>
        <button name="save" disabled={holder !== me}>Save draft</button>
      </form>
      <h2>Viewing now</h2>
      <Viewers {...room} />
      {ticket.moves.length > 0 && <h2>History</h2>}
      <ol>
        {ticket.moves.map(({ from, to, at }, index) => (
          <li key={index}>
            <span>{from ? <><b>{from}</b> left, so it went to {to ? <b>{to}</b> : "the queue"}</> : <><b>{to}</b> took it</>}</span>
            <time>{timeOf(at)}</time>
          </li>
        ))}
      </ol>
    </main>
  )
}

import { useRoom, useRooms } from "presence-actors/react"

import type { Ticket } from "@/lib/desk"

import { Viewers } from "./People"

interface ListProps {
  me: string
  tickets: Ticket[]
  openId: string | undefined
  onOpen: (id: string) => void
}

export function TicketList({ me, tickets, openId, onOpen }: ListProps) {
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
                <span>{subject}<small>#{id}{agent && <> · <b>{agent}</b></>}</small></span>
                {room && <Viewers {...room} />}
              </button>
            )
          })}
        </section>
      ))}
    </nav>
  )
}

export function OpenTicket({ ticket, onTake }: { ticket: Ticket | undefined; onTake: (id: string) => void }) {
  // With a meta, the hook joins the room, and the others see this agent on the ticket.
  const room = useRoom(ticket && `ticket:${ticket.id}`, { meta: {} })
  if (!ticket) return <main><p className="hint">Open a ticket, or take the next one.</p></main>
  return (
    <main>
      <small>#{ticket.id} · {ticket.agent ? <>With <b>{ticket.agent}</b></> : "Waiting"}</small>
      <h3>{ticket.subject}</h3>
      <blockquote>{ticket.text}</blockquote>
      {!ticket.agent && <button name="take" className="primary" onClick={() => onTake(ticket.id)}>Take this ticket</button>}
      <h2>Viewing now</h2>
      <Viewers {...room} />
      {ticket.moves.length > 0 && <h2>History</h2>}
      <ol>
        {ticket.moves.map(({ from, to, at }, index) => (
          <li key={index}>
            <span>{from ? <><b>{from}</b> left, so it went to {to ? <b>{to}</b> : "the queue"}</> : <><b>{to}</b> took it</>}</span>
            <time>{new Date(at).toISOString().slice(11, 19)} UTC</time>
          </li>
        ))}
      </ol>
    </main>
  )
}

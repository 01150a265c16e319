import { useRoom, useRooms } from "presence-actors/react"
import type { ReactNode } from "react"

import type { Desk, Ticket } from "@/lib/desk"

import { Viewers } from "./People"

interface ListProps {
  me: string
  desk: Desk
  unsaved?: Partial<Record<string, string>>
  openId: string | null
  onOpen: (id: string) => void
}

export function TicketList({ me, desk: { tickets, locks }, unsaved, openId, onOpen }: ListProps) {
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
          {group.map(({ id, subject, agent, moves }) => {
            const from = moves.at(-1)?.from
            const room = rooms.get(`ticket:${id}`)
            return (
              <button key={id} data-ticket={id} aria-current={id === openId} onClick={() => onOpen(id)}>
                <span>
                  {subject}
                  <small>
                    #{id}{agent && <> · <b>{agent}</b></>}{from && <> · from <b>{from}</b></>}
                    {locks[id] && " · locked"}{unsaved?.[id] !== undefined && " · not saved"}
                  </small>
                </span>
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
  ticket: Ticket
  mayTake: boolean
  onTake: (id: string) => void
  children: ReactNode
}

export const timeOf = (ms: number) => `${new Date(ms).toISOString().slice(11, 19)} UTC`

export function OpenTicket({ ticket, mayTake, onTake, children }: OpenProps) {
  // With a meta, the hook joins the room, and the others see this agent on the ticket.
  const room = useRoom(`ticket:${ticket.id}`, { meta: {} })
  return (
    <main>
      <small>#{ticket.id} · {ticket.agent ? <>With <b>{ticket.agent}</b></> : "Waiting"}</small>
      <h3>{ticket.subject}</h3>
      <blockquote>{ticket.text}</blockquote>
      {!ticket.agent && <button name="take" className="primary" disabled={!mayTake} onClick={() => onTake(ticket.id)}>Take this ticket</button>}
      <h2>Reply</h2>
      {children}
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

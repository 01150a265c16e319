// The desk's own data and rules. One JSON file stands in for your database.

import { existsSync, readFileSync, renameSync, writeFileSync } from "node:fs"

import samples from "./samples.json"

export interface Ticket {
  id: string
  subject: string
  text: string
  /** Null while the ticket waits in the queue. */
  agent: string | null
  /** Only the agent who has the ticket's lock may write it. */
  draft?: string
  moves: { from: string | null; to: string | null; at: number }[]
}

export interface Desk {
  tickets: Ticket[]
  /** The newest webhook about each agent. */
  agents: Record<string, { status: string; number: number }>
  /** Those who have ended their shift, and not started another. */
  offDuty: string[]
  /** By ticket. Each lock has an id of its own, which is also that of its trigger. */
  locks: Partial<Record<string, { id: string; agent: string }>>
  /** The answer to "why have I lost my lock?" */
  releases: { ticket: string; agent: string; reason?: string; left_at?: number; at: number }[]
}

const FILE = process.env.DESK_FILE ?? "desk.json"

export function read(): Desk {
  const saved = existsSync(/* turbopackIgnore: true */ FILE) ? readFileSync(/* turbopackIgnore: true */ FILE, "utf8") : "{}"
  const tickets = samples.map((sample) => ({ ...sample, agent: null, moves: [] }))
  return { tickets, agents: {}, offDuty: [], locks: {}, releases: [], ...JSON.parse(saved) }
}

/** Save all of a change or none of it. Nothing here awaits, so no other request comes between. */
export function transaction<T>(change: (desk: Desk) => T): T {
  const desk = read()
  const result = change(desk)
  writeFileSync(`${FILE}.new`, JSON.stringify(desk), { flush: true })
  renameSync(`${FILE}.new`, FILE)
  return result
}

/** An agent who is offline with a mark keeps her tickets, but gets no more. */
export const isAtWork = (desk: Desk, agent: string) => (desk.agents[agent]?.status ?? "offline") !== "offline"

/** What an agent's page shows. */
export function viewOf(agent: string) {
  const desk = read()
  return { ...desk, isAtWork: isAtWork(desk, agent), isOver: desk.offDuty.includes(agent) }
}

export type DeskView = ReturnType<typeof viewOf>

export function assign(ticket: Ticket, to: string | null) {
  ticket.moves.push({ from: ticket.agent, to, at: Date.now() })
  ticket.agent = to
}

/**
 * Give each of an agent's tickets to the colleague who has the fewest, or else back to the queue.
 * If that colleague has left too, his own webhook is still to come, and moves the ticket on.
 */
export function handOver(desk: Desk, leaver: string) {
  const ticketsOf = (agent: string) => desk.tickets.filter((ticket) => ticket.agent === agent)
  const colleagues = Object.keys(desk.agents).filter((agent) => isAtWork(desk, agent))
  for (const ticket of ticketsOf(leaver)) {
    colleagues.sort((one, other) => ticketsOf(one).length - ticketsOf(other).length)
    assign(ticket, colleagues[0] ?? null)
  }
}

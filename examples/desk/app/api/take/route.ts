import { after } from "next/server"

import { assign, isAtWork, transaction } from "@/lib/desk"
import { caller } from "@/lib/login"
import { occupied, presence } from "@/lib/presence"

/** Take the ticket `?id=`, or else the oldest waiting one that nobody is looking at. */
export async function POST(request: Request) {
  const agent = caller(request)
  if (!agent) return new Response("Sign in first.", { status: 401 })
  const wanted = new URL(request.url).searchParams.get("id")
  const open = wanted ? undefined : await occupied()
  const answer = transaction((desk) => {
    // The service reports a leave only after an arrival, so nothing would take this ticket back.
    if (!isAtWork(desk, agent)) return new Response("Your shift has not started yet.", { status: 409 })
    const waiting = desk.tickets.filter(({ agent }) => !agent)
    const ticket = waiting.find(({ id }) => (open ? !open.has(`ticket:${id}`) : id === wanted))
    if (!ticket) return new Response(open ? "No ticket is free." : "That ticket is not waiting.", { status: 409 })
    assign(ticket, agent)
    return new Response(ticket.id)
  })
  // The ticket is hers even if the other pages cannot be told. They load again when they reconnect.
  if (answer.ok) after(() => presence.send("desk", "changed", {}).catch(console.warn))
  return answer
}

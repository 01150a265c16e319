import { after } from "next/server"

import { transaction } from "@/lib/desk"
import { caller } from "@/lib/login"
import { presence } from "@/lib/presence"

/** Save the body as the draft of the ticket `?id=`, if the caller still has its lock. */
export async function POST(request: Request) {
  const agent = caller(request)
  if (!agent) return new Response("Sign in first.", { status: 401 })
  const [wanted, draft] = [new URL(request.url).searchParams.get("id"), await request.text()]
  const answer = transaction((desk) => {
    const ticket = desk.tickets.find(({ id }) => id === wanted)
    if (!ticket || desk.locks[ticket.id]?.agent !== agent) return new Response("That ticket is not locked for you.", { status: 409 })
    ticket.draft = draft
    return new Response()
  })
  if (answer.ok) after(() => presence.send("desk", "changed", {}).catch(console.warn))
  return answer
}

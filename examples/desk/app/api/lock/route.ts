import { after } from "next/server"

import { read } from "@/lib/desk"
import { giveBack, lock } from "@/lib/locks"
import { caller } from "@/lib/login"
import { presence } from "@/lib/presence"

/** Lock the ticket `?id=` for the caller, unless somebody has it. */
export const POST = (request: Request) => changeLock(request, lock)

/** Give its lock back, if the caller has it. */
export const DELETE = (request: Request) => changeLock(request, giveBack)

async function changeLock(request: Request, change: typeof lock) {
  const agent = caller(request)
  if (!agent) return new Response("Sign in first.", { status: 401 })
  const wanted = new URL(request.url).searchParams.get("id")
  const ticket = read().tickets.find(({ id }) => id === wanted)
  if (!ticket) return new Response("There is no such ticket.", { status: 404 })
  await change(ticket.id, agent)
  after(() => presence.send("desk", "changed", {}).catch(console.warn))
  return new Response()
}

import { after } from "next/server"

import { transaction } from "@/lib/desk"
import { caller } from "@/lib/login"
import { presence } from "@/lib/presence"

/** Start the caller's next shift. */
export const POST = (request: Request) => setOver(request, false)

/** End her shift in all tabs and on all devices. */
export const DELETE = (request: Request) => setOver(request, true)

function setOver(request: Request, isOver: boolean) {
  const agent = caller(request)
  if (!agent) return new Response("Sign in first.", { status: 401 })
  // The database comes first, so that a tab which misses the kick gets no new token.
  transaction((desk) => (desk.offDuty = desk.offDuty.filter((one) => one !== agent).concat(isOver ? agent : [])))
  if (isOver) after(() => presence.kick(agent).catch(console.warn))
  return new Response()
}

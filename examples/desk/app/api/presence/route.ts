import { after } from "next/server"

import { unlock } from "@/lib/locks"
import { presence } from "@/lib/presence"
import { onStatus } from "@/lib/statuses"

export async function POST(request: Request) {
  const event = await presence.readWebhook(request).catch((error) => console.warn(error.message))
  if (!event) return new Response("Not signed by the service.", { status: 401 })
  if (event.type === "presence.gone") unlock(event)
  if (event.type === "presence.status") onStatus(event) // only if you mirror statuses
  after(() => presence.send("desk", "changed", {}).catch(console.warn)) // open pages load the tickets again
  return new Response()
}

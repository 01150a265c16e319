import { handOver, transaction } from "@/lib/desk"
import { presence } from "@/lib/presence"

export async function POST(request: Request) {
  const change = await presence.verifyWebhook(request).catch((error) => console.warn(error.message))
  if (!change) return new Response("Not signed by the service.", { status: 401 })
  const { user, status, certain, number } = change
  transaction((desk) => {
    if (number <= (desk.agents[user]?.number ?? 0)) return // repeated, or overtaken
    desk.agents[user] = { status, number }
    if (status === "offline" && certain) handOver(desk, user)
  })
  await presence.send("desk", "changed", {}) // open pages load the tickets again
  return new Response()
}

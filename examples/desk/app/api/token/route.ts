import { prefix } from "presence-actors/server"

import { read } from "@/lib/desk"
import { caller } from "@/lib/login"
import { presence } from "@/lib/presence"

export async function POST(request: Request) {
  const agent = caller(request)
  if (!agent || read().offDuty.includes(agent)) return new Response("Sign in first.", { status: 401 })
  return new Response(await presence.token(agent, { join: [prefix("ticket:")], watch: ["desk"], users: [prefix("")] }))
}

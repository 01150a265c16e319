import { viewOf } from "@/lib/desk"
import { caller } from "@/lib/login"

export function GET(request: Request) {
  const agent = caller(request)
  return agent ? Response.json(viewOf(agent)) : new Response("Sign in first.", { status: 401 })
}

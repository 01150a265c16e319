import { read } from "@/lib/desk"
import { caller } from "@/lib/login"

export function GET(request: Request) {
  return caller(request) ? Response.json(read()) : new Response("Sign in first.", { status: 401 })
}

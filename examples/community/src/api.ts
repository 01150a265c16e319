// The routes of api.py, and the types of what it signs and returns.

import type { Profile } from "presence-actors"

declare module "presence-actors" {
  interface Profile {
    name: string
    avatar: string
    role: "admin" | "mod" | "member"
  }
}

export interface Member extends Profile {
  id: string
}

export interface Post {
  id: string
  room: string
  text: string
}

export interface Community {
  gateway: string
  me: Member & { friends: string[]; rooms: string[]; blocked: string[]; has_push: boolean }
  members: Member[]
  messages: (Post & { author: string; at: number })[]
}

export const GENERAL = "general"

export const user = new URLSearchParams(location.search).get("as") ?? "alice"
const urlOf = (path: string) => `/api/${path}?as=${encodeURIComponent(user)}`

export const token = () => fetch(urlOf("token"))
/** All hooks get this one function, so they share one permit. */
export const permit = () => fetch(urlOf("permit"))

export async function call<Answer>(method: string, path: string, body?: object): Promise<Answer> {
  const request = { method, headers: { "Content-Type": "application/json" }, body: JSON.stringify(body) }
  const response = await fetch(urlOf(path), { ...request, signal: AbortSignal.timeout(15_000) }).catch(() => undefined)
  if (response?.ok) return response.json()
  const { detail } = (await response?.json().catch(() => undefined)) ?? {}
  if (typeof detail === "string") throw new Error(detail)
  throw new Error(response && response.status < 500 ? "The community has refused that." : "The community does not answer.")
}

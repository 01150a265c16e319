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

export interface Community {
  gateway: string
  me: Member & { friends: string[]; has_push: boolean }
  members: Member[]
  messages: { id: string; author: string; text: string; at: number }[]
}

export const ROOM = "general"

const user = new URLSearchParams(location.search).get("as") ?? "alice"
const urlOf = (path: string) => `/api/${path}?as=${encodeURIComponent(user)}`

export const token = () => fetch(urlOf("token"))
/** All hooks get this one function, so they share one permit. */
export const permit = () => fetch(urlOf("permit"))

export async function call<Answer>(method: string, path: string, body?: object): Promise<Answer> {
  const headers = { "Content-Type": "application/json" }
  const response = await fetch(urlOf(path), { method, headers, body: JSON.stringify(body) })
  if (response.ok) return response.json()
  const { detail } = await response.json().catch(() => ({}))
  throw new Error(typeof detail === "string" ? detail : response.statusText)
}

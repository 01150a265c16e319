// Compiled by `npm run types`, and never run: the kit's code must fit its declarations, and these must fit apps.

import type { IncomingMessage } from "node:http"

import * as declared from "presence-actors/server"
import { Backend, exact, prefix, RequestRefused, type StatusChange } from "presence-actors/server"
import { startServer } from "presence-actors/server/testing"

import * as refusing from "../server/in-a-browser.js"
import * as written from "../server/index.js"

type None<T extends never> = T
export const code: typeof declared = written
export const refusal: typeof declared = refusing
export type Undeclared = None<Exclude<keyof typeof written, keyof typeof declared> | Exclude<keyof written.Backend, keyof Backend>>

interface Seat {
  row: number
}

const presence = new Backend(["https://a.example", "https://b.example"], { key: process.env.KEY, webhookKey: Buffer.alloc(32), fetch })

export const inNext = (request: Request) => presence.readWebhook(request)
export const inNode = (request: IncomingMessage, body: Buffer) => presence.readWebhook(request.headers, body)

// An app's tests may write a change of their own.
export const madeUp: StatusChange = { namespace: "n", user: "u", status: "away", previous: "online", number: 1, at: 1, certain: true }

export async function triggers(request: Request, perhaps: string | undefined) {
  await presence.permit("eve", { join: ["table-1"], keep: ["table-1"] })
  await presence.token("eve", { visibleIn: [prefix("table-")] })
  await presence.whenGone("seat", { user: "eve", room: "table-1", afterMs: 30_000 })
  if (await presence.cancelWhenGone("game", { room: "table-1" })) console.log("ended")
  // @ts-expect-error A trigger waits for something.
  await presence.whenGone("seat", { afterMs: 30_000 })
  // @ts-expect-error The user may be missing.
  await presence.whenGone("seat", { user: perhaps })
  const event = await presence.readAnyWebhook(request)
  if (event.type === "presence.back") return (await presence.absent([event.id])).away
  return event.type === "presence.gone" ? presence.triggers({ id: event.id }) : event.number
}

export async function calls(seat: Seat) {
  await presence.token("alice", { join: ["lobby", prefix("team-42:")] as const, users: new Set(["bob"]), profile: { name: "Alice" } })
  await presence.setActivity("alice", "cinema", seat, { until: new Date() })
  await presence.publish("alice", "phone", { rooms: { cinema: seat } })
  await presence.send("cinema", "seated", seat)
  const rows: number[] = (await presence.room<Seat>("cinema")).entries.map(({ meta }) => meta.row)
  for await (const { room, users } of presence.rooms({ prefix: "ticket:" })) rows.push(room.length, users)
  for await (const event of presence.changes<Seat>({ rooms: ["cinema"] })) {
    if (event.type === "join") rows.push(event.entry.meta.row)
    // @ts-expect-error Only some events have an entry.
    else rows.push(event.entry.meta.row)
  }
  await presence.revoke("alice", { room: prefix("team-42:"), users: ["bob", exact("*")] })
  // @ts-expect-error A permit takes no prefix.
  await presence.permit("alice", { join: [prefix("team-42:")] })
  // @ts-expect-error One string is no list.
  await presence.absent("bob")
  // @ts-expect-error An id is a string.
  await presence.token(7)
  // @ts-expect-error An activity needs an end.
  await presence.setActivity("alice", "cinema", seat, {})
  await presence.kick("alice").catch((error) => error instanceof RequestRefused && error.status === 403)
  const server = await startServer({ nodes: 2, knobs: { grace_connection: "200ms" } })
  return (await server.waitFor("bob", "offline")).certain
}

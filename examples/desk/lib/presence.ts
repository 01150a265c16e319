import { Backend } from "presence-actors/server"

export const gateways = (process.env.GATEWAYS ?? "ws://127.0.0.1:4000").split(",")
export const presence = new Backend(gateways, { key: process.env.TOKEN_KEY, webhookKey: process.env.WEBHOOK_KEY })

/** The rooms of the tickets that somebody has open. */
export async function occupied() {
  const { items } = await presence.rooms({ prefix: "ticket:" }).all()
  return new Set(items.map(({ room }) => room))
}

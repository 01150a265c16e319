import type { Gone } from "presence-actors/server"

import { transaction } from "./desk"
import { presence } from "./presence"

export async function lock(ticket: string, agent: string) {
  const id = crypto.randomUUID()
  const target = { user: agent, room: `ticket:${ticket}` }
  await presence.whenGone(id, target)
  const held = transaction((desk) => (desk.locks[ticket] ??= { id, agent }))
  if (held.id !== id) await presence.cancelWhenGone(id, target) // somebody has it
}

export async function giveBack(ticket: string, agent: string) {
  const id = transaction((desk) => {
    const held = desk.locks[ticket]
    if (held?.agent !== agent) return undefined
    delete desk.locks[ticket]
    return held.id
  })
  if (id) await presence.cancelWhenGone(id, { user: agent, room: `ticket:${ticket}` })
}

export function unlock({ id, reason, left_at }: Gone) {
  transaction((desk) => {
    for (const [ticket, held] of Object.entries(desk.locks)) {
      if (held?.id !== id) continue
      delete desk.locks[ticket]
      desk.releases.push({ ticket, agent: held.agent, reason, left_at, at: Date.now() })
    }
  })
}

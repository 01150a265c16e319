import type { Gone } from "presence-actors/server"

import { transaction } from "./desk"
import { presence } from "./presence"

export async function lock(ticket: string, agent: string) {
  const id = crypto.randomUUID()
  await presence.whenGone(id, { user: agent, room: `ticket:${ticket}` })
  transaction((desk) => (desk.locks[ticket] ??= { id, agent })) // unless somebody has it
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

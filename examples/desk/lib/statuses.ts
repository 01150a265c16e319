import type { StatusChange } from "presence-actors/server"

import { handOver, transaction } from "./desk"

export function onStatus({ user, status, certain, number }: StatusChange) {
  transaction((desk) => {
    if (number <= (desk.agents[user]?.number ?? 0)) return // repeated, or overtaken
    desk.agents[user] = { status, number }
    if (status === "offline" && certain) handOver(desk, user)
  })
}

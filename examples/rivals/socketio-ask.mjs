#!/usr/bin/env node
// Socket.IO with its manual's other recipe: store nothing, and ask all servers for their users
// through the Redis adapter. If one that Redis still counts does not answer, nobody can tell.
import { setTimeout as sleep } from "node:timers/promises"
import { ANSWER_MS, run } from "./lib/adapter.mjs"
import { joinCluster } from "./lib/socketio.mjs"

run(async (server) => {
  const { io, records } = server
  const { version } = await joinCluster(server)
  io.on("records", (answer) => answer([...records]))
  // The adapter's own timeout starts only once Redis has counted the servers.
  const timeout = () => sleep(ANSWER_MS).then(() => Promise.reject(new Error("no answer in time")))
  return {
    version: `${version}, which ask all servers twice a second`,
    whyAbsent: "no server that Redis counted had the user",

    async exchange() {
      const others = await Promise.race([io.serverSideEmitWithAck("records"), timeout()])
      return [...records, ...others.flat()]
    },
  }
})

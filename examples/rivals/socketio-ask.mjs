#!/usr/bin/env node
// Socket.IO with its manual's other recipe: store nothing, and ask all servers for their users
// through the Redis adapter. If one that Redis still counts does not answer, nobody can tell.
import { run } from "./lib/adapter.mjs"
import { joinCluster } from "./lib/socketio.mjs"
import { ANSWER_MS, serveUnguarded } from "./lib/unguarded.mjs"
import { within } from "./lib/within.mjs"

run({}, async (server) => {
  const { io, version } = await joinCluster(server)
  io.on("records", (answer) => answer([...server.records.values()]))
  return serveUnguarded(server, {
    version: `${version}, which ask all servers twice a second`,
    whyAbsent: "no server that Redis counted had the user",

    async exchange() {
      // The adapter's own timeout starts only once Redis has counted the servers.
      const others = await within(ANSWER_MS, io.serverSideEmitWithAck("records"))
      return [...server.records.values(), ...others.flat()]
    },
  })
})

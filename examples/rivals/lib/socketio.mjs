// Joins a Socket.IO server to the others, through the Redis adapter. It carries what servers
// tell each other; devices connect as they do for all rivals.
import { createAdapter } from "@socket.io/redis-adapter"
import { Server } from "socket.io"
import { packageVersion } from "./programs.mjs"
import { connectRedis, redisVersion, startRedis } from "./redis.mjs"
import { ANSWER_MS } from "./unguarded.mjs"

export async function joinCluster(server) {
  startRedis(server)
  const [redis, subscriber] = await Promise.all([server, server].map(connectRedis))
  // The Redis adapter does not catch the failure of a PUBLISH.
  process.on("unhandledRejection", (error) => console.error(error.message))
  const io = new Server({ adapter: createAdapter(redis, subscriber, { requestsTimeout: ANSWER_MS }) })
  const adapter = `its Redis adapter ${packageVersion("@socket.io/redis-adapter")}`
  const version = `Socket.IO ${packageVersion("socket.io")}, ${adapter} and ${redisVersion()}`
  return { io, redis, version }
}

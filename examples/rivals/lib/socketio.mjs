// Joins a Socket.IO server to the others, through the Redis adapter.
import { createAdapter } from "@socket.io/redis-adapter"
import { ANSWER_MS, packageVersion } from "./adapter.mjs"
import { connectRedis, redisVersion, startRedis } from "./redis.mjs"

export async function joinCluster({ site, addresses, io }) {
  startRedis(site, addresses)
  const [redis, subscriber] = await Promise.all([addresses, addresses].map(connectRedis))
  // The Redis adapter does not catch the failure of a PUBLISH.
  process.on("unhandledRejection", (error) => console.error(error.message))
  io.adapter(createAdapter(redis, subscriber, { requestsTimeout: ANSWER_MS }))
  const adapter = `its Redis adapter ${packageVersion("@socket.io/redis-adapter")}`
  const version = `Socket.IO ${packageVersion("socket.io")}, ${adapter} and ${redisVersion()}`
  return { redis, version }
}

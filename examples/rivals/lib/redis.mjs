// One Redis at the first site, and clients that notice a cut and return as soon as it heals.
import Redis from "ioredis"
import { programVersion, start } from "./programs.mjs"
import { ANSWER_MS } from "./unguarded.mjs"

export const redisVersion = () => `Redis ${programVersion("redis-server")}`

/** The machines' network is private, so this Redis needs no password. It restarts empty. */
export function startRedis({ site, addresses: [address] }, ...options) {
  if (site === 0) start("redis-server", "--bind", address, "--protected-mode", "no", "--save", "", ...options)
}

export async function connectRedis({ addresses: [host] }) {
  const client = new Redis({
    host,
    enableAutoPipelining: true,
    // Otherwise TCP's backoff would keep a server waiting long after the heal.
    socketTimeout: ANSWER_MS,
    commandTimeout: ANSWER_MS,
    connectTimeout: 1_000,
    retryStrategy: () => 100,
    // A command from before a cut is outdated after it.
    enableOfflineQueue: false,
    autoResendUnfulfilledCommands: false,
  })
  client.on("error", (error) => console.error(error.message))
  await new Promise((resolve) => client.once("ready", resolve))
  setInterval(() => client.ping().catch(() => {}), 1_000)
  return client
}

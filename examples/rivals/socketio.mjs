#!/usr/bin/env node
// Socket.IO, which has no presence of its own, with its manual's recipe for counting users: each
// server keeps its users in Redis, beside a key that shows for 10 s that it is up. The others sweep
// the users of a server without that key. Beyond the recipe, a swept server restores its users.
import { run } from "./lib/adapter.mjs"
import { joinCluster } from "./lib/socketio.mjs"

const UP_S = Number(process.env.RIVAL_TTL_S ?? 10)
const SWEEP = "if redis.call('EXISTS', KEYS[1]) == 0 then return redis.call('DEL', KEYS[2]) end"

run(async (server) => {
  const { site, addresses, io, records } = server
  const { redis, version } = await joinCluster(server)
  let [found, isOutdated, isWhole] = [[], true, false]
  io.on("changed", () => (isOutdated = true))
  return {
    version: `${version}, which sweep a server that is silent for ${UP_S} s`,
    whyAbsent: `the server was silent for ${UP_S} s, and its users were swept`,

    async exchange(changed) {
      // After a failure, this server may have been swept, and may have missed announcements.
      const wasWhole = isWhole
      isWhole = false
      const wasUp = await redis.set(`up:${site}`, 1, "EX", UP_S, "GET")
      const users = wasWhole && wasUp ? changed : [...records.keys()]
      const write = (user) => redis.hset(`users:${site}`, user, JSON.stringify([user, records.get(user)]))
      await Promise.all(users.map(write))
      const swept = await Promise.all(addresses.map((_, at) => redis.eval(SWEEP, 2, `up:${at}`, `users:${at}`)))
      const isNews = users.length > 0 || swept.some(Boolean)
      if (isNews) io.serverSideEmit("changed")
      if (isNews || isOutdated || !wasWhole) {
        isOutdated = false
        found = await Promise.all(addresses.map((_, at) => redis.hvals(`users:${at}`)))
      }
      isWhole = true
      return found.flat().map((value) => JSON.parse(value))
    },
  }
})

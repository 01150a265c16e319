#!/usr/bin/env node
// Socket.IO, which has no presence of its own, with its manual's recipe for counting users: each
// server keeps its users in Redis, beside a key that shows for 10 s that it is up. The others sweep
// the users of a server without that key. Beyond the recipe, a swept server restores its users.
import { run, ttlOption } from "./lib/adapter.mjs"
import { keyOf } from "./lib/records.mjs"
import { joinCluster } from "./lib/socketio.mjs"
import { serveUnguarded } from "./lib/unguarded.mjs"

const SWEEP = `if redis.call('EXISTS', KEYS[1]) == 1 then return 0 end
redis.call('DEL', KEYS[2])
return redis.call('SREM', KEYS[3], ARGV[1])`

run(ttlOption(10), async (server, { ttl }) => {
  const { io, redis, version } = await joinCluster(server)
  let [found, isOutdated, isWhole] = [[], true, false]
  io.on("changed", () => (isOutdated = true))
  const write = (record) => redis.hset(`users:${server.id}`, keyOf(record), JSON.stringify(record))
  const sweep = (id) => redis.eval(SWEEP, 3, `up:${id}`, `users:${id}`, "servers", id)
  return serveUnguarded(server, {
    version: `${version}, which sweep a server that is silent for ${ttl / 1_000} s`,
    whyAbsent: `the server was silent for ${ttl / 1_000} s, and its users were swept`,

    async exchange(changed) {
      // After a failure, this server may have been swept, and may have missed announcements.
      const wasWhole = isWhole
      isWhole = false
      const wasUp = await redis.set(`up:${server.id}`, 1, "PX", ttl, "GET")
      const records = wasWhole && wasUp ? changed : [...server.records.values()]
      await Promise.all([redis.sadd("servers", server.id), ...records.map(write)])
      const ids = await redis.smembers("servers")
      const swept = await Promise.all(ids.map(sweep))
      const isNews = records.length > 0 || swept.some(Boolean)
      if (isNews) io.serverSideEmit("changed")
      if (isNews || isOutdated || !wasWhole) {
        isOutdated = false
        found = await Promise.all(ids.map((id) => redis.hvals(`users:${id}`)))
      }
      isWhole = true
      return found.flat().map((value) => JSON.parse(value))
    },
  })
})

#!/usr/bin/env node
// Redis with TTLs: each record is a key, which its server refreshes at a third of its TTL, or
// every --refresh.
// Servers read a key when Redis announces its change or its expiry. After a lost connection, they
// write all their keys at once, and read all others.
import { setTimeout as sleep } from "node:timers/promises"
import { run, ttlOption } from "./lib/adapter.mjs"
import { keyOf } from "./lib/records.mjs"
import { connectRedis, redisVersion, startRedis } from "./lib/redis.mjs"
import { serveUnguarded } from "./lib/unguarded.mjs"

const EVENTS = ["__keyevent@0__:set", "__keyevent@0__:expired"]
const REFILL_MS = 3_000

run({ ...ttlOption(30), refresh: { usual: "0s", least: "0s" } }, async (server, { ttl, refresh: everyMs }) => {
  // With the usual effort, Redis would announce an expiry seconds late.
  startRedis(server, "--notify-keyspace-events", "E$x", "--active-expire-effort", "10")
  const [redis, subscriber] = await Promise.all([server, server].map(connectRedis))
  const [copy, outdated] = [new Map(), new Set()]
  let [found, isWhole, refreshAt] = [[], false, 0]

  subscriber.on("message", (_, key) => {
    outdated.add(key)
    server.wake()
  })
  for (const client of [redis, subscriber]) {
    client.on("close", () => (isWhole = false)).on("ready", () => server.wake())
  }

  const path = (record) => `${keyOf(record)}:${server.site}`
  const write = (record) => redis.set(path(record), JSON.stringify(record), "PX", ttl)
  const extend = async (record) => (await redis.pexpire(path(record), ttl)) || write(record)

  async function refresh(each) {
    await Promise.all([...server.records.values()].map(each))
    refreshAt = performance.now() + (everyMs || ttl / 3)
  }

  async function restore() {
    await refresh(write)
    // A Redis that has just started is empty, until the other servers have reconnected too.
    const [, uptimeS] = (await redis.info("server")).match(/uptime_in_seconds:(\d+)/)
    await sleep(Math.max(0, REFILL_MS - uptimeS * 1_000))
    await subscriber.subscribe(...EVENTS)
    copy.clear()
    for (const key of await redis.keys("*")) outdated.add(key)
  }

  async function read() {
    const keys = [...outdated]
    outdated.clear()
    const values = keys.length > 0 ? await redis.mget(keys) : []
    values.forEach((value, index) => (value ? copy.set(keys[index], JSON.parse(value)) : copy.delete(keys[index])))
    found = [...copy.values()]
  }

  return serveUnguarded(server, {
    version: `${redisVersion()}, with keys that expire after ${ttl / 1_000} s`,
    whyAbsent: `the key expired after ${ttl / 1_000} s without a refresh, or Redis had lost it`,

    async exchange(changed) {
      const wasWhole = isWhole
      isWhole = true
      try {
        await (wasWhole ? Promise.all(changed.map(write)) : restore())
        if (performance.now() >= refreshAt) await refresh(extend)
        if (!wasWhole || outdated.size > 0) await read()
      } catch (error) {
        isWhole = false
        throw error
      }
      return found
    },
  })
})

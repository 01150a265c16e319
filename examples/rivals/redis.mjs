#!/usr/bin/env node
// Redis with TTLs: each record is a key, which its server refreshes at a third of its TTL.
import { run } from "./lib/adapter.mjs"
import { connectRedis, redisVersion, startRedis } from "./lib/redis.mjs"

const TTL_S = Number(process.env.RIVAL_TTL_S ?? 30)

run(async ({ site, addresses, records }) => {
  startRedis(site, addresses)
  const redis = await connectRedis(addresses)
  let refreshAt = 0
  return {
    version: `${redisVersion()}, with keys that expire after ${TTL_S} s`,
    whyAbsent: `the key expired after ${TTL_S} s without a refresh`,

    async exchange(changed, users) {
      const isRefresh = performance.now() >= refreshAt
      const write = (user) => redis.setex(`${user}:${site}`, TTL_S, JSON.stringify([user, records.get(user)]))
      await Promise.all((isRefresh ? [...records.keys()] : changed).map(write))
      if (isRefresh) refreshAt = performance.now() + (TTL_S * 1_000) / 3
      const keys = addresses.flatMap((_, at) => Array.from({ length: users }, (_, user) => `${user}:${at}`))
      return (await redis.mget(keys)).filter(Boolean).map((value) => JSON.parse(value))
    },
  }
})

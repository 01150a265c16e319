#!/usr/bin/env node
// etcd with leases: three members, and a lease for each server that holds all its records.
// A server trusts its copy only while its own writes return, so a minority cannot tell.
import { run, ttlOption } from "./lib/adapter.mjs"
import { BEAT_MS, Store, etcdVersion } from "./lib/etcd.mjs"
import { ANSWER_MS, serveUnguarded } from "./lib/unguarded.mjs"
import { within } from "./lib/within.mjs"

run(ttlOption(30), (server, { ttl }) => {
  const store = new Store(server)
  let beatAt = 0
  let writing, found
  store.onChange = () => {
    found = undefined
    server.wake()
  }

  async function write() {
    await store.connect()
    await store.keepLease(ttl, ttl / 3)
    await store.write()
    beatAt = performance.now() + BEAT_MS
  }

  return serveUnguarded(server, {
    version: `${etcdVersion()}, with leases of ${ttl / 1_000} s`,
    whyAbsent: `the server's lease expired after ${ttl / 1_000} s`,

    async exchange(changed) {
      if (changed.length > 0 || performance.now() >= beatAt) {
        await within(ANSWER_MS, (writing ??= write().finally(() => (writing = undefined))))
      }
      return (found ??= [...store.servers.values()].flatMap(({ records }) => [...records.values()]))
    },
  })
})

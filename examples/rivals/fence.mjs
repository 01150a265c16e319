#!/usr/bin/env node
// etcd with fencing: a server that has had no quorum for 5 s sends its devices away, and refuses
// logins. Its lease lasts a grace period longer, so when that expires, each device that still lives
// is at another server, and the offline of the rest is true. Until then lib/guarded.mjs applies.
//
// --lease must also outlast the time that a device takes to notice a dead server.
//
// If no side has a quorum, nobody is served and nothing expires. After the next election, etcd
// extends all leases, and each server gives the devices that it sent away a new grace period.
// A restarted server leaves its predecessor's records to their lease.
import { run } from "./lib/adapter.mjs"
import { Store, etcdVersion } from "./lib/etcd.mjs"
import { serveGuarded } from "./lib/guarded.mjs"

const FENCE_MS = 5_000
const RENEW_MS = 4_000

run({ lease: { usual: "20s", least: "6s" } }, (server, { lease }) => {
  const store = new Store(server)
  const known = new Map()
  let confirmedAt = 0
  const fence = () => (Date.now() - confirmedAt > FENCE_MS ? server.close() : server.open())
  fence()

  return serveGuarded(server, store, {
    version: `${etcdVersion()}, with a fence after ${FENCE_MS / 1_000} s and leases of ${lease / 1_000} s`,

    async write() {
      const began = Date.now()
      fence()
      // The others have then reported whom this server sent away, and must not doubt that again.
      if (!(await store.keepLease(lease, RENEW_MS))) server.forgetIfClosed()
      await store.write(began)
      confirmedAt = began
      fence()
    },

    look() {
      fence()
      // A server counts for a whole lease after its last beat. etcd counts from the last renewal,
      // and a leader that wakes from a pause may even revoke the leases of healthy servers.
      for (const [id, { at }] of known) if (Date.now() - at > lease) known.delete(id)
      for (const [id, other] of store.servers) known.set(id, other)
      return known
    },
  })
})

#!/usr/bin/env node
// etcd without expiry: every server always takes devices, and a silent one's users stay in doubt,
// by the rules of lib/guarded.mjs. So no timeout can be wrong, and whoever vanishes with a machine
// is not reported until that returns. A server without a quorum still shows its own users.
//
// Only a restarted server removes records: its predecessor's, once their devices have had time to
// return. That is the grace period, plus --notice for devices that are slow to notice a dead server.
import { run } from "./lib/adapter.mjs"
import { Store, etcdVersion } from "./lib/etcd.mjs"
import { serveGuarded } from "./lib/guarded.mjs"

run({ notice: { usual: "0s", least: "0s" } }, (server, { notice }) => {
  const store = new Store(server)
  const clearAt = performance.now() + server.graceMs + notice
  const isPredecessor = (id) => id.startsWith(`${server.site}-`) && id !== server.id

  return serveGuarded(server, store, {
    version: `${etcdVersion()}, in which nothing expires`,
    look: () => store.servers,

    async write() {
      await store.write()
      if (performance.now() < clearAt) return
      for (const id of [...store.servers.keys()].filter(isPredecessor)) await store.remove(id)
    },
  })
})

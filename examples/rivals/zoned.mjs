#!/usr/bin/env node
// One etcd of three members in each zone. A server writes to that of its zone, with the fencing of
// lib/fencing.mjs, and reads the others. No lease ends in an etcd that it cannot reach, so it holds
// the users of a silent zone in doubt. That is the policy of presence-actors.
import { setTimeout as sleep } from "node:timers/promises"
import { run } from "./lib/adapter.mjs"
import { BEAT_MS, Store } from "./lib/etcd.mjs"
import { serveFenced } from "./lib/fencing.mjs"

run({ lease: { usual: "20s", least: "6s" }, notice: { usual: "0s", least: "0s" } }, (server, times) => {
  const { site, zones, id, records } = server
  function storeOf(zone) {
    const [first, end] = [zones.indexOf(zone), zones.lastIndexOf(zone) + 1]
    const part = { site: site - first, addresses: server.addresses.slice(first, end), zones: zones.slice(first, end) }
    return new Store({ id, records, ...part })
  }
  const own = storeOf(zones[site])
  const others = [...new Set(zones)].filter((zone) => zone !== zones[site]).map(storeOf)
  for (const other of others) {
    other.onChange = () => own.onChange()
    follow(other)
  }
  return serveFenced(server, own, { name: "in each zone", others, ...times })
})

/** A watch can break without a word. If no beat comes through it, look for a member anew. */
async function follow(store) {
  for (; ; await sleep(BEAT_MS / 2)) {
    await store.connect().catch((error) => console.error(error.message))
    if ([...store.servers.values()].every(({ at }) => Date.now() - at > 2 * BEAT_MS)) store.disconnect()
  }
}

#!/usr/bin/env node
// One etcd across all zones, with the fencing of lib/fencing.mjs. --lease or --notice must outlast
// the time that a device takes to notice a dead server.
import { run } from "./lib/adapter.mjs"
import { Store } from "./lib/etcd.mjs"
import { serveFenced } from "./lib/fencing.mjs"

const options = {
  lease: { usual: "20s", least: "6s" },
  notice: { usual: "0s", least: "0s" },
  members: { usual: "3", choices: [3, 5] },
}

run(options, (server, { members, ...times }) =>
  serveFenced(server, new Store(server, members), { name: `of ${members} members`, ...times }),
)

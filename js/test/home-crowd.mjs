// Connects users of one home, each with a token function, and prints the gateways that have them.
//
//   node test/home-crowd.mjs URL

import { connect } from "../presence.js"
import { sign, until } from "./cluster.mjs"

const clients = Array.from({ length: 12 }, (_, index) => connect(process.argv[2], { token: async () => sign(`js${index}`), home: "team" }))
await until("all are connected", () => clients.every((client) => client.connected))
console.log([...new Set(clients.map((client) => client._connection.welcome.gateway))].join())
for (const client of clients) client.close()

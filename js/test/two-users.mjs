// Two users with a client of any release, for tests/integration/node/test_js_package.py.
// Arguments: the client's file, and a gateway with the tests' key. Prints "ok", or why calls failed.

import { sign, signPermit, until } from "./cluster.mjs"

const [file, url] = process.argv.slice(2)
const { connect } = await import(file)
const [ann, ben] = ["ann", "ben"].map((user) => {
  const client = connect(url, { token: () => sign(user, { users: [], presence_profile: { name: user } }) })
  const permit = () => signPermit(user, { users: ["ann"], rooms: { join: ["team"], say: ["team"] } })
  return { client, room: client.join("team", {}, { permit }), watch: client.watch("ann", { permit }) }
})
let sender
ben.room.onMessage("wave", ({ user }) => (sender = user))
await until("both are in the room", () => ben.room.entries.size === 2)
await ann.client.setIntent({ status: "dnd" })
ann.client.setToken?.(sign("ann", { users: [], jti: "renewed" }))
const calls = [ann.client.updateIntent?.({ text: "lunch" }), ann.client.activities?.set("game", {}), ann.client.refresh?.()]
const errors = (await Promise.allSettled(calls)).flatMap(({ reason }) => reason?.message ?? [])
await until("the intent is shown", () => ben.watch.statuses.get("ann")?.status === "dnd")
await ann.room.send("wave")
await until("the message arrives", () => sender === "ann")
ann.client.close()
await until("ann has left", () => ben.room.entries.size === 1)
ben.client.close()
console.log(errors.join("\n") || "ok")

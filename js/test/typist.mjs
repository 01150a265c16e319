// A client for tests in Python. It answers each `shout` with a `reply`, and types when asked.
//
//   node typist.mjs ws://127.0.0.1:4000 TOKEN

import { connect } from "../presence.js"

const [url, token] = process.argv.slice(2)
const client = connect(url, { token })
const room = client.join("lobby")

room.onMessage("shout", ({ user, payload }) => room.send("reply", { to: user, payload }))
room.onMessage("type", ({ payload }) => payload.user === client.user && setInterval(room.typing.keystroke, 100))
room.typing.onChange((users) => room.send("typists", { users }))
// The echo shows that the gateway delivers this room's messages.
room.onMessage("ready", () => console.log("ready"))
await room.ready
await room.send("ready", null, { echo: true })
process.stdin.on("end", () => process.exit()).resume()

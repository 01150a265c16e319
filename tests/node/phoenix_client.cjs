// A stock Phoenix client, controlled by lines of JSON on standard input. Each call of its handlers
// is written as a line of JSON on standard output.
//
//   node phoenix_client.cjs phoenix-1-8 ws://127.0.0.1:4000/socket '{"token":"dev:alice"}'
//
// The third argument holds the params of the socket; "auth_token" among them goes into the
// subprotocol instead. "vsn" selects the framing version, "polls" selects long polling, and
// "fallback_ms" falls back to long polling if the socket does not open within this time.
"use strict"

const readline = require("node:readline")
const WebSocket = require("ws") // The global one cannot drop its connection without a close frame.

const [package_, url, given] = process.argv.slice(2)
const { auth_token: authToken, fallback_ms: fallbackMs, polls, vsn, ...params } = JSON.parse(given)
if (polls || fallbackMs !== undefined) {
  // Clients before 1.8 poll with XMLHttpRequest, which only browsers provide.
  global.self = global
  global.XMLHttpRequest = require("./requests.cjs")
}
const { LongPoll, Presence, Socket } = require(package_)

const report = (event, more = {}) => process.stdout.write(JSON.stringify({ event, ...more }) + "\n")
const plain = (presence) => JSON.parse(JSON.stringify(presence ?? null))

const options = { transport: WebSocket, params }
if (polls) options.transport = LongPoll
if (fallbackMs !== undefined) options.longPollFallbackMs = fallbackMs
if (authToken !== undefined) options.authToken = authToken
if (vsn !== undefined) options.vsn = vsn
if (vsn === "1.0.0") {
  // Version 1 framing, as older clients implement it.
  options.encode = (message, callback) => callback(JSON.stringify(message))
  options.decode = (raw, callback) => callback({ join_ref: null, ...JSON.parse(raw) })
}
const socket = new Socket(url, options)
socket.onOpen(() => report("open"))
socket.onClose((event) => report("close", { code: event.code ?? null }))
socket.onError(() => {}) // without a handler `ws` would end the process

const channels = new Map()
const tracked = new Map()

const answered = (push, name, id) =>
  push
    .receive("ok", (response) => report("ok", { name, id, response }))
    .receive("error", (response) => report("error", { name, id, response }))
    .receive("timeout", () => report("timeout", { name, id }))

const orders = {
  connect() {
    socket.connect()
  },
  join({ topic, params: joinParams, id }) {
    // A function, so that a rejoin sends the last tracked meta (docs/clients/phoenix.md).
    tracked.set(topic, joinParams)
    const channel = socket.channel(topic, () => tracked.get(topic))
    const presence = new Presence(channel)
    presence.onJoin((key, current, joined) =>
      report("join", { topic, key, current: plain(current), metas: plain(joined).metas }))
    presence.onLeave((key, current, left) =>
      report("leave", { topic, key, current: plain(current), metas: plain(left).metas }))
    presence.onSync(() => report("sync", { topic }))
    channel.onClose(() => report("channel_close", { topic }))
    channel.onError((reason) => report("channel_error", { topic, reason: plain(reason) }))
    channels.set(topic, { channel, presence })
    answered(channel.join(), "join", id)
  },
  push({ topic, name, payload, id }) {
    if (name === "track") tracked.set(topic, { ...tracked.get(topic), meta: payload })
    answered(channels.get(topic).channel.push(name, payload), name, id)
  },
  leave({ topic, id }) {
    answered(channels.get(topic).channel.leave(), "leave", id)
  },
  list({ topic, id }) {
    const presences = {}
    channels.get(topic).presence.list((key, { metas }) => (presences[key] = metas))
    report("list", { topic, id, presences })
  },
  // Abort the connection without a close frame.
  drop() {
    if (polls) global.XMLHttpRequest.loseAll()
    else socket.conn.terminate()
  },
  disconnect() {
    socket.disconnect(() => report("disconnected"))
  },
}

const input = readline.createInterface({ input: process.stdin })
input.on("line", (line) => {
  const { order, ...more } = JSON.parse(line)
  orders[order](more)
})
input.on("close", () => process.exit(0))

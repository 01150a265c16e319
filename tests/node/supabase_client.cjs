// A stock Supabase Realtime client, controlled like phoenix_client.cjs: lines of JSON on standard
// input. Each call of its handlers is written as a line of JSON on standard output.
//
//   node supabase_client.cjs realtime-2-99 ws://127.0.0.1:4000/realtime/v1 '{"token":"dev:alice"}'
"use strict"

const readline = require("node:readline")

const [package_, url, given] = process.argv.slice(2)
const { RealtimeClient } = require(package_)
const { token, ...params } = JSON.parse(given)

const report = (event, more = {}) => process.stdout.write(JSON.stringify({ event, ...more }) + "\n")
const plain = (metas) => JSON.parse(JSON.stringify(metas ?? []))
const nameOf = (topic) => topic.replace(/^room:/, "")

// Lift the client's own limit of ten broadcasts per second, which is not under test.
const options = { params: { apikey: token, eventsPerSecond: 1000, ...params } }
const realtime = new RealtimeClient(url, options)

const channels = new Map()
const tracked = new Map()

const show = (topic, id, name) => {
  const { meta } = tracked.get(topic)
  return channels.get(topic).track(meta).then((answer) => {
    if (id !== undefined) report(answer === "ok" ? "ok" : "error", { id, name, answer })
  })
}

const onBroadcast = (topic, { event, payload }) => {
  const bytes = payload instanceof ArrayBuffer ? Buffer.from(payload).toString("hex") : undefined
  report("broadcast", { topic, name: event, ...(bytes === undefined ? { payload } : { bytes }) })
}

const orders = {
  connect() {
    realtime.connect()
    report("open")
  },
  join({ topic, params: { meta, key = "", ack = true, self = false, permit }, id }) {
    const config = { presence: { key }, broadcast: { ack, self }, private: permit !== undefined }
    const channel = realtime.channel(nameOf(topic), { config })
    if (permit) channel.updateJoinPayload({ permit })
    channels.set(topic, channel)
    tracked.set(topic, { meta })
    channel.on("presence", { event: "join" }, ({ key: user, newPresences }) =>
      report("join", { topic, key: user, metas: plain(newPresences) }))
    channel.on("presence", { event: "leave" }, ({ key: user, leftPresences }) =>
      report("leave", { topic, key: user, metas: plain(leftPresences) }))
    channel.on("presence", { event: "sync" }, () => report("sync", { topic }))
    channel.on("broadcast", { event: "*" }, (message) => onBroadcast(topic, message))
    let answered = false
    channel.subscribe((status, error) => {
      report("status", { topic, status, reason: error?.message ?? null })
      if (status === "SUBSCRIBED") {
        // Track again as an app would, because the client does not do so after a rejoin.
        if (tracked.get(topic).meta !== undefined) show(topic, answered ? undefined : id, "join")
        else if (!answered) report("ok", { id, name: "join" })
        answered = true
      } else if (!answered && status === "CHANNEL_ERROR") {
        answered = true
        report("error", { id, name: "join", reason: error?.message ?? null })
      }
    })
  },
  push({ topic, payload, id }) {
    tracked.set(topic, { meta: payload })
    show(topic, id, "track")
  },
  untrack({ topic, id }) {
    tracked.set(topic, {})
    channels.get(topic).untrack().then((answer) => report(answer, { id, name: "untrack" }))
  },
  say({ topic, name, payload, bytes, id }) {
    const body = bytes === undefined ? payload : new Uint8Array(Buffer.from(bytes, "hex")).buffer
    channels.get(topic).send({ type: "broadcast", event: name, payload: body })
      .then((answer) => report(answer === "ok" ? "ok" : "error", { id, name: "say", answer }))
  },
  post({ topic, name, payload, id }) {
    channels.get(topic).httpSend(name, payload).then(
      () => report("ok", { id, name: "post" }),
      (error) => report("error", { id, name: "post", reason: error.message }))
  },
  permit({ topic, permit, id }) {
    channels.get(topic).send({ type: "permit", permit }).then((answer) => report(answer, { id }))
  },
  renew({ token: newer, id }) {
    Promise.resolve(realtime.setAuth(newer)).then(() => report("ok", { id, name: "renew" }))
  },
  leave({ topic, id }) {
    channels.get(topic).unsubscribe().then((answer) => report(answer, { id, name: "leave" }))
  },
  list({ topic, id }) {
    report("list", { topic, id, presences: plain(channels.get(topic).presenceState()) })
  },
  disconnect() {
    realtime.disconnect()
  },
}

const input = readline.createInterface({ input: process.stdin })
input.on("line", (line) => {
  const { order, ...more } = JSON.parse(line)
  orders[order](more)
})
input.on("close", () => process.exit(0))

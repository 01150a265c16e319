// The cases in which this client and the Python client behave alike. The table describes its format.

import assert from "node:assert/strict"
import { readFileSync } from "node:fs"
import { test } from "node:test"

import { LoggedOut, connect } from "../presence.js"
import { AppState, WELCOME, entry } from "./peer.mjs"

const { cases } = JSON.parse(readFileSync(new URL("../../tests/client_cases.json", import.meta.url)))
const CLOSED = ["room:closed", "user:ben"]
const STEP_MS = 100
const PAGE = "<h1>502 Bad Gateway</h1>"

const settled = () => new Promise(setImmediate)
const permitOf = (opens) => `h.${btoa(JSON.stringify({ opens, exp: Date.now() / 1000 + 60 }))}.s`
const BACKENDS = {
  works: () => permitOf(CLOSED),
  opens_nothing: () => permitOf([]),
  fails: () => Promise.reject(new Error("down")),
  page: () => PAGE,
  hangs: () => new Promise(() => {}),
  logged_out: () => Promise.reject(new LoggedOut()),
}

/** Return the WebSocket class of a fake gateway, which keeps its state in `gateway`. */
const socketsOf = (gateway) =>
  class {
    readyState = 1
    permits = []
    accepted = []

    constructor() {
      gateway.socket = this
      const retry_after_ms = gateway.failures?.shift()
      if (retry_after_ms) this.tell({ type: "err", code: "rate_limited", message: "no", retry_after_ms })
      const fails = gateway.isDown || retry_after_ms !== undefined
      queueMicrotask(() => (fails ? this.onclose({ code: retry_after_ms ? 4529 : 1006 }) : this.onopen()))
      setTimeout(() => this.hasGreeted || this.onclose?.({ code: 4408 }), 5_000)
    }

    close() {}

    tell(frame) {
      queueMicrotask(() => this.onmessage({ data: JSON.stringify(frame) }))
    }

    send(text) {
      const frame = JSON.parse(text)
      gateway.sent.push(frame)
      if (frame.type === "hello") this.greet(frame)
      else if (frame.type === "ping") this.tell({ type: "pong" })
      else if (frame.id) this.answer(frame)
    }

    greet(hello) {
      const isNew = !this.hasGreeted
      this.hasGreeted = true
      if (isNew) gateway.hellos.push(hello)
      const code = hello.token === gateway.revoked ? "unauthorized" : gateway.greets
      if (code === "ok") {
        this.tell({ ...WELCOME, heartbeat_ms: 25_000, lease_ms: 60_000, server_ms: Date.now(), caps: ["messages", "own"] })
      } else if (code !== "silent") {
        this.tell({ type: "err", code, message: "no" })
        if (isNew) queueMicrotask(() => this.onclose({ code: 4401 }))
      }
    }

    answer({ type, id, permit, topic, topics = [], users = [] }) {
      const refuse = (more) => this.tell({ type: "err", id, code: "forbidden", message: "no", ...more })
      if (type === "activity" && gateway.activities === "silent") return
      if (type === "activity" && gateway.activities !== "ok") return refuse({ code: gateway.activities, retry_after_ms: 20_000 })
      if (type === "intent" && gateway.intents !== "ok") return refuse({ code: gateway.intents })
      const isValid = ({ exp }) => exp * 1000 > Date.now()
      if (permit === PAGE) return refuse()
      if (permit) this.permits.push(JSON.parse(atob(permit.split(".")[1])))
      if (permit && !isValid(this.permits.at(-1))) return refuse()
      const isChecked = ["set", "sub", "listen"].includes(type)
      const named = isChecked ? [topic ?? [], topics, users.map((user) => `user:${user}`)].flat() : []
      const open = this.permits.filter(isValid).flatMap(({ opens }) => opens)
      const target = named.find((one) => CLOSED.includes(one) && !open.includes(one))
      if (target) return refuse({ target, action: type === "set" ? "join" : "watch" })
      this.accepted.push(...named.map((one) => `${type} ${one}`))
      this.tell({ type: "ok", id })
      for (const one of topics) this.tell({ type: "snap", topic: one, state: [entry("alice"), entry("bob")] })
      for (const user of users) this.tell({ type: "status", user, status: "online" })
    }
  }

const mapValues = (object, valueOf) =>
  Object.fromEntries(Object.entries(object).map(([key, value]) => [key, valueOf(key, value)]))

const play = async (steps, mock) => {
  mock.timers.enable({ apis: ["setTimeout", "Date"], now: 1_764_000_000_000 })
  mock.method(performance, "now", () => Date.now())
  const gateway = { activities: "ok", intents: "ok", greets: "ok", sent: [], hellos: [] }
  const appState = new AppState()
  const options = { WebSocket: socketsOf(gateway), random: () => 0.5, appState, background: "leave" }
  let [tokens, tokenMs] = [0, 0]
  const token = () => {
    const text = `t${(tokens += 1)}`
    if (tokenMs === "fails") throw new Error("down")
    if (tokenMs === "page") return PAGE
    return tokenMs === 0 ? text : new Promise((resolve) => tokenMs && setTimeout(resolve, tokenMs, text))
  }
  const client = connect("ws://one", { token, ...options })
  const [rooms, watch, outcomes, intents, fetches] = [{}, client.watch([]), [], [], []]
  let backend = BACKENDS.works
  const permit = () => fetches.push(Date.now()) && backend()
  client.onIntent((intent) => intents.push(intent))

  const pass = async (ms) => {
    for (let left = ms; left > 0; left -= STEP_MS) {
      mock.timers.tick(Math.min(left, STEP_MS))
      await settled()
    }
  }
  const calls = {
    join: (room, options) => (rooms[room] = client.join(room, {}, options)).ready,
    leave: (room) => rooms[room].leave(),
    listen: async (room) => rooms[room].onMessage("e", () => {}),
    keystroke: (room) => rooms[room].typing.keystroke(),
    send: (room, length) => rooms[room].send("e", "x".repeat(length)),
    watch: (users, options) => watch.add(users, options),
    set_intent: (fields) => client.setIntent(fields),
    update_intent: (fields) => client.updateIntent(fields),
    set_activity: (name, data) => client.activities.set(name, data),
    refresh: () => client.refresh(),
  }
  /** Each gets the expected value, and returns the actual one in that form. */
  const readers = {
    calls: () => outcomes,
    sent: (expected) => {
      const sent = gateway.sent.splice(0)
      return mapValues(expected, (type, wanted) =>
        sent.filter((frame) => frame.type === type).map((frame, at) => mapValues(wanted[at] ?? frame, (key) => frame[key] ?? null)))
    },
    fetches: ([least, most]) => [Math.min(least, fetches.length), Math.max(most, fetches.splice(0).length)],
    members: (expected) => mapValues(expected, (room) => [...rooms[room].who().keys()].sort()),
    statuses: (expected) => mapValues(expected, (user) => watch.statuses.get(user)?.status ?? "unknown"),
    accepted: () => [...new Set(gateway.socket.accepted.splice(0))].sort(),
    intent: () => (client.intent ? Object.fromEntries(Object.entries(client.intent).filter(([, value]) => value)) : null),
    restated: (expected) => mapValues(expected, (key) => gateway.hellos.at(-1).intent[key] ?? null),
    intent_events: () => intents.length,
    connections: () => gateway.hellos.length,
    idle_ms_max: (most) => Math.max(most, gateway.hellos.at(-1).idle_ms),
  }
  const actions = {
    call: ([name, ...given], step) => {
      const index = outcomes.push("pending") - 1
      calls[name](...given, step.permit && { permit }).then(
        () => (outcomes[index] = "ok"),
        () => (outcomes[index] = "failed"),
      )
    },
    backend: (name) => (backend = BACKENDS[name]),
    token: (ms) => (tokenMs = ms),
    hellos: (answer) => (gateway.greets = answer),
    revoke: (text) => (gateway.revoked = text),
    activities: (answer) => (gateway.activities = answer),
    intents: (answer) => (gateway.intents = answer),
    attempts: async (failures) => {
      Object.assign(gateway, { failures: [...failures] }).socket.onclose({ code: 1006 })
      while (gateway.failures.length) await pass(STEP_MS)
    },
    outage: async (ms) => {
      Object.assign(gateway, { isDown: true }).socket.onclose({ code: 1006 })
      await pass(ms)
      gateway.isDown = false
      while (!client.connected && !client.ended) await pass(STEP_MS)
    },
    background: (isBehind) => appState.turn(isBehind ? "background" : "active"),
    pass,
    tell: (frame) => gateway.socket.tell(frame),
    expect: (expected) => assert.deepEqual(mapValues(expected, (name, value) => readers[name](value)), expected),
  }
  for (const step of steps) {
    await settled()
    const [[name, value]] = Object.entries(step)
    await actions[name](value, step)
  }
}

for (const [name, steps] of Object.entries(cases)) test(name, ({ mock }) => play(steps, mock))

// What reaches the console when the application does not handle a refusal.

import assert from "node:assert/strict"
import { beforeEach, mock, test } from "node:test"

import { LoggedOut } from "../presence.js"
import { Peer, WELCOME } from "./peer.mjs"

const warnings = () => console.warn.mock.calls.map((call) => call.arguments[0])

beforeEach(() => {
  mock.reset()
  mock.timers.enable({ apis: ["setTimeout", "Date"], now: 1_000_000 })
  mock.method(performance, "now", () => Date.now())
  mock.method(console, "warn", () => {})
})

/** Return a client without any handler. */
const careless = (options) => {
  const peer = new Peer("ws://one", options)
  peer.stopLinks()
  return peer
}

const welcomed = async (options) => {
  const peer = careless(options)
  await peer.open()
  await peer.tell(WELCOME)
  return peer
}

/** Forbid all that the client asks for, until it asks no more. */
const forbid = async (peer) => {
  await peer.pass(0)
  for (let frames; (frames = peer.said().filter(({ id }) => id)).length; ) {
    for (const { id, type, topic, topics, users } of frames) {
      const [action, target] = [type === "set" ? "join" : "watch", topic ?? topics?.[0] ?? `user:${users[0]}`]
      await peer.tell({ type: "err", id, code: "forbidden", action, target, message: `alice may not ${action} ${target}` })
    }
  }
}

test("a refused room gives one warning with the gateway's words, however often it is joined", async () => {
  const peer = await welcomed()
  for (let tries = 0; tries < 3; tries += 1) {
    peer.client.join("table")
    await forbid(peer)
  }
  assert.deepEqual(warnings(), ["presence-actors: alice may not join room:table (forbidden)"])
})

test("the join is named also if both answers arrive together", async () => {
  const peer = careless()
  peer.client.join("table")
  await peer.open()
  await peer.tell(WELCOME)
  const answers = peer.said().map(({ id, type }) => ({ id, action: type === "set" ? "join" : "watch" }))
  await peer.tell(...answers.map((one) => ({ type: "err", code: "forbidden", target: "room:table", message: one.action, ...one })))
  assert.deepEqual(warnings(), ["presence-actors: join (forbidden)"])
})

test("a refusal that reaches the application gives no warning", async () => {
  const peer = await welcomed()
  peer.client.join("heard").onRefused(() => {})
  const awaited = assert.rejects(peer.client.join("awaited").ready)
  await forbid(peer)
  await awaited
  peer.client.onRefused(() => {})
  peer.client.join("any")
  await forbid(peer)
  assert.deepEqual(warnings(), [])
})

test("a permission that ends after `ready` gives a warning", async () => {
  const peer = await welcomed()
  const { ready } = peer.client.observe("table")
  await peer.grant()
  await peer.tell({ type: "snap", topic: "room:table", state: [] })
  await ready
  await peer.tell({ type: "err", code: "forbidden", action: "watch", target: "room:table", message: "revoked" })
  assert.deepEqual(warnings(), ["presence-actors: revoked (forbidden)"])
})

test("long lists do not flood the console", async () => {
  const peer = await welcomed()
  const names = Array.from({ length: 60 }, (_, index) => `n${index}`)
  peer.client.watch(names)
  await forbid(peer)
  assert.equal(warnings().length, 1)
  for (const name of names) peer.client.observe(name)
  await forbid(peer)
  assert.equal(warnings().length, 20)
})

test("a refused token gives one warning, whether the client ends or asks again", async () => {
  for (const token of ["dev:alice", () => "dev:alice"]) {
    const peer = careless({ token })
    for (let tries = 0; tries < 3 && !peer.client.ended; tries += 1) {
      await peer.open()
      await peer.tell({ type: "err", code: "token_expired", message: "the token has expired" })
      await peer.lose(4401)
      await peer.pass(3_000)
    }
    peer.client.close()
  }
  assert.deepEqual(warnings(), Array(2).fill("presence-actors: the token has expired (4401)"))
})

test("a first connection that fails gives one warning, without the token", async () => {
  const peer = careless({ token: () => Promise.reject(new Error("no JSON: eyJhbGci.eyJzdWIi.c2ln-_x")) })
  for (let tries = 0; tries < 2; tries += 1) {
    await peer.open()
    await peer.pass(1_000)
  }
  assert.deepEqual(warnings(), ["presence-actors: no token: no JSON: [token] (unavailable)"])
})

test("a reconnect, a logout and `close` give no warning, and neither does an end that `onLink` gets", async () => {
  const peer = await welcomed()
  peer.client.join("lobby")
  await peer.returns()
  peer.client.close()
  await careless({ token: () => Promise.reject(new LoggedOut()) }).open()
  const heard = new Peer()
  await heard.stand()
  await heard.lose(4403, "kicked")
  assert.deepEqual(warnings(), [])
})

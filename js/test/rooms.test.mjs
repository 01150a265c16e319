// Subscriptions to many rooms at once, which share frames.

import assert from "node:assert/strict"
import { afterEach, beforeEach, mock, test } from "node:test"

import { Peer, settled } from "./peer.mjs"

let peer

const observe = (names) => [...names].map((name) => peer.client.observe(name))
const brief = (frames) => frames.map(({ type, topic, topics = [topic] }) => `${type} ${topics.join("").replaceAll("room:", "")}`)
const SINGLES = ["sub a", "sub b", "sub c", "sub d"]

beforeEach(async () => {
  mock.timers.enable({ apis: ["setTimeout"] })
  peer = new Peer("ws://one", { random: () => 0 })
  await peer.stand({ heartbeat_ms: 60_000 })
})

afterEach(() => {
  peer.client.close()
  mock.timers.reset()
})

test("rooms share a frame, unless they differ in what they ask for, and keep their order", async () => {
  observe("abcdef")
  peer.client.count("g")
  peer.client.observe("h", { start: "m" })
  const [, , left] = observe("ijk")
  left.leave()
  observe("lm")
  await settled()
  assert.deepEqual(brief(peer.said()), [...SINGLES, "sub ef", "sub g", "sub h", "sub ij", "unsub k", "sub lm"])
})

test("counts share frames too, but none with entries", async () => {
  for (const name of "abcdef") peer.client.count(name)
  observe("gh")
  await settled()
  const frames = peer.said().slice(4)
  assert.deepEqual([brief(frames), frames.map(({ counts }) => counts)], [["sub ef", "sub gh"], [true, undefined]])
  await peer.tell({ type: "err", code: "too_many", message: "no", id: frames[0].id })
  assert.deepEqual(peer.said().map(({ id, ...rest }) => rest), ["room:e", "room:f"].map((one) => ({ type: "sub", topics: [one], counts: true })))
})

test("after a refusal of a shared frame, each room gets its own answer", async () => {
  const [allowed, closed] = observe("abcdef").slice(4)
  await settled()
  const refusal = { type: "err", code: "forbidden", message: "no", target: "room:f", action: "watch" }
  await peer.tell({ ...refusal, id: peer.said().at(-1).id })
  const again = peer.said()
  assert.deepEqual(brief(again), ["sub e", "sub f"])
  await peer.tell({ type: "ok", id: again[0].id }, { type: "snap", topic: "room:e", state: [] }, { ...refusal, id: again[1].id })
  await allowed.ready
  await assert.rejects(closed.ready, { code: "forbidden" })
})

test("a shared frame that meets a rate limit is asked for again after the wait", async () => {
  observe("abcdef")
  await settled()
  await peer.tell({ type: "err", code: "rate_limited", message: "wait", retry_after_ms: 2000, id: peer.said().at(-1).id })
  assert.deepEqual(peer.said(), [])
  await peer.pass(5000)
  assert.deepEqual(brief(peer.said()), ["sub e", "sub f"])
})

test("a new connection restates an unanswered shared frame, and each cursor in a frame of its own", async () => {
  observe("abcdefg")
  await settled()
  await peer.grant()
  await peer.tell({ type: "snap", topic: "room:g", state: [], cursor: "G" })
  observe("hijklm")
  await settled()
  const frames = await peer.returns()
  assert.deepEqual(brief(frames), [...SINGLES, "sub ef", "sub g", "sub hijklm"])
  assert.deepEqual(frames.flatMap(({ cursor }) => cursor ?? []), ["G"])
})

test("the change from starting to complete is told, but a count does not vouch for entries", async () => {
  const rooms = [peer.client.join("a"), peer.client.count("b"), peer.client.observe("c")]
  const heard = []
  for (const room of rooms) room.onView(({ quality }) => heard.push(`${room.topic} ${quality}`))
  await peer.grant()
  const counts = ["room:b", "room:c"].map((topic) => ({ type: "count", topic, users: 0, devices: 0 }))
  await peer.tell({ type: "snap", topic: "room:a", state: [] }, ...counts)
  assert.deepEqual(heard.splice(0), ["room:a complete", "room:b complete", "room:c partial"])
  await peer.tell({ type: "err", code: "forbidden", message: "no", target: "room:b", action: "watch" })
  assert.deepEqual([heard, rooms[1].view.quality], [["room:b starting"], "starting"])
})

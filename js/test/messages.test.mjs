// Messages, typing and counts, against a scripted gateway under a virtual clock.

import assert from "node:assert/strict"
import { beforeEach, mock, test } from "node:test"

import { Peer, entry } from "./peer.mjs"

const topic = "room:lobby"
const CAPS = { caps: ["messages"], heartbeat_ms: 600_000 }
const typing = (user, typing) => ({ type: "message", topic, event: "typing", payload: { typing }, user })
const types = (frames) => frames.map(({ type }) => type)
const payloads = (frames) => frames.map(({ payload }) => payload)

beforeEach(() => {
  mock.timers.reset()
  mock.timers.enable({ apis: ["setTimeout", "Date"], now: 1_000_000 })
  mock.method(performance, "now", () => Date.now())
})

/** Return a client that observes the lobby, and the codes of its refusals. */
const inLobby = async (welcome = CAPS, state = []) => {
  const peer = new Peer()
  const [room, refused] = [peer.client.observe("lobby"), []]
  peer.client.onRefused(({ code }) => refused.push(code))
  await peer.stand(welcome)
  await peer.tell({ type: "snap", topic, state })
  return { peer, room, refused }
}

test("the client listens while it has a handler, on each connection", async () => {
  const { peer, room } = await inLobby()
  const heard = []
  const stops = [room.onMessage("cursor", (one) => heard.push(one)), room.typing.onChange(() => {})]
  assert.deepEqual(types(peer.said()), ["listen"])
  assert.deepEqual(types(await peer.returns(CAPS)), ["sub", "listen"])
  const cursor = { event: "cursor", payload: [1, 2], user: "bob" }
  await peer.tell({ type: "message", topic, ...cursor }, { type: "message", topic, event: "other" })
  assert.deepEqual(heard, [cursor])
  stops[0]()
  stops[0]()
  assert.deepEqual(peer.said(), [])
  stops[1]()
  assert.deepEqual(types(peer.said()), ["unlisten"])
  assert.deepEqual(types(await peer.returns(CAPS)), ["sub"])
})

test("a room that was left neither sends nor ends the listening of its successor", async () => {
  const { peer, room } = await inLobby()
  const stop = room.onMessage("cursor", () => {})
  await room.leave()
  peer.client.observe("lobby").onMessage("cursor", () => {})
  stop()
  assert.equal(await room.send("cursor"), false)
  assert.deepEqual(types(peer.said()), ["listen", "unlisten", "unsub", "sub", "listen"])
})

test("a listen is repeated after a temporary refusal", async () => {
  const { peer, room, refused } = await inLobby()
  room.onMessage("cursor", () => {})
  await peer.tell({ type: "err", id: peer.said()[0].id, code: "rate_limited", retry_after_ms: 2000 })
  await peer.pass(1999)
  assert.deepEqual(peer.said(), [])
  await peer.pass(1)
  assert.deepEqual([types(peer.said()), refused], [["listen"], []])
})

test("a throttle sends the first message at once, and the latest of each period", async () => {
  const { peer, room } = await inLobby()
  const move = (x) => room.send("cursor", x, { throttleMs: 50 })
  const [, replaced, latest] = [1, 2, 3].map(move)
  room.send("scroll", "own period", { throttleMs: 50 })
  assert.deepEqual(payloads(peer.said()), [1, "own period"])
  await peer.pass(50)
  move(4)
  const [third, ...others] = peer.said()
  await peer.tell({ type: "ok", id: third.id })
  assert.deepEqual([third.payload, others, await replaced, await latest], [3, [], false, true])
  room.send("cursor", 5)
  await peer.pass(1000)
  assert.deepEqual(payloads(peer.said()), [5])
})

test("no message crosses a reconnect", async () => {
  const { peer, room } = await inLobby()
  const sent = [1, 2].map((x) => room.send("cursor", x, { throttleMs: 5000 }))
  await peer.lose()
  sent.push(room.send("cursor", 3), room.typing.keystroke())
  await peer.pass(1000)
  assert.deepEqual(types(await peer.stand(CAPS)), ["sub"])
  await peer.pass(5000)
  assert.deepEqual([peer.said(), await Promise.all(sent)], [[], [false, false, false, false]])
})

test("a refused message is reported, and the device stays in the room", async () => {
  const { peer, room, refused } = await inLobby()
  room.set({ mood: "calm" })
  await peer.tell({ type: "ok", id: peer.said()[0].id })
  const sent = room.send("cursor")
  await peer.tell({ type: "err", id: peer.said()[0].id, code: "forbidden", target: topic, action: "say" })
  await assert.rejects(sent, { code: "forbidden", action: "say" })
  await assert.rejects(room.send("cursor", NaN), { code: "bad_frame" })
  room.send("cursor", "x".repeat(60_000))
  await peer.lose(1009)
  assert.deepEqual([refused, room.meta], [["forbidden", "bad_frame", "too_big"], { mood: "calm" }])
})

test("keystrokes send once in 3 s, and a stop only while they are shown", async () => {
  const { peer, room } = await inLobby()
  const { keystroke, stop } = room.typing
  stop()
  for (let ms = 0; ms <= 3000; ms += 100) {
    keystroke()
    await peer.pass(100)
  }
  for (const call of [stop, stop, keystroke]) call()
  await peer.pass(5000)
  stop()
  assert.deepEqual(payloads(peer.said()).map(({ typing }) => typing), [true, true, false, true])
})

test("a typist is shown once, until 5 s of silence, a stop, or the leave of the last device", async () => {
  const phone = entry("bob", { ref: "phone" })
  const { peer, room } = await inLobby(CAPS, [entry("bob"), phone])
  const shown = []
  room.typing.onChange((users) => shown.push(users.join()))
  await peer.tell(typing("alice", true), typing(undefined, true), typing("dora", "yes"))
  await peer.tell(typing("bob", true), typing("carol", true))
  await peer.pass(3000)
  await peer.tell(typing("bob", true))
  await peer.pass(1999)
  assert.deepEqual(shown.splice(0), ["bob", "bob,carol"])
  await peer.pass(1)
  await peer.tell({ type: "diff", topic, leaves: [phone] })
  assert.deepEqual(shown.splice(0), ["bob"])
  await peer.tell({ type: "diff", topic, leaves: [entry("bob")] }, typing("carol", true), typing("carol", false))
  await peer.tell(typing("dora", true))
  peer.client.close()
  assert.deepEqual(shown, ["", "carol", "", "dora", ""])
})

test("a counted room gets no entries until it is observed", async () => {
  const peer = new Peer()
  const [room, counts] = [peer.client.count("lobby"), []]
  room.onCount(({ users, devices }) => counts.push([users, devices]))
  for (const frames of [() => peer.stand(), () => peer.returns()]) {
    assert.equal((await frames())[0].counts, true)
    await peer.tell({ type: "count", topic, users: 2, devices: 3 })
    assert.deepEqual([await room.ready, room.view.quality], [room, "complete"])
  }
  peer.client.observe("lobby")
  assert.equal((await peer.grant())[0].counts, undefined)
  await peer.tell({ type: "snap", topic, state: [entry("bob"), entry("bob", { ref: "phone" })] })
  assert.deepEqual([peer.client.count("lobby").count, peer.said()], [{ users: 1, devices: 2 }, []])
  await peer.tell({ type: "diff", topic, updates: [entry("bob", { status: "away" })] })
  assert.deepEqual(counts, [[2, 3], [1, 2]])
  assert.throws(() => peer.client.count("lobby", { start: "b" }), /of the whole room/)
})

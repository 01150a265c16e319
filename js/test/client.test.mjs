// One client against a scripted gateway, under a virtual clock.

import assert from "node:assert/strict"
import { beforeEach, mock, test } from "node:test"

import { Peer, WELCOME, entry, settled, told } from "./peer.mjs"

const LOBBY = "room:lobby"

beforeEach(() => {
  mock.timers.reset()
  mock.timers.enable({ apis: ["setTimeout", "Date"], now: 1_000_000 })
  mock.method(performance, "now", () => Date.now())
})

test("hello names the token, and the room is joined and watched after the welcome", async () => {
  const peer = new Peer("ws://one:4000")
  peer.client.join("lobby", { mood: "curious" })
  assert.equal(peer.socket.url, "ws://one:4000/ws")
  assert.equal(peer.socket.protocol, "presence.v1.json")
  assert.deepEqual(await peer.open(), {
    type: "hello", token: "dev:alice", device: "web", status: "online", idle_ms: 0,
    caps: ["doubt", "statuses", "confirmed", "counts", "own", "homes", "prompt", "dormant"],
  })
  await peer.tell({ type: "welcome", session: "s1", user: "alice", heartbeat_ms: 1000, lease_ms: 3000, grace_ms: 1, server_ms: 5 })
  const said = peer.said().map(({ id, ...frame }) => frame)
  assert.deepEqual(said, [
    { type: "set", topic: LOBBY, meta: { mood: "curious" }, since: 5 },
    { type: "sub", topics: [LOBBY] },
  ])
})

test("a join carries the server time, and repeats it if its answer was lost", async () => {
  const peer = new Peer()
  await peer.stand({ server_ms: 70_000 })
  await peer.pass(20)
  const room = peer.client.observe("lobby")
  room.set({ a: 1 })
  await peer.pass(5)
  room.set({ a: 2 })
  const [, first] = peer.said()
  assert.deepEqual([first.type, first.since], ["set", 70_020])
  const [again] = await peer.returns()
  assert.deepEqual([again.type, again.meta, again.since], ["set", { a: 2 }, 70_020])
})

test("members who joined at the same time have one order, whichever a client saw first", async () => {
  for (const names of [["ann", "bob"], ["bob", "ann"]]) {
    const peer = new Peer()
    const room = peer.client.observe("lobby")
    await peer.stand()
    await peer.tell({ type: "snap", topic: LOBBY, state: [...names.map((name) => entry(name, { since: 2 })), entry("zoe")] })
    assert.deepEqual([...room.who().keys()], ["zoe", "ann", "bob"])
  }
})

test("a range of users is watched, and then another range", async () => {
  const peer = new Peer()
  const room = peer.client.observe("lobby", { start: "b", end: "d" })
  const heard = told(room)
  const [sub] = await peer.stand()
  assert.deepEqual(sub.keys, { start: "b", end: "d" })
  await peer.tell({ type: "snap", topic: LOBBY, state: [entry("bob"), entry("carol")], cursor: "c1" })
  const [again] = await peer.returns()
  assert.deepEqual([again.keys, again.cursor], [{ start: "b", end: "d" }, "c1"])
  await peer.tell({ type: "diff", topic: LOBBY, resumed: true })
  heard.length = 0
  assert.equal(peer.client.observe("lobby", { start: "b", end: "d" }), room)
  assert.deepEqual(peer.said(), [], "it is watched already")
  assert.equal(peer.client.observe("lobby", { start: "c" }), room)
  const [other] = await peer.grant()
  assert.deepEqual([other.type, other.keys, other.cursor], ["sub", { start: "c" }, undefined])
  await peer.tell({ type: "diff", topic: LOBBY, joins: [entry("bea")] })
  assert.deepEqual(heard, [], "a diff for the previous range is ignored")
  await peer.tell({ type: "snap", topic: LOBBY, state: [entry("carol"), entry("dave")] })
  assert.deepEqual(heard, ["-bob ", "+dave", "sync"])
  peer.client.observe("lobby")
  assert.equal(peer.said()[0].keys, undefined)
})

test("a snapshot after a reconnect fires only the net change", async () => {
  const peer = new Peer()
  const room = peer.client.observe("lobby")
  const heard = told(room)
  await peer.stand()
  await peer.tell({ type: "snap", topic: LOBBY, state: [entry("bob"), entry("carol")], cursor: "c1" })
  assert.deepEqual(heard.splice(0), ["+bob", "+carol", "sync"])
  const [sub] = await peer.returns()
  assert.deepEqual([sub.type, sub.cursor], ["sub", "c1"])
  assert.equal(room.synced, false)
  assert.equal(room.entries.size, 2, "the state is kept while disconnected")
  await peer.tell({ type: "snap", topic: LOBBY, state: [entry("carol"), entry("bob")], cursor: "c2" })
  assert.deepEqual(heard, [], "unchanged entries fire no event")
  assert.equal(room.synced, true)
  await peer.returns()
  await peer.tell({ type: "snap", topic: LOBBY, state: [entry("bob", { status: "away" }), entry("dave")] })
  assert.deepEqual(heard, ["-carol ", "~bob away {}", "+dave", "sync"])
})

test("a diff is applied once, and only if it has a base", async () => {
  const peer = new Peer()
  const heard = told(peer.client.observe("lobby"))
  await peer.stand()
  await peer.tell({ type: "diff", topic: LOBBY, joins: [entry("eve")] })
  assert.deepEqual(heard, [], "a diff before the snapshot is ignored")
  await peer.tell({ type: "snap", topic: LOBBY, state: [entry("bob")] })
  const change = {
    type: "diff", topic: LOBBY, joins: [entry("carol")], updates: [entry("bob", { meta: { n: 1 } })],
    leaves: [{ ref: "ref-nobody", key: "nobody", reason: "left" }], cursor: "c2",
  }
  heard.length = 0
  await peer.tell(change, change)
  assert.deepEqual(heard, ["+carol", '~bob online {"n":1}', "sync"])
  heard.length = 0
  const [sub] = await peer.returns()
  assert.equal(sub.cursor, "c2")
  await peer.tell({
    type: "diff", topic: LOBBY, resumed: true, updates: [entry("dave")],
    leaves: [{ ref: "ref-bob", key: "bob", reason: "timeout" }],
  })
  assert.deepEqual(heard, ["-bob timeout", "+dave", "sync"])
})

test("a checksum mismatch requests a snapshot", async () => {
  const peer = new Peer()
  const heard = told(peer.client.observe("lobby"))
  await peer.stand()
  const [bob, carol] = [entry("bob", { ref: "a1" }), entry("carol", { ref: "b0" })]
  await peer.tell({ type: "snap", topic: LOBBY, state: [bob, carol] })
  await peer.tell({ type: "diff", topic: LOBBY, check: "11" })
  assert.deepEqual(peer.said(), [])
  heard.length = 0
  await peer.tell({ type: "diff", topic: LOBBY, check: "a1" })
  const [sub] = await peer.grant()
  assert.deepEqual([sub.type, sub.topics, sub.cursor], ["sub", [LOBBY], undefined])
  await peer.tell({ type: "snap", topic: LOBBY, state: [bob] })
  assert.deepEqual(heard, ["-carol ", "sync"])
})

test("a handler sees the room as it is after the whole frame", async () => {
  const peer = new Peer()
  const room = peer.client.observe("lobby")
  const seen = []
  room.onJoin(() => seen.push([...room.who().keys()].join()))
  await peer.stand()
  await peer.tell({ type: "snap", topic: LOBBY, state: [entry("bob"), entry("carol")] })
  assert.deepEqual(seen, ["bob,carol", "bob,carol"])
})

test("a snapshot is applied after its last part, and a gap closes the connection", async () => {
  const peer = new Peer()
  const heard = told(peer.client.observe("lobby"))
  await peer.stand()
  await peer.tell({ type: "snap", topic: LOBBY, state: [entry("bob")], last: false })
  assert.deepEqual(heard, [])
  await peer.tell({ type: "snap", topic: LOBBY, state: [entry("carol")], part: 1, cursor: "c" })
  assert.deepEqual(heard, ["+bob", "+carol", "sync"])
  await peer.tell(
    { type: "snap", topic: LOBBY, state: [entry("bob")], last: false },
    { type: "snap", topic: LOBBY, state: [], part: 2 },
  )
  assert.equal(peer.socket.isClosed, true)
  assert.equal(peer.links.at(-1).reason, "part missing")
  assert.equal(heard.length, 3)
})

test("a user may have any name", async () => {
  const peer = new Peer()
  const room = peer.client.observe("lobby")
  const names = ["__proto__", "constructor", "toString"]
  await peer.stand()
  await peer.tell({ type: "snap", topic: LOBBY, state: names.map((name) => entry(name)) })
  assert.deepEqual([...room.who().keys()], names)
})

test("each attempt to resume is counted, and restates the rooms", async () => {
  const peer = new Peer()
  const room = peer.client.join("lobby", { a: 1 })
  const [set, sub] = await peer.stand()
  await peer.tell({ type: "ok", id: set.id, since: 77 }, { type: "ok", id: sub.id })
  const patched = room.patch({ b: { c: 2 }, a: null })
  assert.deepEqual(room.meta, { b: { c: 2 } })
  await peer.lose()
  await peer.pass(1000)
  assert.equal((await peer.open()).resume, 1)
  await peer.lose()
  await peer.pass(60_000)
  const hello = await peer.open()
  assert.deepEqual([hello.session, hello.resume], ["s1", 2])
  await peer.tell({ type: "welcome", session: "s1", user: "alice", resume: 2, heartbeat_ms: 1000, lease_ms: 3000, grace_ms: 1 })
  const again = peer.said()
  assert.deepEqual(again[0], { type: "set", topic: LOBBY, meta: { b: { c: 2 } }, since: 77, id: again[0].id })
  await peer.tell({ type: "ok", id: again[0].id, since: 77 })
  await patched
})

test("a refusal rejects the promise and keeps the last accepted meta", async () => {
  const peer = new Peer()
  const room = peer.client.join("lobby", { a: 1 })
  const [set] = await peer.stand()
  await peer.tell({ type: "ok", id: set.id, since: 1 })
  const refused = assert.rejects(room.patch({ b: "much" }), { code: "too_long", retryAfterMs: undefined })
  const [patch] = peer.said()
  await peer.tell({ type: "err", id: patch.id, code: "too_long", message: "too much" })
  await refused
  assert.deepEqual(room.meta, { a: 1 })
})

test("a change that is refused after a reconnect falls back to the last accepted meta", async () => {
  const peer = new Peer()
  const refusals = []
  peer.client.onRefused((error) => refusals.push(error.code))
  const room = peer.client.join("lobby", { a: 1 })
  const [set] = await peer.stand()
  await peer.tell({ type: "ok", id: set.id, since: 77 })
  await peer.lose()
  const refused = assert.rejects(room.patch({ b: "much" }), { code: "too_long" })
  await peer.pass(1000)
  const [again] = await peer.stand()
  assert.deepEqual(again.meta, { a: 1, b: "much" })
  await peer.tell({ type: "err", id: again.id, code: "too_long", message: "too much" })
  await refused
  const [{ id, ...held }] = peer.said()
  assert.deepEqual(held, { type: "set", topic: LOBBY, meta: { a: 1 }, since: 77 })
  await peer.tell({ type: "ok", id, since: 77 })
  assert.deepEqual(room.meta, { a: 1 })
  assert.deepEqual(refusals, [], "the promise has already reported the refusal")
})

test("a frame that is too big is refused, and not resent", async () => {
  const peer = new Peer()
  const room = peer.client.join("lobby", { a: 1 })
  const [set] = await peer.stand()
  await peer.tell({ type: "ok", id: set.id })
  const refused = assert.rejects(room.set({ picture: "A".repeat(60_000) }), { code: "too_big" })
  await peer.lose(1009, "a proxy has a lower limit")
  await refused
  await peer.pass(1000)
  assert.deepEqual((await peer.stand())[0].meta, { a: 1 })
})

test("an oversized frame is refused locally, by its bytes, and fails no other request", async () => {
  const peer = new Peer()
  const room = peer.client.observe("lobby")
  const merged = Promise.allSettled(["a", "b"].map((key) => room.patch({ [key]: "x".repeat(40_000) })))
  const restated = await peer.stand({ caps: ["messages"] })
  const single = Promise.allSettled([room.send("a", "x".repeat(70_000)), room.set({ a: "€".repeat(22_000) })])
  room.send("a", "%".repeat(65_000))
  peer.client.setIntent({ status: "dnd" })
  assert.deepEqual([...restated, ...peer.said()].map(({ type }) => type), ["sub", "say", "intent"])
  for (const { reason } of [...(await merged), ...(await single)]) assert.equal(reason.code, "too_big")
})

test("only changes count towards the 1,000 requests that may wait", async () => {
  const peer = new Peer()
  for (let index = 0; index < 1_200; index += 1) peer.client.watch(`u${index}`)
  for (let index = 0; index < 1_000; index += 1) peer.client.setStatus("away").catch(() => {})
  await assert.rejects(peer.client.setStatus("dnd"), { code: "too_many" })
  assert.equal((await peer.stand()).length, 2_200)
})

test("a number in place of a name is named in the error", () => {
  const { client } = new Peer()
  assert.throws(() => client.join(7), /the room 7 is a number/)
  assert.throws(() => client.watch([7]), /the user 7 is a number/)
})

test("a refused join is reported, even for a room that is already observed", async () => {
  const peer = new Peer()
  const refusals = []
  peer.client.onRefused((error) => refusals.push(error.code))
  await peer.stand()
  const { ready } = peer.client.observe("lobby")
  await peer.grant()
  await peer.tell({ type: "snap", topic: LOBBY, state: [] })
  await ready
  peer.said()
  peer.client.join("lobby", { b: "much" })
  const [set] = peer.said()
  await peer.tell({ type: "err", id: set.id, code: "too_long", message: "too much" })
  assert.deepEqual(refusals, ["too_long"])
})

test("a refusal after a reconnect is reported, and not retried", async () => {
  const peer = new Peer()
  const refusals = []
  peer.client.onRefused((error) => refusals.push(error.code))
  peer.client.join("lobby")
  const [set, sub] = await peer.stand()
  await peer.tell({ type: "ok", id: set.id }, { type: "ok", id: sub.id })
  const [again] = await peer.returns()
  await peer.tell({ type: "err", id: again.id, code: "forbidden", message: "no more" })
  assert.deepEqual(refusals, ["forbidden"])
  assert.deepEqual((await peer.returns()).map(({ type }) => type), ["sub"])
})

test("a temporarily refused room is retried", async () => {
  const peer = new Peer()
  peer.client.join("lobby")
  const [set] = await peer.stand()
  await peer.tell({ type: "ok", id: set.id })
  const [again] = await peer.returns()
  await peer.tell({ type: "err", id: again.id, code: "rate_limited", message: "slowly", retry_after_ms: 2000 })
  peer.said()
  const sets = () => peer.said().filter(({ type }) => type === "set")
  await peer.pass(1999)
  assert.deepEqual(sets(), [])
  await peer.pass(1)
  assert.deepEqual(sets(), [again])
})

test("a room left while disconnected is left after the reconnect", async () => {
  const peer = new Peer()
  const room = peer.client.join("lobby")
  const [set] = await peer.stand()
  await peer.tell({ type: "ok", id: set.id })
  await peer.lose()
  const left = room.leave()
  assert.equal(room.meta, undefined)
  await peer.pass(1000)
  const [taken, unset] = await peer.stand()
  assert.deepEqual([taken.type, taken.meta], ["set", {}], "another gateway holds it for the grace")
  assert.equal(unset.type, "unset")
  await peer.tell({ type: "ok", id: taken.id }, { type: "ok", id: unset.id })
  await left
  assert.deepEqual(await peer.returns(), [])
})

test("only a delayed request carries its age", async () => {
  const peer = new Peer()
  const room = peer.client.join("lobby")
  const [set] = await peer.stand()
  await peer.tell({ type: "ok", id: set.id })
  await peer.lose()
  room.leave()
  peer.client.setStatus("dnd")
  await peer.pass(2000)
  const said = await peer.stand()
  const ages = said.map(({ type, age_ms }) => [type, age_ms])
  assert.deepEqual(ages, [["set", undefined], ["unset", 2000], ["set", 2000]])
  peer.client.setStatus("online")
  assert.equal(peer.said().at(-1).age_ms, undefined)
})

test("a room is not rejoined if its unset was already sent", async () => {
  const peer = new Peer()
  const room = peer.client.join("lobby")
  const [set] = await peer.stand()
  await peer.tell({ type: "ok", id: set.id })
  const left = room.leave()
  const said = await peer.returns()
  assert.deepEqual(said.map(({ type }) => type), ["unset"])
  await peer.tell({ type: "err", id: said[0].id, code: "not_joined", message: "it was heard" })
  await left
})

test("leave resolves even if the client is closed first", async () => {
  const peer = new Peer()
  const room = peer.client.join("lobby")
  const [set] = await peer.stand()
  await peer.tell({ type: "ok", id: set.id })
  const left = room.leave()
  peer.client.close()
  await left
  await room.leave()
})

test("closing the client causes no unhandled rejections", async () => {
  const peer = new Peer()
  const room = peer.client.join("lobby")
  await peer.stand()
  // Any of them would end this process by an unhandled rejection.
  room.patch({ mood: "busy" })
  peer.client.setStatus("away")
  const awaited = room.set({})
  peer.client.close()
  room.patch({ mood: "calm" })
  await new Promise((resolve) => setImmediate(resolve))
  await assert.rejects(awaited, { code: 1000 })
})

test("a room is ready when its current range is synced", async () => {
  const peer = new Peer()
  const ready = []
  const hall = peer.client.observe("hall", { start: "b", end: "d" })
  hall.ready.then(() => ready.push("first"))
  await peer.stand()
  await peer.tell({ type: "snap", topic: "room:hall", state: [entry("bob")] })
  assert.deepEqual(ready, ["first"])
  peer.client.observe("hall", { start: "d" }).ready.then(() => ready.push("second"))
  peer.client.observe("hall", { start: "e" }).ready.then(() => ready.push("third"))
  await settled()
  assert.deepEqual(ready, ["first"])
  await peer.grant()
  await peer.tell({ type: "snap", topic: "room:hall", state: [entry("eve")] })
  assert.deepEqual(ready.sort(), ["first", "second", "third"])
})

test("ready rejects if the room is left before it is synced", async () => {
  const peer = new Peer()
  const room = peer.client.observe("lobby")
  await peer.stand()
  room.leave()
  await assert.rejects(room.ready, { code: "left" })
})

test("frames in flight for the previous range are ignored", async () => {
  const peer = new Peer()
  const room = peer.client.observe("lobby", { end: "c" })
  await peer.stand()
  await peer.tell({ type: "snap", topic: LOBBY, state: [entry("ann")], last: false })
  peer.client.observe("lobby", { start: "z" })
  await peer.tell(
    { type: "snap", topic: LOBBY, state: [entry("bob")], part: 1 },
    { type: "diff", topic: LOBBY, resumed: true, joins: [entry("bea")] },
  )
  assert.deepEqual([room.synced, room.entries.size], [false, 0])
  await peer.grant()
  await peer.tell({ type: "snap", topic: LOBBY, state: [entry("zoe")] })
  assert.deepEqual([...room.who().keys()], ["zoe"])
})

test("observing a room again in the middle of a snapshot keeps the connection", async () => {
  const peer = new Peer()
  const before = peer.client.observe("lobby")
  await peer.stand()
  await peer.tell({ type: "snap", topic: LOBBY, state: [entry("ann")], last: false })
  before.leave()
  const room = peer.client.observe("lobby")
  await peer.tell(
    { type: "snap", topic: LOBBY, state: [entry("bob")], part: 1 },
    { type: "view", scope: LOBBY, quality: "partial", silent: ["b"] },
  )
  assert.equal(peer.client.connected, true)
  await peer.grant()
  await peer.tell({ type: "snap", topic: LOBBY, state: [entry("ann"), entry("bob")] })
  assert.deepEqual([...room.who().keys()], ["ann", "bob"])
  assert.equal(room.view.quality, "complete", "the view of the earlier subscription is ignored")
})

test("a handler that changes the range waits for the new range", async () => {
  const peer = new Peer()
  const room = peer.client.observe("lobby", { end: "c" })
  const ready = []
  const stop = room.onSync(() => {
    stop()
    peer.client.observe("lobby", { start: "z" }).ready.then(() => ready.push(...room.who().keys()))
  })
  await peer.stand()
  await peer.tell({ type: "snap", topic: LOBBY, state: [entry("ann")] })
  assert.deepEqual(ready, [])
  await peer.grant()
  await peer.tell({ type: "snap", topic: LOBBY, state: [entry("zoe")] })
  assert.deepEqual(ready, ["zoe"])
})

test("after a reconnect, leaves precede joins, to stay within the limit on rooms", async () => {
  const peer = new Peer()
  const old = peer.client.join("old")
  const [set] = await peer.stand()
  await peer.tell({ type: "ok", id: set.id })
  peer.client.join("new")
  old.leave()
  const said = (await peer.returns()).filter(({ topic }) => topic)
  assert.deepEqual(
    said.map(({ type, topic }) => [type, topic]),
    [
      ["unset", "room:old"],
      ["set", "room:new"],
    ],
  )
})

test("a temporarily refused subscription is retried with its latest range", async () => {
  const peer = new Peer()
  await peer.stand()
  const refuse = async () => {
    const [{ id }] = peer.said()
    const words = { code: "rate_limited", message: "slowly", retry_after_ms: 2000 }
    await peer.tell({ type: "err", id, ...words })
  }
  const subs = () =>
    peer
      .said()
      .filter(({ type }) => type === "sub")
      .map(({ keys }) => keys)
  peer.client.observe("lobby", { end: "c" })
  await refuse()
  await peer.pass(500)
  const room = peer.client.observe("lobby", { start: "z" })
  await refuse()
  await peer.pass(1999)
  assert.deepEqual(subs(), [])
  await peer.pass(1)
  assert.deepEqual(subs(), [{ start: "z" }])
  peer.client.observe("lobby")
  await refuse()
  room.leave()
  await peer.pass(2000)
  assert.deepEqual(subs(), [], "it was left")
})

test("a temporarily refused watch of users is retried", async () => {
  const peer = new Peer()
  const refusals = []
  peer.client.onRefused((error) => refusals.push(error.code))
  await peer.stand()
  const watch = peer.client.watch("bob")
  const [sub] = peer.said()
  const words = { code: "rate_limited", message: "slowly", retry_after_ms: 2000 }
  await peer.tell({ type: "err", id: sub.id, ...words })
  await peer.pass(2000)
  const again = peer.said().filter(({ type }) => type === "sub")
  assert.deepEqual(again, [sub])
  assert.deepEqual([[...watch.users], refusals], [["bob"], []])
})

test("an intent set while disconnected carries its age", async () => {
  const peer = new Peer()
  await peer.stand()
  peer.lose()
  peer.client.setIntent({ status: "dnd" }).catch(() => {})
  await peer.pass(5_000)
  const [intent] = (await peer.stand()).filter(({ type }) => type === "intent")
  assert.equal(intent.status, "dnd")
  assert.ok(intent.age_ms >= 5_000)
})

test("an accepted intent is sent in each hello, in case the cluster has lost it", async () => {
  const peer = new Peer()
  await peer.stand()
  peer.client.setIntent({ status: "invisible", text: "half \ud83d" }).catch(() => {})
  const [{ id }] = peer.said()
  await peer.tell({ type: "ok", id })
  await peer.lose()
  await peer.pass(5_000)
  const { intent } = await peer.open()
  assert.deepEqual(intent, { type: "intent", status: "invisible", text: "half \ufffd", age_ms: 5_000, made: 1 })
})

test("a hello carries a pending intent only if it hides", async () => {
  for (const [accepted, pending, inHello, made] of [
    ["away", ["invisible"], "invisible", 101],
    ["away", ["dnd", "invisible"], "invisible", 201],
    ["away", ["invisible", "dnd"], "away", 1],
    ["invisible", ["dnd"], "invisible", 1],
  ]) {
    const peer = new Peer()
    await peer.stand()
    peer.client.setIntent({ status: accepted })
    await peer.tell({ type: "ok", id: peer.said()[0].id })
    for (const status of pending) {
      await peer.pass(100)
      peer.client.setIntent({ status })
    }
    await peer.lose()
    await peer.pass(1_000)
    const { intent } = await peer.open()
    assert.deepEqual([intent.status, intent.made], [inHello, made])
  }
})

test("an intent from before the first welcome is dated once", async () => {
  const peer = new Peer()
  peer.client.setIntent({ status: "invisible" })
  await peer.pass(300)
  const { intent } = await peer.open()
  assert.deepEqual([intent.status, intent.age_ms], ["invisible", 300])
  await peer.tell({ ...WELCOME, server_ms: 70_000 })
  assert.equal(peer.said()[0].made, 69_700)
  await peer.lose()
  await peer.pass(1_000)
  assert.equal((await peer.open()).intent.made, 69_700)
  await peer.tell({ ...WELCOME, server_ms: 90_000 })
  assert.equal(peer.said()[0].made, 69_700)
})

test("an invalid invisible is rejected, and does not fail the next hello", async () => {
  const peer = new Peer()
  const refused = assert.rejects(peer.client.setIntent({ status: "invisible", text: "much" }), { code: "too_long" })
  const fails = async (code) => {
    assert.equal((await peer.open()).intent.text, "much")
    await peer.tell({ type: "err", code, message: "no" })
    await peer.lose()
    await peer.pass(4_000)
  }
  await fails("unavailable")
  await fails("too_long")
  await refused
  assert.equal((await peer.open()).intent, undefined)
})

test("full jitter: within a second at first, then doubling, up to 5 s in the grace period and a minute after", async () => {
  const waits = []
  const peer = new Peer("ws://one", { random: () => 0.999 })
  await peer.stand({ grace_ms: 15000 })
  await peer.lose()
  waits.push(peer.links.at(-1).retryMs)
  let passed = 0
  for (let attempt = 0; attempt < 9; attempt += 1) {
    const count = peer.sockets.length
    for (passed = 0; peer.sockets.length === count; passed += 100) await peer.pass(100)
    waits.push(passed)
    await peer.lose()
  }
  assert.ok(waits[0] <= 1000, `${waits[0]}`)
  assert.deepEqual(waits.slice(1, 7).map((ms) => Math.round(ms / 1000)), [1, 2, 4, 5, 5, 32])
  assert.ok(Math.max(...waits) <= 60_000 && waits.at(-1) > 55_000, `${waits}`)
  const lucky = new Peer("ws://one", { random: () => 0 })
  await lucky.stand()
  await lucky.lose()
  assert.equal(lucky.links.at(-1).retryMs, 0)
})

test("attempts follow the backoff of the last welcome, whether they are refused or unanswered", async () => {
  for (const isSilent of [false, true]) {
    const peer = new Peer("ws://one", { random: () => 0.999 })
    const longestGapMs = async (backoff_ms) => {
      await peer.stand({ backoff_ms })
      await peer.lose()
      const gaps = []
      while (gaps.length < 10) {
        if (gaps.length && !isSilent) await peer.lose()
        const [count, began] = [peer.sockets.length, Date.now()]
        while (peer.sockets.length === count && Date.now() < began + 90_000) mock.timers.tick(100)
        gaps.push(Date.now() - began)
      }
      return Math.max(...gaps)
    }
    const gap = await longestGapMs(5_000)
    assert.ok(gap > 4_000 && gap <= (isSilent ? 6_000 : 5_000), `${gap}`)
    assert.ok((await longestGapMs(undefined)) > 50_000)
  }
})

test("a balancer that refuses for 9 s is tried again within the grace period", async () => {
  for (const draw of [0.3, 0.6, 0.999]) {
    const peer = new Peer("ws://balancer", { random: () => draw })
    await peer.stand({ grace_ms: 15_000 })
    const lostAt = Date.now()
    while (Date.now() - lostAt < 9_000) {
      await peer.lose()
      const count = peer.sockets.length
      while (peer.sockets.length === count && Date.now() < lostAt + 90_000) mock.timers.tick(100)
    }
    assert.ok(Date.now() - lostAt < 15_000, `${Date.now() - lostAt} ms with ${draw}`)
  }
})

test("a prompt is answered without any timer, and an ordinary pong is not", async () => {
  const peer = new Peer()
  await peer.stand()
  await peer.tell({ type: "pong", t: null, server_ms: 1 })
  assert.deepEqual(peer.said(), [])
  await peer.tell({ type: "pong", t: null, server_ms: 1, prompt: true })
  assert.deepEqual(peer.said(), [{ type: "ping", dormant: true }])
})

test("the next gateway is tried after a loss, and those that the welcome names", async () => {
  const peer = new Peer(["ws://one", "ws://two"])
  await peer.stand({ gateways: ["ws://one", "ws://three:5"] })
  for (const url of ["ws://two/ws", "ws://three:5/ws", "ws://one/ws"]) {
    await peer.lose()
    await peer.pass(60_000)
    assert.equal(peer.socket.url, url)
  }
})

test("with one of three gateways gone, a client is back in the time that the server assumes", async () => {
  const urls = ["ws://one/ws", "ws://two/ws", "ws://three/ws"]
  for (const gone of urls) {
    // Short waits let the backoff outgrow the outage, and long ones then use all of it.
    for (const [isSilent, shortWaits] of [[false, 0], [false, 12], [true, 0], [true, 12]]) {
      mock.timers.reset()
      mock.timers.enable({ apis: ["setTimeout", "Date"] })
      let draws = 0
      const peer = new Peer(urls, { random: () => (draws++ < shortWaits ? 0 : 0.999) })
      await peer.stand()
      await peer.lose()
      let missedAt = 0
      for (let seen = 1; Date.now() < 240_000; mock.timers.tick(100)) {
        if (peer.sockets.length === seen) continue
        seen += 1
        if (peer.socket.url !== gone) {
          const allowed = Math.min(10_000 + 2 * missedAt, 60_000) + 3_000
          assert.ok(Date.now() - missedAt <= allowed, `${Date.now()} after ${missedAt}, without ${gone}`)
          missedAt = Date.now()
        }
        if (!isSilent || peer.socket.url !== gone) peer.socket.onclose({ code: 1006 })
      }
      assert.ok(peer.sockets.length < 45, `${peer.sockets.length} attempts`)
    }
  }
})

test("the second round begins at a random gateway, and tries them all", async () => {
  for (const [random, order] of [[0.1, "abcabc"], [0.5, "abcbca"], [0.9, "abccab"]]) {
    const peer = new Peer(["ws://a", "ws://b", "ws://c"], { random: () => random })
    while (peer.sockets.length < 6) {
      await peer.lose()
      await peer.pass(2_000)
    }
    assert.equal(peer.sockets.map(({ url }) => url[5]).join(""), order)
  }
})

test("a goaway adds to the known gateways", async () => {
  const peer = new Peer()
  await peer.stand({ gateways: ["ws://two", "ws://three"] })
  await peer.tell({ type: "goaway", reason: "end", gateways: ["ws://three"] })
  for (const url of ["ws://three/ws", "ws://one/ws", "ws://two/ws"]) {
    await peer.lose()
    await peer.pass(1_000)
    assert.equal(peer.socket.url, url)
  }
})

test("a secure client ignores unencrypted URLs", async () => {
  const peer = new Peer("wss://one")
  await peer.stand({ gateways: ["ws://two"] })
  await peer.lose()
  await peer.pass(60_000)
  assert.equal(peer.socket.url, "wss://one/ws")
})

test("after a goaway, clients wait for the given delay plus jitter", async () => {
  for (const [random, least, most] of [[0, 3000, 3000], [0.999, 4900, 5000]]) {
    const peer = new Peer("ws://one", { random: () => random })
    await peer.stand()
    await peer.tell({ type: "goaway", reason: "restart", retry_in_ms: 3000, jitter_ms: 2000, gateways: ["ws://two"] })
    await peer.lose(1012)
    const { retryMs } = peer.links.at(-1)
    assert.ok(retryMs >= least && retryMs <= most, `${retryMs}`)
    await peer.pass(60_000)
    assert.equal(peer.socket.url, "ws://two/ws")
  }
})

test("after a goaway, clients try its first gateway first", async () => {
  const peer = new Peer(["ws://one", "ws://two", "ws://three"])
  await peer.stand()
  await peer.tell({ type: "goaway", reason: "restart", gateways: ["ws://three", "ws://two"] })
  await peer.lose(1012)
  await peer.pass(peer.links.at(-1).retryMs + 1)
  assert.equal(peer.socket.url, "ws://three/ws")
})

test("retry_after_ms is a minimum wait", async () => {
  const peer = new Peer()
  await peer.open()
  await peer.tell({ type: "err", code: "unavailable", message: "full", retry_after_ms: 7000 })
  await peer.lose(4529)
  await peer.pass(6999)
  assert.equal(peer.sockets.length, 1)
  await peer.pass(2001)
  assert.equal(peer.sockets.length, 2)
})

test("44xx is final: pending requests are rejected, and nothing is retried", async () => {
  const peer = new Peer()
  const room = peer.client.join("lobby")
  const waits = assert.rejects(room.set({}), /not valid/)
  await peer.open()
  await peer.tell({ type: "err", code: "unauthorized", message: "the token is not valid" })
  await peer.lose(4401)
  await waits
  await assert.rejects(room.ready, { code: 4401 })
  assert.deepEqual(peer.links, [{ state: "ended", code: 4401, reason: "the token is not valid" }])
  await peer.pass(120_000)
  assert.equal(peer.sockets.length, 1)
  await assert.rejects(room.set({}), { code: 4401 })
})

test("an expired token is replaced if the token option is a function", async () => {
  const tokens = ["old", "new"]
  const peer = new Peer("ws://one", { token: () => tokens.shift() })
  assert.equal((await peer.open()).token, "old")
  await peer.tell({ type: "welcome", session: "s1", user: "alice", heartbeat_ms: 1000, lease_ms: 3000, grace_ms: 15000 })
  await peer.tell({ type: "err", code: "token_expired", message: "expired" })
  await peer.lose(4401)
  await peer.pass(250)
  assert.equal((await peer.open()).token, "new")
})

test("a token function may return a response, and its 401 ends the client", async () => {
  const response = (status) => ({ status, ok: status === 200, text: async () => "body" })
  const answers = [503, 200, 401].map(response)
  const peer = new Peer("ws://one", { token: async () => answers.shift() })
  await peer.open()
  assert.equal(peer.links.at(-1).reason, "no token: HTTP 503")
  await peer.pass(1000)
  assert.equal((await peer.open()).token, "body")
  await peer.tell({ ...WELCOME, token_ms: 600 })
  await peer.pass(550)
  assert.deepEqual([peer.said(), peer.client.ended.code], [[{ type: "bye" }], 4401])
})

test("an invalid hello ends the client with the cause", async () => {
  const peer = new Peer("ws://one", { device: "x".repeat(99) })
  await peer.open()
  await peer.tell({ type: "err", code: "too_long", message: "device has 99 characters" })
  assert.deepEqual(peer.client.ended, { code: 4400, message: "device has 99 characters" })
})

test("a token is refreshed before it expires, and a failed refresh is retried", async () => {
  const tokens = [() => "one", () => Promise.reject(), () => "two"]
  const peer = new Peer("ws://one", { token: () => tokens.shift()() })
  const shown = () => peer.said().filter(({ type }) => type === "hello")
  await peer.stand({ token_ms: 10_000, heartbeat_ms: 100_000 })
  await peer.pass(8_500)
  assert.deepEqual(shown(), [])
  await peer.pass(1_275)
  assert.deepEqual(shown(), [{ type: "hello", token: "two" }])
  await peer.tell({ ...WELCOME, token_ms: 2 ** 40 })
  await peer.pass(100_000)
  assert.deepEqual([shown(), peer.links.length, tokens], [[], 1, []])
})

test("a failing token function is retried, whatever the error", async () => {
  const peer = new Peer("ws://one", { token: () => Promise.reject() })
  await peer.open()
  assert.equal(peer.socket.isClosed, true)
  await peer.pass(1000)
  assert.equal(peer.sockets.length, 2)
})

test("the gateway is pinged once per interval, regardless of other traffic", async () => {
  const peer = new Peer()
  const room = peer.client.join("lobby")
  await peer.stand()
  await peer.pass(899)
  room.patch({ a: 1 }).catch(() => {})
  await peer.pass(1)
  assert.deepEqual(peer.said().map(({ type }) => type), ["patch", "ping"])
})

/** Watch a room and a user at a gateway that then leaves a ping unanswered. */
const silent = async () => {
  const peer = new Peer(["ws://one", "ws://two"])
  const room = peer.client.observe("lobby")
  const watch = peer.client.watch("bob")
  const views = []
  await peer.stand({ heartbeat_ms: 25_000, lease_ms: 60_000, server_ms: 70_000 })
  await peer.tell({ type: "snap", topic: LOBBY, state: [], cursor: "c" }, { type: "status", user: "bob", status: "online" })
  room.onView(({ quality }) => views.push(quality))
  await peer.pass(22_500)
  assert.deepEqual(peer.said().pop().type, "ping")
  await peer.pass(4_999)
  assert.equal(peer.client.connected, true)
  await peer.pass(1)
  return { peer, room, watch, views }
}

test("an unresponsive gateway makes the state stale, and another one is tried", async () => {
  const { peer, room, watch, views } = await silent()
  assert.equal(peer.client.connected, false)
  assert.deepEqual(peer.links.at(-1), { state: "lost", reason: "no answer", retryMs: 7_500 })
  assert.deepEqual(room.view, { quality: "partial", silent: ["a/g0"], as_of: 70_000, unreachable: undefined })
  assert.equal(watch.statuses.get("bob").as_of, 70_000)
  await peer.pass(7_500)
  const [old, next] = peer.sockets
  assert.equal(next.url, "ws://two/ws")
  assert.equal((await peer.open()).resume, 1)
  assert.equal(old.isClosed, false, "it is kept until the other one has welcomed the client")
  await peer.tell({ type: "welcome", session: "s1", user: "alice", heartbeat_ms: 25_000, lease_ms: 60_000, server_ms: 120_000 })
  assert.equal(old.isClosed, true)
  const sub = (await peer.grant()).find(({ topics }) => topics)
  assert.equal(sub.cursor, "c")
  assert.equal(room.view.quality, "partial")
  await peer.tell({ type: "diff", topic: LOBBY, resumed: true }, { type: "status", user: "bob", status: "online" })
  assert.deepEqual(views, ["partial", "complete"])
  assert.equal(watch.statuses.get("bob").as_of, undefined)
})

test("another gateway is tried within a heartbeat and 15 s of the last frame, also if that was no pong", async () => {
  for (const unanswered of [0, 1, 2]) {
    const peer = new Peer(["ws://one", "ws://two"], { random: () => 0.999 })
    await peer.stand({ heartbeat_ms: 25_000, lease_ms: 60_000 })
    for (let ping = 0; ping < unanswered; ping++) {
      await peer.pass(ping ? 5_000 : 25_000)
      assert.equal(peer.said().pop().type, "ping")
      await peer.tell({ type: "status", user: "bob", status: "online" })
    }
    for (let second = 0; second < 40; second++) await peer.pass(1_000)
    assert.equal(peer.sockets[1]?.url, "ws://two/ws", `${unanswered}`)
  }
})

test("a gateway that answers late keeps its client", async () => {
  for (const isGreeted of [false, true]) {
    const { peer, room, watch, views } = await silent()
    const [old] = peer.sockets
    if (isGreeted) {
      await peer.pass(7_500)
      await peer.open()
    }
    old.onmessage({ data: '{"type":"pong"}' })
    assert.equal(peer.client.connected, true)
    assert.equal(peer.socket.isClosed, isGreeted)
    assert.deepEqual([room.view.quality, views], ["complete", ["partial", "complete"]])
    assert.equal(watch.statuses.get("bob").as_of, undefined)
    // The hello to the other gateway may have moved the session. The client then resumes it.
    old.onclose({ code: 4409, reason: "resumed elsewhere" })
    assert.equal(peer.links.at(-1).state, isGreeted ? "lost" : "ended")
  }
})

test("the next gateway is tried at once if the unresponsive one closes", async () => {
  const { peer } = await silent()
  await peer.lose()
  await peer.pass(1_000)
  assert.deepEqual(peer.sockets.map(({ url }) => url), ["ws://one/ws", "ws://two/ws"])
  await peer.stand()
  assert.equal(peer.client.connected, true)
})

test("a view is stale at once after a loss, but its event is delayed", async () => {
  const peer = new Peer()
  const room = peer.client.observe("lobby")
  const heard = []
  await peer.stand({ lease_ms: 60_000 })
  await peer.tell({ type: "snap", topic: LOBBY, state: [] })
  room.onView(({ quality }) => heard.push(quality))
  await peer.lose()
  assert.equal(room.view.quality, "partial")
  await peer.pass(1_000)
  await peer.stand({ lease_ms: 60_000 })
  await peer.tell({ type: "snap", topic: LOBBY, state: [] })
  assert.deepEqual([room.view.quality, heard], ["complete", []])
  await peer.lose()
  await peer.pass(5_000)
  assert.deepEqual(heard, ["partial"])
})

test("short-lived connections do not increase the waits", async () => {
  const peer = new Peer("ws://one", { random: () => 0.999 })
  for (let loss = 0; loss < 7; loss += 1) {
    await peer.stand()
    await peer.pass(500)
    await peer.lose()
    assert.ok(peer.links.at(-1).retryMs < 1_000)
    await peer.pass(1_000)
  }
})

test("durations do not depend on the wall clock", async () => {
  const peer = new Peer()
  await peer.stand()
  mock.method(Date, "now", () => -3_600_000)
  mock.method(performance, "now", () => 1_002_000.5)
  await peer.lose()
  await peer.pass(1_000)
  assert.equal((await peer.open()).idle_ms, 2_001)
})

test("a sleep counts for the time since the last use, and for the age of an intent", async () => {
  const peer = new Peer()
  await peer.stand()
  await peer.lose()
  peer.client.setIntent({ status: "dnd" }).catch(() => {})
  const awakeMs = performance.now()
  mock.method(performance, "now", () => awakeMs)
  await peer.pass(3_600_000)
  assert.equal((await peer.open()).idle_ms, 3_600_000)
  await peer.tell(WELCOME)
  assert.equal(peer.said()[0].age_ms, 3_600_000)
})

test("a clock that is set forward dates nothing in the future, once the gateway has answered", async () => {
  const peer = new Peer()
  await peer.stand({ server_ms: 70_000 })
  const [date, uptime] = [Date.now(), performance.now()]
  mock.method(performance, "now", () => uptime)
  mock.timers.setTime(date + 3_600_000)
  await peer.pass(0)
  await peer.tell({ type: "pong", t: peer.said()[0].t, server_ms: 70_010 })
  peer.client.setIntent({ status: "dnd" }).catch(() => {})
  assert.equal(peer.said()[0].made, 70_010)
})

test("half an emoji is replaced in keys, values and names, and other text stays", async () => {
  const peer = new Peer()
  const half = "Party 🎉".slice(0, 7)
  peer.client.join(half, { [half]: half, whole: "🎉", text: "\\ud83c" })
  const [{ topic, meta }] = await peer.stand()
  assert.deepEqual([topic, meta], ["room:Party \ufffd", { "Party \ufffd": "Party \ufffd", whole: "🎉", text: "\\ud83c" }])
})

test("a refusal without an id fails the request that gets no answer, and no other", async () => {
  const peer = new Peer()
  await peer.stand({ heartbeat_ms: 25_000 })
  const calls = Promise.allSettled([peer.client.setStatus("away"), peer.client.setIntent({ status: "dnd" })])
  const [, intent] = peer.said()
  await peer.tell({ type: "err", code: "bad_frame", message: "unreadable" })
  await peer.pass(5_000)
  await peer.tell({ type: "ok", id: intent.id }, { type: "ok", id: peer.said()[0].id })
  assert.deepEqual((await calls).map(({ reason }) => reason?.code), ["bad_frame", undefined])
})

test("a non-finite number is refused, and removes no field", async () => {
  const peer = new Peer()
  const room = peer.client.join("lobby", { t: 1 })
  await peer.stand()
  for (const t of [NaN, Infinity]) {
    await assert.rejects(room.patch({ t }), { code: "bad_frame", message: "a number is NaN or infinite" })
  }
  assert.deepEqual([peer.said(), room.meta], [[], { t: 1 }])
})

test("users are found by any Unicode-equivalent spelling", async () => {
  const peer = new Peer()
  const [given, normal] = ["Zoe\u0308", "Zo\u00eb"]
  const watch = peer.client.watch(given)
  const room = peer.client.observe("lobby")
  await peer.stand()
  await peer.tell({ type: "status", user: normal, status: "online" }, { type: "snap", topic: LOBBY, state: [entry(normal)] })
  assert.deepEqual([watch.users.has(given), watch.statuses.get(given).status], [true, "online"])
  assert.equal(room.who().get(given).length, 1)
})

test("late timers in the client do not make it abandon its gateway", async () => {
  const peer = new Peer()
  await peer.stand({ heartbeat_ms: 60_000, lease_ms: 60_000 })
  for (let minute = 0; minute < 3; minute += 1) {
    await peer.pass(60_000)
    assert.deepEqual(peer.said().map(({ type }) => type), ["ping"])
    await peer.tell({ type: "pong" })
  }
  assert.equal(peer.client.connected, true)
})

test("a pong schedules the next heartbeat, since background pages throttle chained timers", async () => {
  const peer = new Peer()
  await peer.stand()
  await peer.pass(1000)
  await peer.pass(400)
  await peer.tell({ type: "pong" })
  peer.said()
  await peer.pass(899)
  assert.deepEqual(peer.said(), [])
  await peer.pass(1)
  assert.deepEqual(peer.said().map(({ type }) => type), ["ping"])
})

test("all gateways are tried within the grace period, even if they are silent", async () => {
  const peer = new Peer(["ws://one", "ws://two", "ws://three", "ws://four"])
  await peer.stand({ grace_ms: 15_000 })
  await peer.lose()
  for (let ms = 0; ms < 15_000; ms += 100) await peer.pass(100)
  assert.equal(new Set(peer.sockets.map(({ url }) => url)).size, 4)
})

test("an attempt without a welcome times out, and a late welcome is ignored", async () => {
  const peer = new Peer(["ws://one", "ws://two"])
  const old = peer.socket
  await peer.open()
  await peer.pass(10_000)
  assert.equal(old.isClosed, true)
  await peer.pass(1000)
  old.onmessage({ data: JSON.stringify({ type: "welcome", session: "late" }) })
  assert.equal(peer.client.connected, false)
})

test("a status change fires once, and a new as_of does not fire", async () => {
  const peer = new Peer()
  const watch = peer.client.watch(["bob"])
  const heard = []
  watch.onStatus(({ status, previous }) => heard.push(`${previous?.status} ${status.status}`))
  await peer.stand()
  const status = { type: "status", user: "bob", status: "unreachable", since: 1, as_of: 5 }
  await peer.tell(status, status, { ...status, as_of: 9 }, { type: "status", user: "bob", status: "online" })
  await peer.tell({ type: "status", user: "stranger", status: "online" })
  assert.deepEqual(heard, ["undefined unreachable", "unreachable online"])
  assert.deepEqual([...watch.statuses.keys()], ["bob"])
})

test("a second watch of a user receives the status too", async () => {
  const peer = new Peer()
  const heard = []
  peer.client.watch("bob").onStatus(() => heard.push("one"))
  await peer.stand()
  const status = { type: "status", user: "bob", status: "online" }
  await peer.tell(status)
  peer.client.watch("bob").onStatus(() => heard.push("two"))
  const [sub] = peer.said()
  assert.deepEqual(sub.users, ["bob"])
  await peer.tell(status)
  assert.deepEqual(heard, ["one", "two"])
})

test("a refused name does not affect other watched users", async () => {
  const peer = new Peer()
  const users = (frames) => frames.map((frame) => frame.users)
  const refusals = []
  peer.client.onRefused((error) => refusals.push(error.code))
  peer.client.watch("bob")
  const [sub] = await peer.stand()
  await peer.tell({ type: "ok", id: sub.id })
  peer.client.watch("much too long")
  const said = await peer.returns()
  assert.deepEqual(users(said), [["much too long"], ["bob"]], "not in one frame")
  await peer.tell({ type: "err", id: said[0].id, code: "too_long", message: "too long" })
  assert.deepEqual(refusals, ["too_long"])
  assert.deepEqual(users(await peer.returns()), [["bob"]])
})

test("a user in two watches stays subscribed until both are closed", async () => {
  const peer = new Peer()
  const [one, two] = [peer.client.watch(["bob", "carol"]), peer.client.watch("bob")]
  await peer.stand()
  one.close()
  assert.deepEqual(peer.said(), [{ type: "unsub", users: ["carol"] }])
  two.close()
  assert.deepEqual(peer.said(), [{ type: "unsub", users: ["bob"] }])
})

test("a view fires when it changes, and is complete if the gateway sends none", async () => {
  const peer = new Peer()
  const room = peer.client.observe("lobby")
  const heard = []
  room.onView(({ quality }) => heard.push(quality))
  await peer.stand({ lease_ms: 60_000 })
  assert.equal(room.view.quality, "starting", "a room that is not synced is not necessarily empty")
  const view = { type: "view", scope: LOBBY, quality: "partial", silent: ["b"], as_of: 1 }
  await peer.tell(view, { type: "snap", topic: LOBBY, state: [] }, { ...view, as_of: 2 })
  assert.deepEqual(heard, ["partial"])
  await peer.returns({ lease_ms: 60_000 })
  await peer.tell({ type: "snap", topic: LOBBY, state: [] })
  assert.deepEqual(heard, ["partial", "complete"])
})

test("close sends bye, and then nothing more", async () => {
  const peer = new Peer()
  await peer.stand()
  peer.client.close()
  assert.deepEqual(peer.said(), [{ type: "bye" }])
  assert.equal(peer.socket.isClosed, true)
  await peer.pass(120_000)
  assert.equal(peer.sockets.length, 1)
})

test("close sends bye even before the welcome", async () => {
  const peer = new Peer()
  await peer.open()
  peer.client.close()
  assert.deepEqual(peer.said(), [{ type: "bye" }])
})

test("a handler that throws harms no other handler", async () => {
  const peer = new Peer()
  const room = peer.client.observe("lobby")
  const thrown = []
  const keep = (error) => thrown.push(error.message)
  process.setUncaughtExceptionCaptureCallback(keep)
  room.onJoin(() => {
    throw new Error("the application's")
  })
  const heard = told(room)
  await peer.stand()
  await peer.tell({ type: "snap", topic: LOBBY, state: [entry("bob")] })
  await new Promise(setImmediate)
  process.setUncaughtExceptionCaptureCallback(null)
  await settled()
  assert.deepEqual(heard, ["+bob", "sync"])
  assert.deepEqual(thrown, ["the application's"])
})

test("a missing WebSocket gives a helpful error", (context) => {
  context.mock.property(globalThis, "WebSocket", undefined)
  assert.throws(() => new Peer("ws://one", { WebSocket: undefined }), /pass one in the options/)
})

/** Return a peer whose socket is connecting, and reports its end from within `close`, as that of Node.js does. */
const connecting = () => {
  const peer = new Peer(["ws://one", "ws://two", "ws://three"])
  const { socket } = peer
  socket.close = () => {
    if (socket.isClosed) return
    socket.isClosed = true
    socket.onclose({ code: 1006, reason: "" })
  }
  return peer
}

test("a client that is closed while it connects reports no loss, and dials no more", async () => {
  const peer = connecting()
  peer.client.close()
  await peer.pass(60_000)
  assert.deepEqual([peer.links.map(({ state }) => state), peer.sockets.length], [["ended"], 1])
})

test("an attempt that the client abandons is one loss, and skips no gateway", async () => {
  const peer = connecting()
  while (peer.sockets.length < 2) await peer.pass(100)
  assert.deepEqual([peer.links.map(({ state }) => state), peer.socket.url], [["lost"], "ws://two/ws"])
})

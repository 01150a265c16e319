// Permits and ended permissions, against a scripted gateway under a virtual clock.

import assert from "node:assert/strict"
import { beforeEach, mock, test } from "node:test"

import { Peer, WELCOME, entry, settled, told } from "./peer.mjs"

const TEAM = "room:team"
/** No ping falls due during a test. */
const QUIET = { heartbeat_ms: 1e9, server_ms: 1_000_000 }

beforeEach(() => {
  mock.timers.reset()
  mock.timers.enable({ apis: ["setTimeout", "Date"], now: 1_000_000 })
  mock.method(performance, "now", () => Date.now())
})

const permitFor = (seconds) =>
  `h.${Buffer.from(JSON.stringify({ sub: "ÿÿÿ", exp: Date.now() / 1000 + seconds })).toString("base64url")}.s`
const forbidden = (target, action, id) => ({ type: "err", code: "forbidden", message: "no", target, action, id })
const types = (frames) => frames.map(({ type }) => type)
const accept = async (peer, frames = peer.said()) => {
  await peer.tell(...frames.map(({ id }) => ({ type: "ok", id })))
  await settled()
  return frames
}

/** Return a client that is in the room by a permit for 100 s. */
const joined = async (options) => {
  const peer = new Peer("ws://one", options)
  const refusals = []
  peer.client.onRefused((error) => refusals.push(error))
  const permit = mock.fn(async () => permitFor(100))
  const room = peer.client.join("team", {}, { permit })
  assert.deepEqual(types(await accept(peer, await peer.stand(QUIET))), ["permit"])
  assert.deepEqual(types(await accept(peer)), ["set", "sub"])
  await peer.tell({ type: "snap", topic: TEAM, state: [entry("bob")] })
  return { peer, room, permit, refusals }
}

test("a permit is renewed before it expires, also after a failure, until the room is left", async () => {
  const { peer, room, permit } = await joined()
  permit.mock.mockImplementationOnce(() => Promise.reject(new Error("down")))
  await peer.pass(85_000)
  await settled()
  assert.deepEqual([permit.mock.callCount(), peer.said()], [2, []])
  await peer.pass(13_000)
  const [renewed] = await accept(peer)
  assert.equal(renewed.permit, permitFor(100))
  room.leave()
  await accept(peer, peer.said().filter(({ id }) => id))
  await peer.pass(100_000)
  assert.equal(permit.mock.callCount(), 3)
})

test("a reconnect shows the last permit first, and fetches one only if that is refused", async () => {
  const { peer, permit } = await joined()
  assert.deepEqual(types(await accept(peer, await peer.returns(QUIET))), ["permit"])
  assert.deepEqual(types(await accept(peer)), ["set", "sub"])
  assert.equal(permit.mock.callCount(), 1)
  const [stale] = await peer.returns(QUIET)
  await peer.tell({ type: "err", code: "forbidden", message: "revoked", id: stale.id })
  await settled()
  assert.deepEqual(types(await accept(peer)), ["permit"])
  assert.deepEqual([types(peer.said()), permit.mock.callCount()], [["set", "sub"], 2])
})

test("a reconnect does not put a renewal off", async () => {
  const { peer, permit } = await joined()
  await peer.pass(75_000)
  await accept(peer, await peer.returns(QUIET))
  await accept(peer)
  await peer.pass(12_000)
  await settled()
  assert.equal(permit.mock.callCount(), 2)
})

test("a function that hangs delays only its own room, and the refusal names it", async () => {
  const peer = new Peer()
  await peer.stand(QUIET)
  const room = peer.client.observe("team", { permit: () => new Promise(() => {}) })
  peer.client.observe("lobby")
  assert.deepEqual(peer.said().map(({ topics }) => topics), [["room:lobby"]])
  await settled()
  await peer.pass(10_000)
  await peer.tell(forbidden(TEAM, "watch", peer.said()[0].id))
  await assert.rejects(room.ready, { target: TEAM, action: "watch", message: "no (no permit: timed out)" })
})

test("when a permission ends, the room is dropped and not restated", async () => {
  const { peer, room, refusals } = await joined()
  const heard = told(room)
  await peer.tell(forbidden(TEAM, "join"))
  assert.deepEqual([room.meta, room.entries.size], [undefined, 1])
  await peer.tell(forbidden(TEAM, "watch"))
  assert.deepEqual(heard, ["-bob ", "sync"])
  assert.deepEqual(refusals.map(({ action }) => action), ["join", "watch"])
  assert.deepEqual(await peer.returns(QUIET), [])
})

test("a forbidden user is dropped, and the other users stay watched", async () => {
  const peer = new Peer()
  const watch = peer.client.watch(["bob", "carol", "dave"], { permit: permitFor(100) })
  const statuses = []
  watch.onStatus(({ user, status }) => statuses.push(`${user} ${status.status}`))
  await accept(peer, await peer.stand(QUIET))
  await accept(peer)
  await peer.tell({ type: "status", user: "bob", status: "online" }, forbidden("user:bob", "watch"))
  assert.deepEqual([statuses, watch.statuses.size], [["bob online", "bob unknown"], 0])
  await accept(peer, await peer.returns(QUIET))
  const [sub] = peer.said()
  assert.deepEqual(sub.users, ["carol", "dave"])
  await peer.tell(forbidden("user:carol", "watch", sub.id))
  assert.deepEqual([peer.said()[0].users, [...watch.users]], [["dave"], ["dave"]])
})

test("refused tokens are replaced after growing waits, until the twelfth ends the client", async () => {
  const { peer } = await joined({ token: () => "a token" })
  const revoked = { type: "err", code: "unauthorized", message: "the token is revoked" }
  const waits = []
  for (;;) {
    await peer.tell(revoked)
    await peer.lose(4401)
    if (peer.client.ended || waits.length > 20) break
    waits.push(peer.links.at(-1).retryMs / 1_000)
    await peer.pass(peer.links.at(-1).retryMs)
    await peer.open()
  }
  assert.deepEqual(waits, [1.25, 1.5, 2, 3, 5, 9, 17, 31, 31, 31, 31])
  assert.deepEqual(peer.client.ended, { code: 4401, message: revoked.message })
})

test("calls with one function share one permit", async () => {
  const peer = new Peer()
  await peer.stand(QUIET)
  const permit = mock.fn(async () => permitFor(100))
  const watch = peer.client.watch(["bob"], { permit })
  for (let index = 0; index < 20; index += 1) {
    watch.add([`friend ${index}`], { permit })
    await settled()
    assert.deepEqual(types(await accept(peer)), ["permit"])
    await accept(peer)
  }
  assert.equal(permit.mock.callCount(), 20)
  for (const calls of [21, 22]) {
    await peer.pass(85_000)
    assert.deepEqual([types(await accept(peer)), permit.mock.callCount()], [["permit"], calls])
  }
  assert.deepEqual(types(await accept(peer, await peer.returns(QUIET))), ["permit"])
  assert.equal(peer.said()[0].users.length, 21)
})

test("a slow fetch does not replace a later one, and a user added offline gets a new permit", async () => {
  const peer = new Peer()
  await peer.stand(QUIET)
  const answers = []
  const permit = () => new Promise((resolve) => answers.push(resolve))
  const watch = peer.client.watch(["bob"], { permit })
  await settled()
  watch.add(["carol"], { permit })
  await settled()
  const [earlier, later] = [permitFor(100), permitFor(101)]
  answers[1](later)
  answers[0](earlier)
  await settled()
  await accept(peer)
  await accept(peer)
  await peer.lose()
  watch.add(["dave"], { permit })
  await peer.pass(1_000)
  const [shown] = await accept(peer, await peer.stand(QUIET))
  assert.deepEqual([shown.permit, answers.length, peer.said()], [later, 3, []])
})

test("a removed user is unsubscribed unless another watch has it", async () => {
  const peer = new Peer()
  const [watch] = [["bob", "carol", "zoë"], ["carol"]].map((users) => peer.client.watch(users))
  await accept(peer, await peer.stand(QUIET))
  await peer.tell({ type: "statuses", offline: ["bob", "carol", "zoë"] })
  watch.remove(["carol", "zoë".normalize("NFD"), "stranger"])
  assert.deepEqual(peer.said(), [{ type: "unsub", users: ["zoë"] }])
  assert.deepEqual([[...watch.users], [...watch.statuses.keys()]], [["bob"], ["bob"]])
  assert.deepEqual((await peer.returns(QUIET))[0].users, ["bob", "carol"])
})

const refuse = (peer, frames = peer.said()) =>
  peer.tell(...frames.map(({ id, topic, topics, users }) =>
    forbidden(topic ?? topics?.[0] ?? `user:${users[0]}`, topic ? "join" : "watch", id)))
const down = () => new Response("", { status: 503 })

test("a room whose permit has expired during an outage returns, after growing waits", async () => {
  const { peer, room, permit, refusals } = await joined()
  permit.mock.mockImplementation(down)
  const [expired] = await peer.returns({ ...QUIET, server_ms: 2_000_000 })
  await peer.tell({ type: "err", code: "forbidden", message: "expired", id: expired.id })
  await refuse(peer)
  assert.deepEqual([room.view.quality, room.entries.size], ["starting", 0])
  assert.deepEqual(refusals.map(({ retrying }) => retrying), [true, true])
  for (const [index, wait] of [1_250, 1_500, 2_000, 3_000].entries()) {
    if (index === 3) permit.mock.mockImplementation(() => permitFor(2_000))
    await peer.pass(wait - 1)
    assert.deepEqual([permit.mock.callCount(), peer.said()], [2 + index, []])
    await peer.pass(1)
  }
  assert.deepEqual([types(await accept(peer)), types(await accept(peer))], [["permit"], ["set", "sub"]])
  await peer.tell({ type: "snap", topic: TEAM, state: [entry("bob")] })
  assert.deepEqual([room.view.quality, room.entries.size], ["complete", 1])
})

test("a first call is kept after a failure only with retry, and only until it is undone", async () => {
  const peer = new Peer()
  await peer.stand(QUIET)
  const permit = mock.fn(down)
  const [, left] = [["plain"], ["left", true], ["kept", true]].map(([name, retry]) => peer.client.join(name, {}, { permit, retry }))
  const watch = peer.client.watch(["bob", "carol", "dave"], { permit, retry: true })
  await settled()
  await refuse(peer)
  assert.deepEqual(peer.said(), [], "the other users are not tried one by one")
  left.leave()
  watch.remove("carol")
  await accept(peer, peer.said().filter(({ id }) => id))
  permit.mock.mockImplementation(() => permitFor(100))
  await peer.pass(1_250)
  await accept(peer)
  const asked = peer.said().flatMap(({ topic, topics, users }) => topic ?? topics ?? users)
  assert.deepEqual(asked, ["bob", "dave", "room:kept", "room:kept"])
})

test("with retry, a refusal is final once a permit from a later second has not helped", async () => {
  const peer = new Peer()
  const permit = mock.fn(() => permitFor(1_000))
  const room = peer.client.observe("team", { permit, retry: true })
  await accept(peer, await peer.stand(QUIET))
  await refuse(peer)
  await peer.pass(1_000)
  await accept(peer)
  await refuse(peer)
  await assert.rejects(room.ready, { code: "forbidden", retrying: false })
  await peer.pass(1_000_000)
  assert.deepEqual([permit.mock.callCount(), peer.said()], [2, []])
})

test("after a reconnect, a room that the last permit opens does not wait for the backend", async () => {
  const { peer, permit } = await joined()
  permit.mock.mockImplementation(() => new Promise(() => {}))
  peer.client.observe("other", { permit })
  await accept(peer, await peer.returns(QUIET))
  assert.deepEqual(peer.said().map(({ topic, topics }) => topic ?? topics[0]), [TEAM, TEAM])
})

test("a token that is replaced during the greeting is shown after it, until a gateway takes it", async () => {
  const peer = new Peer()
  await peer.open()
  peer.client.setToken("second")
  await peer.tell({ ...WELCOME, ...QUIET }, { type: "err", code: "unavailable" })
  await peer.pass(1_000)
  assert.deepEqual(peer.said().map(({ token }) => token), ["second", "second"])
  await peer.lose(4401)
  await peer.pass(1_250)
  assert.equal((await peer.open()).token, "second")
  await peer.lose(4401)
  assert.equal(peer.client.ended.code, 4401)
})

test("a replaced permit stays in use until the new function has answered", async () => {
  const { peer } = await joined()
  const [first, permit] = [permitFor(100), mock.fn(down)]
  const shown = async () => (await accept(peer, await peer.returns(QUIET))).map((frame) => frame.permit)
  peer.client.observe("team", { permit })
  await settled()
  assert.deepEqual(await shown(), [first])
  const second = permitFor(200)
  permit.mock.mockImplementation(() => second)
  await peer.pass(2_000)
  await accept(peer)
  assert.deepEqual(await shown(), [second])
})

test("a watch that takes a status from another shows no mark for a quick reconnect either", async () => {
  const [peer, heard] = [new Peer(), []]
  const status = { type: "status", user: "bob", status: "online" }
  peer.client.watch("bob")
  await accept(peer, await peer.stand({ ...QUIET, lease_ms: 60_000 }))
  await peer.tell(status)
  await peer.lose()
  peer.client.watch("bob", { retry: true }).onStatus(({ certain }) => heard.push(certain))
  await peer.pass(1_000)
  await peer.stand(QUIET)
  await peer.tell(status)
  assert.deepEqual(heard, [true])
})

test("a permit that expires on its way, or before the request that needs it, is no refusal", async () => {
  const peer = new Peer()
  const lifetimes = [-1, 0.1, 0.1, 100]
  peer.client.watch("bob", { permit: () => permitFor(lifetimes.shift()), retry: true })
  const [late] = await peer.stand(QUIET)
  await peer.tell({ type: "err", code: "forbidden", message: "expired", id: late.id })
  while (lifetimes.length) {
    await refuse(peer)
    await peer.pass(1_250)
    assert.deepEqual(types(await accept(peer)), ["permit"])
  }
  assert.deepEqual(peer.said()[0].users, ["bob"])
})

test("a list with a forbidden or an invalid name reports that one, and keeps the others", async () => {
  const peer = new Peer()
  await peer.stand(QUIET)
  const [watch, heard] = [peer.client.watch([]), []]
  watch.onStatus(({ user, status }) => heard.push(`${user} ${status.reason}`))
  const rejected = assert.rejects(watch.add(["bob", "carol"]), { target: "user:bob" })
  await refuse(peer)
  await Promise.all([rejected, accept(peer)])
  watch.add(["much too long", "dave"]).catch(() => {})
  await peer.tell({ type: "err", code: "too_long", message: "no", id: peer.said()[0].id })
  const [long, dave] = peer.said()
  await peer.tell({ type: "err", code: "too_long", message: "no", id: long.id }, { type: "ok", id: dave.id })
  assert.deepEqual([[...watch.users], heard], [["carol", "dave"], ["bob forbidden", "much too long too_long"]])
})

test("whatever could be a token is shown as it is, and for other texts the function is blamed", async () => {
  for (const text of ["dev:Ann <Lee>", "dev-server:my app", "a placeholder", `${permitFor(100)}\n`]) {
    assert.equal((await new Peer("ws://one", { token: () => text }).open()).token, text)
  }
  for (const text of ["<h1>502</h1>", '{"token":"a.b.c"}', "", "\n"]) {
    const peer = new Peer("ws://one", { token: () => new Response(text) })
    const lost = new Promise((resolve) => peer.client.onLink(resolve))
    peer.socket.send = () => peer.lose(1006, "it was sent")
    peer.socket.onopen()
    assert.match((await lost).reason, /^no token: the function returned/)
  }
})

test("plain words from a function that has given a JWT are a failure, and its permit stays", async () => {
  const { peer, permit } = await joined()
  permit.mock.mockImplementationOnce(() => "Bad Gateway")
  await peer.pass(85_000)
  assert.deepEqual([permit.mock.callCount(), peer.said()], [2, []])
  await peer.pass(1_250)
  assert.deepEqual(types(peer.said()), ["permit"])
})

test("a permit beyond the connection's limit is shown again, since others may go out of use", async () => {
  const peer = new Peer()
  await peer.stand({ heartbeat_ms: 60_000 })
  peer.client.observe("team", { permit: () => "permit", retry: true })
  await peer.pass(0)
  await peer.tell({ type: "err", id: peer.said()[0].id, code: "too_many", message: "full" })
  peer.said()
  await peer.pass(2_000)
  assert.deepEqual(peer.said().map(({ type }) => type), ["permit"])
})

// Activities, `refresh` and leaving in the background, under a virtual clock.

import assert from "node:assert/strict"
import { beforeEach, mock, test } from "node:test"

import { connect, profileOf } from "../presence.js"
import { FakeGateway } from "../testing.js"
import { AppState, Peer, WELCOME, entry, settled, told } from "./peer.mjs"

const HOUR_MS = 3_600_000
const CHESS = { text: "chess" }
const LIMITED = { type: "err", code: "rate_limited", retry_after_ms: 20_000 }

beforeEach(() => {
  mock.timers.reset()
  mock.timers.enable({ apis: ["setTimeout", "Date"], now: 1_000_000 })
  mock.method(performance, "now", () => Date.now())
})

const standing = async (options, welcome) => {
  const peer = new Peer("ws://one", options)
  await peer.stand({ heartbeat_ms: HOUR_MS, ...welcome })
  return peer
}

/** Answer each request until the client is silent, and return all its frames without their ids. */
const answer = async (peer, reply = { type: "ok" }) => {
  await settled()
  const frames = peer.said()
  for (const { id } of frames) if (id) await peer.tell({ ...reply, id })
  return frames.length ? [...frames.map(({ id, ...frame }) => frame), ...(await answer(peer, reply))] : []
}

const activity = (name, data) => ({ type: "activity", name, data })
const permitOf = (role) => `h.${btoa(JSON.stringify({ role, exp: 86_400 }))}.s`

test("beyond the rate limit only the latest value is sent, and clearing does not wait", async () => {
  const peer = await standing()
  const { activities } = peer.client
  const calls = [activities.set("song", { n: 1 })]
  await answer(peer, LIMITED)
  calls.push(activities.set("song", { n: 2 }), activities.set("song", { n: 3 }))
  await peer.pass(19_999)
  assert.deepEqual(peer.said(), [])
  await peer.pass(1)
  assert.deepEqual(await answer(peer), [activity("song", { n: 3 })])
  await Promise.all(calls)

  activities.set("game", CHESS)
  activities.set("song", null)
  assert.deepEqual(await answer(peer, LIMITED), [activity("game", CHESS), activity("song", null)])
  activities.set("game", null)
  assert.deepEqual(await answer(peer), [activity("game", null), activity("song", null)])
})

test("a hello restates only what was accepted and is not cleared, and the rest follows", async () => {
  const peer = await standing()
  const { activities } = peer.client
  const data = { ...CHESS }
  for (const name of ["game", "song"]) activities.set(name, data)
  data.text = "changed in place"
  await answer(peer)
  const refused = assert.rejects(activities.set("game", []), { code: "bad_frame" })
  await answer(peer, { type: "err", code: "bad_frame" })
  await refused
  activities.set("call", {})
  activities.set("song", null)
  await peer.lose()
  await peer.pass(1_000)
  assert.deepEqual((await peer.open()).activities, { game: CHESS })
  await peer.tell(WELCOME)
  assert.deepEqual(await answer(peer), [activity("song", null), activity("call", {})])
})

test("an activity over a limit names it, and replaces none that waits", async () => {
  const peer = new Peer()
  const { activities } = peer.client
  const largest = { t: "é".repeat(252) }
  for (const name of "abcd") activities.set(name, largest)
  await assert.rejects(activities.set("e", {}), { code: "too_many", message: /at most 4/ })
  await assert.rejects(activities.set("a", { tt: largest.t }), { code: "too_long", message: /512 bytes/ })
  assert.equal("activities" in (await peer.open()), false)
  await peer.tell(WELCOME)
  assert.deepEqual(await answer(peer), [..."abcd"].map((name) => activity(name, largest)))
})

test("the end of the session fails the calls that wait and later ones, and none need be awaited", async () => {
  const { client } = new Peer()
  const calls = () => [client.activities.set("game", CHESS), client.refresh()]
  const all = calls()
  client.close()
  all.push(...calls())
  await new Promise(setImmediate)
  for (const call of all) await assert.rejects(call, { code: 1000 })
})

test("refresh shows new credentials, again after a loss, and resolves when all are accepted", async () => {
  let [role, isDone] = ["member", false]
  const peer = await standing({ token: () => role })
  peer.client.join("guild", {}, { permit: () => permitOf(role) })
  await answer(peer)
  role = "mod"
  const fresh = new Set([{ type: "hello", token: "mod" }, { type: "permit", permit: permitOf("mod") }])
  peer.client.refresh().then(() => (isDone = true))
  assert.deepEqual(new Set(await answer(peer)), fresh)
  await peer.lose()
  await peer.pass(1_000)
  await peer.open()
  await peer.tell(WELCOME)
  assert.ok((await answer(peer)).some(({ token }) => token === "mod"))
  assert.equal(isDone, false)
  await peer.tell(WELCOME)
  assert.equal(isDone, true)
})

test("a failed refresh says why, and the session goes on", async () => {
  let [token, permit] = ["t", permitOf("member")]
  const peer = await standing({ token: () => token })
  peer.client.join("guild", {}, { permit: () => permit })
  const fails = async (code, message, then) => {
    await answer(peer)
    const failure = assert.rejects(peer.client.refresh(), { code, message })
    await answer(peer)
    await then()
    await failure
  }
  await fails("rate_limited", "slow down", () => peer.tell({ ...LIMITED, message: "slow down" }))
  token = new Promise(() => {})
  await fails("unavailable", "no token: timed out", () => peer.pass(10_000))
  permit = new Response("", { status: 403 })
  await fails("forbidden", "no permit: HTTP 403", settled)
  assert.equal(peer.client.connected, true)
})

test("a slow fetch does not bring an older profile back", async () => {
  let [token, permit, release] = ["first", permitOf("first")]
  const peer = await standing({ token: () => token })
  peer.client.join("guild", {}, { permit: () => permit })
  await answer(peer)
  token = new Promise((resolve) => (release = resolve))
  permit = token.then(permitOf)
  const slow = peer.client.refresh()
  ;[token, permit] = ["newer", permitOf("newer")]
  peer.client.refresh()
  assert.equal((await answer(peer)).length, 2)
  release("older")
  assert.deepEqual(await answer(peer), [])
  await slow
})

for (const [ms, resumed, since] of [[10_000, "s1", 5], [HOUR_MS, undefined, 9]]) {
  test(`an app that leaves is silent for ${ms} ms in the background, and returns whole`, async () => {
    const [appState, token, permit] = [new AppState(), mock.fn(() => "t"), mock.fn(() => permitOf("mod"))]
    const peer = await standing({ appState, token, background: "leave" }, { heartbeat_ms: 1_000, token_ms: 9_000 })
    peer.client.join("guild", { seat: 1 }, { permit })
    peer.client.activities.set("game", CHESS)
    const friends = peer.client.watch("bob")
    await answer(peer, { type: "ok", since: 5 })
    await peer.tell({ type: "status", user: "bob", status: "online" })
    const certain = []
    friends.onStatus((event) => certain.push(event.certain))

    appState.turn("inactive", "background", "inactive", "background")
    assert.deepEqual(peer.said(), [{ type: "set", status: "away" }, { type: "bye", linger_ms: WELCOME.grace_ms }])
    assert.deepEqual([peer.socket.isClosed, certain], [true, [false]])
    await peer.pass(ms)
    assert.deepEqual([peer.said(), peer.sockets.length, token.mock.callCount(), permit.mock.callCount()], [[], 1, 1, 1])

    appState.turn("active")
    const { session, status, idle_ms, activities } = await peer.open()
    assert.deepEqual([session, status, idle_ms, activities], [resumed, "online", 0, { game: CHESS }])
    await peer.tell({ ...WELCOME, server_ms: 9 })
    const frames = await answer(peer)
    assert.equal(frames.find(({ meta }) => meta).since, since)
    const restated = frames.map((frame) => frame.permit ?? frame.meta ?? frame.topics ?? frame.users)
    assert.deepEqual(restated, [permitOf("mod"), ["bob"], { seat: 1 }, ["room:guild"]])
  })
}

test("an app that a push starts in the background connects only in the foreground", async () => {
  const appState = new AppState("background")
  const peer = new Peer("ws://one", { appState, background: "leave" })
  peer.client.setStatus("online")
  await peer.pass(HOUR_MS)
  assert.equal(peer.sockets.length, 0)
  appState.turn("active")
  assert.deepEqual((await peer.stand()).map(({ status }) => status), ["online"])
})

test("an option that could never make the app leave is an error", () => {
  assert.throws(() => new Peer("ws://one", { background: "leave" }), /needs appState/)
  assert.throws(() => new Peer("ws://one", { background: true }), /"away" or "leave"/)
})

test("the fake gateway shows profiles", async () => {
  const gateway = new FakeGateway()
  gateway.setRoom("guild", { bob: {} }, { profiles: { bob: { role: "mod" } } })
  const room = await connect(gateway.options.url, gateway.options).observe("guild").ready
  assert.deepEqual(room.entries.get("bob").profile, { role: "mod" })
})

test("the newest profile is the one signed last, and a new date alone is no update", async () => {
  const peer = new Peer()
  const [room, topic] = [peer.client.observe("hall"), "room:hall"]
  const tab = (since, name, profile_at) => entry("ann", { ref: `${since}`, since, profile: name && { name }, profile_at })
  const name = () => profileOf(room.who().get("ann"))?.name
  await peer.stand()
  assert.equal(name(), undefined)
  await peer.tell({ type: "snap", topic, state: [tab(10, "An"), tab(20, "Ann"), tab(90)] })
  assert.equal(name(), "Ann")
  await peer.tell({ type: "diff", topic, updates: [tab(10, "Anna", 30)], joins: [tab(40, "Ann", 5)] })
  assert.equal(name(), "Anna")
  const heard = told(room)
  await peer.tell({ type: "diff", topic, updates: [tab(10, "Anna", 50)] })
  assert.deepEqual(heard, [])
})

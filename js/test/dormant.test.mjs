// A program whose timers stand still: behind a dialog, or in Android's background.

import assert from "node:assert/strict"
import { afterEach, beforeEach, mock, test } from "node:test"

import { AppState, Peer, WELCOME } from "./peer.mjs"

const TIMES = { heartbeat_ms: 25_000, lease_ms: 60_000 }
const PONG = { type: "pong", t: null, server_ms: 1 }
const PROMPT = { ...PONG, prompt: true }
const bob = (status) => ({ type: "status", user: "bob", status })

/** The time that has passed without timers. */
let stillMs
let peers

beforeEach(() => {
  ;[stillMs, peers] = [0, []]
  mock.reset()
  mock.timers.enable({ apis: ["setTimeout", "Date"], now: 1_000_000 })
  const ticked = Date.now
  mock.method(Date, "now", () => ticked() + stillMs)
  mock.method(performance, "now", () => Date.now())
})

afterEach(() => {
  for (const peer of peers) peer.client.close()
  delete globalThis.document
})

/** Return a connected client that shows bob, and what it has told of him and of its link. */
const opened = async (options, welcome) => {
  const peer = new Peer("ws://one", options)
  peers.push(peer)
  const watch = peer.client.watch("bob")
  await peer.stand({ ...TIMES, ...welcome })
  await peer.tell(bob("online"))
  const told = []
  watch.onStatus(({ status, certain }) => told.push(status.status + (certain ? "" : "?")))
  peer.client.onLink(({ state }) => told.push(state))
  return { peer, told }
}

const openedPage = () => {
  globalThis.document = {}
  return opened({ lifecycle: false })
}

/** Return an app that has answered a prompt without a timer. */
const dormant = async (options, welcome) => {
  const { peer } = await opened(options, welcome)
  stillMs += 37_000
  await peer.tell(PROMPT)
  const [ping, ...others] = peer.said()
  assert.deepEqual([ping.type, ping.dormant, others], ["ping", true, []])
  await peer.tell({ ...PONG, t: ping.t })
  return peer
}

test("the client asks to be kept while it is dormant, unless the app declines", async () => {
  for (const allowDormant of [undefined, false]) {
    peers.push(new Peer("ws://one", { allowDormant }))
    assert.equal((await peers.at(-1).open()).caps.includes("dormant"), allowDormant ?? true)
  }
})

for (const first of ["frame", "timer"]) {
  test(`after a dialog, what has waited in the socket is uncertain, if a ${first} comes first`, async () => {
    const { peer, told } = await openedPage()
    stillMs += 120_000
    if (first === "timer") await peer.pass(22_500)
    await peer.tell(bob("offline"), PROMPT, bob("dnd"), PROMPT)
    const [{ t, ...ping }, ...others] = peer.said()
    assert.deepEqual([ping, others], [{ type: "ping" }, []])
    await peer.pass(4_000)
    await peer.tell({ ...PONG, t })
    assert.deepEqual([told, peer.sockets.length], [["online?", "offline?", "dnd?", "dnd"], 1])
  })
}

test("a dialog between a ping and its answer is no fault of the gateway", async () => {
  const { peer, told } = await openedPage()
  await peer.pass(22_500)
  stillMs += 7_000
  await peer.pass(5_000)
  await peer.tell(PONG, PONG)
  assert.deepEqual([told, peer.client.connected], [[], true])
})

test("a page that misses every timer still gives up a dead socket", async () => {
  const { peer } = await openedPage()
  for (const ms of [22_500, 5_000]) {
    stillMs += 60_000
    await peer.pass(ms)
  }
  assert.equal(peer.sockets.length, 2)
})

test("an app that is opened gives a dead socket one second, even if its timers run first", async () => {
  const appState = new AppState("background")
  const { peer } = await opened({ appState })
  stillMs += 100_000
  await peer.pass(22_500)
  appState.turn("active")
  await peer.pass(1_000)
  assert.equal(peer.sockets.length, 2)
})

test("an app says that it is dormant, until a timer runs", async () => {
  const peer = await dormant()
  stillMs += 10_000
  await peer.tell(PROMPT, PONG)
  assert.deepEqual(peer.said(), [{ type: "ping", dormant: true }])
  await peer.pass(100)
  assert.deepEqual(peer.said(), [{ type: "ping" }])
})

test("any frame brings a missed heartbeat, as a gateway without prompts needs", async () => {
  const { peer, told } = await opened()
  stillMs += 30_000
  await peer.tell(bob("away"))
  assert.deepEqual([peer.said().map(({ type }) => type), told], [["ping"], ["away"]])
})

test("a frame renews a token whose timer was missed, and only once", async () => {
  let count = 0
  const peer = await dormant({ token: () => `dev:alice-${++count}` }, { token_ms: 50_000 })
  stillMs += 10_000
  await peer.tell(bob("away"))
  assert.deepEqual(peer.said(), [{ type: "hello", token: "dev:alice-2" }])
  await peer.tell({ ...WELCOME, ...TIMES })
  await peer.pass(60_000)
  assert.equal(count, 2)
})

test("a frame ends the typing of a user who has stopped", async () => {
  const { peer } = await opened(undefined, { caps: ["messages"] })
  const { typing } = peer.client.observe("lobby")
  const lists = []
  typing.onChange((users) => lists.push([...users]))
  await peer.grant()
  await peer.tell({ type: "message", topic: "room:lobby", event: "typing", payload: { typing: true }, user: "bob" })
  stillMs += 10_000
  await peer.tell(bob("away"))
  assert.deepEqual(lists, [["bob"], []])
})

test("a dormant app dials without a timer when its gateway restarts, but not again and again", async () => {
  const peer = await dormant()
  await peer.tell({ type: "goaway", reason: "restart", retry_in_ms: 500 })
  await peer.lose(1012)
  assert.equal(peer.sockets.length, 2)
  await peer.stand(TIMES)
  await peer.lose()
  assert.equal(peer.sockets.length, 2)
})

test("so does an app that has only just gone to the background", async () => {
  const appState = new AppState()
  const { peer } = await opened({ appState })
  await peer.pass(6_000)
  appState.turn("background")
  await peer.lose()
  assert.equal(peer.sockets.length, 2)
})

test("a dormant app that was told to wait does not dial", async () => {
  const peer = await dormant()
  await peer.tell({ type: "err", code: "rate_limited", message: "", retry_after_ms: 5_000 })
  await peer.lose(4529)
  assert.equal(peer.sockets.length, 1)
})

test("a dormant app says for how long in each hello, and after five minutes dials only when it is opened", async () => {
  const appState = new AppState("background")
  const { peer } = await opened({ appState })
  for (const dormantMs of [140_000, 280_000]) {
    stillMs += 140_000
    await peer.lose()
    assert.equal((await peer.open()).dormant_ms, dormantMs)
    await peer.tell({ ...WELCOME, ...TIMES })
  }
  stillMs += 20_000
  await peer.lose(4508)
  peer.client.wake()
  await peer.pass(60_000) // As when a push makes the timers run.
  peer.client.wake()
  assert.equal(peer.sockets.length, 3)
  appState.turn("active")
  assert.deepEqual([peer.sockets.length, (await peer.open()).dormant_ms], [4, undefined])
})

test("a dormant app whose time is over returns only with its timers", async () => {
  const peer = await dormant()
  await peer.lose(4508)
  assert.equal(peer.sockets.length, 1)
  await peer.pass(1_000)
  assert.equal(peer.sockets.length, 2)
})

// An app that is opened, or whose network returns, under a virtual clock.

import assert from "node:assert/strict"
import { beforeEach, mock, test } from "node:test"

import { AppState, Peer, WELCOME } from "./peer.mjs"

const DEFAULT_TIMES = { heartbeat_ms: 25_000, lease_ms: 60_000 }

beforeEach(() => {
  mock.reset()
  mock.timers.enable({ apis: ["setTimeout", "Date"], now: 1_000_000 })
  mock.method(performance, "now", () => Date.now())
})

/** Return a connected app that shows bob as online, and whether each event about him was certain. */
const opened = async (options) => {
  const appState = new AppState()
  const peer = new Peer("ws://one", { appState, ...options })
  const [watch, room] = [peer.client.watch("bob"), peer.client.observe("lobby")]
  await peer.stand(DEFAULT_TIMES)
  await peer.tell({ type: "status", user: "bob", status: "online" }, { type: "snap", topic: "room:lobby", state: [] })
  const told = []
  watch.onStatus(({ certain }) => told.push(certain))
  return { peer, turn: appState.turn, watch, room, told }
}

/** Let time pass, in which each new socket fails at once, or with `hang` never answers. */
const offline = async (peer, ms, { hang } = {}) => {
  for (let passed = 0; passed < ms; passed += 100) {
    if (!peer.socket.isClosed && !hang) await peer.lose()
    await peer.pass(100)
  }
}

const WAKE_UPS = {
  "that is opened": ({ turn }) => turn("background", "active"),
  "whose network returns": ({ peer }) => peer.client.wake(),
}

for (const [name, wake] of Object.entries(WAKE_UPS)) {
  test(`an app ${name} dials at once after 100 s without a network, and soon again`, async () => {
    const app = await opened()
    const { peer } = app
    await offline(peer, 100_000)
    const before = peer.sockets.length
    wake(app)
    assert.equal(peer.sockets.length, before + 1)
    await offline(peer, 1_000)
    assert.equal(peer.sockets.length, before + 2)
  })

  test(`an app ${name} replaces an attempt that hangs`, async () => {
    const app = await opened()
    await app.peer.lose()
    await offline(app.peer, 100_000, { hang: true })
    while (app.peer.socket.isClosed) await app.peer.pass(100)
    await app.peer.pass(1_000)
    const hanging = app.peer.socket
    assert.equal(hanging.isClosed, false)
    wake(app)
    await app.peer.pass(0)
    await app.peer.stand()
    assert.deepEqual([hanging.isClosed, app.peer.client.connected], [true, true])
  })

  test(`an app ${name} is certain of nothing until its socket answers, and gives it a second`, async () => {
    const app = await opened()
    const { peer, watch, room, told } = app
    wake(app)
    assert.deepEqual([watch.statuses.get("bob").certain, room.view.quality, told], [false, "partial", [false]])
    // These have waited in the socket, which may have died since.
    await peer.tell({ type: "pong", t: null }, { type: "status", user: "bob", status: "online" })
    await peer.pass(999)
    assert.deepEqual([peer.sockets.length, told], [1, [false]])
    await peer.pass(1)
    assert.equal((await peer.open()).session, "s1")
  })
}

test("a socket that answers is kept, and two wake-ups share one ping", async () => {
  const { peer, room, told } = await opened()
  peer.client.wake()
  peer.client.wake()
  const [ping, ...others] = peer.said()
  await peer.tell({ type: "pong", t: ping.t })
  await peer.pass(20_000)
  assert.deepEqual([others, peer.said(), peer.sockets.length], [[], [], 1])
  assert.deepEqual([told, room.view.quality, peer.links.length], [[false, true], "complete", 1])
})

test("an answer does not confirm a room that the new connection has yet to load", async () => {
  const { peer, room } = await opened()
  await peer.returns(DEFAULT_TIMES)
  peer.client.wake()
  await peer.tell({ type: "pong", t: peer.said()[0].t })
  assert.equal(room.view.quality, "partial")
})

test("a wake-up keeps an attempt that makes progress", async () => {
  const peer = new Peer()
  peer.client.wake()
  await peer.pass(900)
  await peer.open()
  await peer.pass(3_000)
  assert.equal(peer.sockets.length, 1)
})

test("a wake-up asks a failing permit function again at once", async () => {
  const { peer } = await opened()
  const permit = mock.fn(() => Promise.reject(new Error("no network")))
  peer.client.observe("team", { permit, retry: true })
  for (let second = 0; second < 15; second += 1) await peer.pass(1_000)
  const before = permit.mock.callCount()
  peer.client.wake()
  await peer.pass(0)
  assert.equal(permit.mock.callCount(), before + 1)
})

for (const background of ["away", "leave"]) {
  test(`an app that flaps does not flood a gateway, and ends up online (${background})`, async () => {
    const { peer, turn } = await opened({ background })
    const frames = []
    for (let step = 0; step < 620; step += 1) {
      if (step < 600) turn("background", "active")
      if (!peer.client.connected && !peer.socket.isClosed) {
        frames.push(await peer.open())
        await peer.tell({ ...WELCOME, ...DEFAULT_TIMES })
      }
      const said = peer.said()
      frames.push(...said)
      await peer.tell(...said.map(({ type, id, t }) => (type === "ping" ? { type: "pong", t } : { type: "ok", id })))
      await peer.pass(100)
    }
    // In this minute: ten wake-ups at once, and then one in 2 s. Each has up to four frames.
    assert.ok(peer.sockets.length <= 41 && frames.length <= 4 * 41, `${peer.sockets.length} sockets, ${frames.length} frames`)
    assert.deepEqual([peer.client.connected, frames.findLast(({ status }) => status).status], [true, "online"])
  })

  test(`no wake-up shortens a pause that a gateway has asked for (${background})`, async () => {
    for (const hint of [{ type: "err", code: "unavailable", retry_after_ms: 5_000 }, { type: "goaway", retry_in_ms: 5_000 }]) {
      const { peer, turn } = await opened({ background })
      await peer.tell(hint)
      await peer.lose(1013)
      for (let flap = 0; flap < 5; flap += 1) {
        turn("background", "active")
        await peer.pass(999)
      }
      assert.equal(peer.sockets.length, 1)
      await peer.pass(5)
      assert.equal(peer.sockets.length, 2)
      peer.client.close()
    }
  })
}

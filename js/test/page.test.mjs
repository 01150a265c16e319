// The page's life cycle, with a fake window under a virtual clock.

import assert from "node:assert/strict"
import { beforeEach, mock, test } from "node:test"

import { AppState, Peer, WELCOME } from "./peer.mjs"

let window
const fire = (type, fields) => window.dispatchEvent(Object.assign(new Event(type), fields))
/** Return the client of a new page in the same tab. */
const load = (options) => {
  window = new EventTarget()
  return new Peer(["ws://one", "ws://two"], options)
}

beforeEach(() => {
  mock.timers.reset()
  mock.timers.enable({ apis: ["setTimeout", "Date"], now: 1_000_000 })
  mock.method(performance, "now", () => Date.now())
  const stored = new Map()
  Object.assign(globalThis, {
    document: { hidden: false },
    addEventListener: (...given) => window.addEventListener(...given),
    removeEventListener: (...given) => window.removeEventListener(...given),
    sessionStorage: {
      getItem: (key) => stored.get(key) ?? null,
      setItem: (key, text) => stored.set(key, text),
      removeItem: (key) => stored.delete(key),
    },
  })
})

test("a cached page is silent, and returns with its rooms in a new session if its own has ended", async () => {
  const peer = load()
  peer.client.join("lobby")
  await peer.stand()
  fire("pagehide", { persisted: true })
  assert.deepEqual([peer.said(), peer.socket.isClosed], [[{ type: "bye", linger_ms: 15_000 }], true])
  await peer.pass(600_000)
  assert.equal(peer.sockets.length, 1)
  fire("pageshow", { persisted: true })
  await peer.pass(0)
  assert.equal((await peer.open()).session, undefined)
  await peer.tell({ ...WELCOME, session: "s2" })
  assert.deepEqual(peer.said().map(({ type }) => type), ["set", "sub"])
  assert.equal(peer.socket.url, "ws://one/ws")
})

test("a link and Back stay one device, though the cache keeps both pages", async () => {
  const peer = load()
  const first = window
  await peer.stand()
  fire("pagehide", { persisted: true })
  const there = await load().open()
  fire("pagehide", { persisted: true })
  window = first
  fire("pageshow", { persisted: true })
  await peer.pass(0)
  const back = await peer.open()
  assert.deepEqual([there.session, there.resume, back.session, back.resume], ["s1", 2, "s1", 4])
})

test("an unload asks for the gateway's whole grace period, also if rooms may drop the page sooner", async () => {
  const peer = load({ roomLingerMs: 2_000 })
  await peer.stand({ grace_ms: 40_000 })
  fire("pagehide")
  peer.client.close() // As the cleanup of a framework may.
  assert.deepEqual(peer.said(), [{ type: "bye", linger_ms: 40_000, rooms_ms: 2_000 }])
  mock.timers.tick(39_000)
  assert.equal((await load().open()).session, "s1")
  for (const roomLingerMs of [-1, 0.5, "2s"]) assert.throws(() => load({ roomLingerMs }), /roomLingerMs/)
})

test("an unload before the first welcome is no goodbye either", async () => {
  const peer = load()
  await peer.open()
  fire("pagehide")
  assert.deepEqual(peer.said(), [{ type: "bye", linger_ms: 15_000 }])
})

test("reloads pass the session on, also before a welcome, and only once and within the grace period", async () => {
  await load().stand()
  for (const resume of [2, 4]) {
    fire("pagehide")
    const hello = await load().open()
    assert.deepEqual([hello.session, hello.resume], ["s1", resume])
  }
  assert.equal((await load().open()).session, undefined, "a duplicated tab")
  await load().stand()
  fire("pagehide")
  mock.timers.tick(15_001)
  assert.equal((await load().open()).session, undefined)
})

test("the page after a login as another user starts its own session", async () => {
  await load().stand()
  fire("pagehide")
  const peer = load()
  await peer.open()
  await peer.lose(4403)
  await peer.pass(0)
  assert.deepEqual([(await peer.open()).session, peer.links], [undefined, []])
})

const jwt = (claims) => `e30.${btoa(JSON.stringify(claims))}.signature`

test("two clients of a page each continue their own session, whichever connects first", async () => {
  const tokens = ["acme", "initech"].map((ns) => jwt({ sub: "alice", ns }))
  const first = [load({ token: () => tokens[0] }), new Peer("ws://one", { token: () => tokens[1] })]
  for (const [index, peer] of first.entries()) await peer.stand({ session: `s${index}` })
  fire("pagehide")
  assert.doesNotMatch(sessionStorage.getItem("presence-actors ws://one/ws"), /signature/)
  const next = [load({ token: () => tokens[1] }), new Peer("ws://one", { token: () => tokens[0] })]
  assert.deepEqual([(await next[0].open()).session, (await next[1].open()).session], ["s1", "s0"])
})

test("two clients of one user are told apart by the order in which the page makes them", async () => {
  const first = [load(), new Peer("ws://one")]
  for (const [index, peer] of first.entries()) await peer.stand({ session: `s${index}` })
  fire("pagehide")
  for (const { client } of first) client.close()
  const next = [load(), new Peer("ws://one")]
  assert.deepEqual([(await next[1].open()).session, (await next[0].open()).session], ["s1", "s0"])
})

test("a page from a file is told an option that the service takes", async () => {
  for (const origin of ["file://", "null"]) {
    globalThis.location = { origin }
    const peer = load()
    await peer.lose()
    assert.match(peer.links[0].reason, /a key and --origin '\*'$/)
  }
  delete globalThis.location
})

test("a waiting client dials at once when the tab or the network returns", async () => {
  for (const type of ["visibilitychange", "online"]) {
    const peer = load()
    await peer.stand()
    fire(type)
    await peer.pass(0)
    await peer.lose()
    fire(type)
    await peer.pass(0)
    assert.equal(peer.sockets.length, 2)
    peer.client.close()
    fire(type)
    await peer.pass(0)
    assert.equal(peer.sockets.length, 2)
  }
})

test("a tab that returns checks its socket, and its lists blink only after a sleep", async () => {
  const peer = load()
  const [watch, told] = [peer.client.watch("bob"), []]
  await peer.stand()
  await peer.tell({ type: "status", user: "bob", status: "online" })
  watch.onStatus(({ certain }) => told.push(certain))
  for (const [sleepMs, events] of [[0, []], [60_000, [false, true]]]) {
    mock.timers.setTime(Date.now() + sleepMs)
    peer.said()
    fire("visibilitychange")
    assert.equal(watch.statuses.get("bob").certain, false)
    await peer.tell({ type: "pong", t: peer.said().at(-1).t })
    assert.deepEqual([watch.statuses.get("bob").certain, told], [true, events])
  }
})

test("the client works without storage, and can ignore its page", async () => {
  sessionStorage.getItem = () => assert.fail("blocked")
  for (const lifecycle of [true, false]) {
    const peer = load({ lifecycle })
    await peer.stand()
    fire("pagehide")
    assert.equal(peer.socket.isClosed, lifecycle)
  }
})

/** Return a connected client, and a function that accepts and returns the statuses that it sent. */
const active = async (options, welcome) => {
  const peer = load(options)
  await peer.stand({ heartbeat_ms: 3_600_000, ...welcome })
  const { socket } = peer
  socket.send = (text) => {
    const frame = JSON.parse(text)
    if (frame.type === "ping") queueMicrotask(() => peer.tell({ type: "pong", t: frame.t }))
    else socket.said.push(frame)
  }
  const sent = async () => {
    const frames = peer.said()
    await peer.tell(...frames.map(({ id }) => ({ type: "ok", id })))
    return frames.map(({ status }) => status)
  }
  return { peer, sent }
}

const show = (isShown) => {
  document.hidden = !isShown
  fire("visibilitychange")
}

test("input is use once a minute unless the app declines, and a hidden page is away if it asks", async () => {
  for (const [activity, statuses] of [[undefined, "online online"], [true, "online online away"], [false, ""]]) {
    const { peer, sent } = await active({ activity })
    for (let second = 0; second < 150; second += 1) {
      await peer.pass(1000)
      fire(second % 2 ? "keydown" : "pointermove")
    }
    show(false)
    await peer.pass(60_000)
    assert.equal((await sent()).join(" "), statuses)
    show(true)
  }
})

test("input is reported often enough for a gateway with a short time to away", async () => {
  const { peer, sent } = await active({}, { away_ms: 10_000 })
  for (let key = 0; key < 15; key += 1) {
    await peer.pass(2_000)
    fire("keydown")
  }
  assert.equal((await sent()).length, 5)
})

test("input between the hello and its welcome is reported", async () => {
  const { peer } = await active()
  await peer.pass(700_000)
  await peer.lose()
  await peer.pass(1_000)
  assert.equal((await peer.open()).idle_ms, 701_000)
  fire("keydown")
  await peer.tell(WELCOME)
  assert.deepEqual(peer.said().map(({ type, status }) => [type, status]), [["set", "online"]])
})

test("a hidden page that was dormant for too long stays out until it is shown", async () => {
  const { peer } = await active()
  show(false)
  await peer.lose(4508, "dormant for too long")
  for (let minute = 0; minute < 10; minute += 1) {
    fire("online")
    await peer.pass(60_000)
  }
  assert.equal(peer.sockets.length, 1)
  show(true)
  assert.equal((await peer.open()).dormant_ms, undefined)
  assert.equal(peer.sockets.length, 2)
})

test("a hidden page returns after its laptop's sleep", async () => {
  const { peer } = await active()
  show(false)
  mock.timers.setTime(Date.now() + 3_600_000)
  await peer.lose()
  await peer.pass(1_000)
  assert.deepEqual([peer.sockets.length, (await peer.open()).dormant_ms], [2, undefined])
})

test("input without a connection goes into the next hello", async () => {
  const { peer } = await active({ activity: true })
  await peer.pass(120_000)
  await peer.lose()
  fire("keydown")
  await peer.pass(1000)
  assert.equal((await peer.open()).idle_ms, 1000)
})

test("a page that is hidden for a minute is away, and a chosen status stays", async () => {
  const { peer, sent } = await active({ activity: true })
  const hide = async (ms) => {
    show(false)
    await peer.pass(ms)
    show(true)
    fire("keydown")
  }
  await hide(59_999)
  assert.deepEqual(await sent(), [])
  await hide(60_000)
  assert.deepEqual(await sent(), ["away", "online"])
  // Under dnd she still reports her use, or the backend would take her for absent.
  for (const [status, ...uses] of [["dnd", "dnd"], ["away"]]) {
    peer.client.setStatus(status)
    await hide(60_000)
    assert.deepEqual(await sent(), [status, ...uses])
  }
})

test("a page can leave while it is hidden, and the network's return does not bring it back", async () => {
  const { peer } = await active({ background: "leave", activity: true })
  show(false)
  assert.deepEqual(peer.said().at(-1), { type: "bye", linger_ms: 15_000 })
  fire("online")
  await peer.pass(10_000)
  assert.equal(peer.sockets.length, 1)
  show(true)
  await peer.pass(0)
  assert.deepEqual([peer.sockets.length, (await peer.open()).session], [2, "s1"])
})

test("an app in the background is away at once, until the client is closed", async () => {
  const appState = new AppState()
  const { handlers, turn } = appState
  const { peer, sent } = await active({ appState })
  turn("inactive", "active", "background", "inactive")
  assert.deepEqual(await sent(), ["away"])
  peer.client.setStatus("dnd")
  turn("active", "background")
  peer.client.setStatus("online")
  turn("active")
  await peer.pass(0)
  await peer.pass(60_000)
  peer.client.noteActivity()
  assert.deepEqual(await sent(), ["dnd", "away", "online", "online"])
  peer.client.close()
  assert.equal(handlers.size, 0)
})

// From a gateway's URL to the address of its socket.

import assert from "node:assert/strict"
import { beforeEach, mock, test } from "node:test"

import { Peer } from "./peer.mjs"

beforeEach(() => {
  mock.timers.reset()
  mock.timers.enable({ apis: ["setTimeout", "Date"], now: 1_000_000 })
  mock.method(performance, "now", () => Date.now())
})

const dialled = (peer) => peer.sockets.map(({ url }) => url)

test("the client needs no URL class, which is incomplete in React Native", (context) => {
  const { URL } = globalThis
  context.after(() => (globalThis.URL = URL))
  globalThis.URL = undefined
  for (const [given, address] of [
    ["ws://one:4000", "ws://one:4000/ws"],
    ["https://one/", "wss://one/ws"],
    [" WSS://one\n", "wss://one/ws"],
    ["ws://ws", "ws://ws/ws"],
    ["http://[::1]:4000?to=/a", "ws://[::1]:4000/ws?to=/a"],
    ["wss://one/Presence", "wss://one/Presence/ws"],
    ["wss://one/news/?to=/ws", "wss://one/news/ws?to=/ws"],
    ["wss://one/presence/ws?a", "wss://one/presence/ws?a"],
  ]) assert.equal(new Peer(given).socket.url, address)
})

test("a URL of another kind is refused by name", () => {
  for (const url of ["", "one:4000", "/presence", "ftp://one"]) {
    assert.throws(() => new Peer(url), { name: "TypeError", message: `"${url}" is not a ws:// or wss:// URL` })
  }
})

test("a path that is no prefix is dialled as it is, at once and from then on", async () => {
  const peer = new Peer("ws://one/live")
  await peer.lose()
  await peer.stand()
  await peer.returns()
  assert.deepEqual(dialled(peer), ["ws://one/live/ws", "ws://one/live", "ws://one/live"])
})

test("an address that never answers does not hide the other", async () => {
  const peer = new Peer("ws://one/live")
  await peer.pass(5000)
  await peer.pass(2000)
  assert.deepEqual(dialled(peer), ["ws://one/live/ws", "ws://one/live"])
})

test("the client waits after both addresses have failed", async () => {
  const peer = new Peer("ws://one/presence")
  await peer.lose()
  await peer.lose()
  assert.equal(peer.sockets.length, 2)
  await peer.pass(2000)
  assert.equal(peer.socket.url, "ws://one/presence/ws")
})

test("an attempt has time for a handshake, however many gateways there are", async () => {
  const peer = new Peer()
  await peer.stand({ grace_ms: 15_000, gateways: Array.from({ length: 64 }, (_, index) => `ws://g${index}`) })
  await peer.lose()
  await peer.pass(313)
  assert.equal(peer.sockets.length, 2)
  await peer.pass(600)
  assert.equal(peer.socket.isClosed, false)
  await peer.pass(50)
  assert.equal(peer.socket.isClosed, true)
})

// A client follows the way to its home, and loses no time if that fails.

import assert from "node:assert/strict"
import { beforeEach, mock, test } from "node:test"

import { Peer, WELCOME } from "./peer.mjs"

const URLS = ["ws://a", "ws://b", "ws://c"]
const via = "route=7&to=g1"

beforeEach(() => {
  mock.timers.reset()
  mock.timers.enable({ apis: ["setTimeout", "Date"], now: 1_000_000 })
  mock.method(performance, "now", () => Date.now())
})

const sendOn = async (peer, url = "ws://b") => {
  await peer.tell({ type: "goaway", reason: "home", gateways: [url], via })
  await peer.lose(1012)
  await peer.pass(0)
}

const atHome = async (options) => {
  const peer = new Peer(URLS, options)
  await peer.open()
  await sendOn(peer)
  await peer.stand({ via })
  return peer
}

test("a new client is sent on at once, with the same token, and the app hears of no loss", async () => {
  const token = mock.fn(() => "dev:alice")
  const peer = new Peer("ws://a?k=v", { home: "team", token })
  assert.equal((await peer.open()).home, "team")
  await sendOn(peer, "ws://b/ws?k=v")
  assert.equal(peer.socket.url, `ws://b/ws?k=v&${via}`)
  assert.equal((await peer.open()).via, via)
  await peer.tell(WELCOME)
  assert.deepEqual([peer.links.map(({ state }) => state), token.mock.callCount()], [["live"], 1])
})

test("a client that is moved resumes at once", async () => {
  const peer = new Peer(URLS)
  await peer.stand()
  await sendOn(peer, "ws://c")
  assert.equal(peer.socket.url, `ws://c/ws?${via}`)
  assert.equal((await peer.open()).session, "s1")
})

test("after a broken connection the home comes first, and its failure costs no wait", async () => {
  const peer = await atHome()
  await peer.lose()
  await peer.pass(500)
  assert.equal(peer.socket.url, `ws://b/ws?${via}`)
  await peer.lose()
  await peer.pass(0)
  assert.equal(peer.socket.url, "ws://c/ws")
  assert.equal((await peer.open()).via, undefined)
})

test("a drain ends the way home", async () => {
  const peer = await atHome()
  await peer.tell({ type: "goaway", reason: "restart", gateways: ["ws://a"] })
  await peer.lose(1012)
  await peer.pass(1000)
  assert.equal(peer.socket.url, "ws://a/ws")
})

test("a client returns to its sender, and is not hurried twice", async (context) => {
  context.mock.method(console, "warn", () => {})
  const peer = new Peer(URLS)
  await peer.open()
  await sendOn(peer)
  await peer.lose()
  await peer.pass(0)
  assert.equal(peer.socket.url, "ws://a/ws")
  assert.equal((await peer.open()).via, via)
  await sendOn(peer)
  assert.equal(peer.sockets.length, 3)
})

test("no home is worth an unencrypted connection", async () => {
  const peer = new Peer("wss://proxy")
  await peer.open()
  await sendOn(peer)
  assert.equal(peer.socket.url, `wss://proxy/ws?${via}`)
})

test("the next page begins with the way to the same home, until a gateway names none", async (context) => {
  const stored = new Map()
  globalThis.document = { hidden: false }
  globalThis.localStorage = { getItem: (key) => stored.get(key), setItem: (key, text) => stored.set(key, text), removeItem: (key) => stored.delete(key) }
  context.after(() => (globalThis.document = globalThis.localStorage = undefined))
  await atHome({ home: "team" })
  assert.equal(new Peer(URLS, { home: "other" }).socket.url, "ws://a/ws")
  const next = new Peer(URLS, { home: "team" })
  assert.equal(next.socket.url, `ws://b/ws?${via}`)
  await next.stand()
  assert.equal(stored.size, 0)
})

const ACME = `h.${btoa('{"sub":"alice","ns":"acme"}')}.s`

test("the URL names the token's namespace, before the way home", async () => {
  assert.equal(new Peer(URLS, { token: ACME }).socket.url, "ws://a/ws?ns=acme")
  assert.equal((await atHome({ token: () => ACME })).socket.url, `ws://b/ws?ns=acme&${via}`)
})

test("the next page names the namespace before it has a token", async (context) => {
  const stored = new Map()
  globalThis.document = { hidden: false }
  globalThis.localStorage = { getItem: (key) => stored.get(key), setItem: (key, text) => stored.set(key, text), removeItem: (key) => stored.delete(key) }
  context.after(() => (globalThis.document = globalThis.localStorage = undefined))
  await new Peer(URLS, { token: () => ACME }).stand()
  assert.equal(new Peer(URLS, { token: () => ACME }).socket.url, "ws://a/ws?ns=acme")
})

test("a home that is no string is refused by name", () => {
  assert.throws(() => new Peer(URLS, { home: 42 }), { name: "TypeError", message: 'the home 42 is a number; pass the string "42"' })
})

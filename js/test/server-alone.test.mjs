// What only the TypeScript kit does, without a server.

import assert from "node:assert/strict"
import { AsyncLocalStorage } from "node:async_hooks"
import { generateKeyPairSync } from "node:crypto"
import { EventEmitter, getEventListeners, once } from "node:events"
import { createServer } from "node:http"
import { test } from "node:test"
import { setImmediate as idle } from "node:timers/promises"
import { inspect } from "node:util"

import { jwtVerify } from "jose"
import { Backend, prefix } from "presence-actors/server"

const [A, KEY] = ["http://a.invalid", "a secret of thirty-two characters"]
const CALLS = Array.from({ length: 200 }, (_, index) => `u${index}`)

const blocks = () => Response.json({ hidden_from: [] })

/** Return the URL of a server on loopback. */
const serving = async (t, handle) => {
  const server = createServer(handle)
  await once(server.listen(0, "127.0.0.1"), "listening")
  t.after(() => server.close().closeAllConnections())
  return [`http://127.0.0.1:${server.address().port}`, server]
}

test("64 calls are under way, and the wait of the others does not use up their timeout", async (t) => {
  let [ms, open, most] = [0, 0, 0]
  t.mock.method(performance, "now", () => ms)
  const fetch = async () => {
    most = Math.max(most, ++open)
    await idle()
    ms += 100
    open -= 1
    return blocks()
  }
  const presence = new Backend(A, { fetch })
  await Promise.all(CALLS.map((user) => presence.blocked(user)))
  assert.deepEqual([most, ms], [64, 20_000])
})

test("a read or a command does not wait behind messages, nor a read behind commands", async () => {
  const stuck = new Set(["POST"])
  const fetch = async (_, { method, signal }) => (stuck.has(method) ? once(releasing, "release", { signal }).then(blocks) : blocks())
  const [presence, releasing] = [new Backend(A, { fetch }), new EventEmitter().setMaxListeners(0)]
  const first = (call, others) => Promise.race([call.then(() => "first"), ...others.map((one) => one.catch(() => {}))])
  const messages = CALLS.map(() => presence.send("a", "e"))
  assert.equal(await first(presence.kick("x"), messages), "first")
  stuck.add("DELETE")
  const waiting = [...messages, ...CALLS.map((user) => presence.kick(user))]
  assert.equal(await first(presence.blocked("x"), waiting), "first")
  stuck.clear()
  releasing.emit("release")
  await Promise.all(waiting)
})

test("the timeout of a message ends its wait behind others, and it is then never sent", async (t) => {
  const releasing = new EventEmitter().setMaxListeners(0)
  const released = once(releasing, "release")
  const fetch = t.mock.fn(() => released.then(blocks))
  const presence = new Backend(A, { fetch })
  const patient = CALLS.map(() => presence.send("a", "e", null, { timeoutMs: Infinity }))
  await assert.rejects(presence.send("a", "hasty", null, { timeoutMs: 10 }), /^Unavailable: .* waited behind others/)
  releasing.emit("release")
  await Promise.all([...patient, presence.send("a", "e")])
  assert.equal(fetch.mock.callCount(), CALLS.length + 1)
})

test("a message moves on only if the error of Bun or Deno says that there was no connection", async () => {
  const deno = (message) => new TypeError("fetch failed", { cause: new Error(`error sending request for url (${A}/): ${message}`) })
  const bun = (fields) => Object.assign(new TypeError("failed"), fields)
  for (const [error, outcome] of [
    [bun({ code: "ECONNREFUSED", syscall: "connect" }), /sent$/],
    [bun({ code: "ConnectionRefused" }), /sent$/],
    [bun({ code: "ECONNRESET" }), /not repeated/],
    [deno("client error (Connect): tcp connect error"), /sent$/],
    [deno("client error (SendRequest): connection closed before message completed"), /not repeated/],
  ]) {
    const fetch = async (url) => (url.startsWith(A) ? Promise.reject(error) : Response.json({}))
    assert.match(await new Backend([A, "http://b.invalid"], { fetch }).send("a", "e").then(() => "sent", String), outcome)
  }
})

const beWorkerd = (t) => {
  const navigator = Object.getOwnPropertyDescriptor(globalThis, "navigator") ?? { value: undefined }
  Object.defineProperty(globalThis, "navigator", { value: { userAgent: "Cloudflare-Workers" }, configurable: true })
  t.after(() => Object.defineProperty(globalThis, "navigator", navigator))
  t.mock.timers.enable({ apis: ["setTimeout"] })
}

test("on workerd, calls that never end hold up none of a later request", async (t) => {
  beWorkerd(t)
  const fetch = t.mock.fn(() => new Promise(() => {}))
  const presence = new Backend(A, { fetch })
  for (const user of CALLS) {
    void presence.blocked(user)
    await idle()
  }
  assert.equal(fetch.mock.callCount(), CALLS.length)
})

test("on hosted Workers, which run six fetches at a time, 200 calls at once all succeed", async (t) => {
  beWorkerd(t)
  let [ms, outcomes] = [0, undefined]
  t.mock.method(performance, "now", () => ms)
  const fetches = new Set()
  const fetch = (_, { signal }) =>
    new Promise((resolve, reject) => {
      fetches.add(resolve)
      signal.addEventListener("abort", () => fetches.delete(resolve) && reject(signal.reason))
    })
  const presence = new Backend(A, { fetch })
  const kinds = [(user) => presence.blocked(user), (user) => presence.kick(user), (room) => presence.send(room, "e")]
  const calls = CALLS.map((name, index) => kinds[index % 3](name))
  void Promise.allSettled(calls).then((all) => (outcomes = all))
  for (await idle(); !outcomes; await idle()) {
    ms += 500
    t.mock.timers.tick(250)
    t.mock.timers.tick(250)
    for (const answer of [...fetches].slice(0, 6)) if (fetches.delete(answer)) answer(blocks())
  }
  assert.equal(outcomes.filter(({ status }) => status === "fulfilled").length, 200)
})

test("in an outage all waiting calls fail after one timeout", async (t) => {
  let [ms, requests] = [0, 0]
  t.mock.method(performance, "now", () => ms)
  const fetch = async () => {
    requests += 1
    await idle()
    ms = 10_000
    throw new TypeError("fetch failed")
  }
  const presence = new Backend(A, { fetch })
  const errors = await Promise.all(CALLS.map((user) => presence.blocked(user).catch((error) => error)))
  assert.equal(requests, 64)
  assert.match(`${errors.at(-1)}`, /^Unavailable: .* waited behind others/)
})

test("the time in which this process stands still is not taken for a gateway's silence", async (t) => {
  const [url] = await serving(t, (_, response) => {
    Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 1_100)
    setTimeout(() => response.end('{"hidden_from":[]}'))
  })
  assert.deepEqual(await new Backend(url, { timeoutMs: 1_000 }).blocked("x"), [])
})

test("a framework's fetch is told to keep nothing, and is called in its own request's context", async (t) => {
  const [presence, requests] = [new Backend(A), new AsyncLocalStorage()]
  t.mock.method(globalThis, "fetch", async (url, { cache, signal }) => {
    assert.deepEqual([url, cache, signal.aborted], [`${A}/v1/users/${requests.getStore()}/hidden-from`, "no-store", false])
    return blocks()
  })
  await Promise.all(CALLS.map((user) => requests.run(user, () => presence.blocked(user))))
})

test("the error with which Next.js makes a route dynamic is passed on", async () => {
  const dynamic = Object.assign(new Error("Dynamic server usage"), { digest: "DYNAMIC_SERVER_USAGE" })
  const presence = new Backend(A, { fetch: () => Promise.reject(dynamic) })
  await assert.rejects(presence.blocked("x"), (error) => error === dynamic)
})

test("with the real fetch, a message moves on from a closed port, but not after a reset or to a redirect", async (t) => {
  const asked = []
  const [closed, server] = await serving(t)
  const [resetting] = await serving(t, (request) => request.socket.destroy())
  const [moving] = await serving(t, (request, response) => asked.push(request.url) && response.writeHead(307, { Location: "/moved" }).end())
  await once(server.close(), "close")
  const presence = new Backend([closed, resetting, moving])
  await assert.rejects(presence.send("a", "e"), { name: "Unavailable", message: new RegExp(`may have been sent.*${resetting}`) })
  await assert.rejects(presence.send("a", "e"), { name: "RequestRefused", status: 307 })
  assert.deepEqual(asked, ["/realtime/v1/api/broadcast"])
})

test("leaving the loop of changes, or its signal, closes the connection", async (t) => {
  const closings = []
  const [url] = await serving(t, (_, response) => closings.push(once(response.writeHead(200), "close")) && response.write("\n"))
  const [presence, stopping] = [new Backend(url), new AbortController()]
  const options = { users: ["x"], signal: stopping.signal }
  for await (const { type } of presence.changes(options)) if (type === "connected") break
  assert.deepEqual(getEventListeners(stopping.signal, "abort"), [])
  const seen = []
  for await (const { type } of presence.changes(options)) if (seen.push(type)) setImmediate(() => stopping.abort())
  assert.deepEqual([seen, (await Promise.all(closings)).length], [["connected"], 2])
})

test("the mistakes that only JavaScript allows are named before anything is sent", async () => {
  const presence = new Backend(A, { key: KEY, fetch: assert.fail })
  for (const [mistake, message] of [
    [() => presence.token("x", { rooms: ["a"] }), /no option "rooms"; give { join, watch/],
    [() => presence.token("x", Promise.resolve({ join: ["a"] })), /options are no object/],
    [() => presence.token("x", { profile: { name: "x", avatar: "x".repeat(1_100) } }), /leave out "avatar"/],
    [() => presence.token("x", { profile: { id: 2 ** 60 } }), /inexact/],
    [() => presence.setIntent("x", "invisible"), /options are no object/],
    [() => presence.setIntent("x", { until: new Date("soon") }), /give a Date/],
    [() => presence.revoke("x", { rooms: ["a"] }), /no option "rooms"/],
    [() => presence.block("x", "y", "z"), /one list/],
    [() => presence.clearActivity("x", ".."), /cannot put into a path/],
    [() => presence.kick("x", { ref: "." }), /cannot put into a path/],
    [() => presence.kick("x", { reason: "😀".slice(0, 1) }), /half a character/],
    [() => presence.send("a", "e", { n: NaN }), /NaN/],
    [() => presence.send("a", "e", new Map()), /Map/],
    [() => presence.send("a", "e", 1n), /JSON/],
    [() => presence.whenGone("s", { user: undefined, room: "t" }), /user is undefined/],
    [() => presence.whenGone("s", { user: "x", room: null }), /room is null/],
    [() => presence.whenGone("s", { user: "x", after: 5_000 }), /no option "after"/],
    [() => presence.cancelWhenGone("s", { user: "x", room: undefined }), /room is undefined/],
    [async () => presence.triggers({ id: undefined }), /id is undefined/],
    [async () => new Backend(undefined), /urls is no list, but undefined/],
    [async () => new Backend(A, { key: 7 }), /neither text nor bytes/],
  ]) {
    await assert.rejects(mistake, { name: "UsageError", message })
  }
})

test("an option without a value names the step, and an object from JSON is no prefix", async () => {
  const presence = new Backend(A, { key: KEY, fetch: assert.fail })
  await assert.rejects(presence.revoke("x", undefined), /the last argument is undefined.*CHANGELOG/)
  await assert.rejects(presence.token("x", { users: [JSON.parse(JSON.stringify(prefix("")))] }), /must be a string/)
})

test("a backend tells its namespace", () => {
  assert.deepEqual([new Backend(A).namespace, new Backend(A, { key: KEY, namespace: "shop" }).namespace], ["default", "shop"])
})

test("a key may be any bytes, or a file in UTF-16", async () => {
  const bytes = Uint8Array.from({ length: 32 }, (_, index) => 0xa0 - index)
  for (const [key, secret] of [[bytes, bytes], [Buffer.from(`\ufeff${KEY}\r\n`, "utf16le"), Buffer.from(KEY)]]) {
    assert.equal((await jwtVerify(await new Backend(A, { key }).token("x"), secret)).payload.sub, "x")
  }
})

test("an unusable private key is named", async () => {
  const pem = (type, ...kind) => generateKeyPairSync(...kind).privateKey.export({ type, format: "pem" })
  assert.throws(() => new Backend(A, { key: pem("sec1", "ec", { namedCurve: "P-256" }) }), /ConfigError: .* openssl pkey/)
  for (const key of [pem("pkcs8", "ec", { namedCurve: "P-384" }), pem("pkcs8", "rsa", { modulusLength: 1_024 })]) {
    await assert.rejects(new Backend(A, { key }).absent(["x"]), /ConfigError: .* 2048 bits/)
  }
})

test("a backend shows no key in a log", () => {
  const presence = new Backend(A, { key: KEY, webhookKey: KEY })
  assert.doesNotMatch(inspect(presence, { depth: null, showHidden: true, getters: true }) + JSON.stringify(presence), /secret|97/)
})

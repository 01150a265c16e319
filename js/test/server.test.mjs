// The kit against a real server. `tests/kit_cases.json` has what it shares with Python's.

import assert from "node:assert/strict"
import { spawn } from "node:child_process"
import { once } from "node:events"
import { createServer } from "node:http"
import { dirname, join } from "node:path"
import { buffer } from "node:stream/consumers"
import { after, before, test } from "node:test"
import { setTimeout as sleep } from "node:timers/promises"

import { connect } from "presence-actors"
import { Backend, prefix } from "presence-actors/server"
import { startServer } from "presence-actors/server/testing"

const python = process.env.PRESENCE_PYTHON ?? `${import.meta.dirname}/../../.venv/bin/python`
const command = [join(dirname(python), "presence")]
const inAnHour = () => new Date(Date.now() + 3_600_000)

const webhooks = []
const receiver = createServer(async (request, response) => {
  const body = await buffer(request)
  webhooks.push({ headers: request.headers, body })
  response.writeHead(body.includes("unwanted") ? 500 : 200).end()
})
let server, presence

before(async () => {
  await once(receiver.listen(0, "127.0.0.1"), "listening")
  server = await startServer({ command, nodes: 2, knobs: { grace_connection: "200ms" }, origins: ["http://localhost:3000"], webhook: `http://127.0.0.1:${receiver.address().port}`, flags: ["--closed"] })
  presence = server.backend
})
after(async () => {
  await server?.stop()
  receiver.close()
})

const until = async (condition) => {
  for (const deadline = Date.now() + 20_000; Date.now() < deadline; await sleep(20)) {
    const found = await condition()
    if (found) return found
  }
  assert.fail(`never true: ${condition}`)
}

const clientOf = async (t, user, options = {}) => {
  const client = connect(server.url, { token: await presence.token(user, options) })
  t.after(() => client.close())
  return client
}

test("a token and a permit open their rooms and no others, and show the profile", async (t) => {
  const client = await clientOf(t, "zoë", { join: [prefix("team:")], profile: { name: "Zoë" } })
  await client.join("team:a").ready
  await client.join("vault", {}, { permit: await presence.permit("zoë", { join: ["vault"] }) }).ready
  await assert.rejects(client.join("other").ready, { code: "forbidden" })
  const [entry] = await until(async () => (await presence.room("vault")).who().get("zoë"))
  assert.deepEqual(entry.profile, { name: "Zoë" })
})

test("a real webhook is verified from a Request, and from Node's headers and body", async () => {
  await presence.publish("hooked", "desk")
  const { headers, body } = await until(() => webhooks.find((one) => one.body.includes("hooked")))
  const request = new Request("http://app.invalid", { method: "POST", headers, body })
  const change = await presence.readWebhook(request)
  assert.deepEqual([change.user, change.status, change.certain], ["hooked", "online", true])
  assert.deepEqual(await presence.readWebhook(headers, body), change)
  assert.deepEqual(await presence.readWebhook(request, `${body}`), change)
  await assert.rejects(presence.readWebhook(request), /UsageError: .* already read/)
  await assert.rejects(presence.readWebhook(headers, JSON.parse(body)), /UsageError: .* as it arrived/)
  await assert.rejects(presence.readWebhook({ headers, body }), /UsageError: .* the headers and the body/)
  const long = new Request("http://app.invalid", { method: "POST", headers, body: Buffer.alloc(100_000) })
  await assert.rejects(presence.readWebhook(long), /WebhookRefused: .* more than 65536 bytes/)
})

test("the gateway takes each command, and the reads show it", async (t) => {
  const user = "a/b,c d"
  const shown = async () => (await presence.statuses([user])).get(user)
  assert.equal((await presence.publish(user, "desk", { rooms: { hall: { row: 3 } }, leaseMs: 90_000 })).lease_ms, 90_000)
  await presence.setIntent(user, { status: "dnd", text: "busy" })
  await presence.updateIntent(user, { emoji: "🎓" })
  await presence.setActivity(user, "calendar", { text: "Meeting" }, { until: inAnHour() })
  await until(async () => (await shown()).activities?.calendar)
  assert.deepEqual(await presence.intent(user), { status: "dnd", text: "busy", emoji: "🎓" })
  assert.deepEqual(await presence.absent([user, "nobody"]), ["nobody"])
  assert.ok((await presence.online().all()).items.some((one) => one.user === user))
  assert.equal((await presence.countOnline()).by_status.dnd, 1)
  assert.equal((await presence.explain(user)).user, user)
  await presence.clearActivity(user, "calendar")
  await until(async () => !(await shown()).activities)

  await presence.block(user, ["bob", "carol"])
  await presence.unblock(user, "carol")
  await presence.setPrivacy(user, { lastSeen: "nobody" })
  assert.deepEqual([await presence.blocked(user), await presence.privacy(user)], [["bob"], { last_seen: "nobody" }])
  await presence.withdraw(user, "desk")
  await server.waitFor(user, "offline")
  assert.equal(await presence.forgotten(user), null)
  await presence.forget(user)
  await until(async () => (await presence.forgotten(user))?.done)

  const [kicked, revoked, named] = await Promise.all(["k", "r", "n"].map((name) => clientOf(t, name, { join: ["hall"], tokenId: name })))
  const messages = []
  kicked.join("hall").onMessage("notice", ({ payload }) => messages.push(payload))
  await Promise.all([kicked, revoked, named].map((client) => client.join("hall").ready))
  await until(() => presence.send("hall", "notice", { at: 5 }).then(() => messages.length))
  assert.deepEqual(messages[0], { at: 5 })
  await presence.kick("k", { reason: "spam" })
  await presence.revoke("r")
  await presence.revokeToken("n", { until: inAnHour() })
  await until(() => kicked.ended && revoked.ended && named.ended)
})

test("rooms are listed and read together", async () => {
  await presence.publish("viewer", "desk", { rooms: { "ticket:1": {}, elsewhere: {} } })
  const [list, read] = [() => presence.rooms({ prefix: "ticket:" }).all(), () => presence.readRooms(["ticket:1", "ticket:2"])]
  await until(async () => (await list()).items.length)
  assert.deepEqual(await list(), { items: [{ room: "ticket:1", users: 1, devices: 1 }], complete: true })
  assert.deepEqual(Array.from(await read(), ([name, room]) => [name, ...room.who().keys()]), [["ticket:1", "viewer"], ["ticket:2"]])
})

test("an absent user's return is posted, and a status for many keeps her text", async () => {
  const posted = (id) => webhooks.find((one) => one.body.includes(`"id":"${id}"`))
  const read = ({ headers, body }) => presence.readWebhook(headers, body)
  await presence.setIntent("uma", { text: "on leave" })
  await presence.updateIntents(["uma"], { status: "dnd" })
  await until(async () => (await presence.intent("uma")).status === "dnd")
  assert.equal((await presence.intent("uma")).text, "on leave")
  assert.deepEqual((await presence.absent(["uma"])).away, ["uma"])

  await presence.whenBack("call", { user: "uma" })
  await presence.publish("uma", "desk", { device: "phone" })
  await until(() => posted("call"))
  assert.deepEqual(await read(posted("call")), { type: "presence.back", id: "call", namespace: "default", user: "uma" })
  await until(async () => (await presence.attention(["uma"])).get("uma").devices.join() === "phone")
  await presence.withdraw("uma", "desk")

  await presence.whenBack("greet", { room: "porch" })
  await server.fire("greet")
  assert.deepEqual(await read(posted("greet")), { type: "presence.back", id: "greet", namespace: "default", room: "porch" })
})

test("a trigger is listed, cancelled, or fired without a wait", async () => {
  const shop = new Backend(server.urls, { key: server.key, namespace: "shop" })
  const lastGone = () => {
    const { headers, body } = webhooks.findLast((one) => one.body.includes("presence.gone"))
    return presence.readAnyWebhook(headers, body)
  }
  const [target, afterMs] = [{ user: "eve", room: "table/1" }, 3_600_000]
  for (const id of ["seat", "unwanted", "twice"]) await presence.whenGone(id, { ...target, afterMs })
  await presence.whenGone("twice", { user: "eve", afterMs })
  await shop.whenGone("game", { room: "room:user:1", afterMs })

  await server.fire("seat")
  const { left_at, ...gone } = await lastGone()
  assert.deepEqual(gone, { type: "presence.gone", id: "seat", namespace: "default", ...target, reason: "left" })
  assert.ok(Math.abs(left_at - Date.now()) < 10_000)
  await assert.rejects(server.fire("seat"), /UsageError: no trigger "seat"/)
  await assert.rejects(server.fire("twice"), /UsageError: several triggers/)
  await assert.rejects(server.fire("unwanted"), /status 500.*stays armed/)
  await server.fire("game", { namespace: "shop", reason: null })
  assert.deepEqual(await lastGone(), { type: "presence.gone", id: "game", namespace: "shop", room: "room:user:1" })
  await shop.whenGone("pretended", { ...target, afterMs })
  await server.fire("pretended", { namespace: "shop", reason: "erased" })
  const erased = { type: "presence.gone", namespace: "shop", reason: "erased" }
  assert.deepEqual(await lastGone(), { ...erased, id: "pretended" })
  await shop.whenGone("real", { ...target, afterMs })
  await shop.forget(target.user)
  await until(async () => (await shop.triggers().all()).items.length === 0)
  assert.deepEqual(await lastGone(), { ...erased, id: "real" })
  assert.deepEqual(await shop.triggers().all(), { items: [], complete: true })

  assert.equal(await presence.cancelWhenGone("unwanted", { user: "eve" }), false)
  assert.equal(await presence.cancelWhenGone("twice", target), true)
  await until(async () => (await presence.triggers(target).all()).items.length === 1)
  const [{ id, after_ms }] = (await presence.triggers(target).all()).items
  assert.deepEqual([id, after_ms], ["unwanted", afterMs])
  await assert.rejects(presence.whenGone("soon", { ...target, afterMs: 15 }), /RequestRefused: .*after/)
})

test("5,000 calls at once all succeed", { skip: !process.env.LONG && "only in the long run" }, async () => {
  const users = Array.from({ length: 5_000 }, (_, index) => `u${index}`)
  const answers = await Promise.all(users.map((user) => presence.absent([user])))
  assert.deepEqual(answers.flat(), users)
})

test("a user of a namespace shows only there", async (t) => {
  const acme = server.backendFor("acme")
  const client = connect(server.url, { token: await acme.token("tenant") })
  t.after(() => client.close())
  await server.waitFor("tenant", "online", { namespace: "acme" })
  assert.deepEqual([await acme.absent(["tenant"]), await presence.absent(["tenant"])], [[], ["tenant"]])
  await assert.rejects(server.waitFor("tenant", "online", { ns: "acme" }), { name: "UsageError" })
})

test("a group is declared, changed, and read with the online first", async (t) => {
  assert.equal(await presence.setGroup("crew", new Map([["__proto__", "Zed"], ["mate", "Mate"], ["cook", null]])), 3)
  assert.equal(await presence.updateGroup("crew", { add: new Set(["boy"]), remove: ["cook"] }), 3)
  assert.deepEqual([...(await presence.groupMembers("crew"))].sort(), [["__proto__", "Zed"], ["boy", ""], ["mate", "Mate"]])
  await clientOf(t, "mate")
  const group = await until(() => presence.group("crew", { size: 2 }).then((found) => found.online && found))
  assert.deepEqual([group.present, group.total, group.members.map(({ user }) => user)], [1, 3, ["mate", "boy"]])
  const token = await presence.token("mate", { groups: [prefix("cr")] })
  const read = (name) => fetch(`${server.httpUrl}/v1/groups/${name}`, { headers: { Authorization: `Bearer ${token}` } })
  assert.deepEqual([(await read("crew")).status, (await read("other")).status], [200, 403])
})

// The last test of this server, since it kills a gateway.
test("changes go on at another gateway, and end at the signal", async () => {
  const [stopping, seen] = [new AbortController(), []]
  const reading = (async () => {
    for await (const event of presence.changes({ rooms: ["stage"], signal: stopping.signal })) seen.push(event)
  })()
  await until(() => seen.length === 2)
  await server.killGateway(0)
  await new Backend(server.urls, { key: server.key }).publish("singer", "desk", { rooms: { stage: {} } })
  await until(() => seen.some(({ type, user }) => type === "join" && user === "singer"))
  const gateways = seen.flatMap((event) => event.gateway ?? [])
  assert.deepEqual(gateways, presence.urls)
  stopping.abort()
  await reading
})

test("a server that cannot start, or cannot obey, says why", async () => {
  await assert.rejects(startServer({ command: ["no-such-presence"] }), /UsageError: no-such-presence cannot be started/)
  await assert.rejects(startServer({ command, key: "short" }), /has ended with \d+: .*32 bytes/s)
  await assert.rejects(server.cut(7), { name: "UsageError", message: /7/ })
})

test("the preset of times goes to the server, which names the known ones", async () => {
  await assert.rejects(startServer({ command, times: "fast" }), /--times.*default.*quick/s)
})

test("the server ends when its test run is killed", async () => {
  const source = `
    import { startServer } from "presence-actors/server/testing"
    console.log((await startServer({ command: ${JSON.stringify(command)}, key: null })).httpUrl)`
  const run = spawn(process.execPath, ["--input-type=module", "-e", source], { cwd: new URL("..", import.meta.url), stdio: ["ignore", "pipe", "inherit"] })
  try {
    const open = new Backend(`${await once(run.stdout, "data")}`.trim(), { timeoutMs: 2_000 })
    assert.deepEqual([await open.token("bob"), await open.absent(["bob"])], ["dev:bob", ["bob"]])
    run.kill("SIGKILL")
    await until(() => open.absent(["bob"]).then(() => false, (error) => /ECONNREFUSED/.test(error.message)))
  } finally {
    run.kill("SIGKILL")
  }
})

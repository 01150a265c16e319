// An app that uses much of the kit, for tests/integration/upgrades/test_apps.py. Arguments: the
// package's folder, the key of tokens, that of webhooks, the port for those, and a node's URL.
// Prints "cut" and "heal" for the service, and "ok" at its end.

import assert from "node:assert/strict"
import { createServer } from "node:http"
import { PassThrough } from "node:stream"
import { buffer } from "node:stream/consumers"

const [folder, key, webhookKey, port, url] = process.argv.slice(2)
const { connect } = await import(`${folder}/presence.js`)
const { Backend } = await import(`${folder}/server/index.js`)
const backend = new Backend(url, { key, webhookKey })
const received = new PassThrough({ objectMode: true })
const webhooks = received[Symbol.asyncIterator]()
createServer(async (request, response) => {
  received.write(await backend.readWebhook(request.headers, await buffer(request)))
  response.end()
}).listen(Number(port), "127.0.0.1")

/** Return the next item that has these fields, and leave the iterator open. */
async function next(iterator, fields) {
  for (;;) {
    const { value: item } = await iterator.next()
    if (Object.entries(fields).every(([name, value]) => item[name] === value)) return item
  }
}

async function* statusesOf(users) {
  for await (const change of backend.changes({ users })) if (change.type === "status") yield change.status
}

async function useTheKit() {
  const inAnHour = Date.now() + 3_600_000
  await backend.publish("ann", "door", { rooms: { x: { n: 1 } }, profile: { name: "Ann" } })
  await backend.setActivity("ann", "call", {}, { until: inAnHour })
  await backend.setIntent("ann", { status: "dnd", text: "busy" })
  await backend.updateIntent("ann", { text: "lunch" })
  await next(statusesOf(["ann"]), { text: "lunch" })
  const { status, activities, certain } = (await backend.statuses(["ann"])).get("ann")
  assert.deepEqual([status, activities, certain], ["dnd", { call: {} }, true])
  assert.equal((await backend.intent("ann")).text, "lunch")
  assert.deepEqual((await backend.room("x")).who().get("ann")[0].profile, { name: "Ann" })
  const { items, complete } = await backend.online().all()
  assert.deepEqual([items.map((one) => [one.user, one.certain]), complete], [[["ann", true]], true])
  assert.equal((await backend.countOnline()).count, 1)
  assert.ok(await backend.explain("ann"))
  await backend.clearActivity("ann", "call")
  await backend.send("x", "notice")
  await backend.block("ann", ["bob", "eve"])
  await backend.unblock("ann", "bob")
  assert.deepEqual(await backend.blocked("ann"), ["eve"])
  await backend.setPrivacy("ann", { lastSeen: "nobody" })
  assert.equal((await backend.privacy("ann")).last_seen, "nobody")
  await backend.withdraw("ann", "door")
  assert.deepEqual(await backend.absent(["ann"]), ["ann"])
  await backend.kick("ann", { revoke: true })
  await backend.revoke("ann", { room: "x" })
  await backend.revokeToken("t", { until: inAnHour })
  await backend.forget("ann")
  assert.ok(await backend.forgotten("ann"))
}

async function followALeaveDuringACut() {
  const statuses = statusesOf(["gus", "nobody"])
  const shown = async (fields) => {
    await next(statuses, fields)
    assert.equal((await backend.statuses([fields.user])).get(fields.user).certain, fields.certain)
  }
  const gus = connect(url, { token: () => backend.token("gus") })
  await shown({ user: "gus", status: "online", certain: true })
  await next(webhooks, { user: "gus", status: "online", certain: true })
  console.log("cut")
  await shown({ user: "nobody", status: "offline", certain: false })
  gus.close()
  await shown({ user: "gus", status: "offline", certain: false })
  assert.equal((await next(webhooks, { user: "gus", status: "offline" })).certain, false)
  console.log("heal")
  await shown({ user: "gus", status: "offline", certain: true })
}

await useTheKit()
await followALeaveDuringACut()
process.stdout.write("ok\n", () => process.exit(0))

// Clients against two real gateways: real sockets, real machines, real time.

import assert from "node:assert/strict"
import { after, before, test } from "node:test"

import { Cluster, until } from "./cluster.mjs"
import { told } from "./peer.mjs"

let cluster

before(async () => {
  cluster = await Cluster.start()
})

after(() => cluster.stop())

test("a frame that the gateway cannot read fails its call, with or without an id in the refusal", async () => {
  const nested = "[".repeat(20_000) + "]".repeat(20_000)
  class Garbling extends WebSocket {
    send = (text) => super.send(text.replace('"half"', String.raw`"\ud83c"`).replace('"deep"', nested))
  }
  const room = await cluster.connect("gus", cluster.urls[0], { WebSocket: Garbling }).join("garbled").ready
  for (const name of ["half", "deep"]) await assert.rejects(room.patch({ name }), { code: "bad_frame" })
  await room.patch({ name: "Party 🎉".slice(0, 7) })
})

test("two clients see each other join, change and leave", async () => {
  const [one, two] = cluster.urls
  const alice = cluster.connect("alice", one).join("lobby", { mood: "curious" })
  await alice.ready
  await until("alice sees herself", () => alice.who().has("alice"))
  const heard = told(alice)
  const bob = cluster.connect("bob", two, { device: "mobile" }).join("lobby")
  await until("bob is seen", () => heard.includes("+bob"))
  await bob.ready
  await until("alice is seen", () => bob.who().has("alice"))
  assert.deepEqual(bob.who().get("alice")[0].meta, { mood: "curious" })
  assert.equal(alice.who().get("bob")[0].device, "mobile")
  await bob.patch({ task: { ticket: 42 } })
  await until("the change is seen", () => heard.includes('~bob online {"task":{"ticket":42}}'))
  await bob.leave()
  await until("bob is gone", () => heard.includes("-bob left"))
  assert.deepEqual(heard.filter((what) => what !== "sync").length, 3)
})

test("a watch receives a user's status changes", async () => {
  const [one, two] = cluster.urls
  const watch = cluster.connect("dora", one).watch(["carl"])
  const statuses = []
  watch.onStatus(({ status }) => statuses.push(status.status))
  await until("carl is offline", () => statuses.at(-1) === "offline")
  const carl = cluster.connect("carl", two)
  await until("carl is online", () => statuses.at(-1) === "online")
  await carl.setStatus("away")
  await until("carl is away", () => statuses.at(-1) === "away")
  await carl.setIntent({ status: "dnd", text: "in a meeting" })
  await until("carl is not to be disturbed", () => watch.statuses.get("carl").text === "in a meeting")
  carl.close()
  await until("carl is gone", () => statuses.at(-1) === "offline")
  assert.deepEqual(statuses, ["offline", "online", "away", "dnd", "offline"])
})

test("an invalid invisible from before the first welcome is refused, and the client connects", async () => {
  const erin = cluster.connect("erin", cluster.urls)
  await assert.rejects(erin.setIntent({ status: "invisible", text: "x".repeat(141) }), { code: "too_long" })
  await until("erin is connected", () => erin.connected)
})

test("an intent's expiry in seconds is refused, and the error names the unit", async () => {
  const carl = cluster.connect("carl", cluster.urls)
  const seconds = Math.round(Date.now() / 1000) + 60
  const refusal = { code: "bad_frame", message: /give milliseconds since 1 January 1970, and not seconds/ }
  await assert.rejects(carl.setIntent({ status: "dnd", until: seconds }), refusal)
  await carl.setIntent({ status: "dnd", until: seconds * 1000 })
})

test("a second watch of a user receives the status too", async () => {
  const watcher = cluster.connect("dora", cluster.urls)
  const statuses = []
  watcher.watch("nobody").onStatus(({ status }) => statuses.push(status.status))
  await until("the first is told", () => statuses.length === 1)
  watcher.watch("nobody").onStatus(({ status }) => statuses.push(status.status))
  await until("the second is told", () => statuses.length === 2)
  assert.deepEqual(statuses, ["offline", "offline"])
})

test("a text that was cut in the middle of an emoji arrives with a replacement character", async () => {
  const room = cluster.connect("emil", cluster.urls).join("cuts")
  const patched = room.patch({ typing: "hi 😀".slice(0, 4) })
  await until("it is seen", () => room.who().get("emil")?.[0].meta.typing === "hi \ufffd")
  await patched
})

test("a client that closes before the welcome leaves no session behind", async () => {
  const watch = cluster.connect("greta", cluster.urls).watch("gone")
  const statuses = []
  watch.onStatus(({ status }) => statuses.push(status.status))
  await until("gone is offline", () => statuses.length === 1)
  class Hasty extends WebSocket {
    send(text) {
      super.send(text)
      if (text.includes("hello")) queueMicrotask(() => client.close())
    }
  }
  const client = cluster.connect("gone", cluster.urls, { WebSocket: Hasty })
  await until("it has ended", () => client.ended)
  await new Promise((resolve) => setTimeout(resolve, 500))
  assert.notEqual(watch.statuses.get("gone").status, "online")
})

test("only the users in a range are seen, and then those in another range", async () => {
  const [one, two] = cluster.urls
  const seen = () => [...hall.who().keys()].sort().join()
  for (const name of ["anna", "bea", "cleo"]) cluster.connect(name, two).join("hall")
  const reader = cluster.connect("reader", one)
  const [total, counts] = [reader.count("hall"), []]
  await until("all are counted", () => total.count?.users === 3)
  total.onCount(({ users }) => counts.push(users))
  const hall = reader.observe("hall", { start: "b", end: "c" })
  await until("bea is there", () => seen() === "bea")
  cluster.connect("bob", two).join("hall")
  await until("bob is there, too", () => seen() === "bea,bob")
  reader.observe("hall", { start: "bo" })
  await until("the list was scrolled", () => seen() === "bob,cleo")
  await until("the count beside it is of the whole room", () => counts.at(-1) === 4)
  assert.deepEqual([Math.min(...counts) >= 3, hall.count.users], [true, 2])
})

test("a refused token ends the session", async () => {
  const client = cluster.connect("x", cluster.urls, { token: "no token at all" })
  await until("it has ended", () => client.ended)
  assert.equal(client.ended.code, 4401)
})

test("the clients of a killed gateway move to the other one, unnoticed by subscribers", async () => {
  const [one, two] = cluster.urls
  const mover = cluster.connect("mover", [one, two])
  const room = mover.join("refuge", { at: "first" })
  await room.ready
  const witness = cluster.connect("witness", two).join("refuge")
  await witness.ready
  await until("the witness sees both", () => witness.who().size === 2)
  await until("the mover sees both", () => room.who().size === 2)
  const [seen, lived] = [told(witness), told(room)]
  const links = []
  mover.onLink(({ state, resumed }) => links.push([state, resumed]))
  await cluster.order("kill 0")
  await until("the mover is back", () => mover.connected && room.synced)
  await witness.patch({ news: 1 })
  await until("the mover hears news", () => lived.length > 0)
  assert.deepEqual(links.at(-1), ["live", true])
  assert.equal(mover.welcome.gateway, "a/g1")
  // After the grace period of a lost gateway, no leave event can follow.
  await new Promise((resolve) => setTimeout(resolve, 4500))
  assert.deepEqual(seen.filter((what) => what.includes("mover")), [])
  assert.deepEqual(lived, ['~witness online {"news":1}', "sync"])
})

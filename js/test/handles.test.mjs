// Two components that use one room without knowing of each other.

import assert from "node:assert/strict"
import { beforeEach, mock, test } from "node:test"

import { Peer, entry, told } from "./peer.mjs"

const topic = "room:lobby"
const count = (users) => ({ type: "count", topic, users, devices: users })
const view = (quality) => ({ type: "view", scope: topic, quality })
const types = (peer) => peer.said().map(({ type }) => type)

beforeEach(() => {
  mock.timers.reset()
  mock.timers.enable({ apis: ["setTimeout"] })
})

/** Return a connected client that has joined the lobby, and the room. */
const joined = async () => {
  const peer = new Peer()
  const room = peer.client.join("lobby")
  const [set] = await peer.stand({ caps: ["messages"] })
  await peer.tell({ type: "ok", id: set.id }, { type: "snap", topic, state: [entry("alice")] })
  return [peer, room]
}

for (const call of ["join", "observe", "count"]) {
  test(`a room from ${call} goes on when another component leaves, whose handlers end`, async () => {
    const [peer, first] = await joined()
    const second = peer.client[call]("lobby")
    const heard = [told(first), told(second)]
    assert.equal(await second.ready, second)
    peer.said()
    first.leave()
    assert.deepEqual(types(peer), ["unset"])
    await peer.tell({ type: "diff", topic, joins: [entry("bob")] })
    assert.deepEqual(heard, [[], ["+bob", "sync"]])
    second.leave()
    assert.deepEqual(types(peer), ["unsub"])
  })
}

test("one leave ends the subscription after calls that have no handlers", async () => {
  const [peer, room] = await joined()
  told(room)
  peer.client.observe("lobby").who()
  peer.client.observe("lobby").onSync(() => {})()
  room.leave()
  assert.deepEqual(types(peer), ["unsub", "unset"])
})

test("a second leave of an old room does not end a newer one", async () => {
  const [peer, old] = await joined()
  old.leave()
  told(peer.client.observe("lobby"))
  peer.said()
  old.leave()
  assert.deepEqual(types(peer), [])
})

test("messages end with the last component that listens, and a leave fails only its own ready", async () => {
  const peer = new Peer()
  const [chat, list] = [peer.client.observe("lobby"), peer.client.observe("lobby")]
  const synced = []
  chat.typing.onChange(() => {})
  list.onSync((room) => synced.push(room === list))
  await peer.stand({ caps: ["messages"] })
  await chat.leave()
  await assert.rejects(chat.ready, { code: "left" })
  assert.deepEqual(types(peer), ["unlisten"])
  await peer.tell({ type: "snap", topic, state: [] })
  assert.deepEqual([(await list.ready) === list, synced], [true, [true]])
})

/** Return a connected client whose count of the lobby has said so many users, that room, and all that it says. */
const counted = async (users) => {
  const peer = new Peer()
  const [room, counts] = [peer.client.count("lobby"), []]
  room.onCount((one) => counts.push(one.users))
  await peer.stand()
  await peer.tell(count(users))
  return [peer, room, counts]
}

test("a count stays that of the whole room while another component observes a range", async () => {
  const [peer, room, counts] = await counted(60)
  const page = peer.client.observe("lobby", { start: "b", end: "c" })
  const sizes = []
  page.onCount(({ users }) => sizes.push(users))
  const [sub] = await peer.grant()
  assert.deepEqual([sub.counts, sub.keys], [true, { start: "b", end: "c" }])
  await peer.tell(count(60), { type: "snap", topic, state: Array.from({ length: 10 }, (_, index) => entry(`b${index}`)) })
  assert.deepEqual([counts, room.count.users, sizes, page.count.users], [[60], 60, [10], 10])
  await peer.tell(count(61))
  assert.deepEqual([counts, sizes, page.view.quality], [[60, 61], [10], "complete"])
  await peer.tell({ type: "lag", step: "counts" }, count(61))
  assert.equal(page.view.quality, "partial", "a slow reader gets no more entries")
  page.close()
  const [last] = await peer.grant()
  assert.deepEqual([last.counts, last.keys, room.entries.size, counts], [true, undefined, 0, [60, 61]])
})

test("while a room starts, its count rises at once, and falls only at the end", async () => {
  const [peer, room, counts] = await counted(5)
  await peer.returns()
  await peer.tell(view("starting"), count(2), count(12), count(3))
  assert.deepEqual([counts, room.count.users, room.view.quality], [[5, 12, 5], 5, "starting"])
  await peer.tell(view("complete"))
  assert.deepEqual(counts, [5, 12, 5, 3])
})

test("a join with counts loads no entries, and lasts until each component that has joined has closed", async () => {
  const peer = new Peer()
  await peer.stand()
  const rooms = [peer.client.join("lobby", {}, { counts: true }), peer.client.count("lobby")]
  const [sub, set] = await peer.grant()
  assert.deepEqual([sub.counts, sub.keys, set.type], [true, undefined, "set"])
  rooms[1].set()
  peer.client.observe("lobby").close()
  assert.deepEqual(peer.said().map(({ type, counts }) => [type, counts]), [["set", undefined], ["sub", undefined], ["sub", true]])
  rooms[0].close()
  assert.deepEqual(types(peer), [])
  rooms[1].close()
  assert.deepEqual(types(peer), ["unsub", "unset"])
})

test("a range ends with the component that has named it", async () => {
  const [peer, whole] = await joined()
  peer.client.observe("lobby")
  peer.client.observe("lobby", { start: "b" }).close()
  assert.deepEqual([peer.said().map(({ keys }) => keys), whole.meta], [[{ start: "b" }, undefined], {}])
})

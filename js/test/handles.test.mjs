// Two components that use one room without knowing of each other.

import assert from "node:assert/strict"
import { beforeEach, mock, test } from "node:test"

import { Peer, entry, told } from "./peer.mjs"

const topic = "room:lobby"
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

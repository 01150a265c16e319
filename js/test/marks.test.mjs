// The mark (`as_of`) of a status: where it comes from, and when a handler gets an event.

import assert from "node:assert/strict"
import { beforeEach, mock, test } from "node:test"

import { Peer, entry } from "./peer.mjs"

const TIMES = { heartbeat_ms: 25_000, lease_ms: 60_000, server_ms: 1_000 }
const CUT = 700

beforeEach(() => {
  mock.timers.reset()
  mock.timers.enable({ apis: ["setTimeout", "Date"], now: 1_000_000 })
  mock.method(performance, "now", () => Date.now())
})

const status = (user, word, as_of) => ({ type: "status", user, status: word, as_of })
const doubt = (as_of) => ({ type: "doubt", as_of })

/** Watch bob, who is online, and carol, who is offline. `tell` returns the events since its last call. */
const watching = async () => {
  const peer = new Peer(["ws://one", "ws://two"])
  const watch = peer.client.watch(["bob", "carol"])
  await peer.stand(TIMES)
  await peer.tell(status("bob", "online"), status("carol", "offline"))
  const heard = []
  watch.onStatus(({ user, status, certain }) => {
    assert.equal(certain, status.certain)
    heard.push(`${user} ${status.status} ${certain ? "certain" : status.as_of}`)
  })
  const tell = async (...frames) => {
    await peer.tell(...frames)
    return heard.splice(0)
  }
  const marks = () => [...watch.statuses.values()].map(({ as_of }) => as_of)
  return { peer, watch, tell, marks }
}

test("only a known status without a mark is certain", async () => {
  const { watch, tell } = await watching()
  const words = { online: true, away: true, dnd: true, offline: true, unreachable: false, unknown: false }
  for (const [word, certain] of Object.entries(words)) {
    await tell(status("bob", word), status("carol", word, CUT))
    assert.deepEqual(watch.statuses.get("bob"), { user: "bob", status: word, certain })
    assert.equal(watch.statuses.get("carol").certain, false)
  }
})

for (const [form, marked] of [["doubt", doubt], ["status", (as_of) => status("carol", "offline", as_of)]]) {
  test(`a mark that comes or goes fires, and a new time does not (${form} frames)`, async () => {
    const { tell, marks } = await watching()
    assert.deepEqual(await tell(marked(CUT)), ["carol offline 700"])
    assert.deepEqual(await tell(marked(CUT - 5)), [])
    assert.deepEqual(marks(), [undefined, CUT - 5])
    assert.deepEqual(await tell(marked()), ["carol offline certain"])
  })
}

test("one statuses frame stands for a status frame of each user", async () => {
  const { tell } = await watching()
  await tell(doubt(CUT))
  const list = { type: "statuses", offline: ["bob", "stranger"], statuses: [status("carol", "away")] }
  assert.deepEqual(await tell(list, { type: "statuses" }), ["bob offline 700", "carol away certain"])
})

test("doubt applies to later statuses and watches, and leaves their own marks", async () => {
  const { peer, tell, marks } = await watching()
  await tell(doubt(CUT))
  const later = peer.client.watch("dave")
  assert.deepEqual(await tell(status("bob", "offline"), status("dave", "offline")), ["bob offline 700"])
  assert.equal(later.statuses.get("dave").as_of, CUT)
  assert.deepEqual(await tell(status("carol", "away")), ["carol away certain"])
  assert.deepEqual(await tell(status("carol", "offline", 5)), ["carol offline 5"])
  assert.deepEqual(await tell(doubt()), ["bob offline certain"])
  assert.deepEqual(marks(), [undefined, 5])
})

test("a status keeps its mark until the next gateway has sent it", async () => {
  const { peer, tell, marks } = await watching()
  await tell(doubt(CUT))
  await peer.returns(TIMES)
  assert.deepEqual(await tell(doubt(900), doubt()), [])
  assert.deepEqual(marks(), [1_000, CUT])
  assert.deepEqual(await tell(status("carol", "offline")), ["carol offline certain"])
})

test("a new connection starts without doubt", async () => {
  const { peer, tell } = await watching()
  await tell(doubt(CUT))
  await peer.returns(TIMES)
  assert.deepEqual(await tell(status("bob", "offline")), ["bob offline certain"])
})

test("a quick reconnect fires no status event, even just before another one", async () => {
  for (const frame of [doubt(), doubt(CUT)]) {
    const { peer, watch, tell } = await watching()
    await tell(frame)
    for (let loss = 0; loss < 2; loss += 1) {
      await peer.returns(TIMES)
      assert.equal(watch.statuses.get("bob").certain, false)
      assert.deepEqual(await tell(frame, status("bob", "online"), status("carol", "offline")), [])
      await peer.pass(3_500)
    }
    await peer.pass(5_000)
    assert.deepEqual(await tell(), [])
  }
})

test("a lasting interruption marks each unconfirmed status with an event", async () => {
  const { peer, tell } = await watching()
  await peer.returns(TIMES)
  await peer.pass(3_999)
  assert.deepEqual(await tell(status("bob", "online")), [])
  await peer.pass(1)
  assert.deepEqual(await tell(), ["carol offline 1000"])
  assert.deepEqual(await tell(status("carol", "offline")), ["carol offline certain"])
})

test("a gateway that answers late confirms only what it has sent", async () => {
  const { peer, tell, marks } = await watching()
  await peer.returns({ ...TIMES, server_ms: 2_000 })
  await tell(status("bob", "online"))
  await peer.pass(22_500)
  await peer.pass(5_000)
  assert.deepEqual(await tell(), ["carol offline 1000", "bob online 2000"])
  assert.deepEqual(await tell({ type: "pong" }), ["bob online certain"])
  assert.deepEqual(marks(), [undefined, 1_000])
})

test("after the session's end nothing is certain, and the handlers hear that first", async () => {
  const { peer, tell } = await watching()
  const room = peer.client.observe("lobby")
  await peer.grant()
  await tell({ type: "snap", topic: "room:lobby", state: [entry("bob")] })
  const heard = []
  room.onView(({ quality }) => heard.push(quality))
  peer.client.onLink(({ state }) => heard.push(state))
  await peer.lose(4403)
  assert.deepEqual([await tell(), heard], [["bob online 1000", "carol offline 1000"], ["partial", "ended"]])
})

const topic = "room:lobby"
const member = (ref) => entry(`user${ref}`, { ref })
const ROOM_STEPS = {
  "in a silence": [
    [{ type: "view", scope: topic, quality: "partial", silent: ["b"] }, "partial "],
    [{ type: "diff", topic, resumed: true, cursor: "second" }, "partial "],
    [{ type: "diff", topic, confirmed: ["1"] }, "partial 2,4"],
    [{ type: "diff", topic, updates: [member("2")] }, "partial 4"],
    [{ type: "view", scope: topic, quality: "complete" }, "partial 4"],
    [{ type: "diff", topic, check: "7" }, "complete "],
  ],
  "while a room is starting": [
    [{ type: "view", scope: topic, quality: "starting" }, "starting 1,2,4"],
    [{ type: "diff", topic, resumed: true, updates: [member("2")] }, "starting 1,4"],
    [{ type: "view", scope: topic, quality: "complete" }, "starting 1,4"],
    [{ type: "snap", topic, state: ["1", "2", "4"].map(member), cursor: "second" }, "complete "],
  ],
}

for (const [when, steps] of Object.entries(ROOM_STEPS)) {
  test(`entries that a new gateway has not confirmed are unreachable ${when}`, async () => {
    const peer = new Peer()
    const room = peer.client.join("lobby")
    await peer.stand(TIMES)
    await peer.tell({ type: "snap", topic, state: ["1", "2", "4"].map(member), cursor: "first" })
    await peer.returns(TIMES)
    for (const [frame, shown] of steps) {
      await peer.tell(frame)
      assert.equal(`${room.view.quality} ${room.view.unreachable ?? ""}`, shown)
      assert.equal(room.entries.size, 3)
    }
  })
}

// Groups, against a scripted gateway.

import assert from "node:assert/strict"
import { afterEach, beforeEach, mock, test } from "node:test"

import { Peer, settled } from "./peer.mjs"

const FORBIDDEN = { type: "err", code: "forbidden", message: "no", target: "group:all", action: "watch" }
const counts = (online, more) => ({ type: "group", group: "all", online, offline: 7, certain: true, ...more })
const members = (start, ...users) => ({
  type: "members", group: "all", start: start || undefined, size: 2, certain: true, members: users.map((user) => ({ user, status: "online" })),
})

let peer

/** Accept the client's requests, and return them without their ids. */
const accept = async (frames = peer.said()) => {
  await peer.tell(...frames.filter(({ id }) => id).map(({ id }) => ({ type: "ok", id })))
  return frames.map(({ id, ...frame }) => frame)
}
const sub = (...windows) => ({ type: "sub", groups: ["all"], ...(windows.length && { windows }) })

/** Return a loaded group with the first two members, and the changes that it tells from then on. */
const loaded = async (options) => {
  const group = peer.client.group("all", { window: { size: 2 }, ...options })
  await settled()
  while ((await accept()).length);
  await peer.tell(counts(3), members(0, "ann", "bob"))
  const heard = []
  group.onChange(({ counts: all, start, members: rows, certain }) => heard.push(`${all?.present} ${start}:${rows.map(({ user }) => user)}${certain ? "" : "?"}`))
  return [await group.ready, heard]
}

beforeEach(async () => {
  mock.timers.enable({ apis: ["setTimeout", "Date"], now: 1_000_000 })
  mock.method(performance, "now", () => Date.now())
  peer = new Peer("ws://one", { random: () => 0 })
  peer.client.onRefused(() => {})
  await peer.stand({ heartbeat_ms: 60_000, lease_ms: 180_000 })
})

afterEach(() => {
  peer.client.close()
  mock.reset()
})

test("a group is certain only with its counts and its window, whose omitted numbers are zero", async () => {
  const group = peer.client.group("all", { window: { size: 2 } })
  assert.deepEqual([await accept(), group.counts, group.members], [[sub([0, 2])], undefined, []])
  await peer.tell(counts(3, { dnd: 1, unreachable: 2 }))
  assert.deepEqual(group.counts, { online: 3, away: 0, dnd: 1, unreachable: 2, offline: 7, unknown: 0, present: 4, total: 13, certain: true })
  assert.equal(group.certain, false)
  await peer.tell(members(0, "ann"))
  assert.equal((await group.ready).certain, true)
  await peer.tell(counts(3, { certain: undefined }))
  assert.deepEqual([group.certain, group.counts.certain], [false, false])
})

test("a moved window shows the last one until it has come, and ignores those between", async () => {
  const [group, heard] = await loaded()
  for (const start of [2, 4, 4]) group.move({ start, size: 2 })
  assert.deepEqual(await accept(), [sub([2, 2]), sub([4, 2])])
  await peer.tell(members(2, "cho", "dan"))
  assert.deepEqual([heard, group.start, group.members.length], [[], 0, 2])
  await peer.tell(members(4, "eve"), members(0, "ann"))
  assert.deepEqual([heard, await group.ready], [["3 4:eve"], group])
})

test("the handles of a group share one subscription, and do not disturb each other", async () => {
  const [first, heard] = await loaded()
  const [same, badge] = [peer.client.group("all", { window: { size: 2 } }), peer.client.group("all")]
  assert.deepEqual([(await same.ready).members, (await badge.ready).counts.total, peer.said()], [first.members, 10, []])
  same.move({ start: 2, size: 2 })
  await peer.tell(members(2, "cho"))
  assert.deepEqual([heard, same.start, badge.members], [[], 2, []])
  for (const group of [same, first, first, badge]) group.close()
  assert.deepEqual(await accept(), [sub([0, 2], [2, 2]), sub([0, 2]), sub(), { type: "unsub", groups: ["all"] }])
  assert.deepEqual([first.certain, first.counts.certain], [false, false])
})

test("a wrong window, or a fifth, is refused at once and changes nothing", async () => {
  const groups = [0, 1, 2, 3, 3].map((start) => peer.client.group("all", { window: { start, size: 2 } }))
  peer.said()
  assert.throws(() => peer.client.group("all", { window: { size: 9 } }), { code: "too_many" })
  assert.throws(() => groups[4].move({ size: 9 }), { code: "too_many" })
  for (const window of [{ size: 201 }, { size: 0 }, {}, { start: -1, size: 1 }, { start: 0.5, size: 1 }, { size: "5" }]) {
    assert.throws(() => groups[0].move(window), /a window's (size|start) is .*give a whole number/)
  }
  assert.throws(() => peer.client.group(42), /the group 42 is a number/)
  assert.deepEqual(peer.said(), [])
})

test("a quick reconnect causes no event, and a long one makes the group uncertain until it is sent again", async () => {
  const [group, heard] = await loaded()
  assert.deepEqual(await accept(await peer.returns()), [sub([0, 2])])
  assert.deepEqual([group.certain, group.counts.certain], [false, false])
  await peer.tell(counts(3), members(0, "ann", "bob"))
  assert.deepEqual([heard, group.certain], [[], true])
  await accept(await peer.returns({ heartbeat_ms: 60_000 }))
  await peer.pass(5_000)
  await peer.tell(counts(2), members(0, "ann", "bob"))
  peer.client.close()
  assert.deepEqual(heard, ["3 0:ann,bob?", "2 0:ann,bob", "2 0:ann,bob?"])
})

test("the counts of 500 groups take a few frames, also after a reconnect, and one refusal harms no other", async () => {
  const groups = Array.from({ length: 500 }, (_, index) => peer.client.group(`g${index}`))
  await settled()
  assert.equal((await accept()).length, 14)
  const frames = await peer.returns()
  assert.deepEqual([frames.length, frames.flatMap(({ groups: names }) => names).length], [14, 500])
  const refusal = { ...FORBIDDEN, target: "group:g499" }
  await peer.tell({ ...refusal, id: frames.at(-1).id })
  const again = peer.said()
  await peer.tell({ ...refusal, id: again.pop().id })
  await accept(again)
  await peer.tell(counts(1, { group: "g498" }))
  assert.equal((await groups[498].ready).counts.online, 1)
  await assert.rejects(groups[499].ready, { code: "forbidden" })
})

test("the end of the permission empties a group, and a room of the same name goes on", async () => {
  const room = peer.client.count("group:all")
  const [group, heard] = await loaded()
  const refusals = []
  group.onRefused(({ target }) => refusals.push(target))
  await peer.tell(FORBIDDEN, counts(4), { type: "count", topic: "room:group:all", users: 1, devices: 1 })
  assert.deepEqual([heard, refusals, group.counts, room.count.users], [["undefined 0:?"], ["group:all"], undefined, 1])
  assert.deepEqual((await peer.returns()).map(({ groups }) => groups), [undefined])
})

test("with retry, a group returns with the next permit", async () => {
  const [group, heard] = await loaded({ permit: () => "permit", retry: true })
  await peer.tell(FORBIDDEN)
  for (const ms of [0, 1_000]) await peer.pass(ms)
  assert.deepEqual([...(await accept()), ...(await accept())], [{ type: "permit", permit: "permit" }, sub([0, 2])])
  await peer.tell(counts(3), members(0, "ann", "bob"))
  assert.deepEqual([heard[0], heard.at(-1), group.certain], ["undefined 0:?", "3 0:ann,bob", true])
})

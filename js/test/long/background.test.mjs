// Apps in Android's background, where frames arrive and timers stand still, at real gateways.

import assert from "node:assert/strict"
import { after, before, mock, test } from "node:test"

import { Cluster, KEY, sign, signPermit } from "../cluster.mjs"
import { AppState } from "../peer.mjs"

const CREDENTIAL_S = 80
let cluster

before(async () => {
  cluster = await Cluster.start(KEY, []) // The default times.
})

after(() => cluster.stop())

/** Wait without `setTimeout`, which the test stops. */
const sleep = (ms) =>
  new Promise((resolve) => {
    const id = setInterval(() => resolve(clearInterval(id)), ms)
  })

/** Return what a new watcher sees: the statuses of both users, and who is at the table. */
const look = async () => {
  const friend = cluster.connect("friend", cluster.urls[1], { token: sign("friend") })
  const [watch, table] = [friend.watch(["ann", "ben"]), friend.observe("table")]
  await sleep(2_000)
  const seen = [...["ann", "ben"].map((user) => watch.statuses.get(user).status), [...table.who().keys()].sort()]
  friend.close()
  return seen
}

test("they are away, renew their credentials, and keep their seats when their gateway dies", async () => {
  mock.timers.enable({ apis: ["setTimeout"] })
  const [appState, losses] = [new AppState(), []]
  for (const [user, options] of [["ann", { appState }], ["ben", {}]]) {
    const token = () => sign(user, { exp: Math.floor(Date.now() / 1000) + CREDENTIAL_S, rooms: { join: [] } })
    const permit = () => signPermit(user, { rooms: { join: ["table"], watch: ["table"] } }, CREDENTIAL_S)
    const client = cluster.connect(user, cluster.urls[0], { token, ...options })
    client.onLink(({ state }) => state === "live" || losses.push(user))
    await client.join("table", {}, { permit }).ready
  }
  appState.turn("background")
  await sleep(100_000)
  assert.deepEqual([await look(), losses], [["away", "away", ["ann", "ben"]], []])

  await cluster.order("kill 0")
  await sleep(5_000)
  assert.deepEqual([(await look())[2], losses.sort()], [["ann", "ben"], ["ann", "ben"]])

  appState.turn("active")
  mock.timers.tick(100)
  await sleep(1_000)
  assert.deepEqual(await look(), ["online", "online", ["ann", "ben"]])
  mock.timers.reset()
})

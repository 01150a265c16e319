// Six and a half minutes in Android's background, at real gateways with the default times.
//
// Frames arrive, and no timer runs. With `CLOCK=stops`, `performance.now()` stands still too.

import assert from "node:assert/strict"
import { after, before, describe, mock, test } from "node:test"

import WebSocket from "ws" // The global one cannot drop its connection without a close frame.

import { Cluster, KEY, sign, signPermit } from "../cluster.mjs"
import { AppState } from "../peer.mjs"

const CREDENTIAL_S = 60
let cluster

/** Wait without `setTimeout`, which the test stops. */
const sleep = (ms) =>
  new Promise((resolve) => {
    const id = setInterval(() => resolve(clearInterval(id)), ms)
  })

/** Without timers, a client that fails to connect would wait for ever. */
const loaded = (room) => Promise.race([room.ready, sleep(30_000).then(() => assert.fail(`${room.topic} has not loaded`))])

/** Return who a new watcher sees in a room, each with the device's status. */
const look = async (room) => {
  const friend = cluster.connect("friend", cluster.urls[1], { token: sign("friend") })
  const { entries } = await loaded(friend.observe(room))
  friend.close()
  return [...entries.values()].map(({ key, status }) => `${key} ${status}`).sort()
}

/** Return an app that has joined a room, and has then gone to the background. */
const pocketed = async (user, room) => {
  const [appState, sockets, troubles] = [new AppState(), [], []]
  class Socket extends WebSocket {
    constructor(...given) {
      super(...given)
      sockets.push(this)
    }
  }
  const token = () => sign(user, { exp: Math.floor(Date.now() / 1000) + CREDENTIAL_S, rooms: { join: [] } })
  const permit = () => signPermit(user, { rooms: { join: [room] } }, CREDENTIAL_S)
  const client = cluster.connect(user, cluster.urls[0], { token, appState, WebSocket: Socket })
  client.onLink(({ state, reason }) => state === "live" || troubles.push(`${user}: ${reason}`))
  client.onRefused(({ message }) => troubles.push(`${user}: ${message}`))
  await loaded(client.join(room, {}, { permit }))
  appState.turn("background")
  return { client, appState, sockets, troubles, since: Date.now() }
}

const until = ({ since }, seconds) => sleep(since + seconds * 1_000 - Date.now())

/** Each ends the socket as a change of network may. */
const CHANGES = {
  closes: (socket) => socket.terminate(),
  hangs: (socket) => {
    socket.pause()
    socket.send = () => {}
    socket.close = () => setImmediate(() => socket.terminate())
  },
}

describe("in the background", { concurrency: true }, () => {
  before(async () => {
    cluster = await Cluster.start(KEY, [])
    mock.timers.enable({ apis: ["setTimeout"] })
    const stoppedAt = performance.now()
    if (process.env.CLOCK === "stops") performance.now = () => stoppedAt
  })
  after(() => cluster.stop())

  test("twelve apps with tokens and permits of a minute keep their rooms for five minutes", async () => {
    const users = Array.from({ length: 12 }, (_, index) => `app${index}`)
    const kept = users.map(async (user, index) => {
      await sleep(index * 850)
      // Each has a room of its own, since the frames of a shared one would wake it.
      const app = await pocketed(user, user)
      await until(app, 300)
      return [...app.troubles, ...(await look(user))]
    })
    assert.deepEqual(await Promise.all(kept), users.map((user) => [`${user} away`]))
  })

  for (const [how, everyS] of [["closes", 120], ["closes", 20], ["hangs", 50], ["closes", 365]]) {
    test(`a phone is out after six minutes and until it is opened, if its socket ${how} every ${everyS} s`, async () => {
      const user = `${how}${everyS}`
      const phone = await pocketed(user, user)
      const seen = []
      for (let second = 5; second <= 385; second += 5) {
        await until(phone, second)
        if (second % everyS === 0) {
          CHANGES[how](phone.sockets.at(-1))
          await sleep(200)
          phone.client.wake()
        }
        if (second === 295 || second >= 360) seen.push(`${await look(user)}`)
      }
      assert.deepEqual(seen, [`${user} away`, "", "", "", "", "", ""])
      phone.appState.turn("active")
      await sleep(3_000)
      assert.deepEqual(await look(user), [`${user} online`])
    })
  }
})

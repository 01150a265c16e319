// Random use of the hooks against `presence serve`, in Strict Mode and with a delayed network.
//
// A seed fixes the steps and their pauses, but not how they interleave with real sockets.
// `SEEDS="7 8" node --test test/long/random.test.mjs` plays those seeds, side by side.

import "global-jsdom/register"

import assert from "node:assert/strict"
import { createHash } from "node:crypto"
import { after, before, describe, test } from "node:test"
import { setTimeout as sleep } from "node:timers/promises"

import { waitFor } from "@testing-library/dom"
import { StrictMode, createElement as h } from "react"
import { flushSync } from "react-dom"
import { createRoot } from "react-dom/client"
import WebSocket from "ws" // The global one cannot drop its connection without a close frame.

import { PresenceProvider, useRoom, useStatuses, useTyping } from "../../react.js"
import { Cluster, KEY, sign, signPermit } from "../cluster.mjs"

const SEEDS = (process.env.SEEDS ?? "0 1 2 3").split(" ").map(Number)
const ROUNDS = 4
const ONE_WAY_MS = 50
/** Friends' permits expire during an outage. Those of rooms do not, since that leave would be true. */
const SHORT_PERMIT_S = 2
let cluster

const eventually = (check) => waitFor(check, { timeout: 60_000, onTimeout: (error) => error })

const randomOf = (seed) => {
  let draws = 0
  return () => createHash("sha256").update(`${seed} ${draws++}`).digest().readUInt32BE() / 2 ** 32
}

/** Return a WebSocket class that delays both directions. It reports to `network`. */
const delayed = (network) =>
  class {
    #socket

    constructor(...given) {
      const socket = (network.socket = this.#socket = new WebSocket(...given))
      for (const name of ["onopen", "onmessage", "onerror", "onclose"]) {
        socket[name] = (event) => setTimeout(() => this[name](event), ONE_WAY_MS)
      }
    }

    get readyState() {
      return this.#socket.readyState
    }

    send(text) {
      if (JSON.parse(text).type !== "ping") network.sent.push(text)
      setTimeout(() => this.#socket.send(text), ONE_WAY_MS)
    }

    close() {
      setTimeout(() => this.#socket.close(), ONE_WAY_MS)
    }
  }

function Members({ room, meta, permit, isInline }) {
  const { users, view, error } = useRoom(room, { meta: meta && { ...meta }, permit: isInline ? () => permit() : permit })
  useTyping(room)
  return h("p", null, error?.message ?? `${view.quality}: ${[...users.keys()].sort()}`)
}

function Friends({ users, permit, isInline }) {
  const { statuses, error } = useStatuses([...users], { permit: isInline ? () => permit() : permit })
  return h("p", null, error?.message ?? [...statuses.values()].map((one) => one.certain && one.status).join())
}

class Play {
  network = { sent: [] }
  /** The props of the mounted components. The first stays throughout. */
  parts = []
  /** {room: how often the page has stopped wanting to be in it}. Each entry has this in its meta. */
  visits = {}
  /** A permit opens only what the page has needed before the request. */
  needed = new Set()
  isDown = {}
  permitSeconds = SHORT_PERMIT_S
  lies = []
  serial = 0
  container = document.createElement("div")
  root = createRoot(this.container)
  WebSocket = delayed(this.network)

  constructor(seed) {
    this.random = randomOf(seed)
    this.jitter = randomOf(`jitter ${seed}`)
    this.hasTokenString = seed % 2 === 0
    this.me = `me${seed}`
    this.rooms = [0, 1, 2, 3].map((index) => `room${seed}-${index}`)
    this.statuses = Object.fromEntries([0, 1, 2, 3].map((index) => [`friend${seed}-${index}`, "online"]))
    const connect = (user) => cluster.connect(user, cluster.urls[1], { token: sign(user) })
    this.friends = Object.fromEntries(Object.keys(this.statuses).map((user) => [user, connect(user)]))
    this.watcher = connect("watcher")
    this.token = this.newToken()
  }

  pick = (items) => items[Math.floor(this.random() * items.length)]
  newToken = () => sign(this.me, { users: [], jti: `${this.serial++}` })
  isIn = (room) => this.parts.some((part) => part.room === room && part.joins)
  roomPermit = () => this.route("permit", signPermit(this.me, { rooms: { join: [...this.needed] } }))
  userPermit = () => this.route("permit", signPermit(this.me, { users: [...this.needed] }, this.permitSeconds))

  async route(name, body) {
    this.network.sent.push(`GET /${name}`)
    const isDown = this.isDown[name]
    await sleep(ONE_WAY_MS * (1 + 4 * this.jitter()))
    if (isDown && this.jitter() < 0.5) throw new TypeError("fetch failed")
    return isDown ? new Response("", { status: 503 }) : new Response(body)
  }

  mount(part) {
    for (const name of part.users ?? [part.room]) this.needed.add(name)
    this.parts.push({ ...part, key: this.serial++, isInline: this.random() < 0.3 })
  }

  steps = {
    join: () => this.mount({ room: this.pick(this.rooms), joins: true }),
    observe: () => this.mount({ room: this.pick(this.rooms) }),
    watch: () => this.mount({ users: Object.keys(this.friends).filter(() => this.random() < 0.5) }),
    unmount: () => {
      for (const { room, joins } of this.parts.splice(1 + this.random() * (this.parts.length - 1), 2)) {
        if (joins && !this.isIn(room)) this.visits[room] += 1
      }
    },
    remount: () => (this.pick(this.parts).key = this.serial++),
    render: () => {},
    changeMeta: () => (this.mood = this.serial++),
    changeFriend: () => {
      const user = this.pick(Object.keys(this.friends))
      this.friends[user].setStatus((this.statuses[user] = this.pick(["online", "away", "dnd"])))
    },
    renew: () => (this.token = this.newToken()),
    toggleTokenRoute: () => (this.isDown.token = !this.isDown.token),
    togglePermitRoute: () => (this.isDown.permit = !this.isDown.permit),
    drop: () => this.network.socket.terminate(),
  }

  metaOf = (room) => ({ visit: this.visits[room], mood: this.mood ?? 0 })

  render() {
    const children = this.parts.map((part) =>
      part.users
        ? h(Friends, { ...part, permit: this.userPermit })
        : h(Members, { ...part, permit: this.roomPermit, meta: part.joins && this.metaOf(part.room) }),
    )
    const token = this.hasTokenString ? this.token : () => this.route("token", this.newToken())
    const props = { url: cluster.urls[0], token, WebSocket: this.WebSocket, random: this.jitter }
    flushSync(() => this.root.render(h(StrictMode, null, h(PresenceProvider, props, children))))
  }

  async begin() {
    for (const room of this.rooms) {
      this.visits[room] = 0
      this.watcher.join(room).onLeave(({ entry, reason }) => {
        if (entry.meta.visit === this.visits[room]) this.lies.push(`${reason} ${room}`)
      })
    }
    this.mount({ room: this.rooms[0], joins: true })
    this.render()
    const watch = this.watcher.watch(this.me)
    await eventually(() => assert.equal(watch.statuses.get(this.me)?.status, "online"))
    await eventually(this.checkTruth)
    watch.onStatus(({ status }) => status.status === "offline" && this.lies.push("offline"))
  }

  /** Take each step equally often, in a random order. */
  async play() {
    const deck = Array.from({ length: ROUNDS }, () => Object.values(this.steps)).flat()
    while (deck.length) {
      deck.splice(this.random() * deck.length, 1)[0]()
      this.render()
      await sleep(this.pick([0, 10, 60, 240, 260, 900]))
      assert.deepEqual(this.lies, [])
    }
  }

  checkTruth = () => {
    const truth = this.parts.map(({ room, users }) =>
      users ? users.map((user) => this.statuses[user]).join() : `complete: ${this.isIn(room) ? `${this.me},` : ""}watcher`,
    )
    assert.deepEqual([...this.container.children].map(({ textContent }) => textContent), truth)
    for (const room of this.rooms) {
      const metas = this.watcher.observe(room).who().get(this.me)?.map(({ meta }) => meta)
      assert.deepEqual(metas, this.isIn(room) ? [this.metaOf(room)] : undefined, room)
    }
  }

  async end() {
    Object.assign(this, { isDown: {}, permitSeconds: 600 })
    // The last retries and short permits run out first.
    await eventually(async () => {
      this.checkTruth()
      this.network.sent = []
      await sleep(SHORT_PERMIT_S * 1_000 + 1_000)
      assert.deepEqual(this.network.sent, [])
      this.checkTruth()
    })
    assert.deepEqual(this.lies, [])
  }
}

describe("no watcher sees a false leave, and the page ends true and at rest", { concurrency: true }, () => {
  before(async () => {
    // No outage outlasts these, so each leave by a timeout is false too.
    cluster = await Cluster.start(KEY, ["grace_connection=90s", "grace_gateway=90s"])
  })
  after(() => cluster.stop())

  for (const seed of SEEDS) {
    test(`seed ${seed}`, async (context) => {
      const play = new Play(seed)
      context.after(() => play.root.unmount())
      await play.begin()
      await play.play()
      await play.end()
    })
  }
})

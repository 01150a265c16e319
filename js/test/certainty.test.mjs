// Any order of connects, breaks, sleeps, dialogs, expiries, refusals, kicks and ends, in virtual time.
//
// `SEEDS="7 8" node --test test/certainty.test.mjs` plays those seeds. An even seed is a page, and an odd one an app.

import assert from "node:assert/strict"
import { test } from "node:test"

import { connect } from "../presence.js"
import { DORMANT_MS, STEP_MS, TABLE, TIMES, World } from "./world.mjs"

const SEEDS = process.env.SEEDS?.split(" ").map(Number) ?? [...Array(60).keys()]
const MOVES = 40
/** The pause against blinking, and the time that a gateway has for an answer. */
const PAUSE_MS = 5_000
/** How long a dead socket can go unnoticed. Frames that have waited in it may add three answers' time. */
const SILENT_MS = TIMES.heartbeat_ms + PAUSE_MS + 2 * STEP_MS
const SILENT_AFTER_A_STOP_MS = SILENT_MS + 3 * PAUSE_MS
/** How long a program runs before it has noticed a sleep. */
const WAKING_MS = 1_000
const REPORT_MS = 60_000

/** Return a generator of numbers from 0 to 1 (Lehmer's). */
const randomOf = (seed) => {
  let state = 1 + ((seed * 2_654_435_761 + 12_345) % 2_147_483_646)
  return () => (state = (state * 48_271) % 2_147_483_647) / 2_147_483_647
}

class Play {
  log = []
  /** The calls that have not settled. */
  open = new Set()
  /** What the handlers were last told, by topic, if that was certain. */
  told = new Map()
  /** For how much of the program's running time each claim has been unfounded. */
  unfoundedMs = new Map()
  /** The rooms and watches that the application has given up. */
  dropped = []
  backend = "works"
  stoppedAt = 0
  timersRanAt = 0

  constructor(context, seed) {
    this.random = randomOf(seed)
    this.isPage = seed % 2 === 0
    const world = (this.world = new World(context, this.isPage))
    this.usedAt = this.timersRanAt = world.time
    const fetch = async () => {
      if (this.backend === "fails") throw new Error("down")
      return this.backend === "works" ? world.credential() : { ok: false, status: 401, text() {} }
    }
    const appState = this.isPage ? undefined : world.appState
    const options = { token: fetch, WebSocket: world.WebSocket, random: randomOf(seed + 1e6), appState }
    const client = (this.client = connect("ws://one", options))
    client.onLink(() => {})
    client.onRefused(() => {})
    this.table = client.observe("table", { permit: () => fetch(), retry: seed % 4 < 2 })
    this.hall = client.count("hall")
    this.group = client.group("all")
    this.group.onChange(() => this.hear("group:all"))
    this.watch = client.watch("ben")
    this.watch.onStatus(() => this.hear("user:ben"))
    for (const room of [this.table, this.hall]) {
      for (const event of ["onSync", "onCount"]) room[event](() => this.hearChange(room.topic))
      room.onView(() => this.hear(room.topic))
      this.call("ready", room.ready)
    }
    this.table.typing.onChange(() => {})
  }

  pick = (items) => items[Math.floor(this.random() * items.length)]

  call(name, promise) {
    const call = { name }
    this.open.add(call)
    promise.catch(() => {}).then(() => this.open.delete(call))
  }

  /** Make a call that counts as a use of the device. */
  use(name, call) {
    this.usedAt = this.world.time
    this.call(name, call())
  }

  /** Return what the client shows as certain or complete, by topic. */
  claims() {
    const status = this.watch.statuses.get("ben")
    return {
      "user:ben": status?.certain && status.status,
      [TABLE]: this.table.view.quality === "complete" && `${[...this.table.who().keys()].sort()}`,
      "group:all": this.group.certain && `${this.group.counts.online} online`,
      "room:hall": this.hall.view.quality === "complete" && `${this.hall.count?.users} users`,
    }
  }

  hear(topic) {
    const claim = this.claims()[topic]
    this.told.set(topic, claim)
    if (claim && !this.isVouched(topic, claim)) this.world.faults.push(`a handler was told ${topic}: ${claim}`)
  }

  /** A change of a room does not tell its quality. */
  hearChange(topic) {
    const claim = this.claims()[topic]
    if (claim && this.told.get(topic)) this.told.set(topic, claim)
  }

  isVouched(topic, claim) {
    const { time, lines } = this.world
    const silentMs = time - this.stoppedAt < SILENT_AFTER_A_STOP_MS ? SILENT_AFTER_A_STOP_MS : SILENT_MS
    return lines.some((line) => !line.isKnownClosed && time - line.vouchedAt <= silentMs && (!topic || line.vouched.get(topic) === claim))
  }

  /** Holds at every moment in which the program runs. */
  check = () => {
    const { world } = this
    assert.deepEqual(world.faults, [])
    for (const isCertain of this.dropped) assert.ok(!isCertain(), "what was given up is certain")
    if (world.time - this.stoppedAt <= WAKING_MS + STEP_MS && !this.client.ended) return
    for (const [topic, claim] of Object.entries(this.claims())) {
      assert.ok(!claim || this.isVouched(topic, claim), `nobody vouches for ${topic}: ${claim}`)
    }
  }

  /** Holds once the program has had its pause against blinking. */
  checkHandlers() {
    const claims = [...this.told].map(([topic, claim]) => [topic, claim && !this.isVouched(topic, claim)])
    for (const [topic, isUnfounded] of [...claims, ["typing", this.table.typing.users.length && !this.isVouched()]]) {
      const ms = isUnfounded ? (this.unfoundedMs.get(topic) ?? 0) + STEP_MS : 0
      this.unfoundedMs.set(topic, ms)
      assert.ok(ms <= (this.client.ended ? 0 : PAUSE_MS + 2 * STEP_MS), `the handlers were not told of the doubt about ${topic}`)
    }
  }

  async pass(ms) {
    const { world } = this
    for (let left = ms; left > 0; left -= STEP_MS) {
      if (!world.mode.timers) this.stoppedAt = world.time
      if (!world.mode.events || this.backend !== "works") world.disturbedAt = world.time
      await world.step(() => this.random() < 0.5, this.check)
      if (world.mode.timers) {
        this.timersRanAt = world.time
        this.check()
        this.checkHandlers()
      }
      const isOverdue = world.time - this.timersRanAt > DORMANT_MS + 45_000
      assert.ok(!isOverdue || !world.line, "a dormant device still has a connection")
      // Only a clock that the device has can tell it how long it was unused.
      if (!this.wasPaused) assert.ok(world.toldUseAt <= this.usedAt + 2_000, "the gateway was told of a use that never was")
    }
  }

  async stop(mode, spans) {
    this.world.enter(mode)
    for (let half = 0; half < 2; half += 1) {
      await this.pass(this.pick(spans) / 2)
      this.pick([this.events.toggleBen, this.events.cut, this.events.type, () => {}, () => {}])()
    }
    this.world.enter("running")
  }

  disturb(change) {
    this.world.disturbedAt = this.world.time
    if (this.world.line) change(this.world.line)
  }

  /** What may happen in any mode. */
  events = {
    toggleBen: () => {
      this.world.isBenThere = !this.world.isBenThere
      for (const line of this.world.lines) for (const topic of line.subs.keys()) line.show(topic)
    },
    type: () => this.world.line?.tell({ type: "message", topic: TABLE, event: "typing", payload: { typing: true }, user: "cho" }),
    break: () => this.disturb((line) => line.close(1006)),
    cut: () => this.disturb((line) => (line.isCut = true)),
    expire: () => this.disturb((line) => line.expire()),
    deploy: () =>
      this.disturb((line) => {
        line.tell({ type: "goaway", reason: "restart" })
        line.close(1012)
      }),
    changeNetwork: async () => {
      this.pick([this.events.break, this.events.cut])()
      await this.pass(STEP_MS)
      if (this.isPage) this.world.window.dispatchEvent(new Event("online"))
      else this.client.wake()
    },
  }

  moves = {
    ...this.events,
    outage: () => (this.world.isDown = !this.world.isDown) && this.events.break(),
    backend: () => (this.backend = this.backend === "works" ? "fails" : "works"),
    refuse: () => this.disturb(() => (this.world.refusals = 2)),
    limit: () => this.disturb(() => (this.world.limited = 3)),
    lag: () =>
      this.disturb((line) => {
        line.isSlow = !line.isSlow
        for (const topic of line.subs.keys()) line.show(topic)
      }),
    flap: async () => {
      for (let loss = 0; loss < 6; loss += 1) {
        this.world.limited = 9
        this.events.break()
        await this.pass(2_000)
      }
      this.world.limited = 0
    },
    overload: async () => {
      this.disturb((line) => (line.isDeaf = this.world.isDown = true))
      await this.pass(31_000)
      this.events.toggleBen()
      if (this.random() < 0.7) await this.moves.dialog()
      this.events.break()
    },
    dialog: () => this.stop("dialog", [2_000, 8_000, 32_000, 120_000, 400_000]),
    sleep: (spans = [2_000, 32_000, 56_000, 700_000]) => this.stop("sleep", spans),
    pause: async (spans = [2_000, 32_000, 56_000]) => {
      this.wasPaused = true
      await this.stop("pause", spans)
      // Without a clock, only a frame can tell the program that time has passed.
      for (const line of this.world.lines) line.vouchedAt = this.world.time
      for (const line of this.world.lines) for (const waiting of line.backlog) waiting[0] = this.world.time
    },
    pocket: async () => {
      await this.calm()
      await this.moves.background([this.events.changeNetwork], [5])
    },
    nap: async () => {
      await this.calm()
      await this.pick([this.moves.sleep, this.moves.pause])([20_000, 32_000])
      await this.calm()
    },
    background: async (choices = Object.values(this.events), counts = [1, 3, 5]) => {
      if (this.isPage) return this.moves.keys()
      this.usedAt = this.timersRanAt = this.world.time
      this.world.appState.turn("background")
      this.world.enter(this.pick(["background", "doze"]))
      const { world } = this
      const [event, rounds] = [this.pick(choices), this.pick(counts)]
      const isConnected = () => world.line?.isCut === false
      for (let round = 1; round <= rounds; round += 1) {
        await this.pass(this.pick([100_000, 140_000]))
        const mustStay = round < 3 && event !== this.events.cut && isConnected() && !world.isDown && world.refusals <= 0 && this.backend === "works"
        await event()
        await this.pass(1_000)
        assert.ok(!mustStay || isConnected(), "an app in the background waits for a timer")
      }
      this.world.enter("running")
      this.usedAt = this.world.time
      this.world.appState.turn("active")
    },
    keys: async () => {
      if (!this.isPage) return
      const began = this.world.time
      for (let key = 0; key < 70; key += 1) {
        this.usedAt = this.world.time
        this.world.window.dispatchEvent(new Event("keydown"))
        await this.pass(2_000)
      }
      const isHeard = this.world.line?.openedAt < began && !this.world.line.isCut && !this.world.limited
      if (isHeard) assert.ok(this.world.time - this.world.toldUseAt <= REPORT_MS + 4_000, "the gateway takes a typist for idle")
    },
    patch: () => this.use("patch", () => this.table.meta ? this.table.patch({ name: "Party 🎉".slice(0, 7) }) : this.table.set({})),
    unreadable: () => this.use("unreadable", () => this.client.observe("bin").set({ isUnreadable: true })),
    intent: () => this.use("intent", () => this.pick([() => this.client.setIntent({ status: "dnd" }), () => this.client.updateIntent({ text: "hi" })])()),
    send: () => this.call("send", this.table.send("wave", 1, { throttleMs: 3_000 })),
    activity: () => this.call("activity", this.client.activities.set("game", { level: this.random() })),
    refresh: () => this.call("refresh", this.client.refresh()),
    visit: async () => {
      const [room, watch] = [this.client.observe(`den${this.log.length}\ud83c`), this.client.watch([])]
      this.call("add", watch.add(["ben"]))
      this.call("ready", room.ready)
      await this.pass(1_000)
      if (this.random() < 0.5) return
      this.call("leave", room.leave())
      watch.close()
      this.dropped.push(() => room.view.quality === "complete" || watch.statuses.get("ben")?.certain)
    },
  }

  ends = {
    kick: () => (this.world.line?.isCut === false ? this.world.line.close(4403, "kicked") : this.client.close()),
    logOut: () => (this.backend = "refuses"),
    close: () => this.client.close(),
  }

  async make(moves) {
    const name = this.pick(Object.keys(moves))
    // Otherwise few moves would meet a sound connection.
    if (this.random() < 0.3) [this.world.isDown, this.backend] = [false, "works"]
    this.log.push(name)
    await moves[name]()
    await this.pass(this.pick([0, 250, 1_000, 6_000, 40_000]))
  }

  /** Without faults, all comes right again. */
  async calm() {
    Object.assign(this.world, { isDown: false, refusals: 0, limited: 0, disturbedAt: this.world.time })
    this.backend = "works"
    if (this.world.line?.isSlow) this.moves.lag()
    await this.pass(150_000)
    assert.deepEqual([...this.open], [])
    const members = this.world.isBenThere ? ["online", "ben,cho", "2 online", "2 users"] : ["offline", "cho", "1 online", "1 users"]
    assert.deepEqual(Object.values(this.claims()), members)
    assert.deepEqual(Object.keys(this.claims()).map((topic) => this.told.get(topic)), members)
    assert.equal(!!this.world.line.isSeated, !!this.table.meta)
  }

  async play() {
    await this.pass(1_000)
    for (let move = 1; move <= MOVES; move += 1) {
      await this.make(this.moves)
      if (move % 15 === 0) await this.calm()
    }
    this.world.isDown = false
    await this.make(this.ends)
    await this.pass(100_000)
    assert.ok(this.client.ended, "the session goes on")
    for (const name of ["patch", "intent", "send", "activity", "refresh", "visit"]) await this.moves[name]()
    await this.pass(PAUSE_MS)
    assert.deepEqual([[...this.open], this.world.timersLeft], [[], 0])
  }
}

for (const seed of SEEDS) {
  test(`only what a live link vouches for is certain, and every call settles (seed ${seed})`, async (context) => {
    const play = new Play(context, seed)
    await play.play().catch((error) => {
      error.message += `\nafter: ${play.log.join(" ")}`
      throw error
    })
  })
}

// A device and a gateway in virtual time. Unlike mocked timers, it can stop each clock by itself.

import { AppState, WELCOME, entry } from "./peer.mjs"

export const STEP_MS = 250
export const TIMES = { heartbeat_ms: 25_000, lease_ms: 60_000, grace_ms: 15_000 }
export const DORMANT_MS = 300_000
export const TABLE = "room:table"
const OVERDUE_MS = 36_750
const DORMANT_PROMPT_MS = 10_000
const REMINDERS_MS = [6_000, 3_000, 1_500, 750, 250]
const HALF_AN_EMOJI = /\\ud[89a-f]/

/** What goes on in each mode of the device. */
const MODES = {
  running: { timers: true, events: true, socket: true, uptime: true, date: true },
  dialog: { socket: true, uptime: true, date: true },
  sleep: { date: true },
  /** A virtual machine is paused. */
  pause: {},
  background: { events: true, socket: true, uptime: true, date: true },
  doze: { events: true, socket: true, date: true },
}

const claimsOf = (text) => JSON.parse(atob(text.split(".")[1]))

/** The gateway's end of one socket. It follows docs/protocol.md. */
class Line {
  /** What the client has yet to be given: [when it was sent, the handler's name, the event]. */
  backlog = []
  /** What the client was last given about each topic, and when the last frame was sent. */
  vouched = new Map()
  vouchedAt = -Infinity
  isOpen = true
  /** Whether nothing passes any more, and whether the client knows that the socket has closed. */
  isCut = false
  isKnownClosed = false
  /** Whether the gateway is too busy to read. */
  isDeaf = false
  subs = new Map()
  ends = { token: Infinity, permit: 0 }

  constructor(world, socket) {
    Object.assign(this, { world, socket, heardAt: world.time, promptedAt: 0, openedAt: world.time })
    if (world.isDown) this.close(1006)
    else this.post("onopen")
  }

  post(name, event) {
    if (this.isOpen && !this.isCut) this.backlog.push([this.world.time, name, event])
  }

  tell(frame) {
    this.post("onmessage", frame)
  }

  close(code, reason = "") {
    this.post("onclose", { code, reason })
    this.isOpen = false
  }

  deliver() {
    const [sentAt, name, event] = this.backlog.shift()
    if (name === "onclose") this.isKnownClosed = true
    if (name !== "onmessage") return this.socket[name]?.(event)
    this.vouchedAt = sentAt
    if (event.type === "status") this.vouched.set(`user:${event.user}`, event.status)
    if (event.type === "count") this.vouched.set(event.topic, `${event.users} users`)
    if (event.type === "group") this.vouched.set(`group:${event.group}`, `${event.online} online`)
    if (event.type === "snap" && event.last !== false) this.vouched.set(event.topic, event.whole)
    if (event.action === "watch") this.vouched.delete(event.target)
    this.socket.onmessage?.({ data: JSON.stringify(event) })
  }

  hear(text) {
    const { world } = this
    if (!this.isOpen || this.isCut || this.isDeaf) return
    this.heardAt = world.time
    const frame = JSON.parse(text)
    if (HALF_AN_EMOJI.test(text)) world.faults.push("half an emoji was sent")
    // The refusal of a frame that a gateway cannot parse does not name the request.
    if (frame.meta?.isUnreadable) return this.tell({ type: "err", code: "bad_frame", message: "unreadable" })
    if (frame.type === "hello") this.greet(frame)
    else if (frame.type === "bye") this.close(1000)
    else if (frame.type === "ping") {
      this.dormantSince = frame.dormant ? (this.dormantSince ?? world.time) : undefined
      this.tell({ type: "pong", t: frame.t ?? null, server_ms: world.time })
    } else if (frame.id) this.answer(frame)
  }

  greet({ token, idle_ms, dormant_ms }) {
    const { world } = this
    const isFirst = !this.isWelcomed
    if (claimsOf(token).exp * 1_000 <= world.time || world.refusals-- > 0) {
      this.tell({ type: "err", code: "unauthorized", message: "no" })
      return isFirst && this.close(4401)
    }
    this.ends.token = claimsOf(token).exp * 1_000
    this.isWelcomed = true
    this.tell({ ...WELCOME, ...TIMES, server_ms: world.time, token_ms: this.ends.token - world.time })
    if (!isFirst) return
    for (const other of world.lines) if (other !== this && other.isWelcomed) other.close(4409)
    this.tell({ type: "own" })
    this.dormantSince = dormant_ms && world.time - dormant_ms
    world.toldUseAt = world.time - idle_ms
  }

  answer({ type, id, topic, topics = [], users = [], groups = [], permit, counts, status, age_ms = 0 }) {
    const { world } = this
    const refuse = (more) => this.tell({ type: "err", id, code: "forbidden", message: "no", ...more })
    if (world.limited > 0 && type !== "unset" && world.limited--) return refuse({ code: "rate_limited", retry_after_ms: 2_000 })
    if (permit && claimsOf(permit).exp * 1_000 <= world.time) return refuse()
    if (permit) this.ends.permit = Math.max(this.ends.permit, claimsOf(permit).exp * 1_000)
    const isClosed = this.ends.permit <= world.time && [topic, ...topics].includes(TABLE)
    if (isClosed && ["set", "patch", "sub"].includes(type)) return refuse({ target: TABLE, action: topic ? "join" : "watch" })
    if (topic === TABLE && ["set", "unset"].includes(type)) this.isSeated = type === "set"
    if (status) world.toldUseAt = Math.max(world.toldUseAt, world.time - age_ms)
    this.tell({ type: "ok", id })
    for (const one of [...topics, ...users.map((user) => `user:${user}`), ...groups.map((group) => `group:${group}`)]) {
      this.subs.set(one, counts)
      this.show(one)
    }
  }

  /** Send the state of a topic. A snapshot has two parts, so that a break can fall between them. */
  show(topic) {
    const members = this.world.isBenThere ? ["ben", "cho"] : ["cho"]
    if (topic === "user:ben") return this.tell({ type: "status", user: "ben", status: this.world.isBenThere ? "online" : "offline" })
    if (topic === "group:all") return this.tell({ type: "group", group: "all", online: members.length, certain: true })
    if (this.subs.get(topic) || this.isSlow) return this.tell({ type: "count", topic, users: members.length, devices: members.length })
    this.tell({ type: "view", scope: topic, quality: "complete" })
    this.tell({ type: "snap", topic, state: members.map((name) => entry(name)), last: false })
    this.tell({ type: "snap", topic, state: [], part: 1, whole: `${members}` })
  }

  /** Do what is due. */
  step() {
    const { world } = this
    const { time } = world
    if (!this.isOpen || !this.isWelcomed) return
    const isOverdue = time - Math.max(this.heardAt, this.promptedAt) >= (this.dormantSince ? DORMANT_PROMPT_MS : OVERDUE_MS)
    if (isOverdue && !this.isCut && world.mode.socket) [this.heardAt, this.dormantSince] = [time, this.dormantSince || time]
    if (isOverdue || Object.values(this.ends).some((end) => REMINDERS_MS.includes(end - time))) {
      this.promptedAt = time
      this.tell({ type: "pong", t: null, server_ms: time, prompt: true })
    }
    if (this.ends.permit === time && this.subs.delete(TABLE)) {
      world.noteExpiry(this, "permit")
      for (const action of this.isSeated ? ["join", "watch"] : ["watch"]) {
        this.tell({ type: "err", code: "forbidden", message: "ended", target: TABLE, action })
      }
    }
    if (this.ends.permit === time) this.isSeated = false
    if (time - this.heardAt >= TIMES.lease_ms) this.close(4508, "no heartbeat within the lease")
    else if (time - this.dormantSince >= DORMANT_MS) this.close(4508, "dormant for too long")
    else if (this.ends.token <= time) {
      world.noteExpiry(this, "token")
      this.expire()
    }
  }

  expire() {
    this.tell({ type: "err", code: "token_expired", message: "expired" })
    this.close(4401)
  }
}

export class World {
  /** The true time, which is also the gateway's. */
  time = 1_764_000_000_000
  mode = MODES.running
  lines = []
  faults = []
  isBenThere = true
  isDown = false
  /** So many hellos are refused next, and so many requests are limited. */
  refusals = 0
  limited = 0
  /** When the gateway believes that the device was last used. */
  toldUseAt = 0
  /** When something last went wrong that may cost a credential. */
  disturbedAt = 0
  appState = new AppState()
  window = new EventTarget()
  #uptime = 0
  #date = this.time
  #timers = new Set()

  /** Replace the globals until the test ends. */
  constructor(context, isPage) {
    const replace = (object, name, value) => {
      const before = Object.getOwnPropertyDescriptor(object, name)
      Object.defineProperty(object, name, { value, configurable: true, writable: true })
      context.after(() => (before ? Object.defineProperty(object, name, before) : delete object[name]))
    }
    replace(globalThis, "setTimeout", (run, ms) => {
      const timer = { run, ms, dueAt: this.#uptime + ms }
      this.#timers.add(timer)
      return timer
    })
    replace(globalThis, "clearTimeout", (timer) => this.#timers.delete(timer))
    replace(performance, "now", () => this.#uptime)
    replace(Date, "now", () => this.#date)
    replace(String.prototype, "toWellFormed", undefined)
    replace(globalThis, "document", isPage ? { hidden: false } : undefined)
    replace(globalThis, "addEventListener", (...given) => this.window.addEventListener(...given))
    const world = this
    this.WebSocket = class {
      readyState = 1

      constructor() {
        world.lines.push((this.line = new Line(world, this)))
      }

      send(text) {
        this.line.hear(text)
      }

      close() {
        Object.assign(this.line, { isKnownClosed: true, backlog: [], isOpen: this.line.isOpen && this.line.isCut })
      }
    }
  }

  /** The line that the gateway has welcomed last, while it is open. */
  get line() {
    return this.lines.findLast(({ isWelcomed, isOpen }) => isWelcomed && isOpen)
  }

  get timersLeft() {
    return this.#timers.size
  }

  enter(mode) {
    this.mode = MODES[mode]
  }

  credential() {
    return `h.${btoa(JSON.stringify({ sub: "alice", exp: Math.floor(this.time / 1_000) + 60 }))}.s`
  }

  noteExpiry(line, what) {
    const isUndisturbed = this.time - Math.max(this.disturbedAt, line.openedAt) > 70_000 && !line.isCut
    if (isUndisturbed) this.faults.push(`the ${what} has expired without a cause`)
  }

  /** Let a step of time pass. `first` decides whether a frame goes before a timer that is due. */
  async step(first, check) {
    this.time += STEP_MS
    if (this.mode.uptime) this.#uptime += STEP_MS
    if (this.mode.date) this.#date += STEP_MS
    this.lines = this.lines.filter(({ isOpen, isKnownClosed }) => isOpen || !isKnownClosed)
    for (const line of this.lines) line.step()
    for (let turn = 0; turn < 200; turn += 1) {
      // React Native runs a timer of 0 ms also in the background.
      const mayRun = ({ ms, dueAt }) => dueAt <= this.#uptime && (this.mode.timers || (this.mode.events && ms <= 0))
      const [timer] = [...this.#timers].filter(mayRun).sort((a, b) => a.dueAt - b.dueAt)
      const line = this.mode.events && this.lines.find(({ backlog }) => backlog.length)
      if (line && (!timer || first())) line.deliver()
      else if (this.#timers.delete(timer)) timer.run()
      else return
      await new Promise(setImmediate)
      check()
    }
  }
}

// A room's messages, and the typing that is built on them. Both belong to one connection.

import { Emitter } from "./emitter.js"
import { isTemporary } from "./errors.js"
import { now, resendMs } from "./time.js"

/** A typist repeats the event this often, and receivers forget the typist after the longer time. */
const TYPING_MS = 3_000
const TYPIST_MS = 5_000

/** The messages of one room. The gateway sends them only while the application has a handler. */
export class Messages extends Emitter {
  #client
  #topic
  #isClosed = false
  /** The function that removes each handler. */
  #stops = new Set()
  /** @type {import("./time.js").Timer} */
  #retryTimer
  /** The running throttle of each event, with its latest message: {event: {timer, send, drop}}. */
  #periods = new Map()

  /**
   * @param {any} client
   * @param {string} topic
   */
  constructor(client, topic) {
    super()
    this.#client = client
    this.#topic = topic
  }

  get canSend() {
    return this.#client.connected && !this.#isClosed
  }

  /**
   * Listen until the returned function is called, which also calls `stop`.
   * @param {() => void} stop
   */
  listenUntil(stop) {
    if (!this.#isClosed && this.#stops.add(stop).size === 1) this.listen()
    return () => {
      stop()
      if (this.#stops.delete(stop) && !this.#stops.size) this.#unlisten()
    }
  }

  listen() {
    this.#retryTimer?.clear()
    if (!this.#stops.size) return
    this.#client._once({ type: "listen", topic: this.#topic }).catch((/** @type {any} */ error) => {
      if (isTemporary(error)) {
        this.#retryTimer = this.#client._timers.set(() => this.listen(), resendMs(error.retryAfterMs))
      } else if (!error.action) this.#client._refuse(error)
      // A missing permission refuses the room's `sub` too, which reports it.
    })
  }

  #unlisten() {
    this.#client._once({ type: "unlisten", topic: this.#topic }).catch(() => {})
  }

  /**
   * @param {string} event
   * @param {unknown} payload
   * @param {import("../presence.js").SendOptions} [options]
   */
  send(event, payload, { throttleMs = 0, echo } = {}) {
    const sent = new Promise((resolve) => {
      const drop = () => resolve(false)
      const send = () => {
        if (!this.canSend) return drop()
        if (throttleMs > 0) this.#beginPeriod(event, throttleMs)
        resolve(this.#client._once({ type: "say", topic: this.#topic, event, payload, echo }))
      }
      const period = this.#periods.get(event)
      if (period && throttleMs > 0) {
        period.drop?.()
        Object.assign(period, { send, drop })
      } else {
        // A message that waits is older, and must not follow this one.
        this.#cancelPeriod(event)
        send()
      }
    })
    // Few callers await a cursor, and an unhandled rejection would end a Node.js process.
    sent.catch((error) => this.#client._refuse(error))
    return sent
  }

  /**
   * @param {string} event
   * @param {number} ms
   */
  #beginPeriod(event, ms) {
    /** @type {{ timer: import("./time.js").Timer, send?: () => void }} */
    const period = {
      timer: this.#client._timers.set(() => {
        this.#periods.delete(event)
        period.send?.()
      }, ms),
    }
    this.#periods.set(event, period)
  }

  /** @param {string} event */
  #cancelPeriod(event) {
    const period = this.#periods.get(event)
    period?.timer?.clear()
    period?.drop?.()
    this.#periods.delete(event)
  }

  /** Drop what waits to be sent on this connection. */
  cancel() {
    this.#retryTimer?.clear()
    for (const event of this.#periods.keys()) this.#cancelPeriod(event)
  }

  close() {
    this.cancel()
    if (this.#stops.size) this.#unlisten()
    this.#stops.clear()
    this.#isClosed = true
  }
}

export class Typing extends Emitter {
  #client
  #messages
  /** When this device last said that it is typing. */
  #saidAt = -Infinity
  /** {user: the timer that forgets the user} */
  #timers = new Map()
  /** @type {string[]} */
  users = []

  /**
   * @param {any} client
   * @param {Messages} messages
   */
  constructor(client, messages) {
    super()
    this.#client = client
    this.#messages = messages
  }

  /** @param {(users: string[]) => void} handler */
  onChange = (handler) => this.#messages.listenUntil(this._on("change")(handler))

  keystroke = () => {
    this.#client.noteActivity()
    return this.#say(true, now() - this.#saidAt >= TYPING_MS)
  }

  stop = () => this.#say(false, now() - this.#saidAt < TYPIST_MS)

  /**
   * @param {boolean} typing
   * @param {boolean} isDue
   */
  #say(typing, isDue) {
    if (!isDue || !this.#messages.canSend) return Promise.resolve(false)
    this.#saidAt = typing ? now() : -Infinity
    return this.#messages.send("typing", { typing })
  }

  _clear() {
    for (const user of this.users) this._note(user, false)
  }

  /**
   * @param {string} user
   * @param {boolean} isTyping
   */
  _note(user, isTyping) {
    this.#timers.get(user)?.clear()
    if (isTyping) this.#timers.set(user, this.#client._timers.set(() => this._note(user, false), TYPIST_MS))
    else this.#timers.delete(user)
    if (this.#timers.size === this.users.length) return
    this.users = [...this.#timers.keys()]
    this._fire("change", this.users)
  }
}

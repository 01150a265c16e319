// Finds out whether the socket in use still reaches its gateway.
//
// A timer that was missed says that the program stood still, and nothing about the gateway, whose
// frames may be waiting. So the client then asks anew, and gives up nothing. If the last answer is
// too old, it sends a *probe*: a ping whose own answer alone makes the link `live` again.

import { isMissed, now } from "./time.js"

export const ANSWER_MS = 5_000
/** How long a socket from before a wake-up has to show that it works. */
export const PROBE_MS = 1_000

export class Heartbeat {
  #owner
  /** @type {import("./time.js").Timer} For the next ping, or its timeout. */
  #timer
  /** The `t` of the last probe. */
  #probe = 0
  /** @type {number | undefined} When the oldest unanswered ping was sent. */
  #askedAt
  /** When the last ping or hello was sent that the gateway has answered. */
  #confirmedAt = 0
  /** Whether a missed timer has caused a ping since the last frame. A page may miss every timer. */
  #hasAskedAnew = false
  /** When the last frame arrived. */
  receivedAt = 0

  /**
   * @param {object} owner
   * @param {import("./link.js").Link} owner.link
   * @param {import("./time.js").Timers} owner.timers
   * @param {import("./time.js").ServerClock} owner.clock
   * @param {import("./dormancy.js").Dormancy} owner.dormancy
   * @param {() => number} owner.random
   * @param {() => { heartbeat_ms: number, lease_ms: number }} owner.welcome
   * @param {(frame: object) => void} owner.send
   * @param {(wasProbe: boolean) => void} owner.onSilent
   */
  constructor(owner) {
    this.#owner = owner
  }

  get answerMs() {
    return Math.min(ANSWER_MS, this.#owner.welcome().lease_ms / 4)
  }

  get #isProbing() {
    return this.#owner.link.state === "probing"
  }

  /** Whether the last answer is older than it can be while heartbeats go on. */
  get #hasSlept() {
    return now() - this.#confirmedAt > this.#owner.welcome().heartbeat_ms + 2 * this.answerMs
  }

  /**
   * Begin with a socket that has been welcomed.
   * @param {number} greetedAt
   */
  start(greetedAt) {
    this.#askedAt = undefined
    this.#confirmedAt = greetedAt
    this.#hasAskedAnew = false
    this.receivedAt = now()
    this.#beat()
  }

  /** Continue with a socket that was silent, and has brought a frame. */
  resume() {
    if (this.#hasSlept) return this.#sendProbe(this.answerMs)
    this.#sendHeartbeat()
    this.#noteAnswer()
  }

  stop() {
    this.#timer?.clear()
  }

  /** Check a socket that may have died unnoticed. */
  wake() {
    const leftMs = (this.#timer?.dueAt ?? 0) - now()
    // The probe after a missed timer has more time than an app that is opened can wait.
    if (this.#isProbing && leftMs > 0 && leftMs <= PROBE_MS) return
    this.#hasAskedAnew = false
    this.#sendProbe(PROBE_MS)
    // A page whose heartbeats went on was only behind another tab, and its lists must not blink.
    if (!globalThis.document) this.#owner.link.tell()
  }

  /** Call this before handling a frame, which may be old. */
  noteFrame() {
    if (this.#owner.link.isStanding && isMissed(this.#timer)) {
      this.#owner.dormancy.suspect()
      this.#askAnew()
    }
    this.#hasAskedAnew = false
    this.receivedAt = now()
  }

  /** @param {{ t?: number, prompt?: boolean, server_ms: number }} pong */
  onPong({ t, prompt, server_ms }) {
    const { clock, dormancy } = this.#owner
    const isProbing = this.#isProbing
    const isAnswer = isProbing ? t === this.#probe : !prompt
    const askedAt = isAnswer ? (isProbing ? t : this.#askedAt) : undefined
    clock.correct(server_ms, askedAt)
    if (prompt && !isProbing) {
      dormancy.suspect()
      this.#sendHeartbeat()
    }
    if (!isAnswer) return
    this.#confirmedAt = askedAt ?? this.#confirmedAt
    this.#askedAt = undefined
    // An answer that has waited says nothing about the time since. A later ping has its timeout running.
    if (!isProbing && now() - (askedAt ?? Infinity) > this.answerMs) return
    // Background pages run chained timers only once a minute, which is too late for a lease.
    // If this timer is late too, the gateway prompts for the ping: frames are not throttled.
    this.#beat()
    if (isProbing) this.#noteAnswer()
  }

  /** @param {number} [t] */
  ping(t) {
    const { dormancy, send } = this.#owner
    this.#askedAt ??= now()
    dormancy.isClaimed = dormancy.isDormant
    send({ type: "ping", t, dormant: dormancy.isClaimed || undefined })
  }

  #noteAnswer() {
    if (this.#owner.link.move("answered")) this.#owner.link.tell()
  }

  #askAnew() {
    this.#hasAskedAnew = true
    if (this.#hasSlept || this.#isProbing) this.#sendProbe(this.answerMs)
    else this.#sendHeartbeat()
  }

  /** @param {number} ms */
  #sendProbe(ms) {
    const { link, onSilent } = this.#owner
    link.move("doubted")
    this.ping((this.#probe = now()))
    this.#setTimer(ms, () => onSilent(true))
    if (this.#hasSlept) link.tell()
  }

  /**
   * Ping periodically, regardless of other traffic, because an open connection may be dead.
   * The wait counts from the last frame, since the service relies on how soon a client notices that.
   */
  #beat() {
    const { welcome, random } = this.#owner
    const waitMs = welcome().heartbeat_ms * (0.8 + 0.2 * random()) - (now() - this.receivedAt)
    this.#setTimer(Math.max(0, waitMs), () => this.#sendHeartbeat())
  }

  /**
   * Any frame may stand in for the answer of a busy gateway. But it may be older than the first ping.
   * @param {boolean} [isRepeat]
   */
  #sendHeartbeat(isRepeat) {
    const asked = now()
    this.ping()
    this.#setTimer(this.answerMs, () => {
      if (this.receivedAt < asked) this.#owner.onSilent(false)
      else if (isRepeat) this.#beat()
      else this.#sendHeartbeat(true)
    })
  }

  /**
   * @param {number} ms
   * @param {() => void} run
   */
  #setTimer(ms, run) {
    this.stop()
    this.#timer = this.#owner.timers.set(() => (isMissed(this.#timer) && !this.#hasAskedAnew ? this.#askAnew() : run()), ms)
  }
}

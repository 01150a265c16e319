// Whether the program's timers run. A device is *dormant* while they stand still and it is not shown.
//
// Its time in that state belongs to the session: each hello states it, so that neither a new
// network nor another gateway begins it anew. Once it is over, the client does not dial.

import { MISSED_MS, now } from "./time.js"

/** As `DORMANT_MS_MAX` of the gateway. */
const DORMANT_MS_MAX = 300_000
/** One timer always runs at this pace. So the client also notices a sleep that has delayed the others. */
const TICK_MS = 1_000
/** A quicker one, to find out whether timers run. React Native runs one of 0 ms even if they do not. */
const TRIAL_MS = 100
/** A hidden page may run its timers only once a minute. */
const THROTTLED_MS = 90_000

export class Dormancy {
  #owner
  /** @type {ReturnType<typeof setTimeout> | undefined} */
  #timer
  /** When a timer last ran by itself, or the app was last shown. */
  #ranAt = 0
  /** Whether an app has found signs that its timers stand still, and none has run since. */
  #isSuspected = false
  /** Whether the time was over when the device was last seen to be hidden. */
  #isSpent = false
  /** Whether the gateway was last told that the device is dormant. */
  isClaimed = false

  /**
   * @param {object} owner
   * @param {() => boolean | undefined} owner.isHidden Undefined if nothing tells.
   * @param {() => void} owner.onTick
   */
  constructor(owner) {
    this.#owner = owner
  }

  /** How long the device has been dormant, or 0. */
  get ms() {
    const stillMs = now() - this.#ranAt
    const isStill = stillMs > (globalThis.document ? THROTTLED_MS : TICK_MS + MISSED_MS)
    return isStill && this.#timer !== undefined && this.#owner.isHidden() !== false ? stillMs : 0
  }

  get isDormant() {
    return this.#isSuspected || this.ms > 0
  }

  /** Whether the device must stay out: until it is shown, or if nothing tells that, until a timer runs. */
  get isOver() {
    return (this.#isSpent && !!this.#owner.isHidden()) || this.ms >= DORMANT_MS_MAX
  }

  /** Begin to tick, or have the next tick come soon. */
  start() {
    if (this.#timer === undefined) this.#ranAt = now()
    this.#tickIn(TRIAL_MS)
  }

  stop() {
    clearTimeout(this.#timer)
    this.#timer = undefined
  }

  /** Count an app as dormant until a timer runs. Not so a page: any hidden one has late timers. */
  suspect() {
    if (this.#isSuspected || globalThis.document) return
    this.#isSuspected = true
    this.start()
  }

  /** Note that the app was shown until now, even if no timer has run since a sleep. */
  noteShown() {
    this.#ranAt = now()
    this.#isSpent = false
  }

  /** Note that the gateway has found the time to be over. */
  spend() {
    this.#isSpent = true
  }

  /** @param {number} ms */
  #tickIn(ms) {
    clearTimeout(this.#timer)
    this.#timer = setTimeout(() => this.#tick(), ms)
  }

  #tick() {
    // A hidden page cannot tell its own dormancy from a laptop's sleep, after which it must return.
    this.#isSpent = !!this.#owner.isHidden() && (globalThis.document ? this.#isSpent : this.isOver)
    this.#isSuspected = false
    this.#ranAt = now()
    this.#tickIn(TICK_MS)
    this.#owner.onTick()
  }
}

// The clocks, the timers, and the waits between attempts.

/**
 * @typedef {object} PendingTimer
 * @property {number} dueAt
 * @property {() => void} run
 * @property {() => void} clear
 */
/** @typedef {PendingTimer | undefined} Timer */

export const RETRY_MS_MAX = 60_000
const RESEND_MS_MIN = 1_000
/** A timer that is this late counts as missed. Those of any hidden page are up to a second late. */
export const MISSED_MS = 1_500
/** The two clocks of a device may differ by this much without a sleep, since browsers blur both. */
const BLUR_MS = 500

/** The time that `performance.now()` has missed, and how far the time of day was last ahead of it. */
let [sleptMs, leadMs] = [0, Infinity]

/**
 * Return the milliseconds of a monotonic clock that goes on while the device sleeps.
 *
 * `performance.now()` stops then on most systems, so what the time of day gains on it is added. A
 * clock that is set forward thus counts as a sleep, and one that is set back counts for nothing.
 */
export const now = () => {
  const awake = performance.now()
  const gained = Date.now() - awake - leadMs
  if (gained > BLUR_MS) sleptMs += gained
  if (Math.abs(gained) > BLUR_MS) leadMs = Date.now() - awake
  return Math.round(awake + sleptMs)
}

/** The gateway's time of day, by which credentials expire. */
export class ServerClock {
  #offsetMs = NaN

  /** @param {number} instant */
  at(instant) {
    return instant + this.#offsetMs
  }

  /** @param {number} serverMs */
  set(serverMs) {
    this.#offsetMs = serverMs - now()
  }

  /**
   * Keep within what a frame shows. It may have waited, but is no older than the ping that it answers.
   * @param {number} serverMs
   * @param {number} askedAt
   */
  correct(serverMs, askedAt = -Infinity) {
    const behindMs = serverMs - this.at(now())
    // Both clocks of the device have stood still, as in a virtual machine.
    if (behindMs >= MISSED_MS) sleptMs += behindMs
    else if (behindMs > 0) this.set(serverMs)
    else if (serverMs < this.at(askedAt)) this.#offsetMs = serverMs - askedAt
  }
}

/** Return the wait after a temporary refusal. */
export const resendMs = (retryAfterMs = 0) => Math.max(retryAfterMs, RESEND_MS_MIN)

/** @param {Timer} timer */
export const isMissed = (timer) => !!timer && now() - timer.dueAt >= MISSED_MS

/** The timers of one client. They stand still in Android's background and in a sleep, so others run those that are due. */
export class Timers {
  /** @type {Set<PendingTimer>} */
  #pending = new Set()

  /**
   * @param {() => void} handler
   * @param {number} ms
   */
  set(handler, ms) {
    const clear = () => {
      if (this.#pending.delete(timer)) clearTimeout(id)
    }
    const run = () => {
      clear()
      handler()
    }
    const id = setTimeout(run, ms)
    const timer = { dueAt: now() + ms, run, clear }
    this.#pending.add(timer)
    return timer
  }

  runDue() {
    const instant = now()
    const due = [...this.#pending].filter(({ dueAt }) => dueAt <= instant).sort((a, b) => a.dueAt - b.dueAt)
    for (const timer of due) if (this.#pending.has(timer)) timer.run()
  }
}

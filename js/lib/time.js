// The clock, the timers, and the waits between attempts.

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
const MISSED_MS = 1_500

/** Return the milliseconds of a monotonic clock. */
export const now = () => Math.round(performance.now())

/** Return the wait after a temporary refusal. */
export const resendMs = (retryAfterMs = 0) => Math.max(retryAfterMs, RESEND_MS_MIN)

/** @param {Timer} timer */
export const isMissed = (timer) => !!timer && now() - timer.dueAt >= MISSED_MS

/** The timers of one client. In Android's background they stand still, so each frame runs those that were missed. */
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

  runMissed() {
    for (const timer of this.#pending) if (isMissed(timer)) timer.run()
  }
}

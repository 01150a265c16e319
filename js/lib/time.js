// The clock, and the waits between attempts.

/** @typedef {ReturnType<typeof setTimeout> | undefined} Timer */

export const RETRY_MS_MAX = 60_000
const RESEND_MS_MIN = 1_000

/** Return the milliseconds of a monotonic clock. */
export const now = () => Math.round(performance.now())

/** Return the wait after a temporary refusal. */
export const resendMs = (retryAfterMs = 0) => Math.max(retryAfterMs, RESEND_MS_MIN)

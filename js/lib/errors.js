// The errors of the client.

/**
 * The gateway's `err` frame, or the same fields for what the client refuses itself.
 * @typedef {object} Refusal
 * @property {string | number} [code] A number is the close code of a session that has ended.
 * @property {string} [message]
 * @property {number} [retry_after_ms]
 * @property {string} [target]
 * @property {string} [action]
 * @property {boolean} [retrying]
 */

export class PresenceError extends Error {
  name = "PresenceError"

  /** @param {Refusal} refusal */
  constructor({ code, message, retry_after_ms, target, action, retrying = false }) {
    super(message)
    this.code = code
    this.retryAfterMs = retry_after_ms
    this.target = target
    this.action = action
    this.retrying = retrying
  }
}

export class LoggedOut extends Error {
  name = "LoggedOut"

  constructor(message = "the user is logged out") {
    super(message)
  }
}

/**
 * Return whether a frame was wrong in itself.
 * @param {Refusal} refusal
 */
export const isInvalid = ({ code }) => code === "bad_frame" || code === "too_long" || code === "too_big"

/**
 * Return whether the same request may succeed later.
 * @param {Refusal} refusal
 */
export const isTemporary = ({ code }) => code === "unavailable" || code === "rate_limited"

/**
 * Return a promise whose rejection may be ignored, because an event reports it too.
 * @template T
 * @param {Promise<T>} promise
 */
export const quietly = (promise) => {
  promise.catch(() => {})
  return promise
}

/**
 * A promise with the functions that settle it.
 * @typedef {object} Deferred
 * @property {Promise<void>} promise
 * @property {() => void} resolve
 * @property {(error: unknown) => void} reject
 * @property {(error: unknown) => void} abandon Rejects quietly, since `onLink` reports the session's end.
 */

export const deferred = () => {
  const call = /** @type {Deferred} */ ({})
  call.promise = new Promise((resolve, reject) => Object.assign(call, { resolve, reject }))
  call.abandon = (error) => {
    quietly(call.promise)
    call.reject(error)
  }
  return call
}

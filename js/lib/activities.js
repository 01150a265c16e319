// The activities of this device. A gateway takes few changes, so only the latest of a name is sent.

import { PresenceError, deferred, isTemporary, quietly } from "./errors.js"
import { bytesOf, checkFrame } from "./requests.js"
import { resendMs } from "./time.js"
import { textOf } from "./values.js"

const ACTIVITIES_MAX = 4
const ACTIVITY_BYTES_MAX = 512

export class Activities {
  #requests
  /** @type {Map<string, object>} */
  #accepted = new Map()
  /** @type {Map<string, import("./errors.js").Deferred & { data: object | null }>} */
  #pending = new Map()
  /** @type {"ready" | "asking" | "limited"} */
  #state = "ready"
  /** @type {import("./time.js").Timer} */
  #timer
  /** @type {PresenceError | undefined} */
  #ended

  /** @param {import("./requests.js").Requests} requests */
  constructor(requests) {
    this.#requests = requests
  }

  /**
   * @param {string} name
   * @param {object | null} data
   */
  set(name, data = null) {
    if (typeof name !== "string") throw new TypeError("the name of an activity must be a string")
    if (this.#ended) return quietly(Promise.reject(this.#ended))
    const frame = { type: "activity", name: name.normalize(), data }
    try {
      this.#check(frame)
    } catch (error) {
      return Promise.reject(error)
    }
    // Copy the data, since the application may change its object in place.
    const change = { ...(this.#pending.get(frame.name) ?? deferred()), data: JSON.parse(textOf(frame)).data }
    this.#pending.set(frame.name, change)
    // The gateway does not limit clearing, and a game that is over must not stay on show.
    if (this.#state === "ready" || data === null) this._send()
    return change.promise
  }

  /**
   * Refuse here what would otherwise replace a valid change that waits, or take its place.
   * @param {{ type: string, name: string, data: object | null }} frame
   */
  #check(frame) {
    checkFrame(frame)
    if (frame.data === null) return
    if (bytesOf(textOf(frame.data)) > ACTIVITY_BYTES_MAX) {
      throw new PresenceError({ code: "too_long", message: `an activity may have at most ${ACTIVITY_BYTES_MAX} bytes` })
    }
    const names = [...this.#accepted.keys(), ...this.#pending.keys()].filter((name) => !this.#isCleared(name))
    if (new Set(names).add(frame.name).size > ACTIVITIES_MAX) {
      throw new PresenceError({ code: "too_many", message: `a device may have at most ${ACTIVITIES_MAX} activities` })
    }
  }

  /** @param {string} name */
  #isCleared(name) {
    return this.#pending.get(name)?.data === null
  }

  /** Return what a hello restates. A pending value may be invalid, which would fail the hello. */
  _forHello() {
    const kept = [...this.#accepted].filter(([name]) => !this.#isCleared(name))
    return kept.length ? Object.fromEntries(kept) : undefined
  }

  /** Send the pending changes one by one. Clearing goes first, since it makes room. */
  async _send() {
    if (this.#state === "asking") return
    this._stop()
    this.#state = "asking"
    while (this.#pending.size && this.#requests.isOpen) {
      const pending = [...this.#pending]
      const [name, change] = pending.find(([one]) => this.#isCleared(one)) ?? pending[0]
      const frame = { type: "activity", name, data: change.data }
      const answer = await this.#requests.askOnce(frame)
      if (!answer) continue
      if (isTemporary(answer)) {
        if (change.data && [...this.#pending.keys()].some((one) => this.#isCleared(one))) continue
        this.#state = "limited"
        this.#timer = this.#requests.timers.set(() => this._send(), resendMs(answer.retry_after_ms))
        return
      }
      if (change.data === null) this.#accepted.delete(name)
      else if (!answer.code) this.#accepted.set(name, change.data)
      // A later value has taken over the promise.
      if (this.#pending.get(name) !== change) continue
      this.#pending.delete(name)
      if (answer.code) change.reject(new PresenceError(answer))
      else change.resolve()
    }
    this.#state = "ready"
  }

  _stop() {
    this.#timer?.clear()
  }

  /** @param {PresenceError} error */
  _end(error) {
    this.#ended = error
    for (const change of this.#pending.values()) change.abandon(error)
  }
}

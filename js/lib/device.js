// Derives the device's status from the one that the application chose, and from its visibility.
// Also paces its wake-ups, since each may cost a gateway a request or a connection.

import { now } from "./time.js"

/** @typedef {"online" | "away" | "dnd"} DeviceStatus */

const INPUT_EVENTS = ["pointerdown", "pointermove", "keydown", "wheel"]
/** How long a page is hidden before its device is `away`. */
const HIDDEN_MS = 60_000
/** After so many wake-ups in a row, each waits for its turn. */
const WAKES_AT_ONCE = 10
const WAKE_MS = 2_000

export class Device {
  #client
  #chosen
  #leaves
  #hasAppState
  #isHidden = false
  /** Whether the device is shown again, which counts from the next wake-up. */
  #isReturning = false
  /** When the wake-ups so far are paid for, at one in `WAKE_MS`. */
  #restedAt = 0
  /** @type {import("./time.js").Timer} */
  #hiddenTimer
  /** @type {import("./time.js").Timer} */
  #wakeTimer
  /** @type {(() => void)[]} Each removes a listener. */
  #stops = []

  /**
   * @param {import("../presence.js").Options} options
   * @param {object} client
   * @param {import("./time.js").Timers} client.timers
   * @param {(status: DeviceStatus) => Promise<void>} client.request
   * @param {(error: Error) => void} client.onRefused
   * @param {(report: () => void) => void} client.noteUse
   * @param {(status: DeviceStatus) => void} client.leave Disconnects, and shows this status meanwhile.
   * @param {() => void} client.noteShown
   * @param {() => void} client.wake
   */
  constructor({ status = "online", activity, appState, background = "away" }, client) {
    if (!["away", "leave"].includes(background)) throw new TypeError('background must be "away" or "leave"')
    this.#client = client
    this.#chosen = status
    this.#leaves = background === "leave"
    this.#hasAppState = !!appState
    const isPage = !!globalThis.document
    if (this.#leaves && !appState && !isPage) throw new TypeError('outside a page, background: "leave" needs appState')
    if (isPage && activity !== false) for (const type of INPUT_EVENTS) this.#listen(type, this.note)
    if (isPage && (this.#leaves ? !appState : activity)) {
      this.#listen("visibilitychange", this.#onVisibility)
      if (document.hidden) this.#onVisibility()
    }
    if (appState) {
      const subscription = appState.addEventListener("change", this.#onAppState)
      this.#stops.push(() => subscription.remove())
      if (appState.currentState === "background") this.#hide()
    }
  }

  /** Undefined for a program that is no page and has no `appState`. */
  get isHidden() {
    return this.#isHidden || (globalThis.document ? !!document.hidden : this.#hasAppState ? false : undefined)
  }

  /** Whether the client must stay without a connection. */
  get hasLeft() {
    return this.#leaves && this.#isHidden
  }

  /** @param {DeviceStatus} status */
  choose(status) {
    this.#chosen = status
    // After leaving, the request waits for the foreground.
    return this.#client.request(this.hasLeft ? status : this.#status)
  }

  note = () => {
    if (this.#status !== "away") this.#client.noteUse(() => this.#report())
  }

  wake = () => {
    this.#wakeTimer?.clear()
    const wait = this.#restedAt - (WAKES_AT_ONCE - 1) * WAKE_MS - now()
    if (wait > 0) return void (this.#wakeTimer = this.#client.timers.set(this.wake, wait))
    this.#restedAt = Math.max(this.#restedAt, now()) + WAKE_MS
    if (this.#isReturning) this.#setHidden(false)
    if (!this.hasLeft) this.#client.wake()
  }

  close() {
    this.#hiddenTimer?.clear()
    this.#wakeTimer?.clear()
    for (const stop of this.#stops) stop()
  }

  get #status() {
    return this.#isHidden && this.#chosen === "online" ? "away" : this.#chosen
  }

  /**
   * @param {string} type
   * @param {() => void} handler
   */
  #listen(type, handler) {
    // Capture, so that the page's own handlers cannot stop the events first.
    const options = { capture: true, passive: true }
    globalThis.addEventListener?.(type, handler, options)
    this.#stops.push(() => globalThis.removeEventListener?.(type, handler, options))
  }

  #onVisibility = () => {
    this.#hiddenTimer?.clear()
    if (!document.hidden) this.#show()
    else if (this.#leaves) this.#hide()
    else this.#hiddenTimer = this.#client.timers.set(() => this.#hide(), HIDDEN_MS)
  }

  /**
   * An app's timers stop in the background, so it cannot wait as a page does.
   * @param {string | null} state
   */
  #onAppState = (state) => {
    if (!this.#isHidden) this.#client.noteShown()
    if (state === "background") this.#hide()
    else if (state !== "inactive") this.#show()
  }

  #show() {
    this.#isReturning = true
    this.wake()
  }

  #hide() {
    this.#wakeTimer?.clear()
    this.#setHidden(true)
  }

  /** @param {boolean} isHidden */
  #setHidden(isHidden) {
    const [before, hadLeft] = [this.#status, this.hasLeft]
    this.#isHidden = isHidden
    this.#isReturning = false
    if (this.hasLeft) return this.#client.leave(this.#status)
    if (hadLeft || this.#status === before) this.note()
    else this.#report()
  }

  #report() {
    this.choose(this.#chosen).catch(this.#client.onRefused)
  }
}

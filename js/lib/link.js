// The states of a client's link to its gateway, and the one table of moves between them.
//
// All that a client shows is certain only while its link is `live`. In every other state, rooms and
// watches apply `doubt`. The connection only reports *findings*, and a finding without a line in
// the table changes nothing.

/** @typedef {"waiting" | "connecting" | "greeting" | "live" | "probing" | "suspended" | "dormant" | "ended"} State */

/**
 * - `dialled`, `greeted`, `welcomed`: a socket is being opened, has carried a hello, has its answer.
 * - `doubted`: the socket in use may have died, and what arrives on it may be old.
 * - `answered`: the gateway has shown that it has not.
 * - `failed`: the socket or the attempt has closed or fallen silent, and the next dial must wait.
 * - `left`: the page or app has hung up until it is shown again.
 * - `overslept`: the device has been dormant for too long.
 *
 * @typedef {"dialled" | "greeted" | "welcomed" | "doubted" | "answered" | "failed" | "left" | "overslept" | "ended"} Finding
 */

/** @typedef {{ silent: string[], as_of: number }} Doubt The gateway that was heard last, and when. */

/**
 * A room, a group or a watch.
 * @typedef {object} Shown
 * @property {() => void} [_mark] Applies `doubt` to what it stores. Fires no event.
 * @property {() => void} _hold Keeps the present doubt until the gateway has sent the state again.
 * @property {() => void} _publish
 * @property {boolean} _hasUntoldDoubt
 */

/** @type {Partial<Record<Finding, State>>} */
const DOWN = { failed: "waiting", left: "suspended", ended: "ended" }
/** @type {Partial<Record<Finding, State>>} */
const DIALLING = { ...DOWN, dialled: "connecting", overslept: "dormant" }
/** @type {Partial<Record<Finding, State>>} A socket that was silent may still respond. */
const FALLING_BACK = { ...DIALLING, doubted: "probing", answered: "live" }

/** @type {Record<State, Partial<Record<Finding, State>>>} */
const MOVES = {
  waiting: FALLING_BACK,
  connecting: { ...FALLING_BACK, greeted: "greeting" },
  greeting: { ...FALLING_BACK, welcomed: "live" },
  live: { ...DOWN, doubted: "probing" },
  probing: { ...DOWN, answered: "live" },
  suspended: DIALLING,
  dormant: DIALLING,
  ended: {},
}

export class Link {
  #owner
  /** @type {import("./time.js").Timer} For the pause against blinking. */
  #timer
  /** @type {State} */
  state = "waiting"
  /** @type {Doubt | undefined} Set from when the link stops being `live`, until it is again. */
  doubt

  /**
   * @param {object} owner
   * @param {import("./time.js").Timers} owner.timers
   * @param {() => number} owner.pauseMs
   * @param {() => Doubt | undefined} owner.lastContact
   * @param {() => Iterable<Shown>} owner.shown
   */
  constructor(owner) {
    this.#owner = owner
  }

  /** Whether a welcomed socket is in use. */
  get isStanding() {
    return this.state === "live" || this.state === "probing"
  }

  /** The gateway's last word, if it has ever been heard. */
  get contact() {
    return this.doubt ?? this.#owner.lastContact()
  }

  /** Return the doubt about something that the gateway stops vouching for now, and plan its events. */
  beginDoubt() {
    const { timers, pauseMs, shown } = this.#owner
    // Otherwise a link that keeps breaking would put off the events of an earlier loss for ever.
    if (!this.#timer || ![...shown()].some((one) => one._hasUntoldDoubt)) {
      this.#timer?.clear()
      this.#timer = timers.set(() => this.tell(), pauseMs())
    }
    return this.contact
  }

  /**
   * Follow the table, and return whether it has a line for this finding.
   * @param {Finding} finding
   */
  move(finding) {
    const [before, next] = [this.state, MOVES[this.state][finding]]
    if (!next) return false
    this.state = next
    if (before !== "live" && next !== "live") return true
    const doubt = next === "live" ? undefined : this.beginDoubt()
    // A new connection vouches only for what it sends again.
    if (finding === "welcomed") for (const one of this.#owner.shown()) one._hold()
    this.doubt = doubt
    for (const one of this.#owner.shown()) one._mark?.()
    return true
  }

  /** Give the handlers what has changed, and end the pause. */
  tell() {
    this.#timer?.clear()
    this.#timer = undefined
    for (const one of this.#owner.shown()) one._publish()
  }
}

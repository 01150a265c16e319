// A group's counts and windows. They outlive connections, but are certain only once a new one has sent them again.
//
// A connection has one subscription per group, with the windows of all the handles that `group` has returned.

import { Emitter } from "./emitter.js"
import { PresenceError, deferred, quietly } from "./errors.js"

/** @typedef {import("../presence.js").GroupCounts} GroupCounts */
/** @typedef {import("../presence.js").Member} Member */
/** @typedef {import("../presence.js").GroupWindow} GroupWindow */
/** @typedef {{ certain: boolean, start?: number, members?: Member[] }} Part The counts, or one window. */

const WINDOWS_MAX = 4
const WINDOW_SIZE_MAX = 200
const MEMBERS_MAX = 100_000
/** The key of the counts. That of a window is `start,size`. */
const COUNTS = ""
/** @type {Member[]} */
const NO_MEMBERS = []

/**
 * Return the key of a window. Throw if a gateway would refuse it, which would end the group for all handles.
 * @param {GroupWindow | null} [window]
 */
export const windowKey = (window) => {
  if (window === undefined || window === null) return COUNTS
  const { start = 0, size } = window
  for (const [name, value, least, most] of /** @type {const} */ ([["start", start, 0, MEMBERS_MAX], ["size", size, 1, WINDOW_SIZE_MAX]])) {
    if (Number.isInteger(value) && value >= least && value <= most) continue
    throw new PresenceError({ code: "bad_frame", message: `a window's ${name} is ${value}; give a whole number from ${least} to ${most}` })
  }
  return `${start},${size}`
}

/** What all handles of one group share. */
export class GroupState extends Emitter {
  #client
  /** @type {Map<string, Part>} */
  #parts = new Map()
  /** The keys of the parts for which only an earlier connection has vouched. */
  #held = new Set()
  /** @type {string | undefined} The windows of the last `sub`. */
  #asked
  /** @type {Error | undefined} Why the client no longer watches the group. */
  _ended
  /** @type {Set<Group>} */
  _uses = new Set()
  /** Whether the application has taken a `ready` that is still to tell it of a refusal. */
  _isAwaited = false

  /**
   * @param {any} client
   * @param {string} topic
   */
  constructor(client, topic) {
    super()
    this.#client = client
    this.topic = topic
  }

  get _options() {
    const keys = new Set([...this._uses].map(({ _wanted }) => _wanted).filter(Boolean))
    return { windows: keys.size ? [...keys].sort().map((key) => key.split(",").map(Number)) : undefined }
  }

  /** @param {string} key */
  _part(key) {
    return this.#parts.get(key)
  }

  /** @param {string} key */
  _isHeld(key) {
    return this.#held.has(key)
  }

  /** @param {string} key */
  _isCertain(key) {
    return !!this.#parts.get(key)?.certain && !this.#held.has(key) && !this.#client._link.doubt
  }

  /**
   * Throw if there is no space for a handle's window.
   * @param {Group} handle
   * @param {string} key
   */
  _admit(handle, key) {
    const keys = [...this._uses].map((one) => one !== handle && one._wanted)
    if (new Set([...keys, key].filter(Boolean)).size <= WINDOWS_MAX) return
    throw new PresenceError({ code: "too_many", message: `a client may have ${WINDOWS_MAX} different windows on ${this.topic}` })
  }

  /** Subscribe to what the handles need together, if that has changed. */
  _follow() {
    this.#prune()
    const asked = JSON.stringify(this._options)
    if (asked !== this.#asked && !this._ended) this.#client._sub(this)
    this.#asked = asked
  }

  /**
   * @param {Group} handle
   * @param {Error} error
   */
  _release(handle, error) {
    if (this._uses.delete(handle)) this.#client._release(this, error)
  }

  /** Drop the windows that no handle shows or waits for. */
  #prune() {
    const needed = new Set([COUNTS, ...[...this._uses].flatMap(({ _wanted, _shown }) => [_wanted, _shown])])
    for (const key of this.#parts.keys()) if (!needed.has(key)) this.#parts.delete(key)
  }

  /** @param {any} frame A `group` or a `members`. */
  _take({ type, certain = false, start = 0, size, members = NO_MEMBERS, ...numbers }) {
    const key = type === "members" ? `${start},${size}` : COUNTS
    const { online = 0, away = 0, dnd = 0, unreachable = 0, offline = 0, unknown = 0 } = numbers
    const present = online + away + dnd
    const counts = { online, away, dnd, unreachable, offline, unknown, present, total: present + unreachable + offline + unknown }
    this.#parts.set(key, { ...(key ? { start, members } : counts), certain })
    this.#held.delete(key)
    for (const handle of this._uses) handle._update()
    this.#prune()
  }

  /** Empty the group, because this client may not watch it, for now or for good. */
  _clear() {
    this.#parts.clear()
    this._publish()
  }

  /** @param {Error} error */
  _close(error) {
    this._ended = error
    this._hold()
    for (const handle of this._uses) handle._fail(error)
  }

  // What the link calls.

  _hold() {
    this.#held = new Set(this.#parts.keys())
  }

  get _hasUntoldDoubt() {
    return [...this._uses].some((handle) => handle._hasUntoldDoubt)
  }

  _publish() {
    for (const handle of this._uses) handle._publish()
  }
}

/** What one call of `group` returns. */
export class Group extends Emitter {
  #group
  #ready = deferred()
  #isReady = false
  /** What the handlers got last. */
  #published = { text: "", certain: false }
  /** @type {Set<() => void>} Each removes a handler of refusals. */
  #stops = new Set()
  /** The keys of the window that was asked for last, and of the one that is shown until that comes. */
  _wanted = COUNTS
  _shown = COUNTS

  /**
   * @param {GroupState} group
   * @param {string} key
   */
  constructor(group, key) {
    super()
    this.#group = group
    quietly(this.#ready.promise)
    this.#published.text = this.#text
    group._admit(this, key)
    group._uses.add(this)
    this.#want(key)
  }

  onChange = this._on("change")

  /** @param {(error: PresenceError) => void} handler */
  onRefused = (handler) => {
    const stop = this.#group._on("refused")(handler)
    this.#stops.add(stop)
    return stop
  }

  get #isOpen() {
    return this.#group._uses.has(this)
  }

  get counts() {
    const counts = this.#group._part(COUNTS)
    return !counts?.certain || (this.#isOpen && this.#group._isCertain(COUNTS)) ? counts : { ...counts, certain: false }
  }

  get members() {
    return this.#group._part(this._shown)?.members ?? NO_MEMBERS
  }

  get start() {
    return this.#group._part(this._shown)?.start ?? 0
  }

  get certain() {
    // An empty list is not certain while the first window is on its way.
    const keys = [COUNTS, this._shown || this._wanted]
    return this.#isOpen && keys.every((key) => this.#group._isCertain(key))
  }

  get ready() {
    this.#group._isAwaited ||= !this.#isReady
    return quietly(this.#ready.promise.then(() => this))
  }

  /** @param {GroupWindow | null} [window] */
  move(window) {
    const key = windowKey(window)
    if (key === this._wanted || !this.#isOpen) return
    this.#group._admit(this, key)
    if (this.#isReady) quietly((this.#ready = deferred()).promise)
    this.#isReady = false
    this.#want(key)
  }

  close() {
    const error = new PresenceError({ code: "left", message: "left" })
    this._fail(error)
    for (const stop of this.#stops) stop()
    this.#group._release(this, error)
  }

  /** @param {string} key */
  #want(key) {
    const group = this.#group
    this._wanted = key
    if (group._part(key) || !key) this._shown = key
    group._follow()
    if (group._ended) this._fail(group._ended)
    // Another handle may have loaded it. The caller has yet to add its handler.
    else Promise.resolve().then(() => this.#isOpen && this._update())
  }

  /** @param {Error} error */
  _fail(error) {
    this.#ready.reject(error)
  }

  /** Show what has come. */
  _update() {
    const group = this.#group
    if (group._part(this._wanted)) this._shown = this._wanted
    const keys = [COUNTS, this._shown]
    // A new connection sends the parts one by one, and a quick reconnect must cause no event.
    if (keys.some((key) => group._part(key) && group._isHeld(key))) return
    if (!this.#isReady && this._shown === this._wanted && keys.every((key) => group._part(key))) {
      this.#isReady = true
      group._isAwaited = false
      this.#ready.resolve()
    }
    this._publish()
  }

  get #text() {
    return JSON.stringify([this.counts, this.start, this.members, this.certain])
  }

  get _hasUntoldDoubt() {
    return this.#published.certain && !this.certain
  }

  _publish() {
    const before = this.#published
    this.#published = { text: this.#text, certain: this.certain }
    if (this.#published.text !== before.text) this._fire("change", this)
  }
}

// A room's local state. It outlives connections: after a reconnect, only the net difference fires events.

import { Emitter } from "./emitter.js"
import { PresenceError } from "./errors.js"
import { Messages, Typing } from "./messages.js"
import { ByName } from "./names.js"
import { isSame } from "./values.js"

/** @typedef {import("../presence.js").Count} Count */
/** @typedef {import("../presence.js").Entry} Entry */
/** @typedef {import("./handle.js").RoomUse} RoomUse */
/** @typedef {import("../presence.js").View} View */

/**
 * @typedef {object} Diff
 * @property {Entry[]} [joins]
 * @property {Entry[]} [updates]
 * @property {{ ref: string, reason?: string }[]} [leaves]
 * @property {boolean} [resumed]
 * @property {string} [cursor]
 * @property {string} [check]
 * @property {string[]} [confirmed]
 */

/** @type {View} */
const COMPLETE = { quality: "complete" }
const ENTRY_EVENTS = ["onJoin", "onUpdate", "onLeave", "onSync"]

/** What all handles of one room share. */
export class Room extends Emitter {
  #client
  /** @type {Count | undefined} The size of the whole room, while the entries do not give it. */
  #counted
  /** @type {Count | undefined} The size before the room began to start. Those who are missing may be on their way back. */
  #floor
  /** @type {Count | undefined} The size of the entries, until they change. */
  #size
  /** @type {{ count?: Count, total?: Count }} What the handlers got last. */
  #publishedCounts = {}
  /** Whether the entries that have loaded are those of a range. */
  #isPart = false
  #wasSynced = false
  #isClosed = false
  #viewReceived = false
  /** @type {Entry[][] | undefined} */
  #parts
  /** @type {View} */
  #view = COMPLETE
  /** @type {import("./link.js").Doubt | undefined} Set while the entries wait for the gateway to send them again. */
  #held
  /** @type {Partial<View>} The view that the handlers got last. The first is always told, whatever it is. */
  #publishedView = {}
  /** The refs of the entries for which only an earlier gateway has vouched. */
  #unconfirmed = new Set()
  /** @type {Map<string, Entry>} */
  entries = new Map()
  /** @type {Set<RoomUse>} One for each open handle. */
  _uses = new Set()
  /** @type {import("./handle.js").Handle | undefined} The last handle of the entries. */
  _latest
  /** Whether the application has taken a `ready` that is still to tell it of a refusal. */
  _isAwaited = false
  /** @type {true | undefined} Whether the gateway is asked for counts: beside a range, or else in place of the entries. */
  _counts

  /**
   * @param {any} client
   * @param {string} topic
   */
  constructor(client, topic) {
    super()
    this.#client = client
    this.topic = topic
    this._messages = new Messages(client, topic)
    this.typing = new Typing(client, this._messages)
  }

  onJoin = this._on("join")
  onUpdate = this._on("update")
  onLeave = this._on("leave")
  onSync = this._on("sync")
  onView = this._on("view")
  onRefused = this._on("refused")
  /**
   * @param {string} event
   * @param {(message: unknown) => void} handler
   */
  onMessage = (event, handler) => this._messages.listenUntil(this._messages._on(event)(handler))

  get meta() {
    return this.#client._meta(this.topic)
  }

  /** @returns {View} */
  get view() {
    const view = this.#vouchedView
    if (!this.#unconfirmed.size) return view
    // The room stays as it was until the snapshot or the checksum that follows a complete view.
    const { quality } = view.quality === "complete" ? /** @type {View} */ (this.#publishedView) : view
    return { ...view, quality, unreachable: [...new Set([...this.#unconfirmed, ...(view.unreachable ?? [])])].sort() }
  }

  /** @returns {View} */
  get #vouchedView() {
    const { doubt } = this.#client._link
    const isLoaded = this.#wasSynced || this.#counted
    // A gateway that has not sent the entries yet can still say that they are in doubt.
    const isDoubted = this.#viewReceived && this.#view.quality !== "complete"
    if (!doubt && (isDoubted || (isLoaded && !this.#held))) return this.#view
    if (!isLoaded && !isDoubted) return { quality: "starting" }
    return { quality: "partial", ...(this.#held ?? doubt), unreachable: this.#view.unreachable }
  }

  /** The options of its `sub`. */
  get _options() {
    return { keys: this.keys, cursor: this.cursor, counts: this._counts }
  }

  get _countsOnly() {
    return this._counts && !this.keys
  }

  /** The size of what is observed, which may be a range. */
  get count() {
    return this.keys ? this.#sizeOfEntries : this.total
  }

  /** The size of the whole room. */
  get total() {
    const [count, floor] = [this.#counted, this.#floor]
    if (!count) return this.#isPart ? undefined : this.#sizeOfEntries
    return floor ? { users: Math.max(count.users, floor.users), devices: Math.max(count.devices, floor.devices) } : count
  }

  get #sizeOfEntries() {
    if (!this.#wasSynced) return undefined
    return (this.#size ??= { users: new Set([...this.entries.values()].map(({ key }) => key)).size, devices: this.entries.size })
  }

  who() {
    const users = new ByName()
    const entries = [...this.entries.values()].sort((a, b) => a.since - b.since || (a.ref < b.ref ? -1 : 1))
    for (const entry of entries) users.set(entry.key, [...(users.get(entry.key) ?? []), entry])
    return users
  }

  set(meta = {}) {
    return this.#client._request({ type: "set", topic: this.topic, meta, since: this.#client._now })
  }

  /** @param {object} meta */
  patch(meta) {
    return this.#client._request({ type: "patch", topic: this.topic, meta })
  }

  unset() {
    return this.#client._request({ type: "unset", topic: this.topic })
  }

  /**
   * @param {string} event
   * @param {unknown} payload
   * @param {import("../presence.js").SendOptions} [options]
   */
  send(event, payload, options) {
    return this._messages.send(event, payload, options)
  }

  /**
   * End the use of one handle, whose `ready` is to fail.
   * @param {RoomUse} use
   * @param {(error: Error) => void} fail
   */
  _release(use, fail) {
    const error = new PresenceError({ code: "left", message: "left" })
    fail(error)
    this._uses.delete(use)
    this.#client._release(this, error)
  }

  /** Subscribe to what the handles need together, if that has changed. */
  _follow() {
    if (this.#isClosed) return
    const uses = [...this._uses]
    // A count never loads the entries, but one that has handlers for them keeps them.
    const keeps = (/** @type {RoomUse} */ { stops }) => this.#wasSynced && [...stops.values()].some((one) => ENTRY_EVENTS.includes(one))
    const isListed = uses.some((use) => use.lists || keeps(use))
    // The hooks' handle, which alone does both, cannot show a range.
    const keys = uses.some((use) => use.lists && use.counts) ? undefined : uses.find((use) => use.range)?.range
    const counts = !isListed || (keys && uses.some((use) => use.counts)) || undefined
    if (this.ready && counts === this._counts && isSame(keys, this.keys)) return
    if (counts || this._counts) this.#counted = this.total
    this._counts = counts
    if (!isListed) {
      this.entries.clear()
      this.#unconfirmed.clear()
      this.#view = { ...this.#view, unreachable: undefined }
      this.#wasSynced = false
    }
    this.#resubscribe(keys)
  }

  /**
   * Subscribe to a range of users from scratch, without the cursor of the previous range.
   * @param {import("../presence.js").KeyRange} [keys]
   */
  #resubscribe(keys) {
    const before = this._resolve
    this.ready = new Promise((resolve, reject) => {
      this._resolve = resolve
      this._reject = reject
    })
    this.ready.catch(() => {})
    // The previous `ready` promise, if still pending, follows the new one.
    before?.(this.ready)
    this._unsync()
    this.#doubtEntries()
    this.cursor = undefined
    this.keys = keys
    this.#client._sub(this)
  }

  /**
   * End the room's messages and its certainty, because this client no longer observes it.
   * @param {Error} error
   */
  _close(error) {
    this.#isClosed = true
    this._reject?.(error)
    this._messages.close()
    this._unsync()
    this.#held ??= this.#client._link.contact
    this.typing._clear()
  }

  /** Empty the room, because this client may not watch it, for now or for good. It must not look complete. */
  _clear() {
    this._unsync()
    this.cursor = this.#counted = this.#floor = this.#held = undefined
    this.#wasSynced = false
    this.#publishedCounts = {}
    this.#change([...this.entries.values()], [])
    this._publishView()
  }

  /** Note that the gateway does not keep the entries up to date, until it sends them again. */
  #doubtEntries() {
    if (this.#wasSynced || this.#counted) this.#held ??= this.#client._link.beginDoubt()
  }

  _unsync() {
    this.synced = this.#viewReceived = false
  }

  /**
   * Collect a part of a snapshot. Return true if an earlier part is missing.
   * @param {{ state: Entry[], part?: number, last?: boolean, cursor?: string }} frame
   */
  _snap({ state, part = 0, last = true, cursor }) {
    if (!part) this.#parts = []
    if (part !== this.#parts?.length) return true
    this.#parts.push(state)
    if (!last) return
    const whole = new Map(this.#parts.flat().map((entry) => [entry.ref, entry]))
    const gone = [...this.entries.values()].filter((entry) => !whole.has(entry.ref))
    this.cursor = cursor
    this.#change(gone, whole.values(), true)
  }

  /**
   * Apply a diff. Request a snapshot if the checksum does not match.
   * @param {Diff} frame
   */
  _diff({ joins = [], updates = [], leaves = [], resumed, cursor, check, confirmed }) {
    // Until the room is synced, an ordinary diff has no base.
    if (!this.synced && !resumed) return
    this.cursor = cursor ?? this.cursor
    const changesView = confirmed || this.#unconfirmed.size
    if (confirmed) this.#confirmOnly(confirmed)
    // In a silence, `confirmed` follows.
    if (resumed && cursor && !(this.#viewReceived && this.#view.silent?.length)) this.#unconfirmed.clear()
    this.#change(leaves, [...joins, ...updates], resumed)
    if (check) {
      const sum = [...this.entries.keys()].reduce((all, ref) => all ^ BigInt(`0x${ref}`), 0n)
      if (sum.toString(16) !== check) this.#resubscribe(this.keys)
      else this.#unconfirmed.clear()
    }
    if (changesView) this._publishView()
  }

  /** @param {string[]} refs */
  #confirmOnly(refs) {
    this.#unconfirmed = new Set(this.entries.keys())
    for (const ref of refs) this.#unconfirmed.delete(ref)
  }

  /**
   * Apply a count of the whole room. A slow reader gets counts in place of its entries.
   * @param {Count} frame
   * @param {boolean} isSlow
   */
  _count({ users, devices }, isSlow) {
    if (this._counts || !this.keys) this.#counted = { users, devices }
    if (this._countsOnly) this.#noteSynced()
    else if (isSlow || !this._counts) {
      this.#doubtEntries()
      this._publishView()
    }
    this.#publishCount()
  }

  #publishCount() {
    for (const kind of /** @type {const} */ (["count", "total"])) {
      // Counting visits every entry, so do it only for a handler.
      const before = this.#publishedCounts[kind]
      const count = (this.#publishedCounts[kind] = this._handles(kind) ? this[kind] : undefined)
      if (count && !isSame(before, count)) this._fire(kind, count)
    }
  }

  /** @param {import("../presence.js").MessageEvent<any> & { type: string, topic: string }} frame */
  _message({ type, topic, event, payload, user, ...sender }) {
    const isTyping = event === "typing" && typeof payload?.typing === "boolean"
    // While the link is in doubt, the frame may have waited for longer than anybody types.
    if (isTyping && user && user !== this.#client.user) this.typing._note(user, payload.typing && !this.#client._link.doubt)
    this._messages._fire(event, { event, payload, user, ...sender })
  }

  /** @param {View} view */
  _view(view) {
    this.#viewReceived = true
    this.#view = view
    const floor = this.#floor
    this.#floor = view.quality === "starting" && this._counts ? this.total : undefined
    if (view.quality === "starting" && !this.synced) this.#confirmOnly([])
    if (this.synced || view.quality !== "complete") this._publishView()
    if (floor && this.synced) this.#publishCount()
  }

  // What the link calls.

  _hold() {
    this.#held ??= this.#client._link.doubt
  }

  get _hasUntoldDoubt() {
    return this.#publishedView.quality === "complete" && this.view.quality !== "complete"
  }

  _publish() {
    if (this.#client._link.doubt) this.typing._clear()
    this._publishView()
  }

  _publishView() {
    const before = this.#publishedView
    this.#publishedView = this.view
    if (!isSame(before, this.view)) this._fire("view", this.view)
  }

  /**
   * Apply a whole frame before firing its events, so that handlers see the final state.
   * @param {{ ref: string, reason?: string }[]} leaves
   * @param {Iterable<Entry>} entries
   * @param {boolean} [isWhole]
   */
  #change(leaves, entries, isWhole) {
    /** @type {[string, any][]} */
    const events = []
    this.#size = undefined
    for (const { ref, reason = "" } of leaves) {
      const entry = this.entries.get(ref)
      this.#unconfirmed.delete(ref)
      if (entry && this.entries.delete(ref)) events.push(["leave", { user: entry.key, entry, reason }])
    }
    for (const entry of entries) {
      const previous = this.entries.get(entry.ref)
      this.entries.set(entry.ref, entry)
      this.#unconfirmed.delete(entry.ref)
      if (!previous) events.push(["join", { user: entry.key, entry }])
      else if (!isSame(previous, entry)) {
        events.push(["update", { user: entry.key, entry, previous }])
      }
    }
    if (events.length || (isWhole && !this.#wasSynced)) events.push(["sync", this])
    if (isWhole) {
      this.#wasSynced = true
      this.#isPart = !!this.keys
      if (!(this._counts && this.keys)) this.#counted = undefined
      this.#noteSynced()
    }
    for (const [kind, { user }] of events) {
      const isTypist = kind === "leave" && this.typing.users.includes(user)
      if (isTypist && !this.who().has(user)) this.typing._note(user, false)
    }
    for (const event of events) this._fire(...event)
    if (events.length || isWhole) this.#publishCount()
  }

  #noteSynced() {
    this.synced = true
    this.#held = undefined
    this._isAwaited = false
    this._resolve?.(this)
    // A gateway with a partial view would have sent that view first.
    if (this.#viewReceived) this._publishView()
    else this._view(COMPLETE)
  }
}

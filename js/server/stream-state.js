// Keeps the rooms and statuses that successive streams have shown, and derives the net changes. It does no I/O.
//
// What no gateway confirms is *stale*, and gets a mark. The reader sees that only if the interruption
// lasts, so a stream that resumes at once causes no event for what has not changed.

import { ConnectionLost } from "./errors.js"
import { statusOf, withoutNulls } from "./results.js"

/** @import { Change, Entry, Status, View } from "../server.js" */

/** @typedef {{ ref: string, reason: Extract<Change, { type: "leave" }>["reason"] }} Leave */

/** @type {View} */
const COMPLETE = { quality: "complete", silent: [], unreachable: [] }

export class StreamState {
  #rooms
  /** @type {Map<string, Status>} The latest statuses. */
  #statuses = new Map()
  /** @type {Map<string, Status>} Those that the reader was last given. */
  #shown = new Map()
  /** Where the next stream resumes; empty for a snapshot. */
  cursor = ""
  /** When a gateway was last heard. */
  heard = 0

  /** @param {string[]} topics */
  constructor(topics) {
    this.#rooms = new Map(topics.map((topic) => [topic, new RoomState(topic)]))
  }

  /**
   * Yield the changes in a server-sent event. Events of other kinds, such as those of a later release, are skipped.
   * @param {string} kind
   * @param {string} data
   * @returns {Generator<Change>}
   */
  *take(kind, data) {
    if (!["snap", "diff", "count", "view", "status", "lag", "err", "close"].includes(kind)) return
    const frame = JSON.parse(data)
    const room = this.#rooms.get(frame.topic ?? frame.scope)
    if (kind === "close") throw new ConnectionLost(frame.reason)
    if (kind === "err") yield { type: "refused", topic: frame.target ?? "", code: frame.code, message: frame.message, action: frame.action ?? "" }
    else if (kind === "lag") yield { type: "lagging", step: frame.step, behindMs: frame.behind_ms }
    else if (kind === "status") yield* this.#publish(statusOf(frame))
    else if (!room) return
    else if (kind === "snap") yield* room.takeSnap(frame)
    else if (kind === "view") yield* room.takeView(frame)
    else if (kind === "count") yield* room.takeCount(frame)
    else {
      yield* room.takeDiff(frame)
      if (room.fails(frame.check)) {
        this.cursor = ""
        throw new ConnectionLost(`${frame.topic} needs a snapshot`)
      }
    }
  }

  /**
   * Mark everything as stale, and prepare for another stream.
   * @param {string} gateway The one that was lost.
   */
  noteInterrupted(gateway) {
    for (const room of this.#rooms.values()) room.noteInterrupted(gateway, this.heard)
    for (const [user, status] of this.#statuses) this.#statuses.set(user, { as_of: this.heard, ...status, certain: false })
  }

  /** Yield the marks that the reader has not seen. */
  *staleEvents() {
    for (const room of this.#rooms.values()) yield* room.publishView()
    for (const status of this.#statuses.values()) yield* this.#publish(status)
  }

  /**
   * @param {Status} status
   * @returns {Generator<Change>}
   */
  *#publish(status) {
    const { user, certain } = status
    const previous = this.#shown.get(user)
    this.#statuses.set(user, status)
    this.#shown.set(user, status)
    if (!previous) yield { type: "status", user, status, certain }
    else if (!isSame(visibleStatus(previous), visibleStatus(status))) yield { type: "status", user, status, previous, certain }
  }
}

class RoomState {
  #topic
  /** @type {Map<string, Entry>} By ref. */
  #entries = new Map()
  /** @type {Entry[]} The parts of a snapshot so far. */
  #arriving = []
  /** Whether this stream has confirmed the entries. Until then an ordinary diff has no base. */
  #isSynced = false
  /** Whether counts have taken the place of changes, so that the entries go out of date. */
  #isCounted = false
  /** The view that this stream has sent. It sends one before an incomplete snapshot. */
  #view = COMPLETE
  /** @type {View | undefined} Overrides it from the loss of a gateway until the next has sent the room. */
  #stale
  #shown = COMPLETE

  /** @param {string} topic */
  constructor(topic) {
    this.#topic = topic
  }

  /** @param {{ state: Entry[], part?: number, last?: boolean }} snap */
  *takeSnap({ state, part = 0, last = true }) {
    this.#arriving = part ? this.#arriving.concat(state) : state
    if (!last) return
    const entries = this.#arriving.splice(0)
    const refs = new Set(entries.map(({ ref }) => ref))
    // Snapshots carry no reasons.
    yield* this.#change([...this.#entries.keys()].flatMap((ref) => (refs.has(ref) ? [] : { ref, reason: "" })), entries)
    yield* this.#noteSynced()
  }

  /** @param {{ joins?: Entry[], updates?: Entry[], leaves?: Leave[], resumed?: boolean }} diff */
  *takeDiff({ joins = [], updates = [], leaves = [], resumed }) {
    if (this.#isSynced || resumed) yield* this.#change(leaves, [...joins, ...updates])
    if (resumed) yield* this.#noteSynced()
  }

  /**
   * A slow reader gets counts in place of entries.
   * @param {{ users: number, devices: number }} count
   * @returns {Generator<Change>}
   */
  *takeCount({ users, devices }) {
    this.#isSynced = false
    this.#isCounted = true
    this.#stale = undefined
    yield { type: "count", topic: this.#topic, users, devices }
    yield* this.publishView()
  }

  /** @param {View} view */
  *takeView({ quality, silent = [], as_of, unreachable = [] }) {
    this.#view = withoutNulls({ quality, silent, as_of, unreachable })
    yield* this.publishView()
  }

  /**
   * Return whether the entries differ from those that the gateway has.
   * @param {string | undefined} check The XOR of their refs.
   */
  fails(check) {
    if (!check || !this.#isSynced) return false
    return [...this.#entries.keys()].reduce((all, ref) => all ^ BigInt(`0x${ref}`), 0n).toString(16) !== check
  }

  /**
   * @param {string} gateway
   * @param {number} heard
   */
  noteInterrupted(gateway, heard) {
    this.#stale ??= { quality: "partial", silent: [gateway], as_of: heard, unreachable: this.#view.unreachable }
    this.#view = COMPLETE
    this.#isSynced = false
  }

  /** @returns {Generator<Change>} */
  *publishView() {
    /** @type {View} */
    const view = this.#stale ?? (this.#isCounted ? { ...this.#view, quality: "partial" } : this.#view)
    const before = this.#shown
    this.#shown = view
    if (!isSame(visibleView(before), visibleView(view))) yield { type: "view", topic: this.#topic, ...view }
  }

  /** @returns {Generator<Change>} */
  *#noteSynced() {
    this.#isSynced = true
    this.#isCounted = false
    this.#stale = undefined
    yield { type: "snapshot", topic: this.#topic }
    yield* this.publishView()
  }

  /**
   * @param {Leave[]} leaves
   * @param {Entry[]} entries
   * @returns {Generator<Change>}
   */
  *#change(leaves, entries) {
    const topic = this.#topic
    for (const { ref, reason } of leaves) {
      const entry = this.#entries.get(ref)
      this.#entries.delete(ref)
      if (entry) yield { type: "leave", topic, user: entry.key, entry, reason }
    }
    for (const entry of entries) {
      const previous = this.#entries.get(entry.ref)
      this.#entries.set(entry.ref, entry)
      if (!previous) yield { type: "join", topic, user: entry.key, entry }
      else if (!isSame(previous, entry)) yield { type: "update", topic, user: entry.key, entry, previous }
    }
  }
}

/**
 * Leave out the time in `as_of`, which advances by itself, and `reason`, which only some gateways know.
 * @param {Status} status
 */
const visibleStatus = ({ as_of, reason, certain, ...rest }) => [as_of === undefined, rest]

/** @param {View} view */
const visibleView = ({ quality, silent, unreachable }) => [quality, silent, unreachable]

/**
 * All gateways send fields in the same order, and a meta's in the order of its author.
 * @type {(one: object, other: object) => boolean}
 */
const isSame = (one, other) => JSON.stringify(one) === JSON.stringify(other)

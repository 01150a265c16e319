// The `Room` that one call of `join`, `observe` or `count` returns.
//
// A connection has one subscription per room, but two components may use it without knowing of
// each other. So each gets a handle with its own handlers, and the subscription is what they need together.

import { deferred, quietly } from "./errors.js"

/**
 * What a room must know of a handle.
 * @typedef {object} RoomUse
 * @property {boolean} counts Whether it needs the size of the whole room.
 * @property {boolean} lists Whether it needs the entries.
 * @property {import("../presence.js").KeyRange} [range] Only one handle of a room has one.
 * @property {boolean} [joins] Whether it keeps the device in the room.
 * @property {Map<() => void, string>} stops The function that removes each handler, and its event.
 */

const SHARED_FIELDS = ["topic", "entries", "view", "keys", "synced", "meta"]
const SHARED_CALLS = ["who", "send", "patch", "unset"]
const SHARED_EVENTS = ["onJoin", "onUpdate", "onLeave", "onView", "onRefused", "onMessage"]

export class Handle {
  #room
  #left = deferred()
  /** @type {Promise<unknown>[]} The room's `ready`, and the one that follows it for this handle. */
  #ready = []
  #typing

  /**
   * @param {any} room The state that all handles of a room share.
   * @param {boolean} counts
   */
  constructor(room, counts) {
    this.#room = room
    /** @type {RoomUse} */
    this._use = { counts, lists: !counts, stops: new Map() }
    room._uses.add(this._use)
    /** @type {(name: string, value: (...given: any[]) => unknown) => unknown} */
    const define = (name, value) => Object.defineProperty(this, name, { value, writable: true, configurable: true })
    for (const name of SHARED_FIELDS) Object.defineProperty(this, name, { get: () => room[name] })
    for (const name of SHARED_CALLS) define(name, (...given) => room[name](...given))
    for (const name of SHARED_EVENTS) define(name, (...given) => this.#keep(room[name](...given), name))
    define("onSync", (handler) => this.#keep(room.onSync(() => handler(this)), "onSync"))
    define("onCount", (handler) => this.#keep(room._on(counts ? "total" : "count")(handler)))
    define("set", (meta) => {
      this._join()
      return room.set(meta)
    })
    this.#typing = {
      get users() {
        return room.typing.users
      },
      keystroke: room.typing.keystroke,
      stop: room.typing.stop,
      /** @param {unknown} handler */
      onChange: (handler) => this.#keep(room.typing.onChange(handler)),
    }
  }

  get _shared() {
    return this.#room
  }

  get typing() {
    return this.#typing
  }

  get count() {
    return this._use.counts ? this.#room.total : this.#room.count
  }

  get ready() {
    const { ready, synced } = this.#room
    this.#room._isAwaited = !synced
    if (ready !== this.#ready[0]) {
      this.#ready = [ready, quietly(Promise.race([ready, this.#left.promise]).then(() => this))]
    }
    return this.#ready[1]
  }

  leave() {
    // Nothing shows that a handle without handlers is still in use.
    for (const use of this.#room._uses) if (!use.stops.size) this.#room._uses.delete(use)
    return this.#end(() => this.#room.meta && this.#room.unset())
  }

  close() {
    return this.#end(() => this._unjoin())
  }

  _join() {
    // The earlier joins have ended, or were refused.
    if (!this.#room.meta) for (const use of this.#room._uses) use.joins = false
    this._use.joins = true
    this.#room._uses.add(this._use)
  }

  /** Take the device out if only this handle has kept it in the room. Return the request, if any. */
  _unjoin() {
    const [room, { joins }] = [this.#room, this._use]
    this._use.joins = false
    if (joins && room.meta && ![...room._uses].some((use) => use.joins)) return room.unset()
  }

  /** @param {() => unknown} exit Takes the device out. */
  async #end(exit) {
    const room = this.#room
    if (room._latest === this) room._latest = undefined
    room._release(this._use, this.#left.abandon)
    const left = exit()
    for (const stop of this._use.stops.keys()) stop()
    await left
  }

  /** @param {() => void} remove Removes a handler. */
  #keep(remove, event = "") {
    const stop = () => {
      remove()
      this._use.stops.delete(stop)
    }
    this._use.stops.set(stop, event)
    this.#room._uses.add(this._use)
    return stop
  }
}

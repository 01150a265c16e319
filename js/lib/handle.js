// The `Room` that one call of `join`, `observe` or `count` returns.
//
// A connection has one subscription per room, but two components may use it without knowing of
// each other. So each gets a handle with its own handlers, and its `leave` ends only those.

import { deferred, quietly } from "./errors.js"

const SHARED_FIELDS = ["topic", "entries", "view", "keys", "synced", "meta", "count"]
const SHARED_CALLS = ["who", "send", "set", "patch", "unset"]
const SHARED_EVENTS = ["onJoin", "onUpdate", "onLeave", "onView", "onCount", "onRefused", "onMessage"]

export class Handle {
  #room
  /** @type {Set<() => void>} Each removes a handler. */
  #stops = new Set()
  #left = deferred()
  /** @type {Promise<unknown>[]} The room's `ready`, and the one that follows it for this handle. */
  #ready = []
  #typing

  /** @param {any} room The state that all handles of a room share. */
  constructor(room) {
    this.#room = room
    /** @type {(name: string, value: (...given: any[]) => unknown) => unknown} */
    const define = (name, value) => Object.defineProperty(this, name, { value, writable: true, configurable: true })
    for (const name of SHARED_FIELDS) Object.defineProperty(this, name, { get: () => room[name] })
    for (const name of SHARED_CALLS) define(name, (...given) => room[name](...given))
    for (const name of SHARED_EVENTS) define(name, (...given) => this.#keep(room[name](...given)))
    define("onSync", (handler) => this.#keep(room.onSync(() => handler(this))))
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

  get ready() {
    const { ready, synced } = this.#room
    this.#room._isAwaited = !synced
    if (ready !== this.#ready[0]) {
      this.#ready = [ready, quietly(Promise.race([ready, this.#left.promise]).then(() => this))]
    }
    return this.#ready[1]
  }

  async leave() {
    const room = this.#room
    room._listening.delete(this)
    if (room._latest === this) room._latest = undefined
    const left = room._leave(this.#left.abandon)
    for (const stop of this.#stops) stop()
    await left
  }

  /** @param {() => void} remove Removes a handler. */
  #keep(remove) {
    const stop = () => {
      remove()
      this.#stops.delete(stop)
      if (!this.#stops.size) this.#room._listening.delete(this)
    }
    this.#stops.add(stop)
    this.#room._listening.add(this)
    return stop
  }
}

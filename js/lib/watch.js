// A set of watched users, and their statuses with the marks of the connection.

import { Emitter } from "./emitter.js"
import { isInvalid } from "./errors.js"
import { ByName, Names, userNames, userOf, userTopic } from "./names.js"
import { inParts } from "./requests.js"
import { isSame } from "./values.js"

/** @typedef {import("./errors.js").Refusal} Refusal */
/** @typedef {Omit<import("../presence.js").Status, "certain">} Received */

/**
 * Like `isSame`, but a mark (`as_of`) that comes or goes is a change too.
 * @param {Received | undefined} one
 * @param {Received} other
 */
const isSameStatus = (one, other) => isSame(one, other) && !one?.as_of === !other.as_of

export class Watch extends Emitter {
  #client
  /** @type {Map<string, Received>} The statuses without the marks of the current connection, which `statuses` includes. */
  #received = new Map()
  /** The statuses that the handlers got last. */
  #published = new Map()
  users = new Names()
  statuses = new ByName()

  /** @param {any} client */
  constructor(client) {
    super()
    this.#client = client
  }

  onStatus = this._on("status")

  /**
   * @param {string | string[]} users
   * @param {import("../presence.js").PermitOption} [options]
   */
  add(users, options) {
    const names = [...new Set(userNames(users))]
    const fresh = names.filter((user) => !this.users.has(user))
    for (const user of fresh) this.users.add(user)
    this.#client._permits.use(names.map(userTopic), options ?? {}, this)
    if (options?.retry) return this.#keep(fresh)
    const asked = inParts(fresh).map((part) =>
      this.#client._request({ type: "sub", users: part }).catch((/** @type {Refusal} */ error) => {
        this.#sortOut(part, error)
        throw error
      }),
    )
    return Promise.all(asked)
  }

  /**
   * One user fails a whole `sub`, so ask again for the others. Without their permit, all fail.
   * @param {string[]} users
   * @param {Refusal} refusal
   */
  #sortOut(users, { code, target }) {
    const named = userOf(target)
    if (named && !this.#client._permits.errorOf(target)) {
      this._refuse(named, { code })
      this.#client._subUsers(users.filter((user) => user !== named))
    } else if (isInvalid({ code }) && users.length > 1) this.#client._subUsers(users, Math.ceil(users.length / 2))
    else for (const user of users) this.users.delete(user)
  }

  /**
   * Make users standing state at once. Those that another watch has loaded need no request.
   * @param {string[]} users
   */
  async #keep(users) {
    for (const other of this.#client._watches) {
      for (const user of users.filter((one) => other.#received.has(one))) {
        this.#received.set(user, other.#received.get(user))
        // A mark that the other has not published yet must not show here first.
        this.#published.set(user, other.#published.get(user))
      }
    }
    const loaded = users.flatMap((user) => this.#received.get(user) ?? [])
    this.#client._subUsers(users.filter((user) => !this.#received.has(user)))
    this._mark(loaded)
    await Promise.resolve() // The caller has yet to add its handler.
    for (const { user } of loaded) {
      const status = this.#published.get(user)
      if (status) this._fire("status", { user, status, certain: status.certain })
    }
  }

  /** @param {string | string[]} users */
  remove(users) {
    const names = userNames(users)
    const watched = names.filter((user) => this.users.has(user))
    for (const user of watched) this.#delete(user)
    this.#client._unsub(watched)
  }

  close() {
    this.#client._watches.delete(this)
    this.#client._unsub([...this.users])
    // No gateway vouches for these any more.
    this._mark([...this.statuses.values()].map((status) => ({ as_of: this.#client._link.contact?.as_of, ...status })))
  }

  /**
   * Stop showing a user that the gateway has refused.
   * @param {string} user
   * @param {Refusal} refusal
   */
  _refuse(user, { code, retrying }) {
    this._status({ user, status: "unknown", reason: `${code}` })
    if (!retrying) this.#delete(user)
  }

  /** @param {string} user */
  #delete(user) {
    for (const all of [this.users, this.statuses, this.#received, this.#published]) all.delete(user)
  }

  /** @param {Received & { type?: string }} frame */
  _status({ type, ...status }) {
    if (!this.users.has(status.user)) return
    this.#received.set(status.user, status)
    this._mark([status])
    this._publish([status])
  }

  /**
   * Apply the marks of the current connection. Fires no event.
   * @param {Iterable<Received>} received
   */
  _mark(received = this.#received.values()) {
    for (const status of received) {
      const as_of = status.as_of ?? this.#client._markOf(status)
      const certain = !as_of && !["unreachable", "unknown"].includes(status.status)
      this.statuses.set(status.user, { ...status, ...(as_of && { as_of }), certain })
    }
  }

  /** Keep the marks of a connection that is replaced, until each status is sent again. */
  _hold() {
    this.#received = new Map(this.statuses)
  }

  get _hasUntoldDoubt() {
    return [...this.statuses].some(([user, { certain }]) => !certain && this.#published.get(user)?.certain)
  }

  /** @param {Iterable<Received>} received */
  _publish(received = this.#received.values()) {
    for (const { user } of received) {
      const status = this.statuses.get(user)
      if (!status) continue // A handler has removed the user.
      const previous = this.#published.get(user)
      this.#published.set(user, status)
      if (isSameStatus(previous, status)) continue
      this._fire("status", { user, status, previous, certain: status.certain })
    }
  }

  /** Skip the statuses of earlier connections. Otherwise a quick reconnect would cause events. */
  _doubt() {
    this._publish([...this.#received.values()].filter(({ as_of }) => !as_of))
  }
}

// Turns the answers of gateways into what the calls return. Fields keep their names, and null becomes absent.

/** @import * as Api from "../server.js" */

/** @typedef {Omit<Api.RoomState, "who"> & { next?: string | null }} RoomPage */

const BEST_FIRST = ["complete", "partial", "starting"]

/**
 * @template {object} T
 * @param {T} fields
 */
export const withoutNulls = (fields) => /** @type {T} */ (Object.fromEntries(Object.entries(fields).filter(([, value]) => value !== null && value !== undefined)))

/**
 * @param {Api.Status & { type?: string }} frame
 * @returns {Api.Status}
 */
export const statusOf = ({ type: _, ...fields }) => withoutNulls(fields)

/**
 * Return the users that are not active. The result stays a plain list when it is compared or serialised.
 * @param {[user: string, state: Api.Attention["state"]][]} states
 */
export const absentOf = (states) => {
  /** @param {string[]} wanted */
  const usersIn = (...wanted) => states.filter(([, state]) => wanted.includes(state)).map(([user]) => user)
  const parts = { away: { value: usersIn("idle", "offline") }, unknown: { value: usersIn("unknown") } }
  return /** @type {Api.Absent} */ (Object.defineProperties(usersIn("idle", "offline", "unknown"), parts))
}

/**
 * Return a room from its pages.
 * @template M
 * @param {RoomPage[]} pages
 * @returns {Api.RoomState<M>}
 */
export const roomOf = (pages) => {
  const entries = /** @type {Api.Entry<M>[]} */ (pages.flatMap((page) => page.entries))
  const times = pages.flatMap((page) => page.as_of ?? [])
  const worst = pages.reduce((a, b) => (BEST_FIRST.indexOf(b.quality) > BEST_FIRST.indexOf(a.quality) ? b : a))
  const room = {
    entries,
    quality: worst.quality,
    silent: [...new Set(pages.flatMap((page) => page.silent))].sort(),
    ...(times.length ? { as_of: Math.min(...times) } : {}),
    unreachable: pages.flatMap((page) => page.unreachable),
    who: () => byUser(entries),
  }
  // A room stays plain data, which a server component can pass to a page.
  return Object.defineProperty(room, "who", { enumerable: false })
}

/**
 * @template M
 * @param {Api.Entry<M>[]} entries
 */
const byUser = (entries) => {
  /** @type {(a: string, b: string) => number} */
  const compare = (a, b) => Number(a > b) - Number(a < b)
  /** @type {Map<string, Api.Entry<M>[]>} */
  const users = new Map()
  for (const entry of entries.toSorted((a, b) => compare(a.key, b.key) || a.since - b.since || compare(a.ref, b.ref))) {
    users.set(entry.key, [...(users.get(entry.key) ?? []), entry])
  }
  return users
}

/** @template T */
export class Listing {
  #pages
  complete = false

  /** @param {() => AsyncIterable<{ items: T[], complete: boolean }>} pages */
  constructor(pages) {
    this.#pages = pages
  }

  async *[Symbol.asyncIterator]() {
    let complete = true
    this.complete = false
    for await (const page of this.#pages()) {
      complete &&= page.complete
      yield* page.items
    }
    this.complete = complete
  }

  async all() {
    const items = []
    for await (const item of this) items.push(item)
    return { items, complete: this.complete }
  }
}

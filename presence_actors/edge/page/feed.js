// Reads the gateways' public HTTP API, again and again, at a pace that costs them little.

import { RETRY_MS, Refused, ageOf, contact, inEachSpell, pause, request } from "./contact.js"

const TIMEOUT_MS = 8_000
/** What each full slice of a list adds to the pause before the next reading. See bench_console.py. */
const PAUSE_MS_PER_SLICE = 1_200
/** The cost of a list, where the token may not know it. */
const SLICES_ASSUMED = 20

/** The feeds of the present view. */
const feeds = new Set()

/** Return when the oldest data on the page was read, by this browser's clock. */
export const oldestReading = () => Math.min(contact.heardAt, ...[...feeds].map((feed) => (feed.data ? feed.readAt : Infinity)))

/** Return a path with a query. The commas between the names of a list stay plain. */
export function pathOf(route, query = {}) {
  const encoded = (value) => [value].flat().map(encodeURIComponent).join(",")
  const pairs = Object.entries(query).filter(([, value]) => value)
  return `v1/${route}${pairs.length ? "?" : ""}${pairs.map(([name, value]) => `${name}=${encoded(value)}`).join("&")}`
}

/** The current answer to one question, until `signal` ends. A hidden tab asks nothing. */
export class Feed {
  /** The answer before `data`. */
  previous = null
  error = null
  readAt = 0
  #answer = null
  #validMs = 0
  #wake = new AbortController()

  /** `path` may be a function, which returns nothing while there is nothing to ask. */
  constructor(path, { signal, everyMs = 2_000, isList = false, then = () => {} }) {
    feeds.add(this)
    signal.addEventListener("abort", () => feeds.delete(this))
    inEachSpell(signal, (spell) => this.#run(typeof path === "function" ? path : () => path, { spell, everyMs, isList, then }))
  }

  /** The latest answer. Null if contact was lost since, or if the next answer is overdue. */
  get data() {
    return ageOf(this.readAt) <= this.#validMs ? this.#answer : null
  }

  /** Ask again without waiting for the next turn. */
  refresh() {
    this.#wake.abort()
  }

  async #run(pathNow, options) {
    const { spell } = options
    spell.addEventListener("abort", () => (this.#answer = this.error = null))
    for (let isFirst = true; !spell.aborted; isFirst = false) {
      this.#wake = new AbortController()
      const path = (isFirst || !document.hidden) && pathNow()
      if (!path) this.#answer = null
      const pauseMs = path ? await this.#read(path, options) : RETRY_MS
      if (pauseMs === null) return
      await pause(pauseMs, AbortSignal.any([spell, this.#wake.signal]))
    }
  }

  /** Ask once, and return how long to wait afterwards, or null if asking again is useless. */
  async #read(path, { spell, everyMs, isList, then }) {
    try {
      const response = await request(path, AbortSignal.any([spell, AbortSignal.timeout(TIMEOUT_MS)]))
      const answer = await response.json()
      spell.throwIfAborted()
      const slices = isList ? Number(response.headers.get("Presence-Cost") ?? SLICES_ASSUMED) : 0
      const pauseMs = everyMs + slices * PAUSE_MS_PER_SLICE
      Object.assign(this, { previous: this.data, error: null, readAt: Date.now() })
      this.#answer = answer
      this.#validMs = pauseMs + TIMEOUT_MS
      then(answer)
      return pauseMs
    } catch (error) {
      if (spell.aborted) return null
      this.error = error
      if (!(error instanceof Refused && error.isFinal)) return RETRY_MS
      this.#answer = null
      return null
    } finally {
      contact.onChange()
    }
  }
}

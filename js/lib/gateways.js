// Which gateway a client dials next, and when. A *round* tries each known gateway once.
//
// A client with a home first tries the way there. That attempt costs no wait if it fails.

import { claimsOf } from "./credentials.js"
import { now } from "./time.js"

/**
 * What a gateway has sent before closing: an `err` or a `goaway`.
 * @typedef {object} Hint
 * @property {string} [code]
 * @property {string} [message]
 * @property {number} [retry_after_ms]
 * @property {number} [retry_in_ms]
 * @property {number} [jitter_ms]
 * @property {string[]} [gateways]
 * @property {string} [via]
 */

const QUICK_MS = 1_000
export const JITTER_MS = 10_000
const GREETING_MS = 5_000
/** With more attempts in the grace period, each would be too short for a handshake. */
const GRACE_ATTEMPTS_MAX = 12
/** The limits of one attempt and of the backoff, unless the welcome has one for both. */
const GREETING_MS_MAX = 20_000
const BACKOFF_MS_MAX = 60_000

/**
 * Normalise a gateway's URL. This avoids the class `URL`, which is incomplete in React Native.
 * @param {string} given
 */
const addressOf = (given) => {
  const url = given.trim().replace(/^\w+/, (scheme) => scheme.toLowerCase().replace("http", "ws"))
  if (!/^wss?[:+]/.test(url)) throw new TypeError(`"${given}" is not a ws:// or wss:// URL`)
  return url.replace(/^(\w+:\/\/[^/?]+)\/?(?=\?|$)/, "$1/ws")
}

/**
 * Return where a gateway's socket may be: a path is a prefix, or a proxy's name for `/ws`.
 * @param {string} url
 */
const socketsOf = (url) => (/^[^?]*\/ws(\?|$)/.test(url) ? [url] : [url.replace(/\/?(?=\?|$)/, "/ws"), url])

export class Gateways {
  #random
  /** @type {Record<string, string[]>} The possible addresses of each gateway's socket, the next to try first. */
  #addresses = {}
  /** @type {string[]} */
  #urls = []
  /** Attempts since the last established connection. */
  #attempts = 0
  /** When the first of them began, and when the current round began. */
  #firstAt = 0
  #roundAt = 0
  #graceMs = Infinity
  /** @type {number | undefined} The last welcome's limit on the backoff, and on one attempt. */
  #backoffMsMax
  /** How long the current attempt waits for its socket, and then for its welcome. */
  greetingMs = 0
  /** The end of the pause that a gateway has asked for. No wake-up shortens it. */
  pausedUntil = 0
  /** The query that leads to the client's home at `url`. It serves until an attempt fails. */
  via = ""
  /** @type {{ via: string, by: string } | undefined} How a gateway has sent the client on, until the next welcome. */
  sent
  /** @type {string | undefined} Where the browser keeps the way home for the next page. */
  #key
  /** That of the last token. With it in the URL, a handshake waits for no other tenant's. */
  #namespace = ""

  /**
   * @param {string | string[]} urls
   * @param {() => number} random
   */
  constructor(urls, random) {
    this.#random = random
    this.given = [urls].flat().map(addressOf)
    this.#learn()
    /** The gateway that is in use, or is tried next. */
    this.url = this.#urls[0]
  }

  /**
   * Begin with the way that an earlier page has had, and keep the next one. Most pages are then not sent on.
   * @param {string} home
   */
  recall(home) {
    this.#key = `presence-actors home ${this.given[0]} ${home}`
    try {
      const [url, via] = localStorage.getItem(this.#key)?.split(" ") ?? []
      if (this.given.includes(url)) [this.url, this.via] = [url, via]
      this.#namespace = localStorage.getItem(`${this.#key} ns`) ?? ""
    } catch {
      this.#key = undefined // Storage is blocked.
    }
  }

  /**
   * Keep the namespace of a token, also for the next page, which dials before it has one.
   * @param {string} token
   */
  noteToken(token) {
    const namespace = `${claimsOf(token)?.ns ?? ""}`.replace(/^default$/, "")
    try {
      if (this.#key && namespace !== this.#namespace) localStorage.setItem(`${this.#key} ns`, namespace)
    } catch {
      // Storage is full.
    }
    this.#namespace = namespace
  }

  /**
   * Return the URL of an attempt at an address.
   * @param {string} address
   */
  withQuery(address) {
    const query = [/^[\w.-]+$/.test(this.#namespace) && `ns=${this.#namespace}`, this.via].filter(Boolean).join("&")
    return query ? `${address}${address.includes("?") ? "&" : "?"}${query}` : address
  }

  /**
   * Take over a gateway's times, and the gateways that it names.
   * @param {{ grace_ms?: number, backoff_ms?: number, gateways?: string[], via?: string }} welcome
   */
  follow({ grace_ms = Infinity, backoff_ms, gateways, via = "" }) {
    this.#graceMs = grace_ms
    this.#backoffMsMax = backoff_ms
    this.#learn(gateways)
    this.via = via
    try {
      if (this.#key && via) localStorage.setItem(this.#key, `${this.url} ${via}`)
      else if (this.#key) localStorage.removeItem(this.#key)
    } catch {
      // Storage is full.
    }
  }

  /**
   * Follow a gateway's directions to the client's home, or give that way up after it has failed.
   * Return whether that has happened, so that the next attempt needs no wait.
   * @param {Hint} hint
   */
  turn({ via, gateways = [], code, jitter_ms }) {
    if (via && !this.sent) {
      this.sent = { via, by: this.url }
      this.url = gateways.map(addressOf).find((url) => this.#urls.includes(url)) ?? this.url
      this.via = via
    } else if (this.via && this.#attempts && !code && jitter_ms === undefined) this.advance()
    else return false
    this.#attempts = 0
    return true
  }

  /**
   * Add the gateways of a `goaway`. Keep the others: the named ones may be stopping too, and never return.
   * @param {string[]} urls
   */
  add(urls = []) {
    this.#learn([...this.#urls, ...urls])
  }

  /** @param {string[]} urls */
  #learn(urls = []) {
    // Never downgrade to an unencrypted connection, which would expose the token.
    const isSecure = this.given[0].startsWith("wss:")
    const learnt = urls.map(addressOf).filter((url) => url.startsWith("wss:") || !isSecure)
    this.#urls = [...new Set([...this.given, ...learnt])]
  }

  /**
   * Return the address of a gateway's socket. The possible ones take turns until one has worked.
   * @param {string} url
   */
  nextAddress(url) {
    const addresses = (this.#addresses[url] ??= socketsOf(url))
    const [address] = addresses
    addresses.reverse()
    return address
  }

  /** @param {string} url */
  hasOtherAddress(url) {
    return this.#addresses[url].length > 1
  }

  /**
   * @param {string} url
   * @param {string} address
   */
  noteOpened(url, address) {
    this.#addresses[url] = [address]
  }

  /** Forget the backoff. */
  startOver() {
    this.#attempts = 0
  }

  /** Count an attempt, and set its `greetingMs`. */
  begin() {
    if (!this.#attempts) this.#firstAt = now()
    if (this.#attempts % this.#urls.length === 0) this.#roundAt = now()
    // The timeout grows: gateways are slow in a reconnect storm, and retries would add to the load.
    const longer = 2 ** (this.#attempts++ / this.#urls.length)
    this.greetingMs = Math.min(this.#withinGrace(GREETING_MS) * longer, this.#backoffMsMax ?? GREETING_MS_MAX)
  }

  /** Note a retry delay. A gateway is alive, so the backoff ends, and the second round begins anew. */
  noteAlive() {
    this.#attempts = Math.min(this.#attempts, this.#urls.length)
    this.#firstAt = now()
  }

  /**
   * Go on to the first of these gateways if it is known, and otherwise to the next.
   * @param {string[]} [named]
   */
  advance(named) {
    // The gateway that has sent the client on takes it if the other cannot be reached.
    const [first] = this.via && this.sent ? [this.sent.by] : (named?.map(addressOf) ?? [])
    this.via = ""
    if (this.#urls.includes(first)) return void (this.url = first)
    const count = this.#urls.length
    // Begin later rounds anywhere. Otherwise all clients would return to the same gateway.
    const next = this.#attempts === count ? Math.floor(this.#random() * count) : this.#urls.indexOf(this.url) + 1
    this.url = this.#urls[next % count]
  }

  /**
   * Return the wait with full jitter. Otherwise the clients of a lost gateway would all reconnect at once.
   * @param {Hint} hint
   */
  waitMs({ retry_after_ms: after = 0, retry_in_ms: least = after, jitter_ms: jitter }) {
    const quick = Math.min(this.#withinGrace(QUICK_MS), this.#graceMs / 10)
    const bound =
      jitter === undefined && !after
        ? this.#backoffMs(quick)
        : Math.max(quick, Math.min(jitter ?? 0, (this.#graceMs * 2) / 3))
    return least + this.#random() * bound
  }

  /**
   * The backoff lies between rounds, so that a dead gateway costs none.
   * @param {number} quick
   */
  #backoffMs(quick) {
    const rounds = this.#attempts / this.#urls.length
    if (rounds < 1) return quick
    if (rounds % 1) return 0
    // Rounds begin at most this far apart. A restarted cluster waits that long for its clients.
    const period = Math.min(JITTER_MS + 2 * (this.#roundAt - this.#firstAt), this.#backoffMsMax ?? BACKOFF_MS_MAX)
    // A single URL may be a balancer, whose next choice of a gateway can still save the session.
    const isUrgent = this.#urls.length === 1 && now() - this.#firstAt < this.#graceMs
    const most = isUrgent ? this.#graceMs / 3 : Infinity
    return Math.max(quick, Math.min(quick * 2 ** rounds, this.#roundAt + period - now(), most))
  }

  /**
   * Cap a delay so that each known gateway, or enough of many, can be tried within the grace period.
   * @param {number} ms
   */
  #withinGrace(ms) {
    return Math.min(ms, this.#graceMs / 2 / Math.min(this.#urls.length, GRACE_ATTEMPTS_MAX))
  }
}

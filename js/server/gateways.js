// Signs each request, and repeats it at one gateway after the other until a deadline.
//
// A request with an unknown outcome is sent again, and neither copy may undo a later act. So each attempt
// of a command tells the gateway its own deadline, and each repeat tells when the call was first made.

import pLimit from "p-limit"

import { isObject, jsonOf } from "./arguments.js"
import { ConnectionLost, RemoteProtocolError, RequestRefused, Unavailable } from "./errors.js"
import { Exchange, sleep } from "./transport.js"

/**
 * A request, for any gateway.
 * @typedef {object} Call
 * @property {string} method
 * @property {string} path Percent-encoded, with the query.
 * @property {string[]} scopes
 * @property {object} [body]
 * @property {string} [field] One that every answer has.
 * @property {number} [silenceMs] How long a gateway may be silent.
 * @property {number} [tokenMs]
 * @property {number} [issuedBefore] For a command that also revokes: the last second of the tokens.
 * @property {boolean} [isStream] Whether its silence is allowed in full, also past the deadline of the call.
 * @property {boolean} [isOnce] Whether it must not be repeated if it may have run.
 * @property {number} [timeoutMs] Replaces the backend's timeout, and includes all of the wait for a turn.
 */

/** A gateway answers most routes within 2 s, if only with a 503. */
const SILENCE_MS = 3_000
const TOKEN_MS = 300_000
/** After all gateways have failed, the pause before the next round doubles from this. */
const PAUSE_MS = 100
const PAUSE_MS_MAX = 2_000
/** Of one queue. Each call under way takes a connection, and thousands at once would time out in the gateway's backlog. */
const CALLS_MAX = 64
/** Cloudflare holds back the further fetches of a request, and that wait would count as a gateway's silence. */
const WORKER_CALLS_MAX = 6
/** A timer with a longer delay fires at once. */
const TIMER_MS_MAX = 2 ** 31 - 1
/** Clocks that differ by more than this were set, or are wrong. */
const SKEW_MS_MAX = 5_000
/** A gateway without the route, which may be of an earlier release than the others. */
const NO_ROUTE = [404, 405]
const PASSING = [408, 429]
/** A public file of every gateway, which an app at the same address is unlikely to have. */
const LANDMARK = "/v1/presence.d.ts"

/**
 * Return a function that runs a call in its turn. Edge runtimes drop the unfinished work of a request without running
 * its `finally`, so a turn would be lost to all later requests. There a call waits only for those that were made
 * together with it, with no `await` between them, and so belong to the same request.
 * @returns {<T>(run: () => Promise<T>) => Promise<T>}
 */
const newQueue = () => {
  const isWorker = globalThis.navigator?.userAgent === "Cloudflare-Workers"
  if (!isWorker && !("EdgeRuntime" in globalThis)) return pLimit(CALLS_MAX)
  /** @type {ReturnType<typeof pLimit> | undefined} */
  let together
  return (run) => {
    if (!together) queueMicrotask(() => (together = undefined))
    together ??= pLimit(isWorker ? WORKER_CALLS_MAX : CALLS_MAX)
    return together(run)
  }
}

/** The gateways of a cluster. Calls stay at one until it fails, so that they keep their order. */
export class Gateways {
  /** Messages at their rate limit must hold up no other call. */
  #queues = { reads: newQueue(), commands: newQueue(), messages: newQueue() }
  #first = 0
  /** @type {Map<string, string>} Where the API of each URL is. */
  #roots = new Map()
  /** When a gateway last gave a result, by the monotonic clock. */
  #answeredAt = -Infinity
  /** How far the clock of the gateway that answered last is ahead of ours, at least. */
  aheadMs = 0
  /** The latest time that a gateway has told. */
  heard = 0

  /**
   * @param {string[]} urls
   * @param {import("./tokens.js").Signer} signer
   * @param {number} timeoutMs
   * @param {import("./transport.js").Fetch} fetch
   */
  constructor(urls, signer, timeoutMs, fetch) {
    this.urls = urls
    this.signer = signer
    this.timeoutMs = timeoutMs
    this.fetch = fetch
  }

  /**
   * Return the decoded answer of the first gateway that gives one.
   * @param {Call} call
   * @returns {Promise<any>}
   */
  ask(call) {
    const calledAt = performance.now()
    const body = call.body && jsonOf(call.body)
    const inTurn = this.#queues[call.method === "GET" ? "reads" : call.isOnce ? "messages" : "commands"]
    const { timeoutMs } = call
    /** @param {number} deadline */
    const run = (deadline) =>
      new Attempts(this, call, body, deadline).run(async (exchange, url, status) => {
        const text = await exchange.text()
        this.#answeredAt = performance.now()
        return decoded(text || (status === 202 ? "{}" : ""), call.field, url)
      })
    // Waiting for a turn costs nothing while gateways answer. If none does, all calls fail together.
    if (timeoutMs === undefined) return inTurn(() => run(Math.max(calledAt, this.#answeredAt) + this.timeoutMs))
    return new Promise((resolve, reject) => {
      let isGivenUp = false
      const giveUp = () => {
        isGivenUp = true
        reject(noAnswer())
      }
      const timer = setTimeout(giveUp, Math.min(timeoutMs, TIMER_MS_MAX))
      inTurn(async () => {
        clearTimeout(timer)
        return isGivenUp || run(calledAt + timeoutMs)
      }).then(resolve, reject)
    })
  }

  /**
   * Return the first gateway that begins to answer, and its open exchange.
   * @param {Call} call
   * @param {number} timeoutMs
   * @param {AbortSignal} [signal]
   */
  stream(call, timeoutMs, signal) {
    const attempts = new Attempts(this, call, undefined, performance.now() + timeoutMs, signal)
    return attempts.run(async (exchange, url) => ({ url, exchange }))
  }

  /**
   * Return where the API of a URL is. Behind a proxy, `/live` may be the prefix of all routes, or only the name
   * of the socket beside `/v1/`. The root may also belong to another program, so a request without a token finds out.
   * @param {string} url
   * @param {number} waitMs
   * @param {AbortSignal} [signal]
   */
  async rootOf(url, waitMs, signal) {
    const { origin } = new URL(url)
    for (const root of origin === url || this.#roots.has(url) ? [] : [url, origin]) {
      const exchange = new Exchange(waitMs, signal)
      const { status, headers } = await exchange.open(this.fetch, root + LANDMARK, { method: "GET", headers: {} }).finally(() => exchange.close())
      if (root === url && (status >= 500 || status === 429)) throw new ConnectionLost(`HTTP ${status}`)
      const isGateway = status === 200 && headers.get("Content-Type")?.startsWith("text/plain")
      if (isGateway || root === origin) this.#roots.set(url, isGateway ? root : url)
      if (isGateway) break
    }
    return this.#roots.get(url) ?? url
  }

  /** Return the gateways in the order in which to try them. */
  inOrder() {
    return [...this.urls.slice(this.#first), ...this.urls.slice(0, this.#first)]
  }

  /**
   * Let calls begin at the gateway after this one.
   * @param {string} url
   */
  passOver(url) {
    this.#first = (this.urls.indexOf(url) + 1) % this.urls.length
  }

  /** @param {number} wall A gateway's clock. */
  noteTime(wall) {
    this.aheadMs = wall - Date.now()
    if (wall > this.heard || wall < this.heard - SKEW_MS_MAX) this.heard = wall
  }
}

/** The progress of one call through rounds of all gateways. */
class Attempts {
  #gateways
  #call
  #body
  #deadline
  #signal
  #untried
  #began = performance.now()
  /** The kit's earlier calls were answered by this time, so this one was not made before it. */
  #floor
  /** @type {Map<string, number>} When the call was made, by the clock of each gateway that has told its time. */
  #made = new Map()
  /** @type {Map<string, string>} */
  #failures = new Map()
  /** @type {Set<string>} */
  #withoutRoute = new Set()
  /** @type {number[]} The `Retry-After` of each gateway in this round, or 0. */
  #waitsMs = []
  #pauseMs = PAUSE_MS
  /** The deadline of the latest request, if it is a command. */
  #givesUpAt = Infinity

  /**
   * @param {Gateways} gateways
   * @param {Call} call
   * @param {string | undefined} body
   * @param {number} deadline
   * @param {AbortSignal} [signal]
   */
  constructor(gateways, call, body, deadline, signal) {
    this.#gateways = gateways
    this.#call = call
    this.#body = body
    this.#deadline = deadline
    this.#signal = signal
    this.#untried = gateways.inOrder()
    this.#floor = gateways.heard
  }

  get #leftMs() {
    return this.#signal?.aborted ? 0 : this.#deadline - performance.now()
  }

  /**
   * Return what `take` makes of the first answer.
   * @template T
   * @param {(exchange: Exchange, url: string, status: number) => Promise<T>} take
   */
  async run(take) {
    const { signer, fetch } = this.#gateways
    const { method, path, scopes, isStream, silenceMs = SILENCE_MS, tokenMs = TOKEN_MS } = this.#call
    for (;;) {
      const token = await signer.ownToken(scopes, tokenMs)
      const url = await this.#next()
      const waitMs = isStream ? silenceMs : Math.min(silenceMs, this.#leftMs)
      const exchange = new Exchange(waitMs, this.#signal)
      const headers = { Authorization: `Bearer ${token}`, "Content-Type": "application/json", ...this.#dates(url, waitMs) }
      let root = ""
      try {
        root = await this.#gateways.rootOf(url, waitMs, this.#signal)
        const response = await exchange.open(fetch, root + path, { method, headers, body: this.#body })
        const wall = this.#timeIn(url, response.headers)
        if (response.status >= 200 && response.status < 300) return await take(exchange, url, response.status)
        this.#noteError(url, response, wall, failureIn(await exchange.text(), response.status))
      } catch (error) {
        exchange.close()
        if (!(error instanceof ConnectionLost)) throw error
        // If our deadline has cut this attempt short, the one before tells more.
        const reason = (this.#leftMs <= 0 && !this.#call.isOnce && this.#failures.get(url)) || error.message
        if (!this.#signal?.aborted) this.#noteFailure(url, reason, { mayHaveRun: root !== "" && !error.isUnsent })
      }
    }
  }

  /** Return the next gateway, or throw `Unavailable`. */
  async #next() {
    if (!this.#untried.length) {
      const pauseMs = Math.max(this.#pauseMs * (1 - Math.random() / 2), this.#askedWaitMs)
      if (pauseMs >= this.#leftMs) throw this.#unavailable()
      await sleep(pauseMs, this.#signal)
      this.#pauseMs = Math.min(2 * this.#pauseMs, PAUSE_MS_MAX)
      this.#waitsMs = []
      this.#untried = this.#gateways.inOrder()
    }
    const url = this.#untried.shift()
    if (!url || this.#leftMs <= 0) throw this.#unavailable()
    return url
  }

  get #askedWaitMs() {
    return this.#waitsMs.length && Math.min(...this.#waitsMs)
  }

  /**
   * Return the headers that date a command.
   * @param {string} url
   * @param {number} silenceMs
   */
  #dates(url, silenceMs) {
    const { method, issuedBefore, isOnce } = this.#call
    if (method === "GET") return {}
    const isRepeat = this.#failures.size > 0 && !isOnce
    const made = isRepeat ? this.#made.get(url) : undefined
    // A repeat needs the gateway's clock. It tells that when it refuses a deadline that has passed.
    this.#givesUpAt = isRepeat && made === undefined ? 0 : Math.round(Date.now() + this.#gateways.aheadMs + silenceMs)
    return {
      "Presence-Deadline": `${this.#givesUpAt}`,
      ...(made === undefined ? {} : { "Presence-Made": `${made}` }),
      ...(issuedBefore === undefined ? {} : { "Presence-Issued-Before": `${issuedBefore}` }),
    }
  }

  /**
   * Note and return the gateway's clock; 0 if the response is a proxy's.
   * @param {string} url
   * @param {Headers} headers
   */
  #timeIn(url, headers) {
    const wall = numberIn(headers, "Presence-Time")
    if (wall) {
      this.#gateways.noteTime(wall)
      const earliest = wall - Math.ceil(performance.now() - this.#began)
      this.#made.set(url, earliest < this.#floor && this.#floor <= earliest + SKEW_MS_MAX ? this.#floor : earliest)
    }
    return wall
  }

  /**
   * Prepare the next attempt, or throw `RequestRefused` if it would fare no better.
   * @param {string} url
   * @param {{ status: number, headers: Headers }} response
   * @param {number} wall
   * @param {{ message: string, code: string }} failure
   */
  #noteError(url, { status, headers }, wall, { message, code }) {
    if (status === 503 && wall > this.#givesUpAt) {
      // We are still waiting, so the deadline was stated without knowing this gateway's clock.
      this.#failures.set(url, message)
      this.#untried.unshift(url)
      return
    }
    let [isFinal, remedy] = [status < 500 && !PASSING.includes(status), ""]
    if (NO_ROUTE.includes(status)) {
      isFinal = this.#withoutRoute.add(url).size === this.#gateways.urls.length
      remedy = "; check the URL, and that the gateways' release has this route"
    } else if (status === 401) remedy = `; ${this.#gateways.signer.keyRemedy}`
    if (isFinal) throw new RequestRefused(`${url}: ${message}${remedy}`, status, code)
    this.#noteFailure(url, message, { mayHaveRun: !wall && status >= 500, waitMs: 1_000 * numberIn(headers, "Retry-After") })
  }

  /**
   * Record why a gateway gave no answer.
   * @param {string} url
   * @param {string} reason
   * @param {{ mayHaveRun: boolean, waitMs?: number }} details
   */
  #noteFailure(url, reason, { mayHaveRun, waitMs = 0 }) {
    this.#failures.set(url, reason)
    this.#waitsMs.push(waitMs)
    this.#gateways.passOver(url)
    if (this.#call.isOnce && mayHaveRun) throw new Unavailable(`the message may have been sent, and is not repeated (${url}: ${reason})`)
  }

  #unavailable() {
    const reasons = Array.from(this.#failures, ([url, reason]) => `${url}: ${reason}`).join("; ")
    return noAnswer(reasons, this.#askedWaitMs || undefined)
  }
}

/** @type {(reasons?: string, retryAfterMs?: number) => Unavailable} */
const noAnswer = (reasons, retryAfterMs) => new Unavailable(`no gateway has served the call in time (${reasons || "the call waited behind others"})`, retryAfterMs)

/**
 * @param {Headers} headers
 * @param {string} name
 */
const numberIn = (headers, name) => Number(/^\d+$/.exec(headers.get(name) ?? "")?.[0] ?? 0)

/** @param {string} text */
const parsed = (text) => {
  try {
    return JSON.parse(text)
  } catch {
    return undefined
  }
}

/**
 * @param {string} text
 * @param {number} status
 */
const failureIn = (text, status) => {
  const { message, code = "" } = parsed(text) ?? {}
  return typeof message === "string" ? { message, code } : { message: `HTTP ${status}`, code: "" }
}

/**
 * @param {string} text
 * @param {string | undefined} field
 * @param {string} url
 */
const decoded = (text, field, url) => {
  const answer = parsed(text)
  if (isObject(answer) && (!field || field in answer)) return answer
  throw new RemoteProtocolError(`${url}: the answer cannot be read; check that this is the URL of a gateway`)
}

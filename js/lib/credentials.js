// Tokens and permits: when the client asks the application for one, and when it asks again.
//
// A function that throws, hangs or answers with an error page has *failed*, and is asked again
// with backoff. A *refusal* is an answer, and asking again would not change it.

import { LoggedOut, PresenceError, deferred, isTemporary } from "./errors.js"
import { RETRY_MS_MAX, now, resendMs } from "./time.js"

/** @typedef {import("../presence.js").Credential} Credential */
/** @typedef {import("../presence.js").PermitOption} PermitOption */
/** @typedef {string | (() => Credential | Promise<Credential>)} Source */
/** @typedef {import("./time.js").Timer} Timer */
/** @typedef {import("./time.js").Timers} Timers */
/** @typedef {Promise<string | null | undefined>} Fetching */

/** The minimum wait before asking again. A revocation also covers the rest of its second. */
const AGAIN_MS = 1_000
/** The jitter on top of it, which doubles with each attempt. */
const AGAIN_JITTER_MS = 250
/** So many refused tokens in a row, over about three minutes, end the session. */
const REFUSALS_MAX = 12
/** A credential that expires sooner is not renewed. */
const LIFETIME_MS_MIN = 500
const FETCH_MS = 10_000
/** How long a new connection waits for the token function. A gateway waits 5 s for its hello. */
const PATIENCE_MS = 2_000
const TOKEN_LENGTH_MAX = 8_192
/** A timer with a longer delay fires at once. */
const TIMER_MS_MAX = 2 ** 31 - 1
export const OTHER_USER = "the token is of another user than the session"

/** Stands for a token that has not come in time for its connection. */
export const LATE = Symbol("late")

/** The application's backend has answered that there is no such credential for this user. */
class Denied extends Error {}

/** The functions that have returned a JWT. Those of a test may return any placeholder instead. */
const signing = new WeakSet()

/**
 * Throw for what a proxy or a wrong route sends: no text, HTML, JSON, or no JWT after a JWT.
 * A gateway would refuse it, and the credential that still works would be lost.
 * @param {Function} source
 * @param {string} text
 */
const plausible = (source, text) => {
  if (claimsOf(text)) signing.add(source)
  else if (signing.has(source) || /^\s*([<{]|$)/.test(text)) throw new Error("the function returned no JWT")
  return text
}

/**
 * Call a token or permit function, which may return a `Response` of `fetch`.
 * @param {Exclude<Source, string>} source
 * @returns {Fetching}
 */
const fetchText = async (source) => {
  const answer = await source()
  if (answer === undefined || answer === null) return answer
  if (typeof answer === "string") return plausible(source, answer)
  if (typeof answer.text !== "function") throw new Error("the function returned no string")
  const { ok, status } = answer
  if (ok) return plausible(source, await answer.text())
  if (status === 401) throw new LoggedOut()
  const isDenied = status >= 400 && status < 500 && status !== 408 && status !== 429
  throw new (isDenied ? Denied : Error)(`HTTP ${status}`)
}

/**
 * Settle like a fetch, or resolve with `LATE` after so many milliseconds.
 * @param {number} ms
 * @param {Fetching} fetching
 * @param {Timers} timers
 * @returns {Promise<Awaited<Fetching> | typeof LATE>}
 */
const within = (ms, fetching, timers) =>
  new Promise((resolve, reject) => {
    const timer = timers.set(() => resolve(LATE), ms)
    fetching.then(resolve, reject).then(timer.clear)
  })

/**
 * Fail a fetch that takes too long, or brings no text.
 * @param {Fetching} fetching
 * @param {Timers} timers
 */
const inTime = async (fetching, timers) => {
  const text = await within(FETCH_MS, fetching, timers)
  if (text === LATE) throw new Error("timed out")
  if (!text) throw new Error("the function returned no string")
  return text
}

/**
 * Return the claims of a JWT without verifying them, or undefined for any other text.
 * @returns {{ sub?: string, ns?: string, exp?: number } | undefined}
 */
export const claimsOf = (text = "") => {
  try {
    return JSON.parse(atob(text.split(".")[1].replace(/-/g, "+").replace(/_/g, "/")))
  } catch {
    return undefined
  }
}

/** Return the `exp` of a permit in milliseconds, or zero. */
const expiryOf = (text = "") => (claimsOf(text)?.exp ?? 0) * 1_000

/**
 * Return the wait until the renewal of a credential that expires in `ms`.
 * @param {number} ms
 * @param {() => number} random
 */
const renewalMs = (ms, random) => Math.min(ms * (0.8 + 0.1 * random()), TIMER_MS_MAX)

/**
 * Return the wait after so many attempts in vain.
 * @param {number} attempts
 * @param {() => number} random
 */
const againMs = (attempts, random) =>
  AGAIN_MS + random() * Math.min(AGAIN_JITTER_MS * 2 ** attempts, RETRY_MS_MAX)

export class Tokens {
  #source
  #client
  /** @type {Source} The source of the token that opened the last connection. */
  #greeted
  /** Whether the application has put in a token that no gateway has accepted yet. */
  #isReplaced = false
  /** Tokens that were refused since the last established connection. */
  #refusals = 0
  /** The renewals that have begun, and the number of the latest that was shown. */
  #begun = 0
  #shown = 0
  /** @type {(import("./errors.js").Deferred | undefined)[]} For each unanswered renewal, its `refresh`. */
  #waiting = []
  /** @type {{ token: Fetching, until: number, hasCome?: boolean } | undefined} A fetch that no hello has used. */
  #next
  /** @type {Awaited<Fetching>} The token that was shown last, unless a gateway has refused it. */
  #last
  /** @type {Timer} */
  #timer
  /** Whether a gateway has accepted the last token, and has sent the client on with it. */
  isSentOn = false

  /**
   * @param {Source} source
   * @param {object} client
   * @param {Timers} client.timers
   * @param {() => number} client.random
   * @param {(token: unknown) => void} client.show Sends a token on the open connection, if any.
   * @param {(message: string) => void} client.logOut
   */
  constructor(source, client) {
    this.#source = this.#greeted = source
    this.#client = client
  }

  /** Whether another attempt may succeed after a gateway has refused the token. */
  get mayAskAgain() {
    const hasOther = typeof this.#source === "function" || this.#source !== this.#greeted
    return hasOther && this.#refusals + 1 < REFUSALS_MAX
  }

  /**
   * Return the token for a new connection. If the function is slow or fails, return the last one,
   * so that the session is back within its grace period. Without one, a slow function gives `LATE`.
   */
  async forHello() {
    this.#greeted = this.#source
    const { isSentOn } = this
    this.isSentOn = false
    if (typeof this.#source !== "function") return this.#source
    if (isSentOn && this.#last) return this.#last
    const token = await within(PATIENCE_MS, this.#fetchNext(), this.#client.timers).catch((error) => {
      if (!this.#last || error instanceof Denied) throw error
      return this.#last
    })
    return token === LATE ? this.#last || LATE : (token ?? this.#last)
  }

  /**
   * Note that a hello has carried the result of `forHello`.
   * @param {Awaited<Fetching>} token
   */
  noteHello(token) {
    if (this.#next?.hasCome) this.#next = undefined
    this.#last = token
  }

  /** Wait until a late token has come. `forHello` then returns it. */
  async awaitLate() {
    await inTime(this.#fetchNext(), this.#client.timers)
  }

  /** Return the fetch that is under way or unused, or begin one. */
  #fetchNext() {
    const before = this.#next
    if (before && now() < before.until) return before.token
    // A call that has timed out may still answer first.
    const token = before && !before.hasCome ? Promise.race([before.token, this.#fetch()]) : this.#fetch()
    const next = (this.#next = { token, until: now() + FETCH_MS })
    token.then(
      () => Object.assign(next, { hasCome: true, until: now() + FETCH_MS }),
      () => Object.assign(next, { hasCome: true, until: 0 }),
    )
    return token
  }

  /** @param {Source} source */
  replace(source) {
    this.#source = source
    this.#isReplaced = true
    this.#next = this.#last = undefined
  }

  /**
   * Note a welcome. Return whether it has accepted a token that the application has put in.
   * @param {boolean} isRenewal
   */
  noteWelcome(isRenewal) {
    for (const call of this.#waiting.splice(0, isRenewal ? 1 : Infinity)) call?.resolve()
    const isAccepted = this.#isReplaced && (isRenewal || this.#source === this.#greeted)
    if (isAccepted) this.#isReplaced = false
    return isAccepted
  }

  /** Show the present token on the open connection. */
  renew() {
    this.#showLatest(this.#fetch()).catch(() => {})
  }

  /** Like `renew`, but settle with the outcome. */
  async refresh() {
    if (typeof this.#source !== "function") return
    const call = deferred()
    await this.#showLatest(inTime(this.#fetch(), this.#client.timers), call).catch((error) => {
      throw new PresenceError({ code: "unavailable", message: `no token: ${error?.message}` })
    })
    await call.promise
  }

  /**
   * Show a token unless a later fetch has overtaken it. It would bring an older profile back.
   * @param {Fetching} fetching
   * @param {import("./errors.js").Deferred} [call]
   */
  async #showLatest(fetching, call) {
    const number = ++this.#begun
    const token = await fetching
    if (!token || number < this.#shown) return call?.resolve()
    this.#shown = number
    this.#last = token
    if (call) this.#isReplaced = true
    this.#waiting.push(call)
    this.#client.show(token)
  }

  /** Note an established connection. Its token may have been replaced since, or was the last one. */
  noteConnected() {
    this.#refusals = 0
    if (this.#source !== this.#greeted) this.renew()
    else if (this.#next) this.#showLatest(this.#next.token).catch(() => {})
    this.#next = undefined
  }

  /**
   * Count a refused token, and return the wait before the next.
   * @param {boolean} hasExpired
   */
  noteRefusal(hasExpired) {
    this.#last = undefined
    const wait = againMs(++this.#refusals, this.#client.random)
    return hasExpired && this.#refusals === 1 ? wait - AGAIN_MS : wait
  }

  /** Renew a token that expires in `ms`, and again until a gateway has accepted the next. */
  renewWithin(ms = 0) {
    this.stop()
    if (typeof this.#source !== "function" || ms < LIFETIME_MS_MIN) return
    const wait = renewalMs(ms, this.#client.random)
    this.#timer = this.#client.timers.set(() => {
      this.renewWithin(ms - wait)
      this.renew()
    }, wait)
  }

  /**
   * Fail a refused renewal, and repeat it if the gateway could not take it yet. For a function,
   * `renewWithin` does that.
   * @param {import("./errors.js").Refusal} refusal
   */
  noteRefusedRenewal(refusal) {
    this.#waiting.shift()?.reject(new PresenceError(refusal))
    if (typeof this.#source === "function" || !this.#isReplaced || !isTemporary(refusal)) return
    this.stop()
    this.#timer = this.#client.timers.set(() => this.renew(), resendMs(refusal.retry_after_ms))
  }

  /**
   * Return a function that gives a refusal without an id to a renewal that is still unanswered.
   * @param {import("./errors.js").Refusal} refusal
   */
  suspect(refusal) {
    const wasWaiting = this.#waiting.length > 0
    return () => wasWaiting && this.noteRefusedRenewal(refusal)
  }

  stop() {
    this.#timer?.clear()
  }

  async #fetch() {
    if (typeof this.#source !== "function") return this.#source
    try {
      const text = await fetchText(this.#source)
      // So long a text would make the hello invalid, and that ends the session.
      if (text && text.length > TOKEN_LENGTH_MAX) {
        throw new Error(`it has ${text.length} characters; at most ${TOKEN_LENGTH_MAX} are allowed`)
      }
      return text
    } catch (error) {
      if (error instanceof LoggedOut) this.#client.logOut(error.message)
      throw error
    }
  }
}

/** The latest permit of one source. */
class Permit {
  /** @type {string | undefined} The text that a gateway has accepted. */
  text
  /** Its `exp`, in milliseconds of the server's clock. */
  expiry = 0
  /** The calls that added topics or refreshed, and those of them that came before the fetch of `text`. */
  wanted = 0
  covered = 0
  /** @type {string | undefined} Why the last attempt has failed or was refused. */
  error
  /** Failures in a row. */
  failures = 0
  /** The attempts that are under way on this connection. */
  attempts = 0
  /** When to fetch the next, to renew it or after a failure. */
  dueAt = Infinity
  /** The same as the last fetch has planned it. A share of what is left at a reconnect could be too short. */
  plannedAt = Infinity
  /** When the second ends in which a permission may have been revoked. A fetch must follow. */
  againAt = Infinity
  /** @type {Promise<void> | undefined} The fetch that begins after this turn of the event loop. */
  soon

  /** @param {Source} source */
  constructor(source) {
    this.source = source
    this.isRenewable = typeof source === "function"
  }

  /** Whether the source has yet to answer. */
  get isPending() {
    return this.failures > 0 || this.attempts > 0 || this.againAt < Infinity
  }

  /** @param {Timers} timers */
  async fetch(timers) {
    return typeof this.source === "function" ? inTime(fetchText(this.source), timers) : this.source
  }
}

/**
 * A room or user that needs a permit.
 *
 * - `open`: requested or accepted. After a refusal it waits if a new permit may help.
 * - `waiting`: refused, and kept until one of its sources has answered.
 * - `retried`: requested again. After a refusal it waits only if a permit is pending or expired.
 * - `refused`: dropped, until the application asks again.
 *
 * @typedef {object} Access
 * @property {"open" | "waiting" | "retried" | "refused"} state
 * @property {Map<unknown, Use>} uses By owner. A user may be in several watches, each with a permit.
 */

/** @typedef {{ permit: Permit, call: number, retry?: boolean }} Use */

export class Permits {
  #client
  /** @type {Map<Source, Permit>} */
  #bySource = new Map()
  /** @type {Map<string, Access>} */
  #topics = new Map()
  /** @type {object | undefined} Stands for the open connection. Attempts on earlier ones are void. */
  #connection
  /** @type {Timer} */
  #timer

  /**
   * @param {object} client
   * @param {Timers} client.timers
   * @param {() => number} client.random
   * @param {() => number} client.serverMs
   * @param {(text: string) => Promise<void>} client.show Settles with the gateway's answer.
   * @param {(topics: string[], until: Promise<unknown>) => void} client.hold Delays their frames.
   * @param {(topic: string, owner: unknown) => boolean} client.needs
   * @param {(topics: string[]) => void} client.reopen Requests these again.
   */
  constructor(client) {
    this.#client = client
  }

  /**
   * Use a permit for these topics, in place of the one that their owner has given before.
   * @param {string[]} topics
   * @param {PermitOption} option
   * @param {unknown} [owner]
   */
  use(topics, { permit: source, retry }, owner) {
    if (!source || topics.every((topic) => this.#isInUse(source, topic, owner))) return
    const permit = this.#bySource.get(source) ?? new Permit(source)
    this.#bySource.set(source, permit)
    const use = { permit, call: ++permit.wanted, retry }
    for (const topic of topics) {
      const access = this.#topics.get(topic) ?? { state: "open", uses: new Map() }
      if (access.state === "refused") access.state = "open"
      // Without an owner, the replaced one lasts as long as `#prune` finds it of use.
      const replaced = access.uses.get(owner)
      if (replaced && this.#covers(replaced)) access.uses.set(replaced.permit, replaced)
      access.uses.set(owner, use)
      this.#topics.set(topic, access)
    }
    if (!this.#connection) return
    permit.soon ??= Promise.resolve().then(() => {
      permit.soon = undefined
      return this.#attempt(permit)
    })
    this.#client.hold(topics, permit.soon)
  }

  /**
   * @param {Source} source
   * @param {string} topic
   * @param {unknown} owner
   */
  #isInUse(source, topic, owner) {
    const { state, uses } = this.#topics.get(topic) ?? {}
    const permit = uses?.get(owner)?.permit
    return permit?.source === source && state !== "refused" && (!permit.error || state === "waiting")
  }

  /** Show the permits on a new connection: the last ones first, since the backend may be down. */
  connect() {
    const connection = (this.#connection = {})
    for (const access of this.#topics.values()) if (access.state === "waiting") access.state = "retried"
    this.#prune()
    const steps = new Map()
    for (const permit of this.#bySource.values()) {
      Object.assign(permit, { attempts: 0, dueAt: Infinity })
      const shown = permit.text ? this.#attempt(permit, permit.text) : Promise.resolve()
      const fetched = shown.then(async () => {
        const isEnough = this.#covers({ permit, call: permit.wanted })
        if (!isEnough && connection === this.#connection) await this.#attempt(permit)
      })
      steps.set(permit, { shown, fetched })
    }
    for (const [topic, { uses }] of this.#topics) {
      for (const use of uses.values()) {
        // What the last permit opens does not wait for the backend, or its grace period could end.
        const { shown, fetched } = steps.get(use.permit)
        this.#client.hold([topic], shown.then(() => this.#covers(use) || fetched))
      }
    }
  }

  disconnect() {
    this.#connection = undefined
    this.#timer?.clear()
  }

  /** End the backoff of the functions that have failed, perhaps for lack of a network. */
  wake() {
    for (const permit of this.#bySource.values()) if (permit.failures) permit.dueAt = now()
    this.#advanceIn(0)
  }

  /** Fetch and show the permit of each function that is in use, and settle with the outcome. */
  async refresh() {
    this.#prune()
    const permits = [...this.#bySource.values()].filter(({ isRenewable }) => isRenewable)
    for (const permit of permits) permit.wanted += 1
    await Promise.all(permits.map((permit) => this.#attempt(permit)))
    const failed = permits.find(({ error }) => error)
    if (failed) throw new PresenceError({ code: failed.failures ? "unavailable" : "forbidden", message: failed.error })
  }

  /**
   * Note that the gateway has accepted a subscription.
   * @param {string} topic
   */
  noteAccepted(topic) {
    const access = this.#topics.get(topic)
    if (access?.state === "retried") access.state = "open"
  }

  /**
   * Note that the gateway forbids a topic. Return whether `reopen` will be called for it.
   * @param {string} topic
   * @param {boolean} isHeld Whether the client had it already. Otherwise it needs `retry`.
   */
  noteForbidden(topic, isHeld) {
    const access = this.#topics.get(topic)
    if (!access) return false
    const uses = [...access.uses.values()].filter(({ retry }) => isHeld || retry)
    for (const { permit, retry } of uses) {
      // An expiry is no refusal. It needs no failure either: the page's timers may have stood still.
      const mayHelp = this.#isExpiring(permit.expiry) || (retry && access.state === "open")
      if (mayHelp && permit.isRenewable && !permit.error) permit.againAt = now() + AGAIN_MS
    }
    const isKept = uses.some(({ permit }) => permit.isPending)
    if (isKept) {
      access.state = "waiting"
      this.#advanceIn(0)
    } else if (access.state !== "waiting") access.state = "refused"
    return isKept
  }

  /**
   * Return whether an owner's function has given no permit for a topic.
   * @param {string} topic
   * @param {unknown} owner
   */
  lacks(topic, owner) {
    const use = this.#topics.get(topic)?.uses.get(owner)
    return !!use?.permit.error && (use.permit.failures > 0 || !!use.retry) && !this.#covers(use)
  }

  /**
   * Return why a topic has no permit.
   * @param {string} topic
   */
  errorOf(topic) {
    return [...(this.#topics.get(topic)?.uses.values() ?? [])].find(({ permit }) => permit.error)?.permit.error
  }

  /** @param {Use} use */
  #covers({ permit, call }) {
    return call <= permit.covered && (!permit.isRenewable || this.#lifetimeMs(permit) >= LIFETIME_MS_MIN)
  }

  /** @param {number} expiry Zero if it is unknown. */
  #isExpiring(expiry) {
    return expiry > 0 && expiry - this.#client.serverMs() < LIFETIME_MS_MIN
  }

  /** @param {Permit} permit */
  #lifetimeMs(permit) {
    return permit.expiry - this.#client.serverMs()
  }

  /**
   * Fetch a permit unless `last` is given, show it, and plan the next attempt.
   * @param {Permit} permit
   * @param {string} [last]
   */
  async #attempt(permit, last) {
    const connection = this.#connection
    if (!connection) return
    const covered = last ? permit.covered : permit.wanted
    const began = now()
    let text = last
    permit.attempts += 1
    try {
      text ??= await permit.fetch(this.#client.timers)
      if (connection !== this.#connection) return
      // A later fetch covers as much, and this one could bring an older profile back.
      if (covered >= permit.covered) await this.#client.show(text)
      // An earlier fetch does not make up for a later one that has failed.
      if (covered === permit.wanted) Object.assign(permit, { error: undefined, failures: 0 })
      // Keep the permit whose fetch began last, since only it covers all topics.
      if (covered >= permit.covered) Object.assign(permit, { text, covered, expiry: expiryOf(text) })
    } catch (error) {
      if (connection !== this.#connection) return
      const cause = /** @type {Error | undefined} */ (error)?.message
      permit.error = text ? cause : `no permit: ${cause}`
      const wasLate = !last && permit.isRenewable && this.#isExpiring(expiryOf(text))
      // The limit on permits passes when others are no longer in use.
      const isFull = error instanceof PresenceError && error.code === "too_many"
      const isRefused = text ? !wasLate && !isFull : error instanceof Denied || error instanceof LoggedOut
      permit.failures = isRefused ? 0 : permit.failures + 1
      if (last && last === permit.text) Object.assign(permit, { text: undefined, expiry: 0 })
    }
    if (connection !== this.#connection) return
    permit.attempts -= 1
    if (!last && began >= permit.againAt) permit.againAt = Infinity
    permit.dueAt = now() + this.#waitMs(permit)
    if (!last) permit.plannedAt = permit.dueAt
    else if (this.#covers({ permit, call: permit.wanted })) permit.dueAt = Math.min(permit.dueAt, permit.plannedAt)
    this.#advance(permit.error ? undefined : permit)
  }

  /** @param {Permit} permit */
  #waitMs(permit) {
    const [ms, { random }] = [this.#lifetimeMs(permit), this.#client]
    return Math.min(
      permit.isRenewable && ms >= LIFETIME_MS_MIN ? renewalMs(ms, random) : Infinity,
      permit.failures ? againMs(permit.failures, random) : Infinity,
    )
  }

  /**
   * Begin the attempts that are due, and reopen the topics whose sources have answered.
   * @param {Permit} [accepted] A new permit, whose topics wait for no other.
   */
  #advance(accepted) {
    this.#prune()
    let next = Infinity
    for (const permit of this.#bySource.values()) {
      const dueAt = permit.attempts ? Infinity : Math.min(permit.dueAt, permit.againAt)
      if (dueAt <= now()) this.#attempt(permit)
      else next = Math.min(next, dueAt)
    }
    this.#advanceIn(next - now())
    const answered = [...this.#topics].filter(([, { state, uses }]) => {
      if (state !== "waiting") return false
      const permits = [...uses.values()].map(({ permit }) => permit)
      return permits.some((one) => one === accepted) || !permits.some((one) => one.isPending)
    })
    for (const [, access] of answered) access.state = "retried"
    if (answered.length) this.#client.reopen(answered.map(([topic]) => topic))
  }

  /** @param {number} ms */
  #advanceIn(ms) {
    this.#timer?.clear()
    if (ms < Infinity && this.#connection) this.#timer = this.#client.timers.set(() => this.#advance(), ms)
  }

  /** Drop the permits that no room or user needs. */
  #prune() {
    const needed = new Set()
    for (const [topic, { state, uses }] of this.#topics) {
      const owned = [...uses].filter(([owner]) => this.#client.needs(topic, owner)).map(([, use]) => use)
      // An earlier permit bridges the time until the next source answers, in case of a reconnect.
      const isAwaited = owned.some(({ permit, call }) => call > permit.covered && (permit.failures || !permit.error))
      for (const [owner, use] of uses) {
        if (!owned.includes(use) && !(isAwaited && this.#covers(use))) uses.delete(owner)
      }
      // A watch without a permit may wait for the same user, and must get a final answer.
      if (!uses.size && state !== "waiting") this.#topics.delete(topic)
      for (const { permit } of uses.values()) needed.add(permit)
    }
    for (const [source, permit] of this.#bySource) if (!needed.has(permit)) this.#bySource.delete(source)
  }
}

// Keeps a session connected: dials, greets, detects a loss, and dials again.
//
//     waiting --dial--> connecting --opened, hello--> greeting --welcome--> standing
//        ^                  |                             |                    |
//        +------------------+-----------------------------+--- lost or silent -+
//
// The phases are those of the Python client. From each, the page or app can move to `suspended`,
// in which nothing is sent. The socket of an unresponsive gateway stays open as the *fallback*
// while another gateway is tried. If a frame arrives on it first, the session continues there.
//
// A timer that was missed says that the program stood still, and nothing about the gateway, whose
// frames may be waiting. So a standing connection then asks anew, and gives up nothing.

import { LATE, OTHER_USER, Tokens } from "./credentials.js"
import { isInvalid } from "./errors.js"
import { Gateways, JITTER_MS } from "./gateways.js"
import { textOf } from "./requests.js"
import { isMissed, now } from "./time.js"

/** @typedef {"waiting" | "connecting" | "greeting" | "standing" | "suspended" | "ended"} Phase */
/** @typedef {import("./errors.js").Refusal} Refusal */
/** @typedef {{ session?: string, resume: number, until: number }} Handover */
/** @typedef {WebSocket & { _gateway: string, _hasOpened?: boolean, _error?: string }} Socket */

/**
 * What a connection needs from the session's state, and tells it.
 * @typedef {object} Owner
 * @property {import("./time.js").Timers} timers
 * @property {() => boolean} mayDial
 * @property {() => boolean} isHidden
 * @property {() => object} hello Returns the fields that restate the device.
 * @property {(refusal: Refusal) => boolean} dropInvalid Drops what may have made the hello invalid, if anything.
 * @property {(frame: object) => void} send Sends a frame in order with the requests.
 * @property {(frame: any) => boolean | void} onFrame Returns true if an earlier frame is missing.
 * @property {() => void} onWelcome
 * @property {() => void} onNewToken A gateway has accepted a token that the application put in.
 * @property {() => void} onSessionLapsed The next hello begins a new session.
 * @property {(refusal?: Refusal) => void} onClosed A refusal fails all pending requests.
 * @property {(since: number) => void} markStale Fires no event.
 * @property {() => void} clearStale
 * @property {() => void} publishStale
 * @property {(event: import("../presence.js").LinkEvent) => void} onLink
 * @property {(refusal: Refusal) => void} warn
 * @property {(code: number, message: string) => void} onEnd
 */

const SUBPROTOCOL = "presence.v1.json"
const ANSWER_MS = 5_000
/** How long a socket from before a wake-up has to show that it works. */
const PROBE_MS = 1_000
/** The grace period that a page assumes if it is left before its first welcome. */
const GRACE_MS = 15_000
/** A timer that shows whether timers run. React Native runs one of 0 ms even if they do not. */
const TRIAL_MS = 100
const OF_A_TOKEN = ["unauthorized", "token_expired", "unavailable", "rate_limited"]
const TOO_BIG = 1009
const DRAINED = 1012
const BAD = 4400
const UNAUTHORIZED = 4401
const KICKED = 4403
const REPLACED = 4409
const IDLE = 4508
const NO_TOKEN = "no token"
const OPEN = 1

/**
 * Return where a gateway's socket may be: a path is a prefix, or a proxy's name for `/ws`.
 * @param {string} url
 */
const socketsOf = (url) => (/^[^?]*\/ws(\?|$)/.test(url) ? [url] : [url.replace(/\/?(?=\?|$)/, "/ws"), url])

/**
 * Explain a first connection that has failed. A browser does not tell a page why.
 * @param {string} url
 * @param {string} [cause]
 */
const noConnection = (url, cause) => {
  const origin = globalThis.location?.origin
  const hasNone = origin === "null" || origin?.startsWith("file:")
  const allowed = origin ? `, and that it allows this page with ${hasNone ? "a key and --origin '*'" : `--origin ${origin}`}` : ""
  const what = `cannot connect to ${url.split("?")[0]}${cause ? ` (${cause})` : ""}`
  return `${what}: check that a gateway runs there, that any proxy passes WebSockets${allowed}`
}

export class Connection {
  #owner
  #random
  #WebSocket
  #gateways
  /** @type {Record<string, string[]>} The possible addresses of each gateway's socket, the next to try first. */
  #addresses = {}
  /** @type {Socket | undefined} The socket that was welcomed last, while it is open. Unless `standing`, the fallback. */
  #socket
  /** @type {Socket | undefined} The socket of `connecting` and `greeting`. */
  #attempt
  /** @type {import("./time.js").Timer} For the next dial, ping or timeout. */
  #timer
  /** @type {import("./time.js").Timer} For reporting stale state after a loss. */
  #staleTimer
  /** @type {string | undefined} The session to resume. Before the first welcome, that of the previous page. */
  #session
  #resume = 0
  /** When the session ends after a hang-up. A time of day: the other clock stops while a phone sleeps. */
  #lingersUntil = Infinity
  /** The attempt that the welcome answered. */
  #welcomedAs = 0
  #welcomedAt = 0
  /** When the last frame arrived. */
  #receivedAt = 0
  /** When the gateway last answered a ping or a hello, as a time of day. */
  #answeredAt = 0
  /** @type {number | undefined} The `t` of the ping that a wake-up has sent, until its answer. */
  #probe
  /** Whether the timers of an app stand still, while frames reach it. */
  #isDormant = false
  /** Whether a missed timer has caused a ping since the last answer. A page may miss every timer. */
  #hasAskedAnew = false
  /** When the attempt last made a step. */
  #steppedAt = 0
  /** The end of the pause that a gateway has asked for. No wake-up shortens it. */
  #pausedUntil = 0
  /** @type {import("./gateways.js").Hint} The last `err` or `goaway` that the gateway sent before closing. */
  #closeHint = {}
  /** @type {Phase} */
  phase = "waiting"
  /** @type {any} The last welcome. */
  welcome = null
  /** @type {((token: string) => Handover | undefined) | undefined} Gives the next hello the session of the tab's last page. */
  inherit

  /**
   * @param {string | string[]} urls
   * @param {import("../presence.js").Options & { WebSocket: any, random: () => number }} options
   * @param {Owner} owner
   */
  constructor(urls, { token, WebSocket, random }, owner) {
    this.#gateways = new Gateways(urls, random)
    if (!WebSocket) throw new TypeError("no WebSocket: pass one in the options")
    this.#owner = owner
    this.#random = random
    this.#WebSocket = WebSocket
    this.tokens = new Tokens(token, {
      random,
      timers: owner.timers,
      show: (next) => owner.send({ type: "hello", token: next }),
      logOut: (message) => this.leave(UNAUTHORIZED, message),
    })
  }

  get firstUrl() {
    return this.#gateways.given[0]
  }

  /** Whether frames can be sent, if only on the fallback. */
  get isOpen() {
    return !!this.#socket
  }

  /** @param {string} text */
  write(text) {
    this.#socket?.send(text)
  }

  /**
   * Return the time of the server's clock at a local instant.
   * @param {number} instant
   */
  wallAt(instant) {
    return this.welcome.server_ms + instant - this.#welcomedAt
  }

  // The life cycle of the page or app.

  /** What the tab's next page needs to continue the session. */
  get handover() {
    const until = Math.min(this.#lingersUntil, Date.now() + this.#graceMs)
    return { session: this.#session, resume: this.#resume, until }
  }

  /** @param {Partial<Handover>} handover */
  #takeOver({ session, resume = 0, until = 0 } = {}) {
    this.inherit = undefined
    this.#session = session
    // A skipped number makes the gateway end the rooms that this page does not join.
    this.#resume = resume + 1
    this.#lingersUntil = until
  }

  /**
   * Disconnect until the page is shown again. An open socket would keep it out of the cache.
   * @param {number} [rooms_ms]
   */
  leavePage(rooms_ms) {
    // The page cannot know whether it is closed or reloaded, so the user keeps her grace period.
    this.#suspend({ linger_ms: this.#graceMs, rooms_ms }, "the page was left")
  }

  /**
   * Disconnect, and leave no timer behind, since the system is about to suspend the app.
   * @param {string} status
   */
  enterBackground(status) {
    // Otherwise the user would get no push during the grace period. The next hello undoes it.
    if (status === "away" && this.#session) this.#sayLast({ type: "set", status })
    if (this.phase === "standing") this.#lingersUntil = Date.now() + this.#graceMs
    this.#suspend({ linger_ms: this.#session && this.#graceMs }, "the app is in the background")
    this.tokens.stop()
    this.#staleTimer?.clear()
    if (this.welcome) this.#owner.publishStale()
  }

  /** End every wait, because the app or its network is back. Any socket may have died meanwhile. */
  wake() {
    if (this.phase === "ended") return
    if (this.phase === "standing") return this.#sendProbe()
    this.#gateways.startOver()
    if (this.#attempt) this.#setTimer(this.#steppedAt + PROBE_MS - now(), () => this.#replaceAttempt())
    else this.#dialSoonest()
    if (this.welcome) this.#owner.publishStale()
  }

  /** Only the answer to this ping counts: other frames may have waited in a socket that is dead by now. */
  #sendProbe() {
    // The probe after a missed timer has more time than an app that is opened can wait.
    if (this.#probe !== undefined && !this.#hasAskedAnew) return
    this.#hasAskedAnew = false
    this.#awaitProbe(PROBE_MS)
    // A page whose heartbeats went on was only behind another tab, and its lists must not blink.
    if (this.#hasSlept || !globalThis.document) this.#owner.publishStale()
  }

  /** @param {number} ms */
  #awaitProbe(ms) {
    this.#ping((this.#probe = now()))
    this.#setTimer(ms, () => {
      this.#dialSoonest()
      this.#reportSilence(0)
    })
    this.#markStale()
  }

  get #hasSlept() {
    return Date.now() - this.#answeredAt > this.welcome.heartbeat_ms + 2 * this.#answerMs
  }

  /**
   * Ask the gateway anew if the program has stood still, as behind a dialog. Return whether it did so.
   * @param {boolean} byFrame
   */
  #askAnewIfMissed(byFrame) {
    if (this.phase !== "standing" || this.#hasAskedAnew || !isMissed(this.#timer)) return false
    if (byFrame) this.#noteStillTimers()
    this.#hasAskedAnew = true
    if (this.#hasSlept || this.#probe !== undefined) this.#awaitProbe(this.#answerMs)
    else this.#sendHeartbeat()
    if (this.#hasSlept) this.#owner.publishStale()
    return true
  }

  /** An app is dormant until a timer runs by itself. A page is not: any hidden one has late timers. */
  #noteStillTimers() {
    if (this.#isDormant || globalThis.document) return
    this.#isDormant = true
    setTimeout(() => {
      this.#isDormant = false
      if (this.phase === "standing") this.#ping()
    }, TRIAL_MS)
  }

  #replaceAttempt() {
    this.#sayByeIfNew()
    this.#dropAttempt()
    this.#gateways.advance()
    this.#dialSoonest()
  }

  #dialSoonest() {
    if (now() < this.#pausedUntil) this.#dialIn(this.#pausedUntil - now())
    else this.dial()
  }

  get #graceMs() {
    return this.welcome?.grace_ms ?? GRACE_MS
  }

  /**
   * Close all sockets and plan no other.
   * @param {object} bye
   * @param {string} reason
   */
  #suspend(bye, reason) {
    const { url } = this.#gateways
    this.#sayLast({ type: "bye", ...bye })
    this.#dropAttempt()
    if (this.#socket) this.#lost(this.#socket, reason)
    this.#gateways.url = url
    this.#timer?.clear()
    if (this.phase !== "ended") this.phase = "suspended"
  }

  // Attempts.

  /** @param {number} ms */
  #dialIn(ms) {
    if (this.phase === "ended") return // A handler of the loss has closed the client.
    this.phase = "waiting"
    this.#setTimer(ms, () => this.dial())
  }

  /**
   * @param {number} ms
   * @param {() => void} run
   */
  #setTimer(ms, run) {
    this.#timer?.clear()
    this.#timer = this.#owner.timers.set(() => this.#askAnewIfMissed(false) || run(), Math.max(0, ms))
  }

  dial() {
    if (!this.#owner.mayDial()) return void (this.phase = "suspended")
    this.#gateways.begin()
    this.#open(this.#gateways.url)
    this.#awaitGateway()
  }

  #awaitGateway() {
    this.#setTimer(this.#gateways.greetingMs, () => {
      this.#sayByeIfNew()
      if (this.#attempt) this.#lost(this.#attempt, "no welcome")
    })
  }

  /** A slow gateway may yet open a session for a first hello, which nobody could resume. */
  #sayByeIfNew() {
    if (!this.#session) this.#sayLast({ type: "bye" })
  }

  /**
   * Open a gateway's socket. Its possible addresses take turns until one has worked.
   * @param {string} url
   * @param {boolean} [isLast]
   */
  #open(url, isLast) {
    const addresses = (this.#addresses[url] ??= socketsOf(url))
    const [address] = addresses
    addresses.reverse()
    /** @type {Socket} */
    const socket = (this.#attempt = new this.#WebSocket(address, SUBPROTOCOL))
    this.phase = "connecting"
    this.#steppedAt = now()
    socket._gateway = url
    socket.onopen = () => {
      if (socket !== this.#attempt) return
      socket._hasOpened = true
      this.#addresses[url] = [address]
      this.#greet(socket)
    }
    const isActive = () => socket === this.#attempt || socket === this.#socket
    socket.onmessage = ({ data }) => isActive() && this.#receive(JSON.parse(data), socket)
    socket.onclose = ({ code, reason }) => {
      if (!isActive()) return
      if (isLast || this.#addresses[url].length === 1) this.#lost(socket, reason, code)
      else this.#open(url, true)
    }
    socket.onerror = (/** @type {any} */ event) => (socket._error = event?.message) // A close event follows.
  }

  /** @param {Socket} socket */
  async #greet(socket) {
    // The time that the application's backend takes does not count against the gateway.
    this.#timer?.clear()
    try {
      const token = await this.tokens.forHello()
      if (socket !== this.#attempt) return
      if (token === LATE) return await this.#redialWithToken(socket)
      if (this.inherit) this.#takeOver(this.inherit(`${token}`))
      this.#dropLapsedSession()
      const session = this.#session
      socket.send(textOf({ type: "hello", token, session, resume: session && ++this.#resume, ...this.#owner.hello() }))
      this.phase = "greeting"
      this.#steppedAt = now()
      this.tokens.noteHello(token)
      this.#awaitGateway()
    } catch (error) {
      if (socket === this.#attempt) this.#lost(socket, `${NO_TOKEN}: ${/** @type {any} */ (error)?.message}`)
    }
  }

  /**
   * A gateway does not wait long for a hello. So hang up, and dial it again when the token has come.
   * @param {Socket} socket
   */
  async #redialWithToken(socket) {
    socket.onmessage = socket.onclose = null
    socket.close()
    await this.tokens.awaitLate()
    if (socket !== this.#attempt) return
    this.#open(socket._gateway)
    this.#awaitGateway()
  }

  /** A session that has ended is not resumed, or it would seem to have been in its rooms all the time. */
  #dropLapsedSession() {
    if (Date.now() > this.#lingersUntil) {
      this.#session = undefined
      this.#resume = 0
      this.#owner.onSessionLapsed()
    }
    this.#lingersUntil = Infinity
  }

  #dropAttempt() {
    this.#attempt?.close()
    this.#attempt = undefined
  }

  // Losses.

  /**
   * Return the reaction to a close; see "Retry, ask again or end" in docs/protocol.md.
   * @param {number} code
   * @param {boolean} isCurrent
   */
  #reactionTo(code, isCurrent) {
    if (code === UNAUTHORIZED && this.tokens.mayAskAgain) return "ask"
    // A later hello of this client may have moved the session.
    if (code === REPLACED && isCurrent && this.#resume > this.#welcomedAs) return "retry"
    // The previous page's session is of no use, for example after a login as another user.
    if ([KICKED, REPLACED].includes(code) && this.#session && !this.welcome) return "restart"
    return code >= 4400 && code < 4500 ? "end" : "retry"
  }

  /**
   * Handle a lost connection or a failed attempt. Without a code, the client abandons it.
   * @param {Socket} socket
   */
  #lost(socket, reason = "", code = 0) {
    const isCurrent = socket === this.#socket
    const wasStanding = this.phase === "standing"
    let message = this.#closeHint.message ?? reason
    const reaction = this.#reactionTo(code, isCurrent)
    if (reaction === "end") return this.#fail(code, message)
    socket.close()
    if (isCurrent) {
      this.#socket = undefined
      if (wasStanding) this.phase = "waiting"
      this.#markStale()
      // Resending the frame would close the next connection too.
      this.#owner.onClosed(code === TOO_BIG ? { code: "too_big", message } : undefined)
      if (this.#attempt) return
    }
    this.#attempt = undefined
    if (reaction === "restart") {
      this.#session = undefined
      return this.#dialIn(0)
    }
    const hint = code === DRAINED ? { jitter_ms: JITTER_MS, ...this.#closeHint } : this.#closeHint
    this.#closeHint = {}
    const wait = reaction === "ask" ? this.tokens.noteRefusal(hint.code === "token_expired") : this.#gateways.waitMs(hint)
    if (reaction === "ask") this.#pausedUntil = now() + wait
    if (hint.retry_after_ms) this.#gateways.noteAlive()
    // Only a gateway in use chooses the next. Otherwise two could pass the client on forever.
    if (wasStanding) this.#gateways.advance(hint.gateways)
    // For an unresponsive gateway, `#onUnresponsive` has already chosen the next one.
    else if (!isCurrent) this.#gateways.advance()
    this.#dialIn(wait)
    // An unresponsive gateway may have recovered during the failed attempt.
    this.#ping()
    if (wasStanding) {
      // Delay the events for stale state, so that users do not see a short interruption.
      this.#staleTimer?.clear()
      this.#staleTimer = this.#owner.timers.set(this.#owner.publishStale, this.#answerMs)
    } else if (reaction !== "ask" && !reason.startsWith(NO_TOKEN)) {
      // Once the client has been connected, the loss itself was reported.
      if (this.welcome) return
      if (!socket._hasOpened || !message) message = noConnection(socket._gateway, socket._error ?? message)
    }
    if (!wasStanding || reaction === "ask") this.#owner.warn({ code: reaction === "ask" ? code : "unavailable", message })
    const dialsNow = wasStanding && reaction === "retry" && code !== IDLE && !hint.retry_after_ms && this.#cannotWait
    this.#owner.onLink({ state: "lost", reason: message, retryMs: dialsNow ? 0 : wait })
    if (dialsNow && this.phase === "waiting") this.dial()
  }

  /** Whether no timer may end the wait after a loss. A connection that was short gets no such haste. */
  get #cannotWait() {
    const isInBackground = !globalThis.document && this.#owner.isHidden() && now() >= this.#pausedUntil
    return (this.#isDormant || isInBackground) && now() - this.#welcomedAt > ANSWER_MS
  }

  /** Report stale state, and try another gateway unless this one responds first. */
  #onUnresponsive() {
    // Add jitter. Otherwise all clients of a busy gateway would move at the same moment.
    const wait = this.#answerMs * (1 + this.#random())
    this.#gateways.advance()
    this.#dialIn(wait)
    this.#reportSilence(wait)
  }

  /** @param {number} retryMs */
  #reportSilence(retryMs) {
    this.#markStale()
    this.#owner.publishStale()
    this.#owner.onLink({ state: "lost", reason: "no answer", retryMs })
  }

  /**
   * Continue on the fallback, which has responded. No frame was missed.
   * @param {Socket} socket
   */
  #recover(socket) {
    this.#dropAttempt()
    this.#gateways.url = socket._gateway
    this.#stand()
    this.#owner.clearStale()
    this.#owner.onLink({ state: "live", resumed: true })
  }

  #markStale() {
    this.#owner.markStale(this.wallAt(this.#receivedAt))
  }

  // The end.

  /**
   * Send a frame before hanging up. Also before the welcome, since the session may already be visible.
   * @param {object} frame
   */
  #sayLast(frame) {
    for (const socket of [this.phase === "greeting" ? this.#attempt : undefined, this.#socket]) {
      if (socket?.readyState === OPEN) socket.send(textOf(frame))
    }
  }

  /**
   * End the session, and tell the gateway.
   * @param {number} code
   * @param {string} message
   */
  leave(code, message) {
    this.#sayLast({ type: "bye" })
    this.#end(code, message)
  }

  #leaveOtherUser() {
    this.#sayLast({ type: "bye" })
    this.#fail(KICKED, OTHER_USER)
  }

  /**
   * End a session that the application did not mean to end.
   * @param {number} code
   * @param {string} message
   */
  #fail(code, message) {
    this.#owner.warn({ code, message })
    this.#end(code, message)
  }

  /**
   * @param {number} code
   * @param {string} message
   */
  #end(code, message) {
    if (this.phase === "ended") return
    this.phase = "ended"
    this.#timer?.clear()
    this.#staleTimer?.clear()
    this.tokens.stop()
    this.#dropAttempt()
    this.#socket?.close()
    this.#socket = undefined
    this.#owner.onEnd(code, message)
  }

  // A standing connection.

  #stand() {
    this.phase = "standing"
    this.#probe = undefined
    this.#noteAnswer()
    this.#pausedUntil = 0
    this.#gateways.startOver()
    this.tokens.noteConnected()
    this.#beat()
  }

  get #answerMs() {
    return Math.min(ANSWER_MS, this.welcome.lease_ms / 4)
  }

  #noteAnswer() {
    this.#answeredAt = Date.now()
    this.#hasAskedAnew = false
  }

  /** @param {number} [t] */
  #ping(t) {
    this.#owner.send({ type: "ping", t, dormant: this.#isDormant || undefined })
  }

  /** Ping periodically, regardless of other traffic, because an open connection may be dead. */
  #beat() {
    this.#setTimer(this.welcome.heartbeat_ms * (0.8 + 0.2 * this.#random()), () => this.#sendHeartbeat())
  }

  #sendHeartbeat() {
    const asked = now()
    this.#ping()
    this.#setTimer(this.#answerMs, () => (this.#receivedAt < asked ? this.#onUnresponsive() : this.#beat()))
  }

  /**
   * @param {any} frame
   * @param {Socket} socket
   */
  #receive(frame, socket) {
    if (socket === this.#socket) {
      this.#askAnewIfMissed(true) // Before the frame, which may be old.
      this.#receivedAt = now()
      if (this.phase !== "standing") this.#recover(socket)
    }
    if (frame.type === "welcome") this.#onWelcome(frame, socket)
    else if (frame.type === "err" && !frame.id && !frame.target) this.#onError(frame, socket)
    else if (frame.type === "pong") this.#onPong(frame)
    else if (frame.type === "goaway") {
      this.#pausedUntil = now() + (frame.retry_in_ms ?? 0)
      this.#closeHint = { jitter_ms: 0, ...frame }
      this.#gateways.add(frame.gateways)
    } else if (this.#owner.onFrame(frame)) this.#lost(socket, "part missing")
    this.#owner.timers.runMissed()
  }

  /** @param {{ t?: number, prompt?: boolean }} pong */
  #onPong({ t, prompt }) {
    const probe = this.#probe
    if (probe !== undefined && t !== probe) return
    if (prompt) {
      this.#noteStillTimers()
      this.#ping()
    } else this.#noteAnswer()
    this.#probe = undefined
    // Background pages run chained timers only once a minute, which is too late for a lease.
    // If this timer is late too, the gateway prompts for the ping: frames are not throttled.
    this.#beat()
    if (probe !== undefined) this.#owner.clearStale()
  }

  /**
   * Handle an error that is about no request and no topic.
   * @param {{ code: string, message: string, retry_after_ms?: number }} frame
   * @param {Socket} socket
   */
  #onError(frame, socket) {
    // Of the frames without an id, only the renewal of a token can be forbidden.
    if (frame.code === "forbidden" && socket === this.#socket) return this.#leaveOtherUser()
    if (OF_A_TOKEN.includes(frame.code) && socket === this.#socket) this.tokens.noteRefusedRenewal(frame)
    this.#closeHint = frame
    this.#pausedUntil = now() + (frame.retry_after_ms ?? 0)
    if (socket !== this.#attempt || !isInvalid(frame)) return
    // Every later hello would be invalid too, unless a pending request was the cause.
    if (this.#owner.dropInvalid(frame)) this.#lost(socket)
    else this.#fail(BAD, frame.message)
  }

  /**
   * Handle the answer to a hello: the first of a socket, or one that renews the token.
   * @param {any} welcome
   * @param {Socket} socket
   */
  #onWelcome(welcome, socket) {
    if (this.tokens.noteWelcome(socket === this.#socket)) this.#owner.onNewToken()
    if (socket === this.#attempt) {
      const resumed = this.welcome?.session === welcome.session
      this.#socket?.close()
      this.#socket = socket
      this.#attempt = undefined
      this.welcome = welcome
      this.#session = welcome.session
      this.#welcomedAs = this.#resume
      this.#welcomedAt = this.#receivedAt = now()
      this.#closeHint = {}
      this.#gateways.follow(welcome)
      this.#stand()
      this.#owner.onWelcome()
      this.#owner.onLink({ state: "live", resumed })
    }
    this.tokens.renewWithin(welcome.token_ms)
  }
}

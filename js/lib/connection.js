// Keeps a session connected: dials, greets, and after a loss dials again.
//
// It reports what it finds to `link.js`, which has the states. `heartbeat.js` watches the socket in
// use. That of an unresponsive gateway stays open as the *fallback* while another gateway is tried.
// If a frame arrives on it first, the session continues there.

import { LATE, OTHER_USER, Tokens } from "./credentials.js"
import { Dormancy } from "./dormancy.js"
import { isInvalid } from "./errors.js"
import { Gateways, JITTER_MS } from "./gateways.js"
import { ANSWER_MS, Heartbeat, PROBE_MS } from "./heartbeat.js"
import { Link } from "./link.js"
import { Session } from "./session.js"
import { ServerClock, now } from "./time.js"
import { textOf } from "./values.js"

/** @typedef {import("./errors.js").Refusal} Refusal */
/** @typedef {import("./gateways.js").Hint} Hint */

/**
 * `_steppedAt` is when its attempt last made a step, and `_hint` the last `err` or `goaway` on it.
 * @typedef {WebSocket & { _gateway: string, _steppedAt: number, _hint?: Hint, _hasOpened?: boolean, _error?: string }} Socket
 */

/** @typedef {{ code: number, message: string, hint: Hint, reaction: "retry" | "ask" | "restart" | "end" }} Loss */

/**
 * What a connection needs from the session's state, and tells it.
 * @typedef {object} Owner
 * @property {import("./time.js").Timers} timers
 * @property {() => boolean} mayDial
 * @property {() => boolean | undefined} isHidden
 * @property {() => Iterable<import("./link.js").Shown>} shown
 * @property {() => object} hello Returns the fields that restate the device.
 * @property {(refusal: Refusal) => boolean} dropInvalid Drops what may have made the hello invalid, if anything.
 * @property {(frame: object) => void} send Sends a frame in order with the requests.
 * @property {(frame: any) => boolean | void} onFrame Returns true if an earlier frame is missing.
 * @property {(refusal: Refusal) => void} onUnreadable The gateway could not tell which frame it has refused.
 * @property {() => void} onWelcome
 * @property {() => void} onNewToken A gateway has accepted a token that the application put in.
 * @property {() => void} onSessionLapsed The next hello begins a new session.
 * @property {(refusal?: Refusal) => void} onClosed A refusal fails all pending requests.
 * @property {(event: import("../presence.js").LinkEvent) => void} onLink
 * @property {(refusal: Refusal) => void} warn
 * @property {(code: number, message: string) => void} onEnd
 */

const SUBPROTOCOL = "presence.v1.json"
/** The grace period that a page assumes if it is left before its first welcome. */
const GRACE_MS = 15_000
const OF_A_TOKEN = ["unauthorized", "token_expired", "unavailable", "rate_limited"]
const TOO_BIG = 1009
const DRAINED = 1012
const BAD = 4400
const UNAUTHORIZED = 4401
const KICKED = 4403
const REPLACED = 4409
const IDLE = 4508
const OVERSLEPT = "dormant for too long"
const NO_TOKEN = "no token"
const OPEN = 1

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
  #heartbeat
  /** @type {Socket | undefined} The socket that was welcomed last, while it is open. Unless the link stands, the fallback. */
  #socket
  /** @type {Socket | undefined} The socket of `connecting` and `greeting`. */
  #attempt
  /** @type {import("./time.js").Timer} For the next dial, or the timeout of an attempt. */
  #timer
  session = new Session()
  clock = new ServerClock()
  /** @type {any} The last welcome. */
  welcome = null

  /**
   * @param {string | string[]} urls
   * @param {import("../presence.js").Options & { WebSocket: any, random: () => number }} options
   * @param {Owner} owner
   */
  constructor(urls, { token, WebSocket, random, home = "", lifecycle }, owner) {
    this.#gateways = new Gateways(urls, random)
    if (globalThis.document && lifecycle !== false) this.#gateways.recall(home)
    if (typeof token === "string") this.#gateways.noteToken(token)
    if (!WebSocket) throw new TypeError("no WebSocket: pass one in the options")
    const { timers, send, shown, isHidden } = (this.#owner = owner)
    this.#random = random
    this.#WebSocket = WebSocket
    this.tokens = new Tokens(token, {
      random,
      timers,
      show: (next) => send({ type: "hello", token: next }),
      logOut: (message) => this.leave(UNAUTHORIZED, message),
    })
    /** @type {Link} */
    this.link = new Link({
      timers,
      shown,
      pauseMs: () => this.#heartbeat.answerMs,
      lastContact: () => (this.welcome ? { silent: [this.welcome.gateway], as_of: this.clock.at(this.#heartbeat.receivedAt) } : undefined),
    })
    /** @type {Dormancy} */
    this.dormancy = new Dormancy({ isHidden, onTick: () => this.#onTick() })
    this.#heartbeat = new Heartbeat({
      timers,
      random,
      send,
      link: this.link,
      clock: this.clock,
      dormancy: this.dormancy,
      welcome: () => this.welcome,
      onSilent: (wasProbe) => this.#onSilent(wasProbe),
    })
  }

  get firstUrl() {
    return this.#gateways.given[0]
  }

  /** Whether frames can be sent, if only on the fallback. */
  get isOpen() {
    return !!this.#socket
  }

  get graceMs() {
    return this.welcome?.grace_ms ?? GRACE_MS
  }

  /** @param {string} text */
  write(text) {
    this.#socket?.send(text)
  }

  // The life cycle of the page or app.

  /**
   * Disconnect until the page is shown again. An open socket would keep it out of the cache.
   * @param {number} [rooms_ms]
   */
  leavePage(rooms_ms) {
    // The page cannot know whether it is closed or reloaded, so the user keeps her grace period.
    this.#suspend({ linger_ms: this.graceMs, rooms_ms }, "the page was left")
  }

  /**
   * Disconnect, and leave no timer behind, since the system is about to suspend the app.
   * @param {string} status
   */
  enterBackground(status) {
    // Otherwise the user would get no push during the grace period. The next hello undoes it.
    if (status === "away" && this.session.id) this.#sayLast({ type: "set", status })
    if (this.link.isStanding) this.session.linger(this.graceMs)
    this.tokens.stop()
    this.#suspend({ linger_ms: this.session.id && this.graceMs }, "the app is in the background")
    this.link.tell()
  }

  /**
   * @param {object} bye
   * @param {string} reason
   */
  #suspend(bye, reason) {
    const wasStanding = this.link.isStanding
    this.#sayLast({ type: "bye", ...bye })
    if (!this.link.move("left")) return
    this.dormancy.stop()
    this.#hangUp()
    if (wasStanding) this.#owner.onLink({ state: "lost", reason, retryMs: 0 })
  }

  /** End every wait, because the app or its network is back. Any socket may have died meanwhile. */
  wake() {
    // No timer would end the probe of a dormant device, so it dials while it asks.
    if (this.link.isStanding && this.dormancy.ms) {
      this.#heartbeat.ping()
      return this.#onSilent(true)
    }
    if (this.link.isStanding) return this.#heartbeat.wake()
    this.#gateways.startOver()
    if (this.#attempt) this.#setTimer(this.#attempt._steppedAt + PROBE_MS - now(), () => this.#replaceAttempt())
    else this.#dialSoonest()
    if (this.welcome) this.link.tell()
  }

  /** Handle a timer that has run by itself. */
  #onTick() {
    this.#owner.timers.runDue()
    if (this.link.isStanding && this.dormancy.isClaimed) this.#heartbeat.ping()
    if (this.link.state === "dormant" && !this.dormancy.isOver) this.#dialSoonest()
  }

  // Attempts.

  /**
   * @param {number} ms
   * @param {() => void} run
   */
  #setTimer(ms, run) {
    this.#timer?.clear()
    this.#timer = this.#owner.timers.set(run, Math.max(0, ms))
  }

  /** @param {number} ms */
  #dialIn(ms) {
    if (this.link.move("failed")) this.#setTimer(ms, () => this.dial())
  }

  #dialSoonest() {
    const pauseMs = this.#gateways.pausedUntil - now()
    if (pauseMs > 0) this.#dialIn(pauseMs)
    else this.dial()
  }

  dial() {
    if (!this.#owner.mayDial()) return void this.link.move("left")
    if (!this.link.move(this.dormancy.isOver ? "overslept" : "dialled")) return
    this.dormancy.start()
    if (this.link.state === "dormant") {
      this.#hangUp()
      return this.link.tell()
    }
    this.#gateways.begin()
    this.#open(this.#gateways.url)
    this.#awaitGateway()
  }

  #awaitGateway() {
    this.#setTimer(this.#gateways.greetingMs, () => {
      this.#sayByeIfNew()
      if (this.#attempt) this.#onClose(this.#attempt, "no welcome")
    })
  }

  #replaceAttempt() {
    this.#sayByeIfNew()
    this.#dropAttempt()
    this.#gateways.advance()
    this.#dialSoonest()
  }

  /** A slow gateway may yet open a session for a first hello, which nobody could resume. */
  #sayByeIfNew() {
    if (!this.session.id) this.#sayLast({ type: "bye" })
  }

  /**
   * @param {string} url
   * @param {boolean} [isLast] Whether the gateway's other address has failed already.
   */
  #open(url, isLast) {
    const address = this.#gateways.nextAddress(url)
    /** @type {Socket} */
    const socket = (this.#attempt = new this.#WebSocket(this.#gateways.withQuery(address), SUBPROTOCOL))
    socket._steppedAt = now()
    socket._gateway = url
    socket.onopen = () => {
      if (socket !== this.#attempt) return
      socket._hasOpened = true
      this.#gateways.noteOpened(url, address)
      this.#greet(socket)
    }
    const isActive = () => socket === this.#attempt || socket === this.#socket
    socket.onmessage = ({ data }) => isActive() && this.#receive(JSON.parse(data), socket)
    socket.onclose = ({ code, reason }) => {
      if (!isActive()) return
      if (isLast || !this.#gateways.hasOtherAddress(url)) this.#onClose(socket, reason, code)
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
      this.#gateways.noteToken(`${token}`)
      const session = this.session.forHello(`${token}`, this.#owner.onSessionLapsed)
      const dormant_ms = this.dormancy.ms || undefined
      socket.send(textOf({ type: "hello", token, ...session, dormant_ms, via: this.#gateways.sent?.via, ...this.#owner.hello() }))
      this.dormancy.isClaimed = !!dormant_ms
      this.link.move("greeted")
      socket._steppedAt = now()
      this.tokens.noteHello(token)
      this.#awaitGateway()
    } catch (error) {
      if (socket === this.#attempt) this.#onClose(socket, `${NO_TOKEN}: ${/** @type {any} */ (error)?.message}`)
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

  #dropAttempt() {
    this.#timer?.clear()
    const attempt = this.#attempt
    // Node.js calls `onclose` from within `close`, which must not count as another failure.
    this.#attempt = undefined
    attempt?.close()
  }

  // Losses.

  /** @param {Refusal} [refusal] */
  #dropSocket(refusal) {
    const socket = this.#socket
    if (!socket) return
    this.#heartbeat.stop()
    this.#socket = undefined
    socket.close()
    this.#owner.onClosed(refusal)
  }

  /** Close all sockets, and plan no other. */
  #hangUp() {
    this.#dropAttempt()
    this.#dropSocket()
  }

  /**
   * Return the reaction to a close; see "Retry, ask again or end" in docs/protocol.md.
   * @param {number} code
   * @param {Socket} socket
   * @returns {Loss["reaction"]}
   */
  #reactionTo(code, socket) {
    if (code === UNAUTHORIZED && this.tokens.mayAskAgain) return "ask"
    if (code === REPLACED && socket === this.#socket && this.session.mayHaveMoved) return "retry"
    // The previous page's session is of no use, for example after a login as another user.
    if ([KICKED, REPLACED].includes(code) && this.session.id && !this.welcome) return "restart"
    return code >= 4400 && code < 4500 ? "end" : "retry"
  }

  /**
   * Handle a socket that has closed. Without a code, the client abandons it.
   * @param {Socket} socket
   */
  #onClose(socket, reason = "", code = 0) {
    const hint = { jitter_ms: code === DRAINED ? JITTER_MS : undefined, ...socket._hint }
    const loss = { code, hint, message: hint.message ?? reason, reaction: this.#reactionTo(code, socket) }
    if (loss.reaction === "end") return this.#fail(code, loss.message)
    if (code === IDLE && reason === OVERSLEPT) this.dormancy.spend()
    if (socket === this.#attempt) return this.#onAttemptFailed(socket, loss)
    const wasStanding = this.link.isStanding
    if (wasStanding) this.link.move("failed")
    // Resending the frame would close the next connection too.
    this.#dropSocket(code === TOO_BIG ? { code: "too_big", message: loss.message } : undefined)
    if (this.link.state !== "waiting") return // An attempt is under way, or a handler has closed the client.
    if (wasStanding) return this.#onLost(socket, loss)
    // This was the fallback, whose silence has been reported and has chosen the next gateway.
    const retryMs = this.#dialAfter(loss)
    if (loss.reaction === "ask") this.#report(loss, retryMs)
  }

  /**
   * @param {Socket} socket
   * @param {Loss} loss
   */
  #onLost(socket, loss) {
    const { code, hint, reaction } = loss
    const gateways = this.#gateways
    if (hint.via && gateways.turn(hint)) {
      this.#report(loss, 0, true)
      return void (this.link.state === "waiting" && this.dial())
    }
    const retryMs = this.#dialAfter(loss)
    // Only a gateway in use chooses the next. Otherwise two could pass the client on forever.
    // A client at its home returns there, since more often it is the connection that broke.
    if (!gateways.via || hint.code || hint.jitter_ms !== undefined) gateways.advance(hint.gateways)
    const mayHurry = reaction === "ask" ? hint.code === "token_expired" : code !== IDLE && !hint.retry_after_ms
    const dialsNow = mayHurry && this.#cannotWait(hint, socket)
    this.#report(loss, dialsNow ? 0 : retryMs, reaction !== "ask")
    if (dialsNow && this.link.state === "waiting") this.dial()
  }

  /**
   * @param {Socket} socket
   * @param {Loss} loss
   */
  #onAttemptFailed(socket, loss) {
    this.#dropAttempt()
    if (loss.reaction === "restart") {
      this.session.id = undefined
      return this.#dialIn(0)
    }
    if (loss.reaction === "retry" && !loss.message.startsWith(NO_TOKEN) && this.#gateways.turn(loss.hint)) return this.#dialIn(0)
    const retryMs = this.#dialAfter(loss)
    this.#gateways.advance()
    // An unresponsive gateway may have recovered during the failed attempt.
    if (this.#socket) this.#heartbeat.ping()
    if (loss.reaction === "ask" || loss.message.startsWith(NO_TOKEN)) return this.#report(loss, retryMs)
    // Once the client has been connected, the loss itself was reported.
    if (this.welcome) return
    const isExplained = socket._hasOpened && loss.message
    this.#report({ ...loss, message: isExplained || noConnection(socket._gateway, socket._error ?? loss.message) }, retryMs)
  }

  /**
   * Plan the next dial, and return the wait.
   * @param {Loss} loss
   */
  #dialAfter({ hint, reaction }) {
    const gateways = this.#gateways
    const waitMs = reaction === "ask" ? this.tokens.noteRefusal(hint.code === "token_expired") : gateways.waitMs(hint)
    if (reaction === "ask") gateways.pausedUntil = now() + waitMs
    if (hint.retry_after_ms) gateways.noteAlive()
    this.#dialIn(waitMs)
    return waitMs
  }

  /**
   * @param {Loss} loss
   * @param {number} retryMs
   * @param {boolean} [isRoutine] Whether it needs no warning.
   */
  #report({ code, message, reaction }, retryMs, isRoutine) {
    if (!isRoutine) this.#owner.warn({ code: reaction === "ask" ? code : "unavailable", message })
    this.#owner.onLink({ state: "lost", reason: message, retryMs })
  }

  /**
   * Return whether no timer may end the wait after a loss. A connection that was short gets no such haste.
   * @param {Hint} hint
   * @param {Socket} socket
   */
  #cannotWait({ retry_in_ms }, socket) {
    const isInBackground = !globalThis.document && this.#owner.isHidden() && !(retry_in_ms && now() < this.#gateways.pausedUntil)
    return (this.dormancy.isDormant || isInBackground) && now() - socket._steppedAt > ANSWER_MS
  }

  /**
   * Keep the socket as the fallback, and try again.
   * @param {boolean} wasProbe
   */
  #onSilent(wasProbe) {
    // Add jitter. Otherwise all clients of a busy gateway would move at the same moment.
    const retryMs = wasProbe ? 0 : this.#heartbeat.answerMs * (1 + this.#random())
    this.#heartbeat.stop()
    this.link.move("failed")
    if (wasProbe) this.#dialSoonest()
    else {
      this.#gateways.advance()
      this.#dialIn(retryMs)
    }
    this.link.tell()
    this.#owner.onLink({ state: "lost", reason: "no answer", retryMs })
  }

  // The end.

  /**
   * Send a frame before hanging up. Also before the welcome, since the session may already be visible.
   * @param {object} frame
   */
  #sayLast(frame) {
    for (const socket of [this.link.state === "greeting" ? this.#attempt : undefined, this.#socket]) {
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
    if (!this.link.move("ended")) return
    this.dormancy.stop()
    this.tokens.stop()
    this.#hangUp()
    this.#owner.onEnd(code, message)
  }

  // Frames.

  /**
   * @param {any} frame
   * @param {Socket} socket
   */
  #receive(frame, socket) {
    if (socket === this.#socket) this.#heartbeat.noteFrame()
    if (this.link.state === "ended") return // A handler has closed the client.
    if (frame.type === "welcome") this.#onWelcome(frame, socket)
    else if (frame.type === "err" && !frame.id && !frame.target) this.#onError(frame, socket)
    else if (frame.type === "goaway") {
      this.#gateways.pausedUntil = now() + (frame.retry_in_ms ?? 0)
      socket._hint = { jitter_ms: 0, ...frame }
      this.#gateways.add(frame.gateways)
      this.tokens.isSentOn = !!frame.via
    } else if (socket !== this.#socket) return
    else {
      const isPong = frame.type === "pong"
      if (!isPong && this.#owner.onFrame(frame)) this.#onClose(socket, "part missing")
      // After the frame, or what it replaces would be certain for a moment.
      if (socket === this.#socket && !this.link.isStanding) this.#fallBack(socket)
      if (socket === this.#socket && isPong) this.#heartbeat.onPong(frame)
    }
    this.#owner.timers.runDue()
  }

  /**
   * Continue on the fallback, which has responded. No frame was missed.
   * @param {Socket} socket
   */
  #fallBack(socket) {
    this.#dropAttempt()
    this.#gateways.url = socket._gateway
    this.#gateways.via = this.welcome.via ?? ""
    this.#noteStanding()
    this.#heartbeat.resume()
    this.#owner.onLink({ state: "live", resumed: true })
  }

  #noteStanding() {
    this.#gateways.pausedUntil = 0
    this.#gateways.sent = undefined
    this.#gateways.startOver()
    this.tokens.noteConnected()
  }

  /**
   * Handle an error that is about no request and no topic.
   * @param {{ code: string, message: string, retry_after_ms?: number }} frame
   * @param {Socket} socket
   */
  #onError(frame, socket) {
    socket._hint = frame
    this.#gateways.pausedUntil = now() + (frame.retry_after_ms ?? 0)
    if (socket === this.#attempt) {
      if (!isInvalid(frame)) return
      // Every later hello would be invalid too, unless a pending request was the cause.
      if (this.#owner.dropInvalid(frame)) this.#onClose(socket)
      else this.#fail(BAD, frame.message)
    } else if (frame.code === "forbidden") {
      // Of the frames without an id, only the renewal of a token can be forbidden.
      this.#sayLast({ type: "bye" })
      this.#fail(KICKED, OTHER_USER)
    } else if (OF_A_TOKEN.includes(frame.code)) this.tokens.noteRefusedRenewal(frame)
    else this.#owner.onUnreadable(frame)
  }

  /**
   * Handle the answer to a hello: the first of a socket, or one that renews the token.
   * @param {any} welcome
   * @param {Socket} socket
   */
  #onWelcome(welcome, socket) {
    const isRenewal = socket === this.#socket
    if (!isRenewal && !this.link.move("welcomed")) return
    const isNewToken = this.tokens.noteWelcome(isRenewal)
    const resumed = this.welcome?.session === welcome.session
    this.tokens.renewWithin(welcome.token_ms)
    if (!isRenewal) {
      this.#timer?.clear()
      this.#socket?.close()
      this.#socket = socket
      this.#attempt = undefined
      this.welcome = welcome
      this.session.noteWelcome(welcome.session)
      this.clock.set(welcome.server_ms)
      this.#gateways.follow(welcome)
      this.#heartbeat.start(socket._steppedAt)
      this.#noteStanding()
      this.#owner.onWelcome()
      this.#owner.onLink({ state: "live", resumed })
    }
    if (isNewToken) this.#owner.onNewToken()
  }
}

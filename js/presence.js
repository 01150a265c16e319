// A client for the native protocol of presence-actors.
//
// The desired state (joined rooms, subscriptions, status) outlives connections and is restated on
// each new one, along with unanswered requests. A room's local state outlives connections too:
// after a reconnect, only the net difference produces events. Messages belong to one connection.

const COMPLETE = { quality: "complete" }
/** Milliseconds of a monotonic clock. */
const now = () => Math.round(performance.now())
const SUBPROTOCOL = "presence.v1.json"
const QUICK_MS = 1_000
const JITTER_MS = 10_000
const RETRY_MS_MAX = 60_000
const GREETING_MS = 5_000
const GREETING_MS_MAX = 20_000
const RESEND_MS_MIN = 1_000
const ANSWER_MS = 5_000
const REFRESH_MS_MIN = 500
const PERMIT_FETCH_MS = 10_000
/** The minimum wait after a refused token. A revocation also covers the rest of its second. */
const REFUSED_MS = 1_000
/** The jitter on top of it, which doubles with each refusal. */
const REFUSED_JITTER_MS = 250
/** So many refused tokens in a row, over about three minutes, end the session. */
const REFUSALS_MAX = 12
const TOKEN_LENGTH_MAX = 8_192
/** How long a session outlasts its page, which may only be reloading. */
const LINGER_MS = 1_800
const PAGE_EVENTS = ["pagehide", "pageshow", "visibilitychange", "online"]
const INPUT_EVENTS = ["pointerdown", "pointermove", "keydown", "wheel"]
/** The minimum time between two reports of activity. */
const ACTIVITY_MS = 60_000
/** How long a page is hidden before its device is `away`. */
const HIDDEN_MS = 60_000
/** A typist repeats the event this often, and receivers forget the typist after the longer time. */
const TYPING_MS = 3_000
const TYPIST_MS = 5_000
/** A timer with a longer delay fires at once. */
const TIMER_MS_MAX = 2 ** 31 - 1
const NAMES_PER_FRAME = 50
const WAITING_MAX = 1_000
const INVALID = ["bad_frame", "too_long", "too_big"]
const TEMPORARY = ["unavailable", "rate_limited"]
const TOO_BIG = 1009
const DRAINED = 1012
const BAD = 4400
const UNAUTHORIZED = 4401
const KICKED = 4403
const REPLACED = 4409
const OTHER_USER = "the token is of another user than the session"
const NO_TOKEN = "no token"
const NO_MESSAGES = "this gateway's release has no messages or typing; upgrade it"
const OPEN = 1
/** A lane is a sequence of frames that must keep their order: one per room, and this one. */
const USERS = "users"

export class PresenceError extends Error {
  name = "PresenceError"

  constructor({ code, message, retry_after_ms: retryAfterMs, target, action }) {
    super(message)
    Object.assign(this, { code, retryAfterMs, target, action })
  }
}

export class LoggedOut extends Error {
  name = "LoggedOut"

  constructor(message = "the user is logged out") {
    super(message)
  }
}

/** Apply a JSON merge patch (RFC 7396). */
const merged = (target, patch) => {
  const fields = new Map(isObject(target) ? Object.entries(target) : [])
  for (const [key, value] of Object.entries(patch)) {
    if (value === null) fields.delete(key)
    else fields.set(key, isObject(value) ? merged(fields.get(key), value) : value)
  }
  return Object.fromEntries(fields)
}

/** Return whether the value serialises as a JSON object. */
const isObject = (value) => JSON.stringify(value)?.[0] === "{"

/** Serialise the fields that count as a change. `as_of` advances, and `reason` may be unknown. */
const visibleFields = ({ type, scope, as_of, reason, ...rest } = {}) => JSON.stringify(rest)

// All gateways send an entry's fields in the same order, and a meta's in the order of its author.
const isSame = (one, other) => visibleFields(one) === visibleFields(other)

/** Like `isSame`, but a mark (`as_of`) that comes or goes is a change too. */
const isSameStatus = (one, other) => isSame(one, other) && !one.as_of === !other.as_of

/** Reject NaN and infinities. JSON would turn them into null, which removes a field. */
const finiteOnly = (_, value) => {
  if (typeof value !== "number" || Number.isFinite(value)) return value
  throw new PresenceError({ code: "bad_frame", message: "a number is NaN or infinite" })
}

/** Extend a collection to find a user by any Unicode-equivalent spelling of the name. */
const byName = (Kind) =>
  class extends Kind {
    has(name) {
      return super.has(name.normalize())
    }
    get(name) {
      return super.get(name.normalize())
    }
  }
const Names = byName(Set)
const ByName = byName(Map)

/** Normalise a gateway's URL. This avoids the class `URL`, which is incomplete in React Native. */
const addressOf = (given) => {
  const url = given.trim().replace(/^\w+/, (scheme) => scheme.toLowerCase().replace("http", "ws"))
  if (!/^wss?[:+]/.test(url)) throw new TypeError(`"${given}" is not a ws:// or wss:// URL`)
  return url.replace(/^(\w+:\/\/[^/?]+)\/?(?=\?|$)/, "$1/ws")
}

/** Return where a gateway's socket may be: a path is a prefix, or a proxy's name for `/ws`. */
const socketsOf = (url) => (/^[^?]*\/ws(\?|$)/.test(url) ? [url] : [url.replace(/\/?(?=\?|$)/, "/ws"), url])

class Emitter {
  #listeners = new Set()

  _on = (kind) => (handler) => {
    const listener = [kind, handler]
    this.#listeners.add(listener)
    return () => this.#listeners.delete(listener)
  }

  _hasHandler(kind) {
    return [...this.#listeners].some(([listenerKind]) => listenerKind === kind)
  }

  /** Call the handlers. An exception is rethrown in a microtask, so the others still run. */
  _fire(kind, event) {
    for (const [listenerKind, handler] of this.#listeners) {
      try {
        if (listenerKind === kind) handler(event)
      } catch (error) {
        queueMicrotask(() => {
          throw error
        })
      }
    }
  }
}

/** The messages of one room. The gateway sends them only while the application has a handler. */
class Messages extends Emitter {
  #client
  #topic
  #isClosed
  /** The function that removes each handler. */
  #stops = new Set()
  #retryTimer
  /** The running throttle of each event, with its latest message: {event: {timer, send, drop}}. */
  #periods = new Map()

  constructor(client, topic) {
    super()
    this.#client = client
    this.#topic = topic
  }

  get canSend() {
    return this.#client.connected && !this.#isClosed
  }

  /** Listen until the returned function is called, which also calls `stop`. */
  listenUntil(stop) {
    if (!this.#isClosed && this.#stops.add(stop).size === 1) this.listen()
    return () => {
      stop()
      if (this.#stops.delete(stop) && !this.#stops.size) this.#unlisten()
    }
  }

  listen() {
    clearTimeout(this.#retryTimer)
    if (!this.#stops.size) return
    this.#client._once({ type: "listen", topic: this.#topic }).catch((error) => {
      if (TEMPORARY.includes(error.code)) {
        this.#retryTimer = setTimeout(() => this.listen(), resendMs(error.retryAfterMs))
      } else if (!error.action) this.#client._fire("refused", error)
      // A missing permission refuses the room's `sub` too, which reports it.
    })
  }

  #unlisten() {
    this.#client._once({ type: "unlisten", topic: this.#topic }).catch(() => {})
  }

  send(event, payload, { throttleMs, echo } = {}) {
    const sent = new Promise((resolve) => {
      const drop = () => resolve(false)
      const send = () => {
        if (!this.canSend) return drop()
        if (throttleMs > 0) this.#beginPeriod(event, throttleMs)
        resolve(this.#client._once({ type: "say", topic: this.#topic, event, payload, echo }))
      }
      const period = this.#periods.get(event)
      if (period && throttleMs > 0) {
        period.drop?.()
        Object.assign(period, { send, drop })
      } else {
        // A message that waits is older, and must not follow this one.
        this.#cancelPeriod(event)
        send()
      }
    })
    // Few callers await a cursor, and an unhandled rejection would end a Node.js process.
    sent.catch((error) => this.#client._fire("refused", error))
    return sent
  }

  #beginPeriod(event, ms) {
    const period = {
      timer: setTimeout(() => {
        this.#periods.delete(event)
        period.send?.()
      }, ms),
    }
    this.#periods.set(event, period)
  }

  #cancelPeriod(event) {
    const period = this.#periods.get(event)
    clearTimeout(period?.timer)
    period?.drop?.()
    this.#periods.delete(event)
  }

  /** Drop what waits to be sent on this connection. */
  cancel() {
    clearTimeout(this.#retryTimer)
    for (const event of this.#periods.keys()) this.#cancelPeriod(event)
  }

  close() {
    this.cancel()
    if (this.#stops.size) this.#unlisten()
    this.#stops.clear()
    this.#isClosed = true
  }
}

class Typing extends Emitter {
  #messages
  /** When this device last said that it is typing. */
  #saidAt = -Infinity
  /** {user: the timer that forgets the user} */
  #timers = new Map()
  users = []

  constructor(messages) {
    super()
    this.#messages = messages
  }

  onChange = (handler) => this.#messages.listenUntil(this._on("change")(handler))

  keystroke = () => this.#say(true, now() - this.#saidAt >= TYPING_MS)

  stop = () => this.#say(false, now() - this.#saidAt < TYPIST_MS)

  #say(typing, isDue) {
    if (!isDue || !this.#messages.canSend) return Promise.resolve(false)
    this.#saidAt = typing ? now() : -Infinity
    return this.#messages.send("typing", { typing })
  }

  _note(user, isTyping) {
    clearTimeout(this.#timers.get(user))
    if (isTyping) this.#timers.set(user, setTimeout(() => this._note(user, false), TYPIST_MS))
    else this.#timers.delete(user)
    if (this.#timers.size === this.users.length) return
    this.users = [...this.#timers.keys()]
    this._fire("change", this.users)
  }
}

class Room extends Emitter {
  #client
  /** The last count from the gateway, while it sends counts instead of entries. */
  #counted
  #publishedCount
  #wasSynced
  #viewReceived
  #parts
  #view = COMPLETE
  /** Overrides `#view` while no gateway confirms the local state. */
  #staleView
  #publishedView = COMPLETE
  entries = new Map()

  constructor(client, topic) {
    super()
    this.#client = client
    this.topic = topic
    this._messages = new Messages(client, topic)
    this.typing = new Typing(this._messages)
  }

  onJoin = this._on("join")
  onUpdate = this._on("update")
  onLeave = this._on("leave")
  onSync = this._on("sync")
  onView = this._on("view")
  onCount = this._on("count")
  onRefused = this._on("refused")
  onMessage = (event, handler) => this._messages.listenUntil(this._messages._on(event)(handler))

  get meta() {
    return this.#client._meta(this.topic)
  }

  get view() {
    const hasView = this.#wasSynced || this.#counted || this.#viewReceived
    return this.#staleView ?? (hasView ? this.#view : { quality: "starting" })
  }

  get count() {
    if (this.#counted || !this.#wasSynced) return this.#counted
    const users = new Set([...this.entries.values()].map(({ key }) => key))
    return { users: users.size, devices: this.entries.size }
  }

  who() {
    const users = new ByName()
    const entries = [...this.entries.values()].sort((a, b) => a.since - b.since)
    for (const entry of entries) users.set(entry.key, [...(users.get(entry.key) ?? []), entry])
    return users
  }

  set(meta = {}) {
    return this.#client._request({ type: "set", topic: this.topic, meta, since: this.#client._now })
  }

  patch(meta) {
    return this.#client._request({ type: "patch", topic: this.topic, meta })
  }

  unset() {
    return this.#client._request({ type: "unset", topic: this.topic })
  }

  send(event, payload, options) {
    return this._messages.send(event, payload, options)
  }

  async leave() {
    this.#client._forget(this.topic)
    if (this.meta) await this.unset()
  }

  /** Subscribe to a range of users from scratch, without the cursor of the previous range. */
  _resubscribe(keys) {
    const before = this._resolve
    this.ready = new Promise((resolve, reject) => {
      this._resolve = resolve
      this._reject = reject
    })
    this.ready.catch(() => {})
    // The previous `ready` promise, if still pending, follows the new one.
    before?.(this.ready)
    this._unsync()
    this.cursor = undefined
    this.keys = keys
    this.#client._sub(this)
  }

  /** End the room's messages, because this client no longer observes it. */
  _close(error) {
    this._reject(error)
    this._messages.close()
    for (const user of this.typing.users) this.typing._note(user, false)
  }

  /** Empty the room, because this client may no longer watch it. */
  _clear() {
    this._unsync()
    this.#counted = undefined
    this.#change([...this.entries.values()], [])
  }

  _unsync() {
    this.synced = this.#viewReceived = false
  }

  /** Collect a part of a snapshot. Return true if an earlier part is missing. */
  _snap({ state, part = 0, last = true, cursor }) {
    if (!part) this.#parts = []
    if (part !== this.#parts?.length) return true
    this.#parts.push(state)
    if (!last) return
    const whole = new Map(this.#parts.flat().map((entry) => [entry.ref, entry]))
    const gone = [...this.entries.values()].filter((entry) => !whole.has(entry.ref))
    this.cursor = cursor
    this.#change(gone, whole.values(), true)
  }

  /** Apply a diff. Request a snapshot if the checksum does not match. */
  _diff({ joins = [], updates = [], leaves = [], resumed, cursor, check }) {
    // Until the room is synced, an ordinary diff has no base.
    if (!this.synced && !resumed) return
    this.cursor = cursor ?? this.cursor
    this.#change(leaves, [...joins, ...updates], resumed)
    if (!check) return
    const sum = [...this.entries.keys()].reduce((all, ref) => all ^ BigInt(`0x${ref}`), 0n)
    if (sum.toString(16) !== check) this._resubscribe(this.keys)
  }

  /** Apply a count. A slow reader gets counts too, but of the whole room instead of its range. */
  _count({ users, devices }) {
    if (this.keys) return
    this.#counted = { users, devices }
    if (this._countsOnly) this.#noteSynced()
    this.#publishCount()
  }

  #publishCount() {
    // Counting visits every entry, so do it only for a handler.
    const before = this.#publishedCount
    const count = (this.#publishedCount = this._hasHandler("count") ? this.count : undefined)
    if (count && !isSame(before, count)) this._fire("count", count)
  }

  _message({ event, payload, user }) {
    const isTyping = event === "typing" && typeof payload?.typing === "boolean"
    if (isTyping && user && user !== this.#client.user) this.typing._note(user, payload.typing)
    this._messages._fire(event, { event, payload, user })
  }

  _view(view) {
    this.#viewReceived = true
    this.#view = view
    this._clearStale()
  }

  /** Mark the state as stale. Fires no event, so that a short interruption goes unnoticed. */
  _markStale(silent, as_of) {
    const { unreachable } = this.view
    this.#staleView ??= { quality: "partial", silent: [silent], as_of, unreachable }
  }

  _clearStale() {
    this.#staleView = undefined
    this._publishView()
  }

  _publishView() {
    const before = this.#publishedView
    this.#publishedView = this.view
    if (!isSame(before, this.view)) this._fire("view", this.view)
  }

  /** Apply a whole frame before firing its events, so that handlers see the final state. */
  #change(leaves, entries, isWhole) {
    const events = []
    for (const { ref, reason = "" } of leaves) {
      const entry = this.entries.get(ref)
      if (this.entries.delete(ref)) events.push(["leave", { user: entry.key, entry, reason }])
    }
    for (const entry of entries) {
      const previous = this.entries.get(entry.ref)
      this.entries.set(entry.ref, entry)
      if (!previous) events.push(["join", { user: entry.key, entry }])
      else if (!isSame(previous, entry)) {
        events.push(["update", { user: entry.key, entry, previous }])
      }
    }
    if (events.length || (isWhole && !this.#wasSynced)) events.push(["sync", this])
    if (isWhole) {
      this.#wasSynced = true
      this.#counted = undefined
      this.#noteSynced()
    }
    for (const [kind, { user }] of events) {
      const isTypist = kind === "leave" && this.typing.users.includes(user)
      if (isTypist && !this.who().has(user)) this.typing._note(user, false)
    }
    for (const event of events) this._fire(...event)
    if (events.length || isWhole) this.#publishCount()
  }

  #noteSynced() {
    this.synced = true
    this._resolve(this)
    // A gateway with a partial view would have sent that view first.
    if (this.#viewReceived) this._clearStale()
    else this._view(COMPLETE)
  }
}

class Watch extends Emitter {
  #client
  /** The statuses without the marks of the current connection, which `statuses` includes. */
  #received = new Map()
  /** The statuses that the handlers got last. */
  #published = new Map()
  users = new Names()
  statuses = new ByName()

  constructor(client) {
    super()
    this.#client = client
  }

  onStatus = this._on("status")

  add(users, { permit } = {}) {
    const names = users.map((user) => user.normalize())
    const fresh = names.filter((user) => !this.users.has(user))
    for (const user of fresh) this.users.add(user)
    this.#client._permit(permit, names.map(userTopic))
    const asked = inParts(fresh).map((part) =>
      this.#client._request({ type: "sub", users: part }).catch((error) => {
        // Drop them. Otherwise a restated `sub` would also fail for the other users in it.
        for (const user of part) this.users.delete(user)
        throw error
      }),
    )
    return Promise.all(asked)
  }

  remove(users) {
    const names = [users].flat().map((user) => user.normalize())
    const watched = names.filter((user) => this.users.has(user))
    for (const user of watched) this.#delete(user)
    this.#client._unsub(watched)
  }

  close() {
    this.#client._unwatch(this)
  }

  /** Remove a user that this client may no longer watch. */
  _drop(user) {
    this._status({ user, status: "unknown", reason: "forbidden" })
    this.#delete(user)
  }

  #delete(user) {
    for (const all of [this.users, this.statuses, this.#received, this.#published]) all.delete(user)
  }

  _status({ type, ...status }) {
    if (!this.users.has(status.user)) return
    this.#received.set(status.user, status)
    this._mark([status])
    this._publish([status])
  }

  /** Apply the marks of the current connection. Fires no event. */
  _mark(received = this.#received.values()) {
    for (const status of received) {
      const as_of = status.as_of ?? this.#client._markOf(status)
      const certain = !as_of && !["unreachable", "unknown"].includes(status.status)
      this.statuses.set(status.user, { ...status, ...(as_of && { as_of }), certain })
    }
  }

  /** Keep the marks of a connection that is replaced, until each status is sent again. */
  _keepMarks() {
    this.#received = new Map(this.statuses)
  }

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
  _publishDoubt() {
    this._publish([...this.#received.values()].filter(({ as_of }) => !as_of))
  }
}

/** Derives the device's status from the one that the application chose, and from its visibility. */
class Activity {
  #client
  #chosen
  #isHidden = false
  #hiddenTimer
  #appState

  constructor(client, { status = "online", activity, appState }) {
    this.#client = client
    this.#chosen = status
    if (activity && globalThis.document) {
      this.#eachEvent("addEventListener")
      this.#onVisibility()
    }
    if (appState) {
      // An app's timers stop in the background, so it cannot wait as a page does.
      const follow = (state) => state !== "inactive" && this.#setHidden(state === "background")
      this.#appState = appState.addEventListener("change", follow)
      follow(appState.currentState)
    }
  }

  choose(status) {
    this.#chosen = status
    return this.#client._request({ type: "set", status: this.#status })
  }

  note = () => {
    if (this.#status === "online") this.#client._noteUse(() => this.#report())
  }

  close() {
    clearTimeout(this.#hiddenTimer)
    this.#eachEvent("removeEventListener")
    this.#appState?.remove()
  }

  get #status() {
    return this.#isHidden && this.#chosen === "online" ? "away" : this.#chosen
  }

  #eachEvent(method) {
    // Capture, so that the page's own handlers cannot stop the events first.
    const options = { capture: true, passive: true }
    for (const type of INPUT_EVENTS) globalThis[method]?.(type, this.note, options)
    globalThis[method]?.("visibilitychange", this.#onVisibility)
  }

  #onVisibility = () => {
    clearTimeout(this.#hiddenTimer)
    if (document.hidden) this.#hiddenTimer = setTimeout(() => this.#setHidden(true), HIDDEN_MS)
    else this.#setHidden(false)
  }

  #setHidden(isHidden) {
    const before = this.#status
    this.#isHidden = isHidden
    if (this.#status === before) this.note()
    else this.#report()
  }

  #report() {
    this.choose(this.#chosen).catch((error) => this.#client._fire("refused", error))
  }
}

class Client extends Emitter {
  #given
  #urls
  #url
  /** {a gateway's URL: the possible addresses of its socket, the next to try first} */
  #addresses = {}
  #options
  /** The connection that was welcomed last, while it is open. */
  #socket
  /** The connection that is being established. */
  #attempt
  /** The timer for the next dial, ping or timeout. */
  #timer
  /** The timer for the next token refresh. */
  #refreshTimer
  /** The timer for reporting stale state after a loss. */
  #staleTimer
  /** Attempts since the last established connection. */
  #attempts = 0
  /** When the first of them began, and when the current round through all gateways began. */
  #firstAt
  #roundAt
  /** Tokens that were refused since the last established connection. */
  #refusals = 0
  /** The session to resume. Before the first welcome, that of the previous page. */
  #session
  #resume = 0
  /** The attempt that the welcome answered. */
  #welcomedAs = 0
  #since = 0
  /** When the last frame arrived. */
  #receivedAt = 0
  /** The marks of the last connection: for offline users, and for all since it went silent. */
  #doubt
  #staleSince
  #usedAt = now()
  /** The last intent from this device that a gateway accepted. */
  #intent
  /** The id of the pending `invisible` that the last hello carried. */
  #hidingId
  /** The last `err` or `goaway` that the gateway sent before closing. */
  #closeHint = {}
  #ids = 0
  /** The joins that a gateway accepted: {topic: {meta, since}}. */
  #rooms = new Map()
  /**
   * Unanswered frames, in request order: {id: {frame, waiting, instead}}. A frame without `waiting`
   * callbacks is standing state. `instead` is the last accepted state, sent after a refusal.
   */
  #flights = new Map()
  /** The unanswered frames that no later connection repeats: {id: the callback for the answer}. */
  #once = new Map()
  #activity
  #observed = new Map()
  #watches = new Set()
  /**
   * The permit of each room and user, one per source: {topic: {source, text, renewAt, error}}.
   * Its `wanted` counts the calls that added topics, and `covered` those before `text` was fetched.
   */
  #permits = new Map()
  /** The timer for the next renewal of a permit. */
  #permitTimer
  /** The frames that wait on this connection until a permit is answered: {lanes, frames}. */
  #holds = new Set()
  connected = false
  welcome = null
  ended = null

  constructor(urls, options) {
    super()
    this.#given = [urls].flat().map(addressOf)
    this.#learn()
    this.#url = this.#urls[0]
    this.#options = {
      device: "web",
      status: "online",
      WebSocket: globalThis.WebSocket,
      random: Math.random,
      ...options,
    }
    if (!this.#options.WebSocket) throw new TypeError("no WebSocket: pass one in the options")
    this.#dial()
    if (globalThis.document && this.#options.lifecycle !== false) this.#followPage()
    this.#activity = new Activity(this, this.#options)
  }

  onLink = this._on("link")
  onRefused = this._on("refused")

  get user() {
    return this.welcome?.user
  }

  join(name, meta, options) {
    const room = this.observe(name, options)
    room.set(meta).catch((error) => {
      room._reject(error)
      this.#refuse(room, error)
    })
    return room
  }

  observe(name, options) {
    const { permit, ...range } = options ?? {}
    const keys = Object.keys(range).length ? range : undefined
    const room = this.#room(name, permit)
    const isNew = !room.ready || room._countsOnly || !isSame(room.keys, keys)
    room._countsOnly = undefined
    if (isNew) room._resubscribe(keys)
    return room
  }

  count(name, options) {
    const room = this.#room(name, options?.permit)
    // A connection has one subscription per room.
    if (room.keys) throw new TypeError(`${room.topic} is observed with a range, so it has no total`)
    if (!room.ready) {
      room._countsOnly = true
      room._resubscribe()
    }
    return room
  }

  #room(name, permit) {
    const topic = `room:${name.replace(/^room:/, "")}`.normalize()
    const room = this.#observed.get(topic) ?? new Room(this, topic)
    this.#observed.set(topic, room)
    this._permit(permit, [topic])
    return room
  }

  watch(users, options) {
    const watch = new Watch(this)
    this.#watches.add(watch)
    watch.add([users].flat(), options).catch((error) => this._fire("refused", error))
    return watch
  }

  setStatus(status) {
    return this.#activity.choose(status)
  }

  noteActivity() {
    this.#activity.note()
  }

  setIntent(intent) {
    return this._request({ type: "intent", ...intent, made: this._now })
  }

  close() {
    this.#leave(1000, "closed")
  }

  // Internal interface for rooms and watches.

  /** The time of the server's clock. */
  get _now() {
    return this.welcome && this.#wallAt(now())
  }

  /** Return the meta that a room will have once all of `flights` are accepted. */
  _meta(topic, flights = [...this.#flights.values()]) {
    return flights.reduce(
      (meta, { frame }) => (frame.topic === topic ? metaAfter(meta, frame) : meta),
      this.#rooms.get(topic)?.meta,
    )
  }

  _markOf({ status }) {
    return (status === "offline" && this.#doubt) || this.#staleSince
  }

  #wallAt(instant) {
    return this.welcome.server_ms + instant - this.#since
  }

  _unwatch(watch) {
    this.#watches.delete(watch)
    this._unsub([...watch.users])
  }

  /** Unsubscribe from those of the users that no watch has. */
  _unsub(names) {
    const others = this.#watched()
    const users = names.filter((user) => !others.includes(user))
    for (const part of inParts(users)) this.#send({ type: "unsub", users: part })
  }

  _forget(topic) {
    const error = new PresenceError({ code: "left", message: "left" })
    if (this.#drop(topic, error)) this.#send({ type: "unsub", topics: [topic] })
  }

  _request(frame) {
    if (frame.type !== "sub" && !frame.permit) frame.at = this.#usedAt = now()
    const answer = new Promise((resolve, reject) => {
      JSON.stringify(frame, finiteOnly)
      const done = (error) => {
        // `onLink` reports the end of the session, so avoid an unhandled rejection here.
        if (error?.code > 0) queueMicrotask(() => answer.catch(() => {}))
        error ? reject(error) : resolve()
      }
      if (this.#flights.size < WAITING_MAX) this.#enqueue(frame, [done])
      else done(new PresenceError({ code: "too_many", message: "too many" }))
    })
    return answer
  }

  /** Send a frame on this connection or never. Resolve with whether the gateway accepted it. */
  _once(frame) {
    return new Promise((resolve, reject) => {
      JSON.stringify(frame, finiteOnly)
      if (!this.#socket) return resolve(false)
      if (!this.welcome.caps?.includes("messages")) {
        throw new PresenceError({ code: "unknown_type", message: NO_MESSAGES })
      }
      const id = ++this.#ids
      this.#once.set(id, (answer) => {
        this.#once.delete(id)
        answer?.code ? reject(this.#errorOf(answer)) : resolve(!!answer)
      })
      this.#send({ ...frame, id })
    })
  }

  /** Settle the frames of a connection that has ended, as refused or as unconfirmed. */
  #cancelOnce(refusal) {
    for (const done of this.#once.values()) done(refusal)
    for (const room of this.#observed.values()) room._messages.cancel()
  }

  /** Call `report` unless a recent request has told the gateway of use, or the next hello will. */
  _noteUse(report) {
    if (!this.#socket) this.#usedAt = now()
    else if (now() - this.#usedAt >= ACTIVITY_MS) report()
  }

  /** Subscribe to a room, from its cursor if it has one. Replaces a pending `sub` of the room. */
  _sub(room) {
    const { topic, keys, cursor, _countsOnly: counts } = room
    this.#flights.delete(room._subId)
    room._subId = this.#enqueue({ type: "sub", topics: [topic], keys, cursor, counts })
  }

  #drop(topic, error) {
    const room = this.#observed.get(topic)
    this.#flights.delete(room?._subId)
    this.#observed.delete(topic)
    room?._close(error)
    return room
  }

  #refuse(room, error) {
    if (!this.ended) room?._fire("refused", error)
    this._fire("refused", error)
  }

  #watched() {
    return [...new Set([...this.#watches].flatMap(({ users }) => [...users]))]
  }

  #enqueue(frame, waiting = [], instead) {
    const id = ++this.#ids
    this.#flights.set(id, { frame, waiting, instead })
    if (this.ended) this.#answered(id, this.ended)
    else this.#send({ ...frame, id })
    return id
  }

  /** Send a frame, even to an unresponsive gateway, which may only be slow. */
  #send(frame) {
    if (!this.#socket) return
    const lane = frame.users ? USERS : (frame.topic ?? frame.topics?.[0])
    const hold = [...this.#holds].find((one) => one.lanes.has(lane))
    if (hold) return hold.frames.push(frame)
    // Treat a sent `unset` as done. Otherwise a reconnect would take the entry over again.
    if (frame.type === "unset") this.#rooms.delete(frame.topic)
    this.#socket.send(textOf(aged(frame)))
  }

  // Permits.

  /** Use a permit for these topics. `source` is its text, or a function that fetches one. */
  _permit(source, topics) {
    const isInUse = (permit) => permit?.source === source && !permit.error
    if (!source || topics.every((topic) => isInUse(this.#permits.get(topic)))) return
    const known = [...this.#permits.values()].find((permit) => permit.source === source)
    const permit = known ?? { source, wanted: 0, covered: 0 }
    permit.wanted += 1
    for (const topic of topics) this.#permits.set(topic, permit)
    if (this.#socket) this.#hold(topics, this.#fetchSoon(permit))
  }

  /** Fetch and show a permit, once for all calls in this turn of the event loop. */
  #fetchSoon(permit) {
    return (permit.soon ??= Promise.resolve().then(() => {
      permit.soon = undefined
      return this.#present(permit, permit.source)
    }))
  }

  /** Drop the permits that no room or user needs, and return the others. */
  #neededPermits() {
    const users = this.#watched().map(userTopic)
    const needed = new Set([...this.#observed.keys(), ...this.#rooms.keys(), ...users])
    for (const topic of this.#permits.keys()) if (!needed.has(topic)) this.#permits.delete(topic)
    return [...new Set(this.#permits.values())]
  }

  /** Hold further frames in the lanes of these topics until their permit is answered. */
  async #hold(topics, answered) {
    const lanes = new Set(topics.map((topic) => (topic.startsWith("user:") ? USERS : topic)))
    const hold = { lanes, frames: [] }
    this.#holds.add(hold)
    await answered
    if (this.#holds.delete(hold)) for (const frame of hold.frames) this.#send(frame)
  }

  /** Show a permit on a new connection. Fetch one only if the last is not enough. */
  async #show(permit) {
    if (permit.text) await this.#present(permit, permit.text)
    const expiresNow = typeof permit.source === "function" && !permit.renewAt
    const isEnough = permit.covered === permit.wanted && !permit.error && !expiresNow
    if (!isEnough) await this.#present(permit, permit.source)
  }

  async #present(permit, source) {
    const covered = source === permit.source ? permit.wanted : permit.covered
    permit.renewAt = undefined
    try {
      const text = typeof source === "function" ? await fetched(source) : source
      await this._request({ type: "permit", permit: text })
      // Keep the permit whose fetch began last, since only it covers all topics.
      if (covered >= permit.covered) Object.assign(permit, { text, covered })
      permit.error = undefined
    } catch (error) {
      permit.error = error.message
    }
    // After a failure, this plans another attempt within the lifetime of the last good permit.
    const ms = expiryOf(permit.text) - this._now
    if (typeof permit.source === "function" && ms >= REFRESH_MS_MIN) {
      permit.renewAt = now() + this.#mostOf(ms)
    }
    this.#renewPermits()
  }

  /** Renew the permits that are due, and set the timer for the next one. */
  #renewPermits() {
    clearTimeout(this.#permitTimer)
    let next = Infinity
    for (const permit of this.ended ? [] : this.#neededPermits()) {
      if (permit.renewAt <= now()) this.#present(permit, permit.source)
      else if (permit.renewAt < next) next = permit.renewAt
    }
    if (next < Infinity) this.#permitTimer = setTimeout(() => this.#renewPermits(), next - now())
  }

  /** Return the error for a refusal. It names the failure of a permit that should have applied. */
  #errorOf(refusal) {
    const cause = this.#permits.get(refusal.target)?.error
    const message = cause ? `${refusal.message} (${cause})` : refusal.message
    return new PresenceError({ ...refusal, message })
  }

  /** Drop the entry or the subscription that the gateway no longer allows. */
  #forbidden(refusal) {
    const { target, action } = refusal
    const error = this.#errorOf(refusal)
    const room = this.#observed.get(target)
    // A restated `set` or a `sub` that is still pending gets its own answer.
    const isRestated = ({ frame, instead }) => instead && frame.topic === target
    if (action === "join" && ![...this.#flights.values()].some(isRestated)) this.#rooms.delete(target)
    else if (action !== "watch" || this.#flights.has(room?._subId)) return
    else if (target.startsWith("user:")) for (const one of this.#watches) one._drop(target.slice(5))
    else if (this.#drop(target, error)) room._clear()
    this.#refuse(room, error)
  }

  // The page's life cycle.

  /** Take over the session of the page that this one replaces, so that a reload goes unnoticed. */
  #followPage() {
    const { session, resume, at } = swapStored(this.#given[0]) ?? {}
    if (Date.now() - at < LINGER_MS) {
      this.#session = session
      // A skipped number makes the gateway end the rooms that this page does not join.
      this.#resume = resume + 1
    }
    for (const type of PAGE_EVENTS) globalThis.addEventListener?.(type, this.#onPage)
  }

  #onPage = ({ type, persisted }) => {
    if (type === "pagehide") return this.#suspend(persisted)
    const isBack = type === "pageshow" ? persisted : type === "online" || !document.hidden
    if (isBack && !this.#socket && !this.#attempt) this.#dialIn(0)
  }

  /** Disconnect until the page is shown again. An open socket would keep it out of the cache. */
  #suspend(isCached) {
    const [session, url] = [this.#session, this.#url]
    // A cached page keeps its session for its return. Otherwise two pages would count its resumes.
    if (session && !isCached) {
      swapStored(this.#given[0], { session, resume: this.#resume, at: Date.now() })
    }
    this.#sayBye(session && LINGER_MS)
    this.#attempt?.close()
    this.#attempt = null
    if (this.#socket) this.#lost(this.#socket, "the page was left")
    this.#url = url
    clearTimeout(this.#timer)
  }

  // Connections.

  #learn(urls = []) {
    // Never downgrade to an unencrypted connection, which would expose the token.
    const isSecure = this.#given[0].startsWith("wss:")
    const learnt = urls.map(addressOf).filter((url) => url.startsWith("wss:") || !isSecure)
    this.#urls = [...new Set([...this.#given, ...learnt])]
  }

  /** Cap a delay so that each known gateway can be tried within the grace period. */
  #withinGrace(ms) {
    return Math.min(ms, this.#graceMs / 2 / this.#urls.length)
  }

  get #graceMs() {
    return this.welcome?.grace_ms ?? Infinity
  }

  #dial() {
    this.#open(this.#url)
    if (!this.#attempts) this.#firstAt = now()
    if (this.#attempts % this.#urls.length === 0) this.#roundAt = now()
    // The timeout grows: gateways are slow in a reconnect storm, and retries would add to the load.
    const longer = 2 ** (this.#attempts++ / this.#urls.length)
    const greetingMs = Math.min(this.#withinGrace(GREETING_MS) * longer, GREETING_MS_MAX)
    this.#timer = setTimeout(() => {
      // A slow gateway may yet open a session for a first hello, which nobody could resume.
      if (!this.#session) this.#sayBye()
      this.#lost(this.#attempt, "no welcome")
    }, greetingMs)
  }

  /** Open a gateway's socket. Its possible addresses take turns until one has worked. */
  #open(url, isLast) {
    const addresses = (this.#addresses[url] ??= socketsOf(url))
    const [address] = addresses
    addresses.reverse()
    const socket = (this.#attempt = new this.#options.WebSocket(address, SUBPROTOCOL))
    socket._gateway = url
    const ifActive = (handle) => (event) => {
      if (socket === this.#attempt || socket === this.#socket) handle(event)
    }
    socket.onopen = ifActive(() => {
      this.#addresses[url] = [address]
      this.#greet(ifActive, socket)
    })
    socket.onmessage = ifActive(({ data }) => this.#receive(JSON.parse(data), socket))
    socket.onclose = ifActive(({ code, reason }) => {
      if (isLast || this.#addresses[url].length === 1) this.#lost(socket, reason, code)
      else this.#open(url, true)
    })
    socket.onerror = () => {} // A close event follows.
  }

  async #greet(ifActive, socket) {
    const { device, status } = this.#options
    try {
      const token = await this.#token()
      ifActive(() => {
        const session = this.#session
        const hello = {
          type: "hello",
          token,
          device,
          status,
          idle_ms: now() - this.#usedAt,
          session,
          resume: session && ++this.#resume,
          caps: ["doubt", "statuses"],
          intent: this.#intentForHello(),
        }
        socket.send(textOf(hello))
      })()
    } catch (error) {
      ifActive(() => this.#lost(socket, `${NO_TOKEN}: ${error?.message}`))()
    }
  }

  /** Return the latest intent if it hides, else the last accepted one. Either may have been lost. */
  #intentForHello() {
    const [id, latest] = [...this.#flights].findLast(([, { frame }]) => frame.type === "intent") ?? []
    this.#hidingId = latest?.frame.status === "invisible" && id
    const intent = this.#hidingId ? latest.frame : this.#intent
    return intent && aged(intent)
  }

  async #token() {
    const { token } = this.#options
    if (!this.#canRefresh) return token
    try {
      const text = await bodyOf(await token())
      // An error page or object would make the hello invalid, and that ends the session.
      if (typeof (text ?? "") !== "string") throw new Error("the function returned no string")
      if (text?.length > TOKEN_LENGTH_MAX) {
        throw new Error(`it has ${text.length} characters; at most ${TOKEN_LENGTH_MAX} are allowed`)
      }
      return text
    } catch (error) {
      if (error instanceof LoggedOut) this.#leave(UNAUTHORIZED, error.message)
      throw error
    }
  }

  get #canRefresh() {
    return typeof this.#options.token === "function"
  }

  /** Refresh the token before it expires in `ms`, and retry if no new token is available. */
  #refreshWithin(ms) {
    clearTimeout(this.#refreshTimer)
    if (!this.#canRefresh || !(ms >= REFRESH_MS_MIN)) return
    const wait = this.#mostOf(ms)
    this.#refreshTimer = setTimeout(() => {
      this.#refreshWithin(ms - wait)
      this.#token().then((token) => this.#send({ type: "hello", token }), () => {})
    }, wait)
  }

  /** Return the delay until the renewal of a token or permit that expires in `ms`. */
  #mostOf(ms) {
    return Math.min(ms * (0.8 + 0.1 * this.#options.random()), TIMER_MS_MAX)
  }

  /** Return the reaction to a close; see "Retry, ask again or end" in docs/protocol.md. */
  #reactionTo(code, isCurrent) {
    if (code === UNAUTHORIZED && this.#canRefresh && this.#refusals + 1 < REFUSALS_MAX) return "ask"
    // A later hello of this client may have moved the session.
    if (code === REPLACED && isCurrent && this.#resume > this.#welcomedAs) return "retry"
    // The previous page's session is of no use, for example after a login as another user.
    if ([KICKED, REPLACED].includes(code) && this.#session && !this.welcome) return "restart"
    return code >= 4400 && code < 4500 ? "end" : "retry"
  }

  /** Handle a lost connection or a failed attempt. Without a code, the client abandons it. */
  #lost(socket, reason, code) {
    const isCurrent = socket === this.#socket
    const wasConnected = isCurrent && this.connected
    const message = this.#closeHint.message ?? reason
    const reaction = this.#reactionTo(code, isCurrent)
    if (reaction === "end") return this.#end(code, message)
    socket.close()
    if (isCurrent) {
      this.#socket = null
      this.connected = false
      for (const room of this.#observed.values()) room._unsync()
      this.#markStale()
      // Resending the frame would close the next connection too.
      const refusal = code === TOO_BIG ? { code: "too_big", message } : undefined
      if (refusal) this.#answerAll(refusal)
      this.#cancelOnce(refusal)
      if (this.#attempt) return
    }
    this.#attempt = null
    if (reaction === "restart") {
      this.#session = undefined
      return this.#dialIn(0)
    }
    if (code === DRAINED) this.#closeHint.jitter_ms ??= JITTER_MS
    const wait = reaction === "ask" ? this.#noteRefusal() : this.#waitMs()
    const [named] = (this.#closeHint.gateways ?? []).map(addressOf)
    this.#closeHint = {}
    // Only a gateway in use chooses the next. Otherwise two could pass the client on forever.
    if (wasConnected && this.#urls.includes(named)) this.#url = named
    // For an unresponsive gateway, `#onUnresponsive` has already chosen the next one.
    else if (wasConnected || !isCurrent) this.#nextGateway()
    this.#dialIn(wait)
    // An unresponsive gateway may have recovered during the failed attempt.
    this.#send({ type: "ping" })
    if (wasConnected) {
      // Delay the events for stale state, so that users do not see a short interruption.
      clearTimeout(this.#staleTimer)
      this.#staleTimer = setTimeout(() => this.#publishStale(), this.#answerMs)
    } else if (reaction !== "ask" && !reason?.startsWith(NO_TOKEN)) return
    this._fire("link", { state: "lost", reason: message, retryMs: wait })
  }

  /** Count a refused token, and return the wait before asking for another. */
  #noteRefusal() {
    const jitter = Math.min(REFUSED_JITTER_MS * 2 ** ++this.#refusals, RETRY_MS_MAX)
    const hasJustExpired = this.#refusals === 1 && this.#closeHint.code === "token_expired"
    return (hasJustExpired ? 0 : REFUSED_MS) + this.#options.random() * jitter
  }

  /** Report stale state, and try another gateway unless this one responds first. */
  #onUnresponsive() {
    this.connected = false
    // Add jitter. Otherwise all clients of a busy gateway would move at the same moment.
    const wait = this.#answerMs * (1 + this.#options.random())
    this.#nextGateway()
    this.#dialIn(wait)
    this.#markStale()
    this.#publishStale()
    this._fire("link", { state: "lost", reason: "no answer", retryMs: wait })
  }

  /** Continue on the connection that has responded again. No frame was missed. */
  #recover() {
    this.#attempt?.close()
    this.#attempt = null
    this.connected = true
    this.#attempts = this.#refusals = 0
    this.#url = this.#socket._gateway
    this.#beat()
    this.#staleSince = undefined
    for (const watch of this.#watches) watch._mark()
    for (const room of this.#observed.values()) room._clearStale()
    this.#publishStale()
    this._fire("link", { state: "live", resumed: true })
  }

  #markStale() {
    const since = this.#wallAt(this.#receivedAt)
    for (const room of this.#observed.values()) room._markStale(this.welcome.gateway, since)
    this.#staleSince ??= since
    for (const watch of this.#watches) watch._mark()
  }

  #publishStale() {
    for (const room of this.#observed.values()) room._publishView()
    for (const watch of this.#watches) watch._publish()
  }

  #nextGateway() {
    const count = this.#urls.length
    // Begin later rounds anywhere. Otherwise all clients would return to the same gateway.
    const next =
      this.#attempts === count
        ? Math.floor(this.#options.random() * count)
        : this.#urls.indexOf(this.#url) + 1
    this.#url = this.#urls[next % count]
  }

  #dialIn(wait) {
    clearTimeout(this.#timer)
    this.#timer = setTimeout(() => this.#dial(), wait)
  }

  /** Full jitter. Otherwise the clients of a lost gateway would all reconnect at once. */
  #waitMs() {
    const { retry_after_ms: after = 0, retry_in_ms: least = after, jitter_ms: jitter } =
      this.#closeHint
    const quick = Math.min(this.#withinGrace(QUICK_MS), this.#graceMs / 10)
    const bound =
      jitter === undefined
        ? this.#backoffMs(quick)
        : Math.max(quick, Math.min(jitter, (this.#graceMs * 2) / 3))
    return least + this.#options.random() * bound
  }

  /** The backoff lies between rounds, so that a dead gateway costs none. */
  #backoffMs(quick) {
    const rounds = this.#attempts / this.#urls.length
    if (rounds < 1) return quick
    if (rounds % 1) return 0
    // Rounds begin at most this far apart. A restarted cluster waits that long for its clients.
    const period = Math.min(JITTER_MS + 2 * (this.#roundAt - this.#firstAt), RETRY_MS_MAX)
    return Math.max(quick, Math.min(quick * 2 ** rounds, this.#roundAt + period - now()))
  }

  #sayBye(linger_ms) {
    // Also send it before the welcome, since the session may already be visible.
    for (const socket of [this.#attempt, this.#socket]) {
      if (socket?.readyState === OPEN) socket.send(textOf({ type: "bye", linger_ms }))
    }
  }

  #leave(code, message) {
    this.#sayBye()
    this.#end(code, message)
  }

  #end(code, message) {
    if (this.ended) return
    for (const type of PAGE_EVENTS) globalThis.removeEventListener?.(type, this.#onPage)
    clearTimeout(this.#timer)
    clearTimeout(this.#refreshTimer)
    clearTimeout(this.#permitTimer)
    clearTimeout(this.#staleTimer)
    this.#attempt?.close()
    this.#socket?.close()
    this.#attempt = this.#socket = null
    this.connected = false
    this.#activity.close()
    this.#cancelOnce()
    this.#answerAll({ code, message })
    this.ended = { code, message }
    for (const topic of this.#observed.keys()) this.#drop(topic, new PresenceError(this.ended))
    this._fire("link", { state: "ended", code, reason: message })
    this._fire = () => {} // Later refusals would only repeat that the session has ended.
  }

  get #answerMs() {
    return Math.min(ANSWER_MS, this.welcome.lease_ms / 4)
  }

  /** Ping periodically, regardless of other traffic, because an open connection may be dead. */
  #beat() {
    clearTimeout(this.#timer)
    this.#timer = setTimeout(
      () => {
        const asked = now()
        this.#send({ type: "ping" })
        this.#timer = setTimeout(
          () => (this.#receivedAt < asked ? this.#onUnresponsive() : this.#beat()),
          this.#answerMs,
        )
      },
      this.welcome.heartbeat_ms * (0.8 + 0.2 * this.#options.random()),
    )
  }

  // Frames from the gateway.

  #receive(frame, socket) {
    if (socket === this.#socket) {
      this.#receivedAt = now()
      if (!this.connected) this.#recover()
    }
    const room = this.#observed.get(frame.topic ?? frame.scope)
    if (frame.type === "message") return room?._message(frame)
    // Until the latest `sub` of a room is accepted, its frames belong to an earlier one.
    if (this.#flights.has(room?._subId)) return
    switch (frame.type) {
      case "welcome":
        // Gateways of earlier releases do not check the user.
        if (this.welcome && frame.user !== this.user) return this.#leave(KICKED, OTHER_USER)
        if (socket === this.#attempt) this.#welcomed(frame)
        this.#refreshWithin(frame.token_ms)
        break
      case "ok":
      case "err":
        if (this.#once.has(frame.id)) this.#once.get(frame.id)(frame)
        else if (frame.id) this.#answered(frame.id, frame)
        else if (frame.target) this.#forbidden(frame)
        else this.#hinted(frame, socket)
        break
      case "snap":
        if (room?._snap(frame)) this.#lost(socket, "part missing")
        break
      case "diff":
        room?._diff(frame)
        break
      case "count":
        room?._count(frame)
        break
      case "pong":
        // Background pages run chained timers only once a minute, which is too late for a lease.
        this.#beat()
        break
      case "view":
        room?._view(frame)
        break
      case "status":
        for (const watch of this.#watches) watch._status(frame)
        break
      case "statuses":
        for (const watch of this.#watches) {
          for (const user of frame.offline ?? []) watch._status({ user, status: "offline" })
          for (const status of frame.statuses ?? []) watch._status(status)
        }
        break
      case "doubt":
        this.#doubt = frame.as_of
        for (const watch of this.#watches) watch._mark()
        for (const watch of this.#watches) watch._publishDoubt()
        break
      case "goaway":
        this.#closeHint = { jitter_ms: 0, ...frame }
        // Keep the others: the named ones may be stopping too, and never return.
        if (frame.gateways) this.#learn([...this.#urls, ...frame.gateways])
    }
  }

  #hinted(frame, socket) {
    // Of the frames without an id, only the renewal of a token can be forbidden.
    if (frame.code === "forbidden" && socket === this.#socket) return this.#leave(KICKED, OTHER_USER)
    this.#closeHint = frame
    if (socket !== this.#attempt || !INVALID.includes(frame.code)) return
    // Every later hello would be invalid too, unless its pending intent was the cause.
    if (!this.#hidingId) return this.#end(BAD, frame.message)
    this.#answered(this.#hidingId, frame)
    this.#lost(socket)
  }

  #welcomed(welcome) {
    const resumed = this.welcome?.session === welcome.session
    this.#socket?.close()
    this.#socket = this.#attempt
    this.#attempt = null
    this.#cancelOnce()
    for (const room of this.#observed.values()) room._unsync()
    for (const watch of this.#watches) watch._keepMarks()
    this.#doubt = this.#staleSince = undefined
    this.welcome = welcome
    this.#session = welcome.session
    this.connected = true
    this.#attempts = this.#refusals = 0
    this.#welcomedAs = this.#resume
    this.#since = this.#receivedAt = now()
    this.#closeHint = {}
    this.#learn(welcome.gateways)
    this.#beat()
    this.#restate()
    this._fire("link", { state: "live", resumed })
  }

  /** Resend the desired state, with the requests for each room merged. Each gets its answer. */
  #restate() {
    const before = [...this.#flights.values()].filter(({ frame }) => !frame.permit)
    const topics = new Set([...this.#rooms.keys(), ...before.map(({ frame }) => frame.topic)])
    // Send leaves first. Otherwise the joins could exceed the limit on rooms.
    const left = [...topics].filter((topic) => !this._meta(topic))
    this.#flights.clear()
    this.#holds.clear()
    for (const permit of this.#neededPermits()) {
      const opened = [...this.#permits.keys()].filter((one) => this.#permits.get(one) === permit)
      this.#hold(opened, this.#show(permit))
    }
    for (const topic of new Set([...left, ...topics])) if (topic) this.#restateRoom(topic, before)
    for (const { frame, waiting } of before) {
      // An intent from before the first welcome has no server time yet.
      if (frame.type === "intent") frame.made ??= this.#wallAt(frame.at)
      if (!frame.topic && waiting.length) this.#enqueue(frame, waiting)
    }
    // Keep users that were never accepted in their own frames, since a refusal fails a whole `sub`.
    const asked = [...this.#flights.values()].flatMap(({ frame }) => frame.users ?? [])
    const users = this.#watched().filter((user) => !asked.includes(user))
    for (const room of this.#observed.values()) {
      this._sub(room)
      room._messages.listen()
    }
    for (const part of inParts(users)) this.#enqueue({ type: "sub", users: part })
  }

  #restateRoom(topic, before) {
    const about = before.filter(({ frame }) => frame.topic === topic)
    const waiting = about.flatMap((flight) => flight.waiting)
    const granted = this.#rooms.get(topic)
    const instead = granted && { type: "set", topic, ...granted }
    const meta = this._meta(topic, before)
    if (meta) {
      const since = (granted ?? about[0].frame).since || this.welcome.server_ms
      this.#enqueue({ type: "set", topic, meta, since }, waiting, instead)
    } else {
      // Another gateway may hold the entry for the grace period. Take it over and end it at once.
      if (instead) this.#enqueue(instead)
      this.#enqueue({ type: "unset", topic, at: about.at(-1).frame.at }, waiting)
    }
  }

  /** Give all pending requests the same answer. */
  #answerAll(answer) {
    for (const [id, { waiting }] of this.#flights) {
      if (waiting.length) this.#answered(id, answer)
    }
  }

  #answered(id, answer) {
    const flight = this.#flights.get(id)
    if (!flight) return
    const { frame, waiting, instead } = flight
    const isStanding = !waiting.length
    if (TEMPORARY.includes(answer.code) && (isStanding || frame.type === "sub" || frame.permit)) {
      // After a reconnect the id is gone, because the frame was restated under a new one.
      setTimeout(() => {
        if (this.#flights.has(id)) this.#send({ ...frame, id })
      }, resendMs(answer.retry_after_ms))
      return
    }
    this.#flights.delete(id)
    // A refused `unset` counts as success, since the session is not in the room.
    const isGranted = answer.type === "ok" || frame.type === "unset"
    const error = isGranted ? null : this.#errorOf(answer)
    for (const done of waiting) done(error)
    if (isGranted) this.#granted(frame, answer)
    else if (isStanding && answer.target) {
      this.#forbidden(answer)
      // One forbidden user fails a whole `sub`, so ask again for the others.
      const watched = this.#watched()
      const users = frame.users?.filter((user) => watched.includes(user))
      if (users?.length) this.#enqueue({ type: "sub", users })
    } else if (isStanding) {
      this.#rooms.delete(frame.topic)
      this.#refuse(this.#drop(frame.topics?.[0], error) ?? this.#observed.get(frame.topic), error)
    } else if (instead) this.#enqueue(instead)
  }

  #granted(frame, { since }) {
    if (frame.type === "set" && frame.status) this.#options.status = frame.status
    if (frame.type === "intent") this.#intent = frame
    // A frame without a topic yields no meta and changes no room.
    const room = this.#rooms.get(frame.topic)
    const meta = metaAfter(room?.meta, frame)
    if (meta) this.#rooms.set(frame.topic, { meta, since: since ?? room?.since })
    else this.#rooms.delete(frame.topic)
  }
}

/** Add the age of a request, so that an old one counts neither as recent nor as device activity. */
const aged = ({ at, ...frame }) => ({ ...frame, age_ms: now() - at || undefined })

/** Serialise a frame. Replace lone surrogates (half an emoji), which a gateway refuses. */
const textOf = (frame) => JSON.stringify(frame, (_, value) => value?.toWellFormed?.() ?? value)

const metaAfter = (meta, { type, meta: given }) => {
  if (type === "set") return given
  return type === "patch" ? merged(meta, given) : undefined
}

const resendMs = (retryAfterMs = 0) => Math.max(retryAfterMs, RESEND_MS_MIN)

const userTopic = (user) => `user:${user}`

/** Return the answer of a token or permit function, which may be a `Response` of `fetch`. */
const bodyOf = (answer) => {
  if (typeof answer?.text !== "function") return answer
  if (answer.ok) return answer.text()
  throw answer.status === 401 ? new LoggedOut() : new Error(`HTTP ${answer.status}`)
}

/** Replace or remove what this tab has stored for a gateway, and return what it was. */
const swapStored = (url, value) => {
  const key = `presence-actors ${url}`
  try {
    const before = sessionStorage.getItem(key)
    if (value) sessionStorage.setItem(key, JSON.stringify(value))
    else sessionStorage.removeItem(key)
    return JSON.parse(before)
  } catch {
    // Storage is blocked or full. Each page then has a session of its own.
  }
}

/** Call the application's function for a permit, with a timeout. */
const fetched = async (source) => {
  let timer
  const timeout = new Promise((_, reject) => {
    timer = setTimeout(() => reject(new Error("timed out")), PERMIT_FETCH_MS)
  })
  try {
    const text = await Promise.race([Promise.resolve(source()).then(bodyOf), timeout])
    if (text && typeof text === "string") return text
    throw new Error("the function returned no string")
  } catch (error) {
    throw new Error(`no permit: ${error?.message}`)
  } finally {
    clearTimeout(timer)
  }
}

/** Return the `exp` of a permit in milliseconds, or NaN if it has none. */
const expiryOf = (text) => {
  try {
    return JSON.parse(atob(text.split(".")[1].replace(/-/g, "+").replace(/_/g, "/"))).exp * 1_000
  } catch {
    return NaN
  }
}

const inParts = (names) =>
  names.length ? [names.slice(0, NAMES_PER_FRAME), ...inParts(names.slice(NAMES_PER_FRAME))] : []

export const connect = (urls, options) => new Client(urls, options)

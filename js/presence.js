// A client for the native protocol of presence-actors.
//
// The desired state (joined rooms, subscriptions, status) outlives connections and is restated on
// each new one, along with unanswered requests. A room's local state outlives connections too:
// after a reconnect, only the net difference produces events. Messages belong to one connection.
//
// A gateway serves this file with its imports in place, as one module (`edge/http/pages.py`). So
// each import has one line and no `as`, and no two files declare the same name.

import { Activities } from "./lib/activities.js"
import { LATE, OTHER_USER, Permits, Tokens } from "./lib/credentials.js"
import { Device } from "./lib/device.js"
import { Emitter } from "./lib/emitter.js"
import { LoggedOut, PresenceError, isTemporary } from "./lib/errors.js"
import { Handle } from "./lib/handle.js"
import { roomTopic, userNames, userOf, userTopic } from "./lib/names.js"
import { Refreshes } from "./lib/refresh.js"
import { AMEND, Requests, aged, inParts, textOf } from "./lib/requests.js"
import { now, resendMs } from "./lib/time.js"
import { Warnings } from "./lib/warnings.js"

export { LoggedOut, PresenceError }

const COMPLETE = { quality: "complete" }
const SUBPROTOCOL = "presence.v1.json"
const QUICK_MS = 1_000
const JITTER_MS = 10_000
const GREETING_MS = 5_000
/** With more attempts in the grace period, each would be too short for a handshake. */
const GRACE_ATTEMPTS_MAX = 12
/** The limits of one attempt and of the backoff, unless the welcome has one for both. */
const GREETING_MS_MAX = 20_000
const BACKOFF_MS_MAX = 60_000
const ANSWER_MS = 5_000
/** The grace period that a page assumes if it is left before its first welcome. */
const GRACE_MS = 15_000
const PAGE_EVENTS = ["pagehide", "pageshow", "visibilitychange", "online"]
/** The minimum time between two reports of activity. */
const ACTIVITY_MS = 60_000
/** A typist repeats the event this often, and receivers forget the typist after the longer time. */
const TYPING_MS = 3_000
const TYPIST_MS = 5_000
const INVALID = ["bad_frame", "too_long", "too_big"]
const OF_A_TOKEN = ["unauthorized", "token_expired", "unavailable", "rate_limited"]
const TOO_BIG = 1009
const DRAINED = 1012
const BAD = 4400
const UNAUTHORIZED = 4401
const KICKED = 4403
const REPLACED = 4409
const NO_TOKEN = "no token"
const NO_MESSAGES = "this gateway's release has no messages or typing; upgrade it"
const NO_INTENT = "this gateway's release does not tell a user's own intent; upgrade it"
const OPEN = 1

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

/** Serialise the fields that count as a change. The two times advance, and `reason` may be unknown. */
const visibleFields = ({ type, scope, as_of, reason, profile_at, ...rest } = {}) => JSON.stringify(rest)

// All gateways send an entry's fields in the same order, and a meta's in the order of its author.
const isSame = (one, other) => visibleFields(one) === visibleFields(other)

/** Like `isSame`, but a mark (`as_of`) that comes or goes is a change too. */
const isSameStatus = (one, other) => isSame(one, other) && !one.as_of === !other.as_of

/** Extend a collection to find a user by any Unicode-equivalent spelling of the name. */
const byName = (Kind) =>
  class extends Kind {
    has(name) {
      return super.has(name?.normalize?.())
    }
    get(name) {
      return super.get(name?.normalize?.())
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

/** Explain a first connection that has failed. A browser does not tell a page why. */
const noConnection = (url, cause) => {
  const origin = globalThis.location?.origin
  const allowed = origin ? `, and that it allows this page with --origin ${origin}` : ""
  const what = `cannot connect to ${url.split("?")[0]}${cause ? ` (${cause})` : ""}`
  return `${what}: check that a gateway runs there, that any proxy passes WebSockets${allowed}`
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
      if (isTemporary(error)) {
        this.#retryTimer = setTimeout(() => this.listen(), resendMs(error.retryAfterMs))
      } else if (!error.action) this.#client._refuse(error)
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
    sent.catch((error) => this.#client._refuse(error))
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
  #client
  #messages
  /** When this device last said that it is typing. */
  #saidAt = -Infinity
  /** {user: the timer that forgets the user} */
  #timers = new Map()
  users = []

  constructor(client, messages) {
    super()
    this.#client = client
    this.#messages = messages
  }

  onChange = (handler) => this.#messages.listenUntil(this._on("change")(handler))

  keystroke = () => {
    this.#client.noteActivity()
    return this.#say(true, now() - this.#saidAt >= TYPING_MS)
  }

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

/** What all handles of one room share. */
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
  /** The view that the handlers got last. The first is always told, whatever it is. */
  #publishedView = {}
  /** The refs of the entries for which only an earlier gateway has vouched. */
  #unconfirmed = new Set()
  entries = new Map()
  /** The handles that have handlers, and the one that was returned last. */
  _listening = new Set()
  _latest
  /** Whether the application has taken a `ready` that is still to tell it of a refusal. */
  _isAwaited = false

  constructor(client, topic) {
    super()
    this.#client = client
    this.topic = topic
    this._messages = new Messages(client, topic)
    this.typing = new Typing(client, this._messages)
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
    const view = this.#staleView ?? (this.#wasSynced || this.#counted || this.#viewReceived ? this.#view : { quality: "starting" })
    if (!this.#unconfirmed.size) return view
    // The room stays as it was until the snapshot or the checksum that follows a complete view.
    const { quality } = view.quality === "complete" ? this.#publishedView : view
    return { ...view, quality, unreachable: [...new Set([...this.#unconfirmed, ...(view.unreachable ?? [])])].sort() }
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

  /** Leave for one handle, whose `ready` is to fail. */
  async _leave(fail) {
    const error = new PresenceError({ code: "left", message: "left" })
    fail(error)
    this.#client._forget(this.topic, error)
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
    this._publishView()
  }

  /** Empty the room until a permit opens it again. It must not look complete meanwhile. */
  _suspend() {
    this.cursor = this.#staleView = undefined
    this.#wasSynced = false
    this._clear()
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
  _diff({ joins = [], updates = [], leaves = [], resumed, cursor, check, confirmed }) {
    // Until the room is synced, an ordinary diff has no base.
    if (!this.synced && !resumed) return
    this.cursor = cursor ?? this.cursor
    const changesView = confirmed || this.#unconfirmed.size
    if (confirmed) this.#confirmOnly(confirmed)
    // In a silence, `confirmed` follows.
    if (resumed && cursor && !(this.#viewReceived && this.#view.silent?.length)) this.#unconfirmed.clear()
    this.#change(leaves, [...joins, ...updates], resumed)
    if (check) {
      const sum = [...this.entries.keys()].reduce((all, ref) => all ^ BigInt(`0x${ref}`), 0n)
      if (sum.toString(16) !== check) this._resubscribe(this.keys)
      else this.#unconfirmed.clear()
    }
    if (changesView) this._publishView()
  }

  #confirmOnly(refs) {
    this.#unconfirmed = new Set(this.entries.keys())
    for (const ref of refs) this.#unconfirmed.delete(ref)
  }

  /** Apply a count. A slow reader gets counts too, but of the whole room instead of its range. */
  _count({ users, devices }) {
    if (this.keys) return
    this.#counted = { users, devices }
    if (this._countsOnly) this.#noteSynced()
    else if (!this.#staleView) this._publishView()
    this.#publishCount()
  }

  #publishCount() {
    // Counting visits every entry, so do it only for a handler.
    const before = this.#publishedCount
    const count = (this.#publishedCount = this._handles("count") ? this.count : undefined)
    if (count && !isSame(before, count)) this._fire("count", count)
  }

  _message({ event, payload, user, ref }) {
    const isTyping = event === "typing" && typeof payload?.typing === "boolean"
    if (isTyping && user && user !== this.#client.user) this.typing._note(user, payload.typing)
    this._messages._fire(event, { event, payload, user, ...(ref && { ref }) })
  }

  _view(view) {
    this.#viewReceived = true
    this.#view = view
    if (view.quality === "starting" && !this.synced) this.#confirmOnly([])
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
      this.#unconfirmed.delete(ref)
      if (this.entries.delete(ref)) events.push(["leave", { user: entry.key, entry, reason }])
    }
    for (const entry of entries) {
      const previous = this.entries.get(entry.ref)
      this.entries.set(entry.ref, entry)
      this.#unconfirmed.delete(entry.ref)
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
    this._isAwaited = false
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

  add(users, options) {
    const names = [...new Set(userNames(users))]
    const fresh = names.filter((user) => !this.users.has(user))
    for (const user of fresh) this.users.add(user)
    this.#client._permits.use(names.map(userTopic), options ?? {}, this)
    if (options?.retry) return this.#keep(fresh)
    const asked = inParts(fresh).map((part) =>
      this.#client._request({ type: "sub", users: part }).catch((error) => {
        this.#sortOut(part, error)
        throw error
      }),
    )
    return Promise.all(asked)
  }

  /** One user fails a whole `sub`, so ask again for the others. Without their permit, all fail. */
  #sortOut(users, { code, target }) {
    const named = userOf(target)
    if (named && !this.#client._permits.errorOf(target)) {
      this._refuse(named, { code })
      this.#client._subUsers(users.filter((user) => user !== named))
    } else if (INVALID.includes(code) && users.length > 1) this.#client._subUsers(users, Math.ceil(users.length / 2))
    else for (const user of users) this.users.delete(user)
  }

  /** Make users standing state at once. Those that another watch has loaded need no request. */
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

  remove(users) {
    const names = userNames(users)
    const watched = names.filter((user) => this.users.has(user))
    for (const user of watched) this.#delete(user)
    this.#client._unsub(watched)
  }

  close() {
    this.#client._watches.delete(this)
    this.#client._unsub([...this.users])
  }

  /** Stop showing a user that the gateway has refused. */
  _refuse(user, { code, retrying }) {
    this._status({ user, status: "unknown", reason: code })
    if (!retrying) this.#delete(user)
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
  _hold() {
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
  _doubt() {
    this._publish([...this.#received.values()].filter(({ as_of }) => !as_of))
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
  /** The timer for reporting stale state after a loss. */
  #staleTimer
  /** Attempts since the last established connection. */
  #attempts = 0
  /** When the first of them began, and when the current round through all gateways began. */
  #firstAt
  #roundAt
  /** How long the current attempt waits for its socket, and then for its welcome. */
  #greetingMs
  /** The session to resume. Before the first welcome, that of the previous page. */
  #session
  #resume = 0
  /** When the session ends after a hang-up. A time of day: the other clock stops while a phone sleeps. */
  #lingersUntil = Infinity
  /** The attempt that the welcome answered. */
  #welcomedAs = 0
  #since = 0
  /** When the last frame arrived. */
  #receivedAt = 0
  /** The marks of the last connection: for offline users, and for all since it went silent. */
  #doubt
  #staleSince
  /** When the device was last used, and the last use that a gateway has been or will be told. */
  #usedAt = now()
  #reportedAt = now()
  /** The last intent from this device that a gateway accepted. */
  #intent
  /** The id of the pending `invisible` that the last hello carried. */
  #hidingId
  /** Lets the updates of the intent go, which a gateway takes only once it has loaded the intent. */
  #releaseAmends
  /** The last `err` or `goaway` that the gateway sent before closing. */
  #closeHint = {}
  /** The joins that a gateway accepted, or that wait for a permit: {topic: {meta, since}}. */
  #rooms = new Map()
  #device
  #observed = new Map()
  _watches = new Set()
  #tokens
  #warnings = new Warnings()
  #requests = new Requests({
    isOpen: () => !!this.#socket,
    write: (text, { type, topic }) => {
      // Treat a sent `unset` as done. Otherwise a reconnect would take the entry over again.
      if (type === "unset") this.#rooms.delete(topic)
      this.#socket.send(text)
    },
    onAnswer: (flight, answer) => this.#answered(flight, answer),
  })
  _permits = new Permits({
    random: () => this.#options.random(),
    serverMs: () => this._now,
    show: (permit) => this.#requests.ask({ type: "permit", permit }),
    hold: (topics, until) => this.#requests.hold(topics, until),
    needs: (topic, watch) =>
      watch
        ? this._watches.has(watch) && watch.users.has(userOf(topic))
        : this.#observed.has(topic) || this.#rooms.has(topic),
    reopen: (topics) => this.#reopen(topics),
  })
  #refreshes = new Refreshes(() => Promise.all([this.#tokens.refresh(), this._permits.refresh()]))
  activities = new Activities(this.#requests)
  connected = false
  welcome = null
  intent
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
    const { roomLingerMs = 0 } = this.#options
    if (!Number.isInteger(roomLingerMs) || roomLingerMs < 0) throw new TypeError("roomLingerMs must be 0 or more whole ms")
    this.#tokens = new Tokens(this.#options.token, {
      random: this.#options.random,
      show: (token) => this.#requests.send({ type: "hello", token }),
      logOut: (message) => this.#leave(UNAUTHORIZED, message),
    })
    this.#device = new Device(this.#options, {
      request: (status) => this._request({ type: "set", status }),
      onRefused: (error) => this._refuse(error),
      noteUse: (report) => this.#noteUse(report),
      leave: (status) => this.#enterBackground(status),
      dial: () => this.#dial(),
    })
    this.#dial()
    if (globalThis.document && this.#options.lifecycle !== false) this.#followPage()
  }

  onLink = this._on("link")
  onIntent = this._on("intent")
  onRefused = this._on("refused")

  get user() {
    return this.welcome?.user
  }

  join(name, meta, options) {
    const handle = this.observe(name, options)
    const room = handle._shared
    room.set(meta).catch((error) => {
      if (!error.retrying) room._reject(error)
      this._refuse(error, room)
    })
    return handle
  }

  observe(name, options) {
    const { permit, retry, ...range } = options ?? {}
    const keys = Object.keys(range).length ? range : undefined
    const room = this.#room(name, { permit, retry })
    const isNew = !room.ready || room._countsOnly || !isSame(room.keys, keys)
    room._countsOnly = undefined
    if (isNew) room._resubscribe(keys)
    // A call that names a range, or changes what is watched, continues the last one.
    return (room._latest = ((isNew || keys) && room._latest) || new Handle(room))
  }

  count(name, options) {
    const room = this.#room(name, options ?? {})
    // A connection has one subscription per room.
    if (room.keys) throw new TypeError(`${room.topic} is observed with a range, so it has no total`)
    if (!room.ready) {
      room._countsOnly = true
      room._resubscribe()
    }
    return (room._latest = new Handle(room))
  }

  #room(name, options) {
    const topic = roomTopic(name)
    const room = this.#observed.get(topic) ?? new Room(this, topic)
    this.#observed.set(topic, room)
    this._permits.use([topic], options)
    return room
  }

  watch(users, options) {
    const watch = new Watch(this)
    this._watches.add(watch)
    watch.add(users, options).catch((error) => this._refuse(error))
    return watch
  }

  setToken(token) {
    this.#tokens.replace(token)
    if (this.#socket) this.#tokens.renew()
  }

  refresh() {
    return this.#refreshes.ask()
  }

  setStatus(status) {
    return this.#device.choose(status)
  }

  noteActivity() {
    this.#device.note()
  }

  setIntent(intent) {
    // This replaces the updates that wait. They must not take effect after it.
    this.#requests.answerAll({ type: "ok" }, AMEND)
    return this._request({ type: "intent", ...intent, made: this._now })
  }

  /** The gateway merges the fields. A copy here may be stale, and could end `invisible`. */
  updateIntent({ text, emoji, ...others } = {}) {
    const [other] = Object.keys(others)
    if (other) {
      const message = `updateIntent changes only text and emoji; set ${other} with setIntent`
      return Promise.reject(new PresenceError({ code: "bad_frame", message }))
    }
    const answer = this._request({ type: AMEND, text, emoji })
    this.#checkOwn()
    return answer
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
  _meta(topic, flights = this.#requests.flights) {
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

  /** Subscribe to those of the users that a watch still has, as standing state. */
  _subUsers(names, perFrame) {
    const users = names.filter((user) => this.#watchesOf(user).length)
    for (const part of inParts(users, perFrame)) this.#requests.enqueue({ type: "sub", users: part })
  }

  /** Unsubscribe from those of the users that no watch has. */
  _unsub(names) {
    if (!names.length) return
    const others = this.#watched()
    const users = names.filter((user) => !others.has(user))
    for (const part of inParts(users)) this.#requests.send({ type: "unsub", users: part })
  }

  /** Stop observing a room, unless a handle still has handlers. */
  _forget(topic, error) {
    if (this.#observed.get(topic)?._listening.size) return
    if (this.#drop(topic, error)) this.#requests.send({ type: "unsub", topics: [topic] })
  }

  _request(frame) {
    if (frame.type !== "sub") frame.at = this.#usedAt = this.#reportedAt = now()
    return this.#requests.ask(frame)
  }

  /** Send a frame on this connection or never. Resolve with whether the gateway accepted it. */
  async _once(frame) {
    if (this.#socket && !this.welcome.caps?.includes("messages")) {
      throw new PresenceError({ code: "unknown_type", message: NO_MESSAGES })
    }
    const answer = await this.#requests.askOnce(frame)
    if (answer?.code) throw this.#errorOf(answer)
    return !!answer
  }

  /** Stop waiting for the own intent if this gateway will never tell it. */
  #checkOwn() {
    if (!this.#socket || this.welcome.caps?.includes("own")) return
    this.intent = undefined
    this.#requests.answerAll({ code: "unknown_type", message: NO_INTENT }, AMEND)
  }

  /** Drop what belongs to a connection that has ended. A refusal fails all pending requests. */
  #disconnect(refusal) {
    this._permits.disconnect()
    this.#refreshes.disconnect()
    this.activities._stop()
    this.#requests.disconnect(refusal)
    for (const room of this.#observed.values()) room._messages.cancel()
  }

  /** Call `report` unless a recent request has told the gateway of use, or the next hello will. */
  #noteUse(report) {
    this.#usedAt = now()
    if (!this.#socket) this.#reportedAt = now()
    else if (now() - this.#reportedAt >= ACTIVITY_MS) report()
  }

  /** Subscribe to a room, from its cursor if it has one. Replaces a pending `sub` of the room. */
  _sub(room) {
    const { topic, keys, cursor, _countsOnly: counts } = room
    this.#requests.cancel(room._subId)
    room._subId = this.#requests.enqueue({ type: "sub", topics: [topic], keys, cursor, counts })
  }

  #drop(topic, error) {
    const room = this.#observed.get(topic)
    this.#requests.cancel(room?._subId)
    this.#observed.delete(topic)
    room?._close(error)
    return room
  }

  /** Report a refusal that no call may be waiting for. */
  _refuse(error, room) {
    if (this.ended) return
    const isHandled = room?._handles("refused") || (room?._isAwaited && !error.retrying)
    if (!isHandled) this._warn(error)
    room?._fire("refused", error)
    this._fire("refused", error)
  }

  /** Warn of a refusal unless the application takes them all. The end of a room or session is none. */
  _warn(error) {
    const isEnd = typeof error.code === "number" || error.code === "left"
    // The permission to join includes watching. So the join is refused next, and names the mistake better.
    const isJoining = error.action === "watch" && this.#requests.flights.some(({ frame }) => frame.topic === error.target && frame.type === "set")
    if (!isEnd && !isJoining && !this._handles("refused")) this.#warnings.note(error)
  }

  #watched() {
    return new Set([...this._watches].flatMap(({ users }) => [...users]))
  }

  #watchesOf(user) {
    return [...this._watches].filter(({ users }) => users.has(user))
  }

  // Refusals.

  /** Return the error for a refusal. It names the failure of a permit that should have applied. */
  #errorOf(refusal, retrying) {
    const cause = this._permits.errorOf(refusal.target)
    const message = cause ? `${refusal.message} (${cause})` : refusal.message
    return new PresenceError({ ...refusal, message, retrying })
  }

  /** Like `#errorOf`, but first let the permits decide whether the target is tried again. */
  #judge(refusal, isHeld) {
    const retrying = refusal.code === "forbidden" && this._permits.noteForbidden(refusal.target, isHeld)
    return this.#errorOf(refusal, retrying)
  }

  /** Handle the end of a permission. A restated `set` or a pending `sub` gets its own answer. */
  #forbidden(refusal) {
    const { target, action } = refusal
    if (userOf(target)) this.#refuseUser(userOf(target), refusal)
    else if (action === "join") {
      const isRestated = this.#requests.flights.some(({ frame, instead }) => instead && frame.topic === target)
      if (!isRestated) this.#refuseJoin(target, refusal)
    } else if (action === "watch" && !this.#requests.has(this.#observed.get(target)?._subId)) {
      this.#refuseWatch(target, refusal)
    }
  }

  #refuseJoin(topic, refusal) {
    const error = this.#judge(refusal, true)
    if (!error.retrying) this.#rooms.delete(topic)
    this._refuse(error, this.#observed.get(topic))
  }

  #refuseWatch(topic, refusal) {
    const room = this.#observed.get(topic)
    const error = this.#judge(refusal, room?._wasAccepted)
    if (error.retrying) room?._suspend()
    else if (this.#drop(topic, error) && error.target) room._clear()
    this._refuse(error, room)
  }

  #refuseUser(user, refusal) {
    const error = this.#judge({ ...refusal, target: userTopic(user) }, true)
    for (const watch of this.#watchesOf(user)) watch._refuse(user, error)
    this._refuse(error)
  }

  /** One user fails a whole `sub`. Find the users that the refusal is about, and ask for the others. */
  #refuseUsers(users, refusal) {
    // The gateway does not say which name is invalid.
    if (INVALID.includes(refusal.code) && users.length > 1) {
      return this._subUsers(users, Math.ceil(users.length / 2))
    }
    const named = userOf(refusal.target)
    const lacksPermit = (user) => this.#watchesOf(user).every((one) => this._permits.lacks(userTopic(user), one))
    // Without their permit, the others would be refused one by one.
    const isShared = named && lacksPermit(named)
    const others = []
    for (const user of users.filter((one) => this.#watchesOf(one).length)) {
      if (user === named || !users.includes(named)) this.#refuseUser(user, refusal)
      else if (isShared && lacksPermit(user)) this.#refuseUser(user, { ...refusal, message: `cannot watch ${user}` })
      else others.push(user)
    }
    this._subUsers(others)
  }

  /** Ask again for the rooms and users that have waited for a permit. */
  #reopen(topics) {
    this._subUsers(topics.map(userOf).filter(Boolean))
    for (const topic of topics) {
      const meta = this.#rooms.has(topic) && this._meta(topic)
      if (meta) this.#requests.enqueue({ type: "set", topic, meta, since: this.#rooms.get(topic).since })
      if (this.#observed.has(topic)) this.#restateWatch(this.#observed.get(topic))
    }
  }

  // The life cycle of the page or app.

  #followPage() {
    this.#takeOver()
    for (const type of PAGE_EVENTS) globalThis.addEventListener?.(type, this.#onPage)
  }

  /** Take over the session of the tab's last page, so that a reload or a link goes unnoticed. */
  #takeOver() {
    const { session, resume = 0, until = 0 } = swapStored(this.#given[0]) ?? {}
    this.#session = session
    // A skipped number makes the gateway end the rooms that this page does not join.
    this.#resume = resume + 1
    this.#lingersUntil = until
  }

  #onPage = ({ type, persisted }) => {
    if (type === "pagehide") return this.#suspend()
    // The pages since have counted the session's resumes, or have ended it.
    if (type === "pageshow" && persisted) this.#takeOver()
    const isBack = type === "pageshow" ? persisted : type === "online" || !document.hidden
    if (isBack && !this.#socket && !this.#attempt) this.#dialIn(0)
  }

  /** Disconnect until the page is shown again. An open socket would keep it out of the cache. */
  #suspend() {
    // The page cannot know whether it is closed or reloaded, so the user keeps her grace period.
    const linger_ms = this.welcome?.grace_ms ?? GRACE_MS
    const until = Math.min(this.#lingersUntil, Date.now() + linger_ms)
    if (this.#session) swapStored(this.#given[0], { session: this.#session, resume: this.#resume, until })
    this.#hangUp({ linger_ms, rooms_ms: this.#options.roomLingerMs }, "the page was left")
  }

  /** Disconnect, and leave no timer behind, since the system is about to suspend the app. */
  #enterBackground(status) {
    // Otherwise the user would get no push during the grace period. The next hello undoes it.
    if (status === "away" && this.#session) this.#sayLast({ type: "set", status })
    const linger_ms = this.welcome?.grace_ms ?? GRACE_MS
    if (this.connected) this.#lingersUntil = Date.now() + linger_ms
    this.#hangUp({ linger_ms: this.#session && linger_ms }, "the app is in the background")
    this.#tokens.stop()
    clearTimeout(this.#staleTimer)
    if (this.welcome) this.#publishStale()
  }

  /** An ended session is not resumed, or it would seem to have been in its rooms all the time. */
  #dropEndedSession() {
    if (Date.now() > this.#lingersUntil) {
      this.#session = undefined
      this.#resume = 0
      for (const room of this.#rooms.values()) room.since = undefined
    }
    this.#lingersUntil = Infinity
  }

  /** Close the connection and plan no other. */
  #hangUp(bye, reason) {
    const url = this.#url
    this.#sayBye(bye)
    this.#attempt?.close()
    this.#attempt = null
    if (this.#socket) this.#lost(this.#socket, reason)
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

  /** Cap a delay so that each known gateway, or enough of many, can be tried within the grace period. */
  #withinGrace(ms) {
    return Math.min(ms, this.#graceMs / 2 / Math.min(this.#urls.length, GRACE_ATTEMPTS_MAX))
  }

  get #graceMs() {
    return this.welcome?.grace_ms ?? Infinity
  }

  #dial() {
    if (this.#device.hasLeft) return
    if (!this.#attempts) this.#firstAt = now()
    if (this.#attempts % this.#urls.length === 0) this.#roundAt = now()
    // The timeout grows: gateways are slow in a reconnect storm, and retries would add to the load.
    const longer = 2 ** (this.#attempts++ / this.#urls.length)
    this.#greetingMs = Math.min(this.#withinGrace(GREETING_MS) * longer, this.welcome?.backoff_ms ?? GREETING_MS_MAX)
    this.#open(this.#url)
    this.#awaitGateway()
  }

  #awaitGateway() {
    clearTimeout(this.#timer)
    this.#timer = setTimeout(() => {
      // A slow gateway may yet open a session for a first hello, which nobody could resume.
      if (!this.#session) this.#sayBye()
      this.#lost(this.#attempt, "no welcome")
    }, this.#greetingMs)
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
      socket._hasOpened = true
      this.#addresses[url] = [address]
      this.#greet(ifActive, socket)
    })
    socket.onmessage = ifActive(({ data }) => this.#receive(JSON.parse(data), socket))
    socket.onclose = ifActive(({ code, reason }) => {
      if (isLast || this.#addresses[url].length === 1) this.#lost(socket, reason, code)
      else this.#open(url, true)
    })
    socket.onerror = (event) => (socket._error = event?.message) // A close event follows.
  }

  async #greet(ifActive, socket) {
    // The time that the application's backend takes does not count against the gateway.
    clearTimeout(this.#timer)
    try {
      const token = await this.#tokens.forHello()
      if (token === LATE) return await this.#redialWithToken(ifActive, socket)
      ifActive(() => {
        const { device, status } = this.#options
        this.#dropEndedSession()
        const session = this.#session
        const hello = {
          type: "hello",
          token,
          device,
          status,
          idle_ms: now() - this.#usedAt,
          session,
          resume: session && ++this.#resume,
          caps: ["doubt", "statuses", "confirmed", "own", "prompt"],
          intent: this.#intentForHello(),
          activities: this.activities._forHello(),
        }
        socket.send(textOf(hello))
        socket._hasGreeted = true
        this.#tokens.noteHello(token)
        this.#awaitGateway()
      })()
    } catch (error) {
      ifActive(() => this.#lost(socket, `${NO_TOKEN}: ${error?.message}`))()
    }
  }

  /** A gateway does not wait long for a hello. So hang up, and dial it again when the token has come. */
  async #redialWithToken(ifActive, socket) {
    if (socket !== this.#attempt) return
    socket.onmessage = socket.onclose = null
    socket.close()
    await this.#tokens.awaitLate()
    ifActive(() => {
      this.#open(socket._gateway)
      this.#awaitGateway()
    })()
  }

  /** Return the latest intent if it hides, else the last accepted one. Either may have been lost. */
  #intentForHello() {
    const [id, latest] = this.#requests.findLast("intent") ?? []
    this.#hidingId = latest?.frame.status === "invisible" && id
    const intent = this.#hidingId ? latest.frame : this.#intent
    return intent && aged(intent)
  }

  /** Return the reaction to a close; see "Retry, ask again or end" in docs/protocol.md. */
  #reactionTo(code, isCurrent) {
    if (code === UNAUTHORIZED && this.#tokens.mayAskAgain) return "ask"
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
    let message = this.#closeHint.message ?? reason
    const reaction = this.#reactionTo(code, isCurrent)
    if (reaction === "end") return this.#fail(code, message)
    socket.close()
    if (isCurrent) {
      this.#socket = null
      this.connected = false
      for (const room of this.#observed.values()) room._unsync()
      this.#markStale()
      // Resending the frame would close the next connection too.
      this.#disconnect(code === TOO_BIG ? { code: "too_big", message } : undefined)
      if (this.#attempt) return
    }
    this.#attempt = null
    if (reaction === "restart") {
      this.#session = undefined
      return this.#dialIn(0)
    }
    if (code === DRAINED) this.#closeHint.jitter_ms ??= JITTER_MS
    const hasExpired = this.#closeHint.code === "token_expired"
    const wait = reaction === "ask" ? this.#tokens.noteRefusal(hasExpired) : this.#waitMs()
    if (this.#closeHint.retry_after_ms) {
      // A gateway is alive, so the backoff ends, and the second round begins anew.
      this.#attempts = Math.min(this.#attempts, this.#urls.length)
      this.#firstAt = now()
    }
    const named = this.#closeHint.gateways?.map(addressOf)[0]
    this.#closeHint = {}
    // Only a gateway in use chooses the next. Otherwise two could pass the client on forever.
    if (wasConnected && this.#urls.includes(named)) this.#url = named
    // For an unresponsive gateway, `#onUnresponsive` has already chosen the next one.
    else if (wasConnected || !isCurrent) this.#nextGateway()
    this.#dialIn(wait)
    // An unresponsive gateway may have recovered during the failed attempt.
    this.#requests.send({ type: "ping" })
    if (wasConnected) {
      // Delay the events for stale state, so that users do not see a short interruption.
      clearTimeout(this.#staleTimer)
      this.#staleTimer = setTimeout(() => this.#publishStale(), this.#answerMs)
    } else if (reaction !== "ask" && !reason?.startsWith(NO_TOKEN)) {
      // Once the client has been connected, the loss itself was reported.
      if (this.welcome) return
      if (!socket._hasOpened || !message) message = noConnection(socket._gateway, socket._error ?? message)
    }
    if (!wasConnected || reaction === "ask") this.#warnOfLink(reaction === "ask" ? code : "unavailable", message)
    this._fire("link", { state: "lost", reason: message, retryMs: wait })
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
    this.#attempts = 0
    this.#tokens.noteConnected()
    this.#url = this.#socket._gateway
    this.#beat()
    this.#staleSince = undefined
    for (const watch of this._watches) watch._mark()
    for (const room of this.#observed.values()) room._clearStale()
    this.#publishStale()
    this._fire("link", { state: "live", resumed: true })
  }

  #markStale() {
    const since = this.#wallAt(this.#receivedAt)
    for (const room of this.#observed.values()) room._markStale(this.welcome.gateway, since)
    this.#staleSince ??= since
    for (const watch of this._watches) watch._mark()
  }

  #publishStale() {
    for (const room of this.#observed.values()) room._publishView()
    for (const watch of this._watches) watch._publish()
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
      jitter === undefined && !after
        ? this.#backoffMs(quick)
        : Math.max(quick, Math.min(jitter ?? 0, (this.#graceMs * 2) / 3))
    return least + this.#options.random() * bound
  }

  /** The backoff lies between rounds, so that a dead gateway costs none. */
  #backoffMs(quick) {
    const rounds = this.#attempts / this.#urls.length
    if (rounds < 1) return quick
    if (rounds % 1) return 0
    // Rounds begin at most this far apart. A restarted cluster waits that long for its clients.
    const period = Math.min(JITTER_MS + 2 * (this.#roundAt - this.#firstAt), this.welcome?.backoff_ms ?? BACKOFF_MS_MAX)
    return Math.max(quick, Math.min(quick * 2 ** rounds, this.#roundAt + period - now()))
  }

  #sayBye(fields) {
    this.#sayLast({ type: "bye", ...fields })
  }

  /** Send a frame before hanging up. Also before the welcome, since the session may already be visible. */
  #sayLast(frame) {
    for (const socket of [this.#attempt, this.#socket]) {
      if (socket?._hasGreeted && socket.readyState === OPEN) socket.send(textOf(frame))
    }
  }

  #warnOfLink(code, message) {
    if (!this._handles("link")) this.#warnings.note({ code, message })
  }

  /** End a session that the application did not mean to end. */
  #fail(code, message) {
    this.#warnOfLink(code, message)
    this.#end(code, message)
  }

  #leave(code, message) {
    if (code === KICKED) this.#warnOfLink(code, message)
    this.#sayBye()
    this.#end(code, message)
  }

  #end(code, message) {
    if (this.ended) return
    for (const type of PAGE_EVENTS) globalThis.removeEventListener?.(type, this.#onPage)
    clearTimeout(this.#timer)
    clearTimeout(this.#staleTimer)
    this.#tokens.stop()
    this.#attempt?.close()
    this.#socket?.close()
    this.#attempt = this.#socket = null
    this.connected = false
    this.#device.close()
    this.#disconnect()
    this.#requests.end({ code, message })
    this.ended = { code, message }
    this.#refreshes.end(new PresenceError(this.ended))
    this.activities._end(new PresenceError(this.ended))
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
        this.#requests.send({ type: "ping" })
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
    if (this.#requests.has(room?._subId)) return
    switch (frame.type) {
      case "welcome":
        // Gateways of earlier releases do not check the user.
        if (this.welcome && frame.user !== this.user) return this.#leave(KICKED, OTHER_USER)
        if (this.#tokens.noteWelcome(socket === this.#socket)) this._fire("replaced")
        if (socket === this.#attempt) this.#welcomed(frame)
        this.#tokens.renewWithin(frame.token_ms)
        break
      case "ok":
      case "err":
        if (frame.id) this.#requests.answer(frame.id, frame)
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
        // If this timer is late too, the gateway prompts for the ping: frames are not throttled.
        if (frame.prompt) this.#requests.send({ type: "ping" })
        this.#beat()
        break
      case "view":
        room?._view(frame)
        break
      case "status":
        for (const watch of this._watches) watch._status(frame)
        break
      case "statuses":
        for (const watch of this._watches) {
          for (const user of frame.offline ?? []) watch._status({ user, status: "offline" })
          for (const status of frame.statuses ?? []) watch._status(status)
        }
        break
      case "own":
        this.#noteOwn(frame)
        break
      case "doubt":
        this.#doubt = frame.as_of
        for (const watch of this._watches) watch._mark()
        for (const watch of this._watches) watch._doubt()
        break
      case "goaway":
        this.#closeHint = { jitter_ms: 0, ...frame }
        // Keep the others: the named ones may be stopping too, and never return.
        this.#learn([...this.#urls, ...(frame.gateways ?? [])])
    }
  }

  #noteOwn({ status = "", text = "", emoji = "", until }) {
    const intent = { status, text, emoji, until }
    this.#releaseAmends?.()
    if (!isSame(this.intent, intent)) this._fire("intent", (this.intent = intent))
  }

  #hinted(frame, socket) {
    // Of the frames without an id, only the renewal of a token can be forbidden.
    if (frame.code === "forbidden" && socket === this.#socket) return this.#leave(KICKED, OTHER_USER)
    if (OF_A_TOKEN.includes(frame.code) && socket === this.#socket) this.#tokens.noteRefusedRenewal(frame)
    this.#closeHint = frame
    if (socket !== this.#attempt || !INVALID.includes(frame.code)) return
    // Every later hello would be invalid too, unless its pending intent was the cause.
    if (!this.#hidingId) return this.#fail(BAD, frame.message)
    this.#requests.answer(this.#hidingId, frame)
    this.#lost(socket)
  }

  #welcomed(welcome) {
    const resumed = this.welcome?.session === welcome.session
    this.#socket?.close()
    this.#socket = this.#attempt
    this.#attempt = null
    this.#disconnect()
    for (const room of this.#observed.values()) room._unsync()
    for (const watch of this._watches) watch._hold()
    this.#doubt = this.#staleSince = undefined
    this.welcome = welcome
    this.#session = welcome.session
    this.connected = true
    this.#attempts = 0
    this.#tokens.noteConnected()
    this.#welcomedAs = this.#resume
    this.#since = this.#receivedAt = now()
    this.#closeHint = {}
    this.#learn(welcome.gateways)
    this.#beat()
    this.#requests.hold([AMEND], new Promise((resolve) => (this.#releaseAmends = resolve)))
    this.#restate()
    this.#refreshes.connect()
    this.activities._send()
    this.#checkOwn()
    this._fire("link", { state: "live", resumed })
  }

  /** Resend the desired state, with the requests for each room merged. Each gets its answer. */
  #restate() {
    const before = this.#requests.takeFlights().filter(({ frame }) => !frame.permit)
    const topics = new Set([...this.#rooms.keys(), ...before.map(({ frame }) => frame.topic)])
    // Send leaves first. Otherwise the joins could exceed the limit on rooms.
    const left = [...topics].filter((topic) => !this._meta(topic, before))
    this._permits.connect()
    for (const topic of new Set([...left, ...topics])) if (topic) this.#restateRoom(topic, before)
    for (const { frame, waiting } of before) {
      // An intent from before the first welcome has no server time yet.
      if (frame.type === "intent") frame.made ??= this.#wallAt(frame.at)
      if (!frame.topic && waiting.length) this.#requests.enqueue(frame, waiting)
    }
    // Keep users that were never accepted in their own frames, since a refusal fails a whole `sub`.
    const asked = new Set(this.#requests.flights.flatMap(({ frame }) => frame.users ?? []))
    for (const room of this.#observed.values()) this.#restateWatch(room)
    this._subUsers([...this.#watched()].filter((user) => !asked.has(user)))
  }

  #restateWatch(room) {
    room._unsync()
    this._sub(room)
    room._messages.listen()
  }

  #restateRoom(topic, before) {
    const about = before.filter(({ frame }) => frame.topic === topic)
    const waiting = about.flatMap((flight) => flight.waiting)
    const granted = this.#rooms.get(topic)
    const instead = granted && { type: "set", topic, ...granted }
    const meta = this._meta(topic, before)
    if (meta) {
      const since = (granted ?? about[0].frame).since || this.welcome.server_ms
      this.#requests.enqueue({ type: "set", topic, meta, since }, waiting, instead)
    } else {
      // Another gateway may hold the entry for the grace period. Take it over and end it at once.
      if (instead) this.#requests.enqueue(instead)
      this.#requests.enqueue({ type: "unset", topic, at: about.at(-1).frame.at }, waiting)
    }
  }

  #answered({ frame, waiting, instead }, answer) {
    // A refused `unset` counts as success, since the session is not in the room.
    if (answer.type === "ok" || frame.type === "unset") {
      for (const done of waiting) done()
      this.#granted(frame, answer)
    } else if (waiting.length) {
      const error = this.#judge(answer, this.#rooms.has(frame.topic))
      for (const done of waiting) done(error)
      if (error.retrying && frame.topic) this.#noteMeta(frame)
      else if (instead) this.#requests.enqueue(instead)
    } else if (frame.users) this.#refuseUsers(frame.users, answer)
    else if (frame.topics) this.#refuseWatch(frame.topics[0], answer)
    else this.#refuseJoin(frame.topic, answer)
  }

  #granted(frame, { since }) {
    if (frame.type === "set" && frame.status) this.#options.status = frame.status
    if (frame.type === "intent") this.#intent = frame
    if (frame.type === AMEND && this.#intent) {
      for (const field of ["text", "emoji"]) this.#intent[field] = frame[field] ?? this.#intent[field]
    }
    if (frame.topic) this.#noteMeta(frame, since)
    for (const topic of frame.topics ?? frame.users?.map(userTopic) ?? []) this._permits.noteAccepted(topic)
    const room = this.#observed.get(frame.topic ?? frame.topics?.[0])
    if (room && frame.topics) room._wasAccepted = true
    room?._fire("accepted", frame.topics ? "watch" : "join")
  }

  #noteMeta(frame, since) {
    const room = this.#rooms.get(frame.topic)
    const meta = metaAfter(room?.meta, frame)
    if (meta) this.#rooms.set(frame.topic, { meta, since: since ?? room?.since })
    else this.#rooms.delete(frame.topic)
  }
}

const metaAfter = (meta, { type, meta: given }) => {
  if (type === "set") return given
  return type === "patch" ? merged(meta, given) : undefined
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

const signedAt = ({ profile_at, since }) => profile_at ?? since

/** Return the newest profile among a user's entries. They differ for a while after a rename. */
export const profileOf = (devices = []) =>
  devices.filter(({ profile }) => profile).sort((a, b) => signedAt(a) - signedAt(b) || a.since - b.since).at(-1)?.profile

export const connect = (urls, options) => new Client(urls, options)

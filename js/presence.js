// Who is here right now: a client of the native protocol of presence-actors.
//
// The application's wishes (rooms joined, what is watched, the status) outlive connections and are
// said again on each new one; what was asked and not answered is asked again. A room's picture
// outlives them, too: whatever comes after a return, only its difference to the picture is told.

const COMPLETE = { quality: "complete" }
/** Milliseconds of a clock that nobody can set. */
const now = () => Math.round(performance.now())
const SUBPROTOCOL = "presence.v1.json"
const QUICK_MS = 1_000
const RETRY_MS_MAX = 60_000
const GREETING_MS = 5_000
const GREETING_MS_MAX = 20_000
const AGAIN_MS = 1_000
const ANSWER_MS = 5_000
const RENEWAL_MS_MIN = 500
/** A timer for longer fires at once. */
const TIMER_MS_MAX = 2 ** 31 - 1
const NAMES_PER_FRAME = 50
const WAITING_MAX = 1_000
const TOO_BIG = 1009
const DRAINED = 1012
const OPEN = 1

export class PresenceError extends Error {
  name = "PresenceError"

  constructor({ code, message, retry_after_ms: retryAfterMs }) {
    super(message)
    this.code = code
    this.retryAfterMs = retryAfterMs
  }
}

/** A JSON merge patch (RFC 7396). */
const merged = (target, patch) => {
  const fields = new Map(isObject(target) ? Object.entries(target) : [])
  for (const [key, value] of Object.entries(patch)) {
    if (value === null) fields.delete(key)
    else fields.set(key, isObject(value) ? merged(fields.get(key), value) : value)
  }
  return Object.fromEntries(fields)
}

/** Whether it is one in JSON. */
const isObject = (value) => JSON.stringify(value)?.[0] === "{"

/** What something says to people: a time of doubt moves, and a reason may be unknown. */
const shown = ({ type, scope, as_of, reason, ...rest } = {}) => JSON.stringify(rest)

// All gateways spell an entry's fields in one order, and a meta's in the order of its author.
const isSame = (one, other) => shown(one) === shown(other)

/** JSON has no word for these, and null would remove a field. */
const sound = (_, value) => {
  if (typeof value !== "number" || Number.isFinite(value)) return value
  throw new PresenceError({ code: "bad_frame", message: "a number is NaN or infinite" })
}

/** Users are found by each spelling of their name that Unicode takes for the same. */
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

const addressOf = (given) => {
  const url = new URL(given.replace(/^http/, "ws"))
  if (url.pathname === "/") url.pathname = "/ws"
  return url.href
}

class Source {
  #listeners = new Set()

  _on = (kind) => (handler) => {
    const listener = [kind, handler]
    this.#listeners.add(listener)
    return () => this.#listeners.delete(listener)
  }

  /** What a handler throws is the application's: reported as such, no harm to others. */
  _fire(kind, event) {
    for (const [heard, handler] of this.#listeners) {
      try {
        if (heard === kind) handler(event)
      } catch (error) {
        queueMicrotask(() => {
          throw error
        })
      }
    }
  }
}

class Room extends Source {
  #client
  #isKnown
  #isViewed
  #parts
  #view = COMPLETE
  /** What holds in place of `#view` while no gateway confirms the picture. */
  #old
  #told = COMPLETE
  entries = new Map()

  constructor(client, topic) {
    super()
    this.#client = client
    this.topic = topic
  }

  onJoin = this._on("join")
  onUpdate = this._on("update")
  onLeave = this._on("leave")
  onSync = this._on("sync")
  onView = this._on("view")

  get meta() {
    return this.#client._meta(this.topic)
  }

  get view() {
    const isTold = this.#isKnown || this.#isViewed
    return this.#old ?? (isTold ? this.#view : { quality: "starting" })
  }

  who() {
    const users = new ByName()
    const entries = [...this.entries.values()].sort((a, b) => a.since - b.since)
    for (const entry of entries) users.set(entry.key, [...(users.get(entry.key) ?? []), entry])
    return users
  }

  set(meta = {}) {
    return this.#client._ask({ type: "set", topic: this.topic, meta, since: this.#client._now })
  }

  patch(meta) {
    return this.#client._ask({ type: "patch", topic: this.topic, meta })
  }

  unset() {
    return this.#client._ask({ type: "unset", topic: this.topic })
  }

  async leave() {
    this.#client._forget(this.topic)
    if (this.meta) await this.unset()
  }

  /** Nothing continues what was known of other users. */
  _look(keys) {
    const before = this._resolve
    this.ready = new Promise((resolve, reject) => {
      this._resolve = resolve
      this._reject = reject
    })
    this.ready.catch(() => {})
    // Who waits for those who were looked at before waits for these.
    before?.(this.ready)
    this._lapse()
    this.cursor = undefined
    this.keys = keys
    this.#client._sub(this)
  }

  _lapse() {
    this.synced = this.#isViewed = false
  }

  /** Whether a part is missing. */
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

  /** A picture that turns out to be wrong is asked for anew. */
  _diff({ joins = [], updates = [], leaves = [], resumed, cursor, check }) {
    // Until it is known what it continues, a difference says nothing.
    if (!this.synced && !resumed) return
    this.cursor = cursor ?? this.cursor
    this.#change(leaves, [...joins, ...updates], resumed)
    if (!check) return
    const sum = [...this.entries.keys()].reduce((all, ref) => all ^ BigInt(`0x${ref}`), 0n)
    if (sum.toString(16) !== check) this._look(this.keys)
  }

  _view(view) {
    this.#isViewed = true
    this.#view = view
    this._renew()
  }

  /** The picture is of that time, or older. The handlers are not told of a short interruption. */
  _age(silent, as_of) {
    const { unreachable } = this.view
    this.#old ??= { quality: "partial", silent: [silent], as_of, unreachable }
  }

  _renew() {
    this.#old = undefined
    this._tellView()
  }

  _tellView() {
    const before = this.#told
    this.#told = this.view
    if (!isSame(before, this.view)) this._fire("view", this.view)
  }

  /** The handlers see the picture as it is when all of the frame has been taken in. */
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
    if (events.length || (isWhole && !this.#isKnown)) events.push(["sync", this])
    if (isWhole) {
      this.#isKnown = this.synced = true
      this._resolve(this)
      // A gateway that sees less than all would have said so before.
      if (this.#isViewed) this._renew()
      else this._view(COMPLETE)
    }
    for (const event of events) this._fire(...event)
  }
}

class Watch extends Source {
  #client
  /** The statuses without the time since when they are old, while `statuses` has it. */
  #fresh = new Map()
  users = new Names()
  statuses = new ByName()

  constructor(client) {
    super()
    this.#client = client
  }

  onStatus = this._on("status")

  add(users) {
    const fresh = users.map((user) => user.normalize()).filter((user) => !this.users.has(user))
    for (const user of fresh) this.users.add(user)
    const asked = inParts(fresh).map((part) =>
      this.#client._ask({ type: "sub", users: part }).catch((error) => {
        // Said again, they would have those refused who are said beside them.
        for (const user of part) this.users.delete(user)
        throw error
      }),
    )
    return Promise.all(asked)
  }

  close() {
    this.#client._unwatch(this)
  }

  _status({ type, ...status }) {
    const { user } = status
    if (!this.users.has(user)) return
    const previous = this.statuses.get(user)
    this.#fresh.delete(user)
    this.statuses.set(user, status)
    if (!isSame(previous, status)) this._fire("status", { user, status, previous })
  }

  _age(as_of) {
    for (const [user, status] of this.statuses) {
      if (this.#fresh.has(user)) continue
      this.#fresh.set(user, status)
      this.statuses.set(user, { as_of, ...status })
    }
  }

  _renew() {
    for (const [user, status] of this.#fresh) this.statuses.set(user, status)
    this.#fresh.clear()
  }
}

class Client extends Source {
  #given
  #urls
  #url
  #options
  /** The connection that was welcomed last, while it is open. */
  #line
  /** The attempt at another one. */
  #attempt
  /** When to dial, to ask, or to give up waiting. */
  #timer
  /** When to show a newer token. */
  #renewal
  /** Attempts since a connection stood. */
  #attempts = 0
  #resume = 0
  /** The attempt that the welcome answered. */
  #welcomedAs = 0
  #since = 0
  /** When the gateway spoke last. */
  #heardAt = 0
  #usedAt = now()
  /** What the user chose last here. */
  #intent
  /** What the gateway said last before it closes. */
  #farewell = {}
  #ids = 0
  /** What was granted: {topic: {meta, since}}. */
  #rooms = new Map()
  /**
   * What has no answer yet, in the order of asking: {id: {frame, waiting, instead}}. If nobody
   * waits it is a standing wish; what is to hold `instead`, if it is refused, was granted before.
   */
  #flights = new Map()
  #held = new Map()
  #watches = new Set()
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
    if (!this.#options.WebSocket) throw new TypeError("no WebSocket: hand one in")
    this.#dial()
  }

  onLink = this._on("link")
  onRefused = this._on("refused")

  get user() {
    return this.welcome?.user
  }

  join(name, meta, keys) {
    const room = this.observe(name, keys)
    room.set(meta).catch((error) => {
      room._reject(error)
      this._fire("refused", error)
    })
    return room
  }

  observe(name, keys) {
    const topic = `room:${name.replace(/^room:/, "")}`.normalize()
    const room = this.#held.get(topic) ?? new Room(this, topic)
    if (!room.ready || !isSame(room.keys, keys)) {
      this.#held.set(topic, room)
      room._look(keys)
    }
    return room
  }

  watch(users) {
    const watch = new Watch(this)
    this.#watches.add(watch)
    watch.add([users].flat()).catch((error) => this._fire("refused", error))
    return watch
  }

  setStatus(status) {
    return this._ask({ type: "set", status })
  }

  setIntent(intent) {
    return this._ask({ type: "intent", ...intent, made: this._now })
  }

  close() {
    // Also while the welcome is under way: the gateway may know this device already.
    for (const socket of [this.#attempt, this.#line]) {
      if (socket?.readyState === OPEN) socket.send('{"type":"bye"}')
    }
    this.#end(1000, "closed")
  }

  // What rooms and watches need.

  /** The time of the server's clock. */
  get _now() {
    return this.welcome && this.#wallAt(now())
  }

  /** What is to be shown in a room when all of these are granted. */
  _meta(topic, flights = [...this.#flights.values()]) {
    return flights.reduce(
      (meta, { frame }) => (frame.topic === topic ? wished(meta, frame) : meta),
      this.#rooms.get(topic)?.meta,
    )
  }

  #wallAt(instant) {
    return this.welcome.server_ms + instant - this.#since
  }

  _unwatch(watch) {
    this.#watches.delete(watch)
    const others = this.#watched()
    const users = [...watch.users].filter((user) => !others.includes(user))
    for (const part of inParts(users)) this.#say({ type: "unsub", users: part })
  }

  _forget(topic) {
    const error = new PresenceError({ code: "left", message: "left" })
    if (this.#drop(topic, error)) this.#say({ type: "unsub", topics: [topic] })
  }

  _ask(frame) {
    if (frame.type !== "sub") frame.at = this.#usedAt = now()
    const answer = new Promise((resolve, reject) => {
      JSON.stringify(frame, sound)
      const done = (error) => {
        // Of the end everybody is told by `onLink`, also who waits for no answer.
        if (error?.code > 0) queueMicrotask(() => answer.catch(() => {}))
        error ? reject(error) : resolve()
      }
      if (this.#flights.size < WAITING_MAX) this.#launch(frame, [done])
      else done(new PresenceError({ code: "too_many", message: "too many" }))
    })
    return answer
  }

  /** Watch a room, from its cursor on if it has one; only the newest wish for it counts. */
  _sub(room) {
    const { topic, keys, cursor } = room
    this.#flights.delete(room._asked)
    room._asked = this.#launch({ type: "sub", topics: [topic], keys, cursor })
  }

  #drop(topic, error) {
    const room = this.#held.get(topic)
    room?._reject(error)
    this.#flights.delete(room?._asked)
    return this.#held.delete(topic)
  }

  #watched() {
    return [...new Set([...this.#watches].flatMap(({ users }) => [...users]))]
  }

  #launch(frame, waiting = [], instead) {
    const id = ++this.#ids
    this.#flights.set(id, { frame, waiting, instead })
    if (this.ended) this.#answered(id, this.ended)
    else this.#say({ ...frame, id })
    return id
  }

  /** Also to a gateway that does not answer: it may be slow. */
  #say(frame) {
    if (!this.#line) return
    // Said is as good as done: after a return it is not to be taken over again.
    if (frame.type === "unset") this.#rooms.delete(frame.topic)
    this.#line.send(textOf(aged(frame)))
  }

  // Connections.

  #learn(urls = []) {
    // Never from an encrypted connection to a plain one: the token could be read.
    const isSecure = this.#given[0].startsWith("wss:")
    const learnt = urls.map(addressOf).filter((url) => url.startsWith("wss:") || !isSecure)
    this.#urls = [...new Set([...this.#given, ...learnt])]
  }

  /** So long at most that each known gateway can be tried within the grace. */
  #withinGrace(ms) {
    return Math.min(ms, this.#graceMs / 2 / this.#urls.length)
  }

  get #graceMs() {
    return this.welcome?.grace_ms ?? Infinity
  }

  #dial() {
    const socket = (this.#attempt = new this.#options.WebSocket(this.#url, SUBPROTOCOL))
    const mine = (handle) => (event) => {
      if (socket === this.#attempt || socket === this.#line) handle(event)
    }
    // Longer each time: a gateway in a storm is slow, and giving up on it would feed the storm.
    const longer = 2 ** (this.#attempts++ / this.#urls.length)
    const greetingMs = Math.min(this.#withinGrace(GREETING_MS) * longer, GREETING_MS_MAX)
    this.#timer = setTimeout(() => this.#lost(socket, "no welcome"), greetingMs)
    socket.onopen = mine(() => this.#greet(mine, socket))
    socket.onmessage = mine(({ data }) => this.#hear(JSON.parse(data), socket))
    socket.onclose = mine(({ code, reason }) => this.#lost(socket, reason, code))
    socket.onerror = () => {} // Its closing follows.
  }

  async #greet(mine, socket) {
    const { device, status } = this.#options
    try {
      const token = await this.#token()
      mine(() => {
        const session = this.welcome?.session
        const hello = {
          type: "hello",
          token,
          device,
          status,
          idle_ms: now() - this.#usedAt,
          session,
          resume: session && ++this.#resume,
          // After a restart of everything nobody else knows it.
          intent: this.#intent && aged(this.#intent),
        }
        socket.send(textOf(hello))
      })()
    } catch (error) {
      mine(() => this.#lost(socket, `no token: ${error?.message}`))()
    }
  }

  async #token() {
    const { token } = this.#options
    return this.#canRenew ? token() : token
  }

  get #canRenew() {
    return typeof this.#options.token === "function"
  }

  /** Show a newer token before this one ends, and try again then if none can be had. */
  #renewWithin(ms) {
    clearTimeout(this.#renewal)
    if (!this.#canRenew || !(ms >= RENEWAL_MS_MIN)) return
    const wait = Math.min(ms * (0.8 + 0.1 * this.#options.random()), TIMER_MS_MAX)
    this.#renewal = setTimeout(() => {
      this.#renewWithin(ms - wait)
      this.#token().then((token) => this.#say({ type: "hello", token }), () => {})
    }, wait)
  }

  /** A connection or an attempt is over; without a code it is this side that gives it up. */
  #lost(socket, reason, code) {
    const isLine = socket === this.#line
    const stood = isLine && this.connected
    const words = this.#farewell.message ?? reason
    // There may be a new token, and a later hello may have moved the session.
    const isPassing =
      (code === 4401 && this.#canRenew) ||
      (code === 4409 && this.#resume > this.#welcomedAs)
    if (code >= 4400 && code < 4500 && !(isLine && isPassing)) return this.#end(code, words)
    socket.close()
    if (isLine) {
      this.#line = null
      this.connected = false
      for (const room of this.#held.values()) room._lapse()
      this.#age()
      // Said again, it would end the next connection, too.
      if (code === TOO_BIG) this.#answerAll({ code: "too_big", message: words })
      if (this.#attempt) return
    }
    this.#attempt = null
    if (code === DRAINED) this.#farewell.jitter_ms ??= QUICK_MS * 10
    const wait = this.#waitMs()
    this.#farewell = {}
    // The gateway to try beside a silent one was chosen when that fell silent.
    if (stood || !isLine) this.#turn()
    this.#dialIn(wait)
    // It may have answered while the other one was greeted.
    this.#say({ type: "ping" })
    if (!stood) return
    setTimeout(() => this.#tellViews(), this.#answerMs)
    this._fire("link", { state: "lost", reason: words, retryMs: wait })
  }

  /** The gateway does not answer: show since when, and try another one unless it speaks. */
  #doubt() {
    this.connected = false
    // A busy gateway must not send all its clients to the next one at the same moment.
    const wait = this.#answerMs * (1 + this.#options.random())
    this.#turn()
    this.#dialIn(wait)
    this.#age()
    this.#tellViews()
    this._fire("link", { state: "lost", reason: "no answer", retryMs: wait })
  }

  /** It speaks again, so nothing was missed. */
  #recover() {
    this.#attempt?.close()
    this.#attempt = null
    this.connected = true
    this.#attempts = 0
    this.#url = this.#line.url
    this.#beat()
    for (const shown of [...this.#held.values(), ...this.#watches]) shown._renew()
    this._fire("link", { state: "live", resumed: true })
  }

  #age() {
    const since = this.#wallAt(this.#heardAt)
    for (const room of this.#held.values()) room._age(this.welcome.gateway, since)
    for (const watch of this.#watches) watch._age(since)
  }

  #tellViews() {
    for (const room of this.#held.values()) room._tellView()
  }

  #turn() {
    this.#url = this.#urls[this.#urls.indexOf(this.#url) + 1] ?? this.#urls[0]
  }

  #dialIn(wait) {
    clearTimeout(this.#timer)
    this.#timer = setTimeout(() => this.#dial(), wait)
  }

  /** Full jitter: those who lost the same gateway must not come back in one moment. */
  #waitMs() {
    const { retry_after_ms: after = 0, retry_in_ms: least = after, jitter_ms: jitter } =
      this.#farewell
    const quick = Math.min(this.#withinGrace(QUICK_MS), this.#graceMs / 10)
    const failures = this.#attempts - this.#urls.length + 1
    const bound =
      jitter === undefined
        ? Math.min(quick * 2 ** Math.max(0, failures), RETRY_MS_MAX)
        : Math.max(quick, Math.min(jitter, (this.#graceMs * 2) / 3))
    return least + this.#options.random() * bound
  }

  #end(code, message) {
    if (this.ended) return
    clearTimeout(this.#timer)
    clearTimeout(this.#renewal)
    this.#attempt?.close()
    this.#line?.close()
    this.#attempt = this.#line = null
    this.connected = false
    this.#answerAll({ code, message })
    this.ended = { code, message }
    for (const topic of this.#held.keys()) this.#drop(topic, new PresenceError(this.ended))
    this._fire("link", { state: "ended", code, reason: message })
    this._fire = () => {} // Whatever is refused from now on is for that reason.
  }

  get #answerMs() {
    return Math.min(ANSWER_MS, this.welcome.lease_ms / 4)
  }

  /** Ask once in a while, whatever else is said: an open connection may carry nothing. */
  #beat() {
    clearTimeout(this.#timer)
    this.#timer = setTimeout(
      () => {
        const asked = now()
        this.#say({ type: "ping" })
        this.#timer = setTimeout(
          () => (this.#heardAt < asked ? this.#doubt() : this.#beat()),
          this.#answerMs,
        )
      },
      this.welcome.heartbeat_ms * (0.8 + 0.2 * this.#options.random()),
    )
  }

  // What the gateway says.

  #hear(frame, socket) {
    if (socket === this.#line) {
      this.#heardAt = now()
      if (!this.connected) this.#recover()
    }
    const room = this.#held.get(frame.topic ?? frame.scope)
    // Until the newest `sub` of a room is granted, what comes was sent for an earlier one.
    if (this.#flights.has(room?._asked)) return
    switch (frame.type) {
      case "welcome":
        if (socket === this.#attempt) this.#welcomed(frame)
        this.#renewWithin(frame.token_ms)
        break
      case "ok":
      case "err":
        if (frame.id) this.#answered(frame.id, frame)
        else this.#farewell = frame
        break
      case "snap":
        if (room?._snap(frame)) this.#lost(socket, "part missing")
        break
      case "diff":
        room?._diff(frame)
        break
      case "pong":
        // In hidden pages a timer set by a timer comes once a minute: too late for a lease.
        this.#beat()
        break
      case "view":
        room?._view(frame)
        break
      case "status":
        for (const watch of this.#watches) watch._status(frame)
        break
      case "goaway":
        this.#farewell = { jitter_ms: 0, ...frame }
        if (frame.gateways) this.#learn(frame.gateways)
    }
  }

  #welcomed(welcome) {
    const resumed = this.welcome?.session === welcome.session
    this.#line?.close()
    this.#line = this.#attempt
    this.#attempt = null
    for (const room of this.#held.values()) room._lapse()
    this.welcome = welcome
    this.connected = true
    this.#attempts = 0
    this.#welcomedAs = this.#resume
    this.#since = this.#heardAt = now()
    this.#farewell = {}
    this.#learn(welcome.gateways)
    this.#beat()
    this.#restate()
    this._fire("link", { state: "live", resumed })
  }

  /** Say everything again: the final wish and not its history, and each request gets its answer. */
  #restate() {
    const before = [...this.#flights.values()]
    const topics = new Set([...this.#rooms.keys(), ...before.map(({ frame }) => frame.topic)])
    // These go first: there may be no space yet for what was joined in their place.
    const left = [...topics].filter((topic) => !this._meta(topic))
    this.#flights.clear()
    for (const topic of new Set([...left, ...topics])) if (topic) this.#restateRoom(topic, before)
    for (const { frame, waiting } of before) {
      if (!frame.topic && waiting.length) this.#launch(frame, waiting)
    }
    // Whom no gateway has granted yet it may refuse, together with those who are named beside.
    const asked = [...this.#flights.values()].flatMap(({ frame }) => frame.users ?? [])
    const users = this.#watched().filter((user) => !asked.includes(user))
    for (const room of this.#held.values()) this._sub(room)
    for (const part of inParts(users)) this.#launch({ type: "sub", users: part })
  }

  #restateRoom(topic, before) {
    const about = before.filter(({ frame }) => frame.topic === topic)
    const waiting = about.flatMap((flight) => flight.waiting)
    const granted = this.#rooms.get(topic)
    const instead = granted && { type: "set", topic, ...granted }
    const meta = this._meta(topic, before)
    if (meta) {
      const since = (granted ?? about[0].frame).since || this.welcome.server_ms
      this.#launch({ type: "set", topic, meta, since }, waiting, instead)
    } else {
      // Another gateway may hold the entry for the grace: it is taken over, and ended at once.
      if (instead) this.#launch(instead)
      this.#launch({ type: "unset", topic, at: about.at(-1).frame.at }, waiting)
    }
  }

  /** The same answer for all who wait. */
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
    const isNotNow = ["unavailable", "rate_limited"].includes(answer.code)
    if (isNotNow && (isStanding || frame.type === "sub")) {
      // On another connection it has been said again under another id.
      setTimeout(() => {
        if (this.#flights.has(id)) this.#say({ ...frame, id })
      }, Math.max(answer.retry_after_ms ?? 0, AGAIN_MS))
      return
    }
    this.#flights.delete(id)
    // Who is in no room has what an `unset` wants.
    const isGranted = answer.type === "ok" || frame.type === "unset"
    const error = isGranted ? null : new PresenceError(answer)
    for (const done of waiting) done(error)
    if (isGranted) this.#granted(frame, answer)
    else if (isStanding) {
      this.#rooms.delete(frame.topic)
      this.#drop(frame.topics?.[0], error)
      this._fire("refused", error)
    } else if (instead) this.#launch(instead)
  }

  #granted(frame, { since }) {
    if (frame.type === "set" && frame.status) this.#options.status = frame.status
    if (frame.type === "intent") this.#intent = frame
    // What has no topic leaves no meta, and changes no room.
    const room = this.#rooms.get(frame.topic)
    const meta = wished(room?.meta, frame)
    if (meta) this.#rooms.set(frame.topic, { meta, since: since ?? room?.since })
    else this.#rooms.delete(frame.topic)
  }
}

/** What was wanted long ago is neither news nor a use of the device. */
const aged = ({ at, ...frame }) => ({ ...frame, age_ms: now() - at || undefined })

/** Half an emoji is no text to a gateway. */
const textOf = (frame) => JSON.stringify(frame, (_, value) => value?.toWellFormed?.() ?? value)

const wished = (meta, { type, meta: given }) => {
  if (type === "set") return given
  return type === "patch" ? merged(meta, given) : undefined
}

const inParts = (names) =>
  names.length ? [names.slice(0, NAMES_PER_FRAME), ...inParts(names.slice(NAMES_PER_FRAME))] : []

export const connect = (urls, options) => new Client(urls, options)

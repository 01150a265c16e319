// A client for the native protocol of presence-actors.
//
// `Client` holds the desired state (joined rooms, subscriptions, status), which outlives connections
// and is restated on each new one, along with unanswered requests. `lib/connection.js` keeps it
// connected, `lib/room.js`, `lib/group.js` and `lib/watch.js` hold what the gateway has told, and
// `lib/link.js` decides whether that is certain.
//
// A gateway serves this file with its imports in place, as one module (`edge/http/pages.py`). So
// each import has one line and no `as`, and no two files declare the same name.

import { Activities } from "./lib/activities.js"
import { Connection } from "./lib/connection.js"
import { Permits } from "./lib/credentials.js"
import { Device } from "./lib/device.js"
import { Emitter } from "./lib/emitter.js"
import { LoggedOut, PresenceError, isInvalid } from "./lib/errors.js"
import { wrongIntent } from "./lib/given.js"
import { Group, GroupState, windowKey } from "./lib/group.js"
import { Handle } from "./lib/handle.js"
import { ANSWER_MS } from "./lib/heartbeat.js"
import { groupTopic, roomTopic, userOf, userTopic, wrongName } from "./lib/names.js"
import { followPage } from "./lib/page.js"
import { Refreshes } from "./lib/refresh.js"
import { AMEND, Requests, aged, inParts } from "./lib/requests.js"
import { Room } from "./lib/room.js"
import { Timers, now } from "./lib/time.js"
import { isSame, metaAfter } from "./lib/values.js"
import { Warnings } from "./lib/warnings.js"
import { Watch } from "./lib/watch.js"

export { LoggedOut, PresenceError }

/** The minimum time between two reports of activity, unless a device becomes `away` sooner than usual. */
const ACTIVITY_MS = 60_000

class Client extends Emitter {
  #options
  _connection
  /** The mark that the last connection has given all offline users. */
  #doubt
  /** Whether this connection gets counts in place of entries, because it has read too slowly. */
  #isSlow = false
  /** When the device was last used, and the last use that a gateway has been or will be told. */
  #usedAt = now()
  #reportedAt = now()
  /** The last intent from this device that has taken effect. */
  #intent
  /** The id of the pending `invisible` that the last hello carried. */
  #hidingId
  /** Lets the updates of the intent go, which a gateway takes only once it has loaded the intent. */
  #releaseAmends
  /** The joins that a gateway accepted, or that wait for a permit: {topic: {meta, since}}. */
  #rooms = new Map()
  /** When each unanswered join was first sent: {topic: time}. A repeat claims it, since the join may be visible. */
  #joinsSent = new Map()
  #device
  /** The rooms and groups, by topic. */
  #observed = new Map()
  _watches = new Set()
  #stopFollowing
  #warnings = new Warnings()
  /** The room of the last answer to a `set`, if that was a refusal. */
  #refusedJoin
  /** The timers of this connection's refusals without an id. */
  #suspicions = []
  _timers = new Timers()
  #requests = new Requests({
    timers: this._timers,
    isOpen: () => this._connection.isOpen,
    write: (text, { type, topic, since }) => {
      // Treat a sent `unset` as done. Otherwise a reconnect would take the entry over again.
      if (type === "unset") this.#rooms.delete(topic)
      if (type === "set" && topic && !this.#joinsSent.has(topic)) this.#joinsSent.set(topic, since)
      this._connection.write(text)
    },
    onAnswer: (flight, answer) => this.#answered(flight, answer),
  })
  _permits = new Permits({
    timers: this._timers,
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
  #refreshes = new Refreshes(() => Promise.all([this._connection.tokens.refresh(), this._permits.refresh()]))
  activities = new Activities(this.#requests)
  intent
  ended = null

  constructor(urls, options) {
    super()
    this.#options = {
      device: "web",
      status: "online",
      WebSocket: globalThis.WebSocket,
      random: Math.random,
      ...Object.fromEntries(Object.entries(options ?? {}).filter(([, value]) => value !== undefined && value !== null)),
    }
    const connection = (this._connection = new Connection(urls, this.#options, {
      timers: this._timers,
      mayDial: () => !this.#device.hasLeft,
      isHidden: () => this.#device.isHidden,
      shown: () => [...this.#observed.values(), ...this._watches],
      hello: () => this.#hello(),
      dropInvalid: (refusal) => this.#dropHiding(refusal),
      send: (frame) => this.#requests.send(frame),
      onFrame: (frame) => this.#receive(frame),
      onUnreadable: (refusal) => this.#unreadable(refusal),
      onWelcome: () => this.#welcomed(),
      onNewToken: () => this._fire("replaced"),
      onSessionLapsed: () => {
        this.#joinsSent.clear()
        for (const room of this.#rooms.values()) room.since = undefined
      },
      onClosed: (refusal) => this.#closed(refusal),
      onLink: (event) => this._fire("link", event),
      warn: (refusal) => this._handles("link") || this.#warnings.note(refusal),
      onEnd: (code, message) => this.#end(code, message),
    }))
    const { roomLingerMs, lifecycle, home = "" } = this.#options
    this._setHome(home)
    if (roomLingerMs !== undefined && !(Number.isInteger(roomLingerMs) && roomLingerMs >= 0)) {
      throw new TypeError("roomLingerMs must be 0 or more whole ms")
    }
    this.#device = new Device(this.#options, {
      timers: this._timers,
      request: (status) => this._request({ type: "set", status }),
      onRefused: (error) => this._refuse(error),
      noteUse: (report) => this.#noteUse(report),
      noteShown: () => connection.dormancy.noteShown(),
      leave: (status) => connection.enterBackground(status),
      wake: () => {
        connection.wake()
        this._permits.wake()
      },
    })
    connection.dial()
    if (globalThis.document && lifecycle !== false) {
      this.#stopFollowing = followPage(connection, this.#device.wake, roomLingerMs)
    }
  }

  onLink = this._on("link")
  onIntent = this._on("intent")
  onRefused = this._on("refused")

  _setHome(home) {
    if (typeof home !== "string") throw new TypeError(wrongName("home", home))
    this.#options.home = home
  }

  get connected() {
    return this._link.isStanding
  }

  get welcome() {
    return this._connection.welcome
  }

  get user() {
    return this.welcome?.user
  }

  join(name, meta, options) {
    const { counts, ...others } = options ?? {}
    const handle = counts ? this.count(name, others) : this.observe(name, others)
    const room = handle._shared
    handle.set(meta).catch((error) => {
      if (!error.retrying) room._reject(error)
      this._refuse(error, room)
    })
    return handle
  }

  observe(name, options) {
    const { permit, retry, ...range } = options ?? {}
    const keys = Object.keys(range).length ? range : undefined
    const room = this._room(name, { permit, retry })
    // A call that names a range, or ends one, continues the last one.
    const handle = (room._latest = ((keys || room._latest?._use.range) && room._latest) || new Handle(room, false))
    handle._use.range = keys
    room._uses.add(handle._use)
    room._follow()
    return handle
  }

  count(name, options) {
    const { start, end, ...permit } = options ?? {}
    if ((start ?? end) !== undefined) throw new TypeError("a count is of the whole room; observe a range to count that")
    const room = this._room(name, permit)
    const handle = new Handle(room, true)
    room._follow()
    return handle
  }

  group(name, options) {
    const key = windowKey(options?.window)
    return new Group(this._group(name, options ?? {}), key)
  }

  _room = (name, options) => this.#open(Room, roomTopic(name), options)
  _group = (name, options) => this.#open(GroupState, groupTopic(name), options)

  #open(Kind, topic, options) {
    const shared = this.#observed.get(topic) ?? new Kind(this, topic)
    this.#observed.set(topic, shared)
    this._permits.use([topic], options)
    return shared
  }

  watch(users, options) {
    const watch = new Watch(this)
    this._watches.add(watch)
    watch.add(users, options).catch((error) => this._refuse(error))
    return watch
  }

  setToken(token) {
    this._connection.tokens.replace(token)
    if (this._connection.isOpen) this._connection.tokens.renew()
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

  wake() {
    if (!this.ended) this.#device.wake()
  }

  setIntent(...given) {
    const [intent] = given.length ? given : [{ status: "" }]
    const message = wrongIntent(intent)
    if (message) return Promise.reject(new PresenceError({ code: "bad_frame", message }))
    // A frame without any field would clear the intent.
    const text = intent.text ?? (intent.status === undefined ? "" : undefined)
    const answer = this._request({ type: "intent", ...intent, text, made: this._now })
    // This replaces the updates that wait. They must not take effect after it, and share its answer.
    for (const done of this.#requests.takeWaiting(AMEND)) answer.then(() => done(), done)
    return answer
  }

  /** The gateway merges the fields. A copy here may be stale, and could end `invisible`. */
  updateIntent({ text, emoji, ...others } = {}) {
    const [other] = Object.keys(others)
    if (other) {
      const message = `updateIntent changes only text and emoji; set ${other} with setIntent`
      return Promise.reject(new PresenceError({ code: "bad_frame", message }))
    }
    return this._request({ type: AMEND, text, emoji })
  }

  close() {
    this._connection.leave(1000, "closed")
  }

  // Internal interface for rooms and watches.

  get _link() {
    return this._connection.link
  }

  /** The time of the server's clock. */
  get _now() {
    return this.welcome && this._connection.clock.at(now())
  }

  /** Return the meta that a room will have once all of `flights` are accepted. */
  _meta(topic, flights = this.#requests.flights) {
    return flights.reduce(
      (meta, { frame }) => (frame.topic === topic ? metaAfter(meta, frame) : meta),
      this.#rooms.get(topic)?.meta,
    )
  }

  _markOf({ status }) {
    return (status === "offline" && this.#doubt) || this._link.doubt?.as_of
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

  /** Observe only as much of a room or group as its remaining handles need. */
  _release(room, error) {
    const { topic } = room
    if (this.#observed.get(topic) !== room) return
    if (room._uses.size) return room._follow()
    this.#drop(topic, error)
    this.#requests.send({ type: "unsub", topics: [topic] })
  }

  _request(frame) {
    if (frame.type !== "sub") frame.at = this.#usedAt = this.#reportedAt = now()
    return this.#requests.ask(frame)
  }

  /** Send a frame on this connection or never. Resolve with whether the gateway accepted it. */
  async _once(frame) {
    const answer = await this.#requests.askOnce(frame)
    if (answer?.code) throw this.#errorOf(answer)
    return !!answer
  }

  /** Drop what belongs to a connection that has ended. A refusal fails all pending requests. */
  #disconnect(refusal) {
    for (const timer of this.#suspicions.splice(0)) timer.clear()
    this._permits.disconnect()
    this.#refreshes.disconnect()
    this.activities._stop()
    this.#requests.disconnect(refusal)
    for (const room of this.#observed.values()) room._messages?.cancel()
  }

  /** Call `report` unless a recent request has told the gateway of use, or the next hello will. */
  #noteUse(report) {
    this.#usedAt = now()
    const isDue = now() - this.#reportedAt >= Math.min(ACTIVITY_MS, (this.welcome?.away_ms ?? Infinity) / 2)
    if (isDue && (this._connection.isOpen || this._link.state === "greeting")) report()
  }

  /** Subscribe to a group, or to a room from its cursor if it has one. Replaces a pending `sub` of it. */
  _sub(room) {
    this.#requests.cancel(room._subId)
    room._subId = this.#requests.enqueue({ type: "sub", topics: [room.topic], ...room._options })
  }

  #drop(topic, error) {
    const room = this.#observed.get(topic)
    this.#requests.cancel(room?._subId)
    this.#observed.delete(topic)
    room?._close(error)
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
    // The permission to join includes watching. So a join is refused too, and names the mistake better.
    const isJoined = ({ frame }) => frame.type === "set" && frame.topic === error.target
    const isImplied = error.action === "watch" && (error.target === this.#refusedJoin || this.#requests.flights.some(isJoined))
    if (!isEnd && !isImplied && !this._handles("refused")) this.#warnings.note(error)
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
    if (!error.retrying) this.#drop(topic, error)
    if (error.retrying || error.target) room?._clear()
    else room?._publish()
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
    if (isInvalid(refusal) && users.length > 1) {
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

  // What the connection asks and tells.

  #hello() {
    const { device, status, home, allowDormant = true } = this.#options
    this.#reportedAt = this.#usedAt
    return {
      device,
      status,
      home: home || undefined,
      idle_ms: now() - this.#usedAt,
      caps: ["doubt", "statuses", "confirmed", "counts", "own", "homes", "prompt", ...(allowDormant ? ["dormant"] : [])],
      intent: this.#intentForHello(),
      activities: this.activities._forHello(),
    }
  }

  /** Return the latest intent if it hides, else the last accepted one. Either may have been lost. */
  #intentForHello() {
    const [id, latest] = this.#requests.findLast((frame) => frame.type === "intent" && frame.status !== undefined) ?? []
    this.#hidingId = latest?.frame.status === "invisible" && id
    const intent = this.#hidingId ? latest.frame : this.#intent
    return intent && aged(intent)
  }

  /** Fail the pending intent that an invalid hello has carried. Return whether there was one. */
  #dropHiding(refusal) {
    if (this.#hidingId) this.#requests.answer(this.#hidingId, refusal)
    return !!this.#hidingId
  }

  #closed(refusal) {
    for (const room of this.#observed.values()) room._unsync?.()
    this.#disconnect(refusal)
  }

  /** The gateway answers all other frames in time. So the one that it could not read is still unanswered then. */
  #unreadable(refusal) {
    const fails = [this.#requests.suspect(refusal), this._connection.tokens.suspect(refusal)]
    const conclude = async () => {
      // This changes nothing. Its answer shows that no other still waits in the socket.
      if (await this.#requests.askOnce({ type: "unsub" })) for (const fail of fails) fail()
    }
    this.#suspicions.push(this._timers.set(conclude, ANSWER_MS))
  }

  #end(code, message) {
    this.#stopFollowing?.()
    this.#device.close()
    this.#requests.end({ code, message })
    this.ended = { code, message }
    this.#refreshes.end(new PresenceError(this.ended))
    this.activities._end(new PresenceError(this.ended))
    this._link.tell()
    for (const topic of this.#observed.keys()) this.#drop(topic, new PresenceError(this.ended))
    this._fire("link", { state: "ended", code, reason: message })
    this._fire = () => {} // Later refusals would only repeat that the session has ended.
  }

  /** Handle a frame about requests or presence. Return true if an earlier frame is missing. */
  #receive(frame) {
    const room = this.#observed.get(frame.topic ?? frame.scope)
    if (frame.type === "message") return room?._message(frame)
    if (frame.type === "group" || frame.type === "members") return this.#observed.get(groupTopic(frame.group))?._take(frame)
    if (frame.type === "lag" && frame.step !== "snapshot") this.#isSlow = frame.step === "counts"
    // Until the latest `sub` of a room is accepted, its frames belong to an earlier one.
    if (this.#requests.has(room?._subId)) return
    switch (frame.type) {
      case "ok":
      case "err":
        if (frame.id) this.#requests.answer(frame.id, frame)
        else this.#forbidden(frame)
        break
      case "snap":
        return room?._snap(frame)
      case "diff":
        room?._diff(frame)
        break
      case "count":
        room?._count(frame, this.#isSlow)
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
    }
  }

  #noteOwn({ status = "", text = "", emoji = "", until }) {
    const intent = { status, text, emoji, ...(until && { until }) }
    this.#releaseAmends?.()
    if (!isSame(this.intent, intent)) this._fire("intent", (this.intent = intent))
  }

  #welcomed() {
    this.#closed()
    this.#doubt = undefined
    this.#isSlow = false
    this.#requests.hold([AMEND], new Promise((resolve) => (this.#releaseAmends = resolve)))
    this.#restate()
    this.#refreshes.connect()
    this.activities._send()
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
      if (frame.type === "intent") frame.made ??= this._connection.clock.at(frame.at)
      if (!frame.topic && waiting.length) this.#requests.enqueue(frame, waiting)
    }
    // Keep users that were never accepted in their own frames, since a refusal fails a whole `sub`.
    const asked = new Set(this.#requests.flights.flatMap(({ frame }) => frame.users ?? []))
    for (const room of this.#observed.values()) this.#restateWatch(room)
    this._subUsers([...this.#watched()].filter((user) => !asked.has(user)))
  }

  #restateWatch(room) {
    room._unsync?.()
    this._sub(room)
    room._messages?.listen()
  }

  #restateRoom(topic, before) {
    const about = before.filter(({ frame }) => frame.topic === topic)
    const waiting = about.flatMap((flight) => flight.waiting)
    const granted = this.#rooms.get(topic)
    const instead = granted && { type: "set", topic, ...granted }
    const meta = this._meta(topic, before)
    if (meta) {
      const since = (granted ? granted.since : this.#joinsSent.get(topic)) ?? this.welcome.server_ms
      this.#requests.enqueue({ type: "set", topic, meta, since }, waiting, instead)
    } else {
      // Another gateway may hold the entry for the grace period. Take it over and end it at once.
      if (instead) this.#requests.enqueue(instead)
      this.#requests.enqueue({ type: "unset", topic, at: about.at(-1).frame.at }, waiting)
    }
  }

  #answered({ frame, waiting, instead }, answer) {
    if (frame.type === "set") this.#refusedJoin = answer.target
    this.#joinsSent.delete(frame.topic)
    // A refused `unset` counts as success, since the session is not in the room.
    if (answer.type === "ok" || frame.type === "unset") {
      for (const done of waiting) done()
      this.#granted(frame, answer)
    } else if (waiting.length) {
      const error = this.#judge(answer, this.#rooms.has(frame.topic))
      for (const done of waiting) done(error)
      // An unsaved `invisible` is in force, and after a restart only this client may have it.
      if (answer.code === "unavailable" && frame.type === "intent" && frame.status === "invisible") this.#intent = frame
      if (error.retrying && frame.topic) this.#noteMeta(frame)
      else if (instead) this.#requests.enqueue(instead)
    } else if (frame.users) this.#refuseUsers(frame.users, answer)
    else if (frame.topics) this.#refuseWatch(frame.topics[0], answer)
    else this.#refuseJoin(frame.topic, answer)
  }

  #granted(frame, { since }) {
    if (frame.type === "set" && frame.status) this.#options.status = frame.status
    if (frame.type === "intent") {
      // A text does not displace the `invisible` that the next hello restates.
      const isText = this.#intent?.status === "invisible" && frame.status === undefined
      this.#intent = isText ? { ...this.#intent, text: frame.text, emoji: frame.emoji } : frame
    }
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

const signedAt = ({ profile_at, since }) => profile_at ?? since

/** Return the newest profile among a user's entries. They differ for a while after a rename. */
export const profileOf = (devices = []) =>
  devices.filter(({ profile }) => profile).sort((a, b) => signedAt(a) - signedAt(b) || a.since - b.since).at(-1)?.profile

export const connect = (urls, options) => new Client(urls, options)

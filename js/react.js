// React hooks for the client in presence.js.
//
// Each mounted hook is a *holder* of rooms, a group, users or an activity. The provider's hub derives
// one desired state from all holders, and sends only the difference. Rendering reads from the hub
// and changes nothing, so it is safe on a server and in a render that React discards.

"use client"

import {
  createContext,
  createElement,
  useContext,
  useEffect,
  useMemo,
  useSyncExternalStore,
} from "react"

import { OTHER_USER, claimsOf } from "./lib/credentials.js"
import { relay } from "./lib/emitter.js"
import { PresenceError, isTemporary, quietly } from "./lib/errors.js"
import { Group, windowKey } from "./lib/group.js"
import { Handle } from "./lib/handle.js"
import { SteadyMeta, sortedText } from "./lib/metas.js"
import { groupOf, groupTopic, roomTopic, spelling, userOf, wrongName } from "./lib/names.js"
import { Timers, now, resendMs } from "./lib/time.js"
import { connect } from "./presence.js"

/** How long an unmounted holder still counts, so that a remount sends nothing. */
const LINGER_MS = 250
/** With more users or rooms none linger. Otherwise one list and the next could exceed the gateway's limit. */
const LINGERING_MAX = 1_000
/** The topics of the holders that have no room. */
const USERS = "users"
const ACTIVITIES = "activities"
const LINK = "link"
const NO_ROOM = { users: new Map(), view: { quality: "starting" } }
const NO_TYPISTS = []
const NO_WINDOW = { members: [], start: 0, counts: undefined, certain: false }

/** Return whether an error is that of a limit, which passes when there is space. */
const isOfLimit = (error) => error?.code === "too_many"

/** Return whose token this is, as far as the page can tell. The gateway has the last word. */
const identityOf = (token) => {
  if (typeof token !== "string") return !!token
  const claims = claimsOf(token)
  return claims ? [claims.ns ?? "default", claims.sub] : token
}

/** Return whether a name has loaded. `false` comes from `isReady && name`. */
const isGiven = (name) => (name ?? false) !== false

const isWrong = (name) => isGiven(name) && typeof name !== "string"

const nameError = (kind, name) =>
  isWrong(name) ? new PresenceError({ code: "bad_frame", message: wrongName(kind, name) }) : undefined

/** Compare two snapshots field by field, and the maps in them entry by entry. */
const isSame = (one, other) =>
  Object.entries(one).every(([field, value]) => {
    const before = other[field]
    if (value === before || !(value instanceof Map)) return value === before
    return value.size === before.size && [...value].every(([key, item]) => before.get(key) === item)
  })

/**
 * Give the holders that have the same permit function the same `source`, and return those whose
 * source has changed. The client fetches a permit for each new function, so a source stays the same
 * while renders replace the function that it calls.
 */
const shareSources = (holders) => {
  const [byFunction, taken] = [new Map(), new Set()]
  const sourceOf = ({ permit, source: before, onChange: isMounted }) => {
    if (typeof permit !== "function") return permit || undefined
    if (byFunction.has(permit)) return byFunction.get(permit)
    if (!isMounted && taken.has(before)) return before
    const source = typeof before === "function" && !taken.has(before) ? before : () => source.latest()
    source.latest = permit
    byFunction.set(permit, source)
    taken.add(source)
    return source
  }
  // Mounted holders have the first claim to their sources, and new holders join them last.
  const rank = ({ source, onChange }) => (typeof source !== "function" ? 2 : onChange ? 0 : 1)
  const changed = []
  for (const holder of holders.sort((a, b) => rank(a) - rank(b))) {
    const source = sourceOf(holder)
    if (source !== holder.source) changed.push(holder)
    holder.source = source
  }
  return changed
}

/** One room, on behalf of all its holders. It has entries only while one of them shows users. */
class SharedRoom {
  #hub
  #topic
  /** The meta and the permit that the holders had at the last `sync`. */
  #meta
  #permit
  #isRetryDue
  /** {holder: the function that removes its handler from `room`} */
  #stops = new Map()
  /** Each is set while a holder shows the users, or the count. */
  #stopListing
  #stopCounting
  room
  count
  view = NO_ROOM.view
  users = NO_ROOM.users
  error
  /** The users, their view and the error, in an object that stays the same until one of them changes. */
  state = NO_ROOM

  constructor(hub, topic) {
    this.#hub = hub
    this.#topic = topic
  }

  /** Try again after an error. */
  retry = () => {
    this.#isRetryDue = true
    this.#hub.syncSoon(this.#topic)
  }

  sync(holders) {
    const metas = holders.map(({ meta }) => meta?.value).filter(Boolean)
    const meta = metas.length ? Object.assign({}, ...metas) : undefined
    // Keep the permit of a holder that has gone, since the others may depend on it.
    const permit = holders.findLast(({ source }) => source)?.source ?? this.#permit
    const isChanged = sortedText(meta) !== sortedText(this.#meta) || permit !== this.#permit
    const isRetry = this.error && (this.#isRetryDue || holders.some((holder) => !this.#stops.has(holder)))
    this.#isRetryDue = false
    const isDue = !this.room || isChanged || isRetry
    if (isDue) this.#open((this.#permit = permit))
    this.#follow(holders)
    if (isDue) this.#settle(this.#declare(meta))
    for (const holder of holders) {
      if (!this.#stops.has(holder)) this.#stops.set(holder, holder.attach?.(this.room))
    }
    for (const [holder, stop] of this.#stops) {
      if (holders.includes(holder)) continue
      stop?.()
      this.#stops.delete(holder)
    }
  }

  #open(permit) {
    const shared = this.#hub.client._room(this.#topic, { permit, retry: true })
    if (shared === this.room?._shared) return
    // This is the first call, or the client has dropped the room after a refusal.
    const room = (this.room = new Handle(shared, true))
    this.#stops.clear()
    this.#stopListing = this.#stopCounting = undefined
    room.onView(() => this.#update({ view: room.view }))
    room.onRefused(relay((error) => this.#update({ error, view: room.view, count: this.count && room.count })))
    room._shared._on("accepted")((action) => {
      if (this.error?.retrying && this.error.action === action) this.#update({ error: undefined })
    })
    if (room.synced) this.#update({ view: room.view })
  }

  /** Subscribe to the entries, or only to the count, which also tells whether the room may be watched. */
  #follow(holders) {
    const { room } = this
    const [lists, counts] = ["lists", "counts"].map((need) => holders.some((holder) => holder[need]))
    const list = () => this.#update({ users: room.who(), view: room.view })
    const count = () => this.#update({ count: room.count })
    const [beginsList, beginsCount] = [lists && !this.#stopListing, counts && !this.#stopCounting]
    if (!lists && this.#stopListing) {
      this.#stopListing = void this.#stopListing()
      this.#update({ users: NO_ROOM.users })
    }
    if (!counts) this.count = this.#stopCounting = void this.#stopCounting?.()
    room._use.lists = lists
    room._shared._follow()
    if (beginsList) this.#stopListing = room.onSync(list)
    if (beginsCount) this.#stopCounting = room.onCount(count)
    if (beginsList && room.synced) list()
    if (beginsCount) count()
  }

  /** Send the keys that the holders have changed, and keep those that `patch` has set. */
  #declare(meta) {
    const { room } = this
    const before = (room.meta && this.#meta) ?? {}
    this.#meta = meta
    const left = meta ? room._join() : room._unjoin()
    if (left) this.#hub.noteSpace()
    if (!meta && !room.meta) return left
    // Without a meta of the holders, the application has joined too, and keeps its keys.
    const next = { ...room.meta }
    for (const key of Object.keys({ ...before, ...meta })) {
      if (this.error || sortedText(meta?.[key]) !== sortedText(before[key])) next[key] = meta?.[key]
      if (next[key] === undefined) delete next[key]
    }
    return sortedText(next) === sortedText(room.meta) || room._shared.set(next)
  }

  close() {
    // A room that was refused took no space.
    if (this.room._shared._wasAccepted) this.#hub.noteSpace()
    quietly(Promise.all([this.#declare(), this.room.close()]))
  }

  /** Show the outcome of a request. An error stays until a retry has succeeded. */
  async #settle(answer) {
    const { error } = this
    const { ready } = this.room._shared
    try {
      // If joining and watching are both refused, the first names the mistake better.
      await answer
      await ready
      // While the client waits for a permit, only the gateway's acceptance ends the error.
      const isWaiting = error?.retrying && (error.action === "watch" || this.#meta)
      if (error && error === this.error && !isWaiting) this.#update({ error: undefined })
    } catch (refusal) {
      this.#update({ error: refusal })
      this.#hub.client?._warn(refusal)
      if (isTemporary(refusal)) this.#hub.setTimer(this.retry, resendMs(refusal.retryAfterMs))
    }
  }

  #update({ view = this.view, ...fields }) {
    Object.assign(this, fields)
    if (sortedText(view) !== sortedText(this.view)) this.view = view
    // A view that has come with a count says nothing of the users.
    const isListed = this.users !== NO_ROOM.users || (this.#stopListing && !this.room.count)
    const state = { users: this.users, view: isListed ? this.view : NO_ROOM.view, error: this.error }
    if (!isSame(state, this.state)) this.state = state
    this.#hub.notify(this.#topic)
  }
}

/** One group, on behalf of all its holders. Each has a handle, and its window as `data`. */
class SharedGroup {
  #hub
  #topic
  #group
  #permit
  #isRetryDue
  /** {holder: its handle} */
  #handles = new Map()
  /** {holder: what it shows}. It changes only with an event, so that a quick reconnect makes nothing blink. */
  states = new WeakMap()
  /** {holder: why its window was refused} */
  errors = new WeakMap()
  /** For the first render of a further holder. */
  counts
  error

  constructor(hub, topic) {
    this.#hub = hub
    this.#topic = topic
  }

  retry = () => {
    this.#isRetryDue = true
    this.#hub.syncSoon(this.#topic)
  }

  sync(holders) {
    const permit = holders.findLast(({ source }) => source)?.source ?? this.#permit
    const isRetry = this.error && (this.#isRetryDue || holders.some((holder) => !this.#handles.has(holder)))
    this.#isRetryDue = false
    if (!this.#group || permit !== this.#permit || isRetry) this.#open((this.#permit = permit))
    // Make space for windows first, but keep the subscription.
    const gone = [...this.#handles].filter(([holder]) => !holders.includes(holder))
    for (const [, handle] of gone) handle.move()
    for (const holder of holders) this.#show(holder)
    for (const [holder, handle] of gone) if (this.#handles.delete(holder)) handle.close()
    this.#hub.notify(this.#topic)
  }

  #open(permit) {
    const group = this.#hub.client._group(groupOf(this.#topic), { permit, retry: true })
    if (group === this.#group) return
    // This is the first call, or the client has dropped the group after a refusal.
    this.#group = group
    this.#handles.clear()
    const onRefused = (error) => {
      this.error = error
      this.#hub.notify(this.#topic)
    }
    group._on("refused")(relay(onRefused))
  }

  #show(holder) {
    let handle = this.#handles.get(holder)
    try {
      const key = windowKey(holder.data)
      if (handle) handle.move(holder.data)
      else handle = this.#add(holder, key)
      this.errors.delete(holder)
    } catch (error) {
      if (!handle) this.#add(holder, windowKey())
      if (error.message !== this.errors.get(holder)?.message) this.errors.set(holder, error)
    }
  }

  #add(holder, key) {
    const handle = new Group(this.#group, key)
    this.#handles.set(holder, handle)
    handle.onChange(({ members, start, counts, certain }) => {
      if (counts && !this.#group._ended) this.error = undefined
      if (sortedText(counts) !== sortedText(this.counts)) this.counts = counts
      this.states.set(holder, { members, start, counts: this.counts, certain })
      this.#hub.tell([holder])
    })
    return handle
  }

  close() {
    if (this.#group._wasAccepted) this.#hub.noteSpace()
    for (const handle of this.#handles.values()) handle.close()
  }
}

/** The watched users, on behalf of all their holders. */
class SharedWatch {
  #hub
  /** {the source of a permit, or undefined: the watch of the users that were given with it} */
  #watches = new Map()
  /** {user: its holders} */
  #holders = new Map()
  /** {holder: its source}, for the holders whose users have been asked for. */
  #asked = new Map()
  /** Whether the next `sync` asks for the users that a limit has kept out. */
  #hasSpace = false
  statuses = new Map()
  errors = new Map()

  constructor(hub) {
    this.#hub = hub
    const onRefused = (error) => {
      if (isOfLimit(error) && error.retryAfterMs) hub.noteSpace(error.retryAfterMs)
      this.#note(this.errors, userOf(error.target), error)
    }
    hub.client.onRefused(relay(onRefused))
  }

  /** Ask again for the users that were refused. */
  retry() {
    this.#asked.clear()
    this.#hub.syncSoon(USERS)
  }

  useSpace() {
    this.#hasSpace = [...this.errors.values()].some(isOfLimit)
    if (this.#hasSpace) this.#hub.syncSoon(USERS)
  }

  sync(all) {
    const isLarge = new Set(all.flatMap(({ users }) => users)).size > LINGERING_MAX
    const holders = isLarge ? all.filter(({ onChange }) => onChange) : all
    this.#holders = grouped(holders, ({ users }) => users)
    // A new object whenever `statuses` may have changed.
    this.state = {}
    for (const known of [this.statuses, this.errors]) {
      for (const user of known.keys()) if (!this.#holders.has(user)) known.delete(user)
    }
    // Make room first. A user that moves to another watch goes last, and so stays subscribed.
    for (const watch of this.#watches.values()) if (keepOnly(watch, this.#holders)) this.#hub.noteSpace()
    const bySource = grouped(holders, ({ source }) => [source])
    for (const [source, group] of bySource) this.#add(source, group)
    for (const [source, watch] of this.#watches) {
      keepOnly(watch, new Set(bySource.get(source)?.flatMap(({ users }) => users)))
      if (bySource.has(source)) continue
      watch.close()
      this.#watches.delete(source)
    }
    this.#asked = new Map(holders.map((holder) => [holder, holder.source]))
    this.#hasSpace = false
  }

  #add(permit, holders) {
    const watch = this.#watches.get(permit) ?? this.#open(permit)
    const users = holders.flatMap((holder) => {
      const wasAsked = this.#asked.has(holder) && this.#asked.get(holder) === permit
      const isFinal = (error) => wasAsked && error?.retrying === false && !(this.#hasSpace && isOfLimit(error))
      return holder.users.filter((user) => !watch.users.has(user) && !isFinal(this.errors.get(user)))
    })
    if (users.length) watch.add(users, { permit, retry: true })
  }

  #open(permit) {
    const watch = this.#hub.client.watch([])
    this.#watches.set(permit, watch)
    watch.onStatus(({ user, status }) => {
      if (status.reason !== this.errors.get(user)?.code) this.errors.delete(user)
      this.#note(this.statuses, user, status)
    })
    return watch
  }

  #note(known, user, value) {
    if (!this.#holders.has(user)) return
    known.set(user, value)
    this.state = {}
    this.#hub.tell(this.#holders.get(user))
  }
}

/** The device's activities, on behalf of all their holders. */
class SharedActivities {
  #hub
  /** {name: the text of the data that was set last} */
  #texts = new Map()
  errors = new Map()

  constructor(hub) {
    this.#hub = hub
  }

  sync(holders) {
    // A lingering holder could take up the place of a new name.
    const mounted = holders.filter(({ data, onChange }) => data && onChange)
    const wanted = new Map(mounted.map(({ name, data }) => [name, data]))
    const before = this.#texts
    this.#texts = new Map([...wanted].map(([name, data]) => [name, sortedText(data)]))
    for (const name of before.keys()) if (!wanted.has(name)) this.#set(name, null)
    for (const [name, data] of wanted) {
      if (this.#texts.get(name) !== before.get(name) || this.errors.has(name)) this.#set(name, data)
    }
  }

  async #set(name, data) {
    try {
      await this.#hub.client.activities.set(name, data)
      this.errors.delete(name)
    } catch (error) {
      this.#hub.client?._warn(error)
      // A new error renders the component, whose data may differ in each render and fail again.
      if (!this.errors.has(name) || error.code !== this.errors.get(name).code) this.errors.set(name, error)
    }
    this.#hub.notify(ACTIVITIES)
  }
}

/** Return a map from each key to the items that have it. */
const grouped = (items, keysOf) => {
  const groups = new Map()
  for (const item of items) {
    for (const key of keysOf(item)) {
      if (!groups.has(key)) groups.set(key, [])
      groups.get(key).push(item)
    }
  }
  return groups
}

const topicsOf = ({ topic, topics = [topic] }) => topics

/** Remove the other users from a watch, and return how many they were. */
const keepOnly = (watch, wanted) => {
  const others = [...watch.users].filter((user) => !wanted.has(user))
  watch.remove(others)
  return others.length
}

/** The client of one provider, and all that its hooks hold. It connects for the first holder. */
class Hub {
  #url
  #options
  /** {topic: its holders, also those that linger} */
  #holders = new Map()
  /** The holders that this commit has unmounted. They go together, with one request. */
  #leaving
  /** The topics whose holders have changed, and the holders that have something to read. */
  #unsynced = new Set()
  #changed = new Set()
  /** The next attempt for what a limit has kept out: {at, timer}. */
  #space
  /** The rooms and groups, by topic. */
  rooms = new Map()
  watch
  activities
  client
  /** Why the session has ended, and why it has no connection until then. */
  error
  connectionError

  constructor(url, options) {
    this.#url = url
    this.#options = options
  }

  /** Take the provider's latest props. Their token is of the same user, as far as is known. */
  setOptions(options) {
    const isRenewed = typeof options.token === "string" && options.token !== this.#options.token
    this.#options = options
    this.client?._setHome(options.home ?? "")
    if (!isRenewed) return
    if (this.error) this.#connect()
    else this.client?.setToken(options.token)
  }

  /** Count a holder until shortly after the returned function is called. */
  hold(holder, onChange) {
    if (!this.client && this.#url && this.#options.token) this.#connect()
    for (const topic of topicsOf(holder)) {
      this.#holders.set(topic, (this.#holders.get(topic) ?? new Set()).add(holder))
      this.syncSoon(topic)
    }
    holder.leaving?.delete(holder)
    holder.onChange = onChange
    return () => {
      holder.onChange = undefined
      holder.leaving = (this.#leaving ??= this.#releaseLater()).add(holder)
    }
  }

  /** Use the client's timers, which a frame can run. */
  setTimer(run, ms) {
    return (this.client?._timers ?? new Timers()).set(run, ms)
  }

  #releaseLater() {
    const leaving = new Set()
    queueMicrotask(() => (this.#leaving = undefined))
    this.setTimer(() => leaving.forEach((holder) => this.#release(holder)), LINGER_MS)
    return leaving
  }

  #release(holder) {
    for (const topic of topicsOf(holder)) {
      const holders = this.#holders.get(topic)
      holders.delete(holder)
      if (!holders.size) this.#holders.delete(topic)
      this.syncSoon(topic)
    }
    if (this.#holders.size) return
    this.client?.close()
    this.#space?.timer.clear()
    this.client = this.error = this.#space = undefined
  }

  #connect() {
    const { token } = this.#options
    const isFunction = typeof token === "function"
    this.client = connect(this.#url, { ...this.#options, token: isFunction ? () => this.#options.token() : token })
    const isRenewed = () => !isFunction && this.#options.token !== token
    this.client.onIntent(() => this.notify(LINK))
    const onLink = ({ state, code, reason }) => {
      if (state !== "ended") this.#noteLink(state === "lost" && (reason || "the connection was lost"))
      else if (reason === OTHER_USER && isRenewed()) this.#connect()
      else this.#reset(new PresenceError({ code, message: reason }))
    }
    this.client.onLink(relay(onLink))
    // A new token may open what the last one did not.
    this.client._on("replaced")(() => [this.watch, ...this.rooms.values()].forEach((one) => one?.retry()))
    this.#reset()
  }

  #noteLink(message) {
    if (message === this.connectionError?.message) return
    this.connectionError = message ? new PresenceError({ code: "unavailable", message }) : undefined
    this.notify(LINK)
  }

  /** Drop the state of the last session. Nothing confirms it any more. */
  #reset(error) {
    this.error = error
    this.watch = this.activities = this.connectionError = undefined
    this.rooms.clear()
    for (const topic of this.#holders.keys()) {
      this.syncSoon(topic)
      this.notify(topic)
    }
  }

  /** Sync after all effects of this commit, so that they cause one request per topic. */
  syncSoon(topic) {
    if (!this.#unsynced.size) queueMicrotask(() => this.#sync())
    this.#unsynced.add(topic)
  }

  #sync() {
    if (!this.#unsynced.size) return
    const all = new Set([...this.#holders.values()].flatMap((holders) => [...holders]))
    for (const topic of shareSources([...all]).flatMap(topicsOf)) this.#unsynced.add(topic)
    if (this.#holders.size > LINGERING_MAX) this.#leaveLingering()
    for (const topic of this.#unsynced) {
      this.#unsynced.delete(topic)
      if (!this.client || this.error || topic === LINK) continue
      const holders = [...(this.#holders.get(topic) ?? [])]
      if (topic === USERS) (this.watch ??= new SharedWatch(this)).sync(holders)
      else if (topic === ACTIVITIES) (this.activities ??= new SharedActivities(this)).sync(holders)
      else if (holders.length) {
        const Shared = groupOf(topic) === undefined ? SharedRoom : SharedGroup
        if (!this.rooms.has(topic)) this.rooms.set(topic, new Shared(this, topic))
        this.rooms.get(topic).sync(holders)
      } else this.#leave(topic)
    }
  }

  /** Make space before anything new is asked for. A joined room stays, since others would see it go. */
  #leaveLingering() {
    for (const [topic, { room }] of this.rooms) {
      if (room?.meta || [...(this.#holders.get(topic) ?? [])].some(({ onChange }) => onChange)) continue
      this.#unsynced.delete(topic)
      this.#leave(topic)
    }
  }

  #leave(topic) {
    this.rooms.get(topic)?.close()
    this.rooms.delete(topic)
  }

  /** Ask again for what a limit has kept out: once for all that ends in this time, or after it. */
  noteSpace(ms = LINGER_MS) {
    const at = now() + ms
    if (this.#space?.at <= at) return
    this.#space?.timer.clear()
    const useSpace = () => {
      this.#space = undefined
      for (const room of this.rooms.values()) if (isOfLimit(room.error)) room.retry()
      this.watch?.useSpace()
    }
    this.#space = { at, timer: this.setTimer(useSpace, ms) }
  }

  notify(topic) {
    this.tell(this.#holders.get(topic) ?? [])
  }

  /** Tell holders to read again, once for all events of a frame. */
  tell(holders) {
    if (!this.#changed.size) {
      queueMicrotask(() => {
        const changed = this.#changed
        this.#changed = new Set()
        for (const holder of changed) holder.onChange?.()
      })
    }
    for (const holder of holders) this.#changed.add(holder)
  }

  /** Return a held room, or undefined. The caller may be an effect that runs before the holder's. */
  async room(topic) {
    await Promise.resolve()
    this.#sync()
    return this.rooms.get(topic)?.room
  }
}

/** A hub without data, which is what a server renders. */
const IDLE = new Hub()
const Context = createContext()

const useHub = () => {
  const hub = useContext(Context)
  if (!hub) throw new Error("a hook of presence-actors needs a <PresenceProvider> above it")
  return hub
}

/**
 * Hold a topic while the component is mounted, and return its snapshot.
 * `create` returns the holder, whose `read(hub)` builds the snapshot. It is called again when `key`
 * changes. The holder gets `latest` after each render.
 */
const useHolder = (hub, key, create, latest) => {
  const { meta, data, permit, handler } = latest ?? {}
  const [holder, ...store] = useMemo(() => {
    const holder = create()
    const initial = holder.read(IDLE)
    let snapshot = initial
    const read = () => {
      const next = holder.read(hub)
      return isSame(next, snapshot) ? snapshot : (snapshot = next)
    }
    return [holder, (onChange) => hub.hold(holder, onChange), read, () => initial]
  }, [hub, key])
  const snapshot = useSyncExternalStore(...store)
  useEffect(() => {
    holder.meta?.note(meta, snapshot)
    holder.handler = handler
    if (sortedText(holder.data) !== sortedText(data)) hub.syncSoon(holder.topic)
    holder.data = data
    // This syncs only the topics whose sources change, so an inline function costs little.
    if (holder.permit !== permit) hub.syncSoon(LINK)
    holder.permit = permit
  })
  return snapshot
}

/** Like `useHolder`, for a room or group. Without a valid name it holds none, and `create` gets the error. */
const namedHolder = (kind, topicOf) => (name, create, latest, key) => {
  const hub = useHub()
  const topic = typeof name === "string" ? topicOf(name) : LINK
  const holderOf = () => Object.assign(create(hub, topic, nameError(kind, name)), { topic })
  return useHolder(hub, JSON.stringify([topic, isWrong(name) && String(name), key]), holderOf, latest)
}
const useRoomHolder = namedHolder("room", roomTopic)
const useGroupHolder = namedHolder("group", groupTopic)

const linkHolder = (read) => () => ({ topic: LINK, read })

export const PresenceProvider = ({ url, children, ...options }) => {
  const hub = useMemo(() => new Hub(url, options), [sortedText([url, identityOf(options.token)])])
  useEffect(() => hub.setOptions(options))
  useHolder(hub, LINK, linkHolder(() => ({})))
  return createElement(Context.Provider, { value: hub }, children)
}

export const usePresence = () => {
  const read = ({ client, error, connectionError }) => {
    const intent = error ? undefined : client?.intent
    return { client, connected: !!client?.connected, intent, error, connectionError }
  }
  return useHolder(useHub(), LINK, linkHolder(read))
}

/** A hook that can join a room. `need` is what it shows of the room, which `pick` reads. */
const joining = (hook, need, pick) => (name, options) => {
  const create = (hub, topic, wrong) => {
    const patch = async (fields) => {
      const room = await hub.room(topic)
      if (room?.meta) return room.patch(fields)
      throw new PresenceError({ code: "not_joined", message: `not in the room ${name}: give ${hook} a meta` })
    }
    const send = (...message) => quietly(hub.room(topic).then((room) => room?.send(...message) ?? false))
    const read = ({ rooms, error: ended }) => {
      const shared = rooms.get(topic)
      return { ...pick(shared), error: shared?.error ?? wrong ?? ended, patch, send }
    }
    const warn = (paths) =>
      console.warn(
        `${hook}("${name}"): ${paths.join(", ")} changes in every render, and each update causes a render. ` +
          "It is now sent only with other changes. Keep the value in state, or set it with patch.",
      )
    return { read, [need]: true, meta: new SteadyMeta(() => hub.syncSoon(topic), warn) }
  }
  return useRoomHolder(name, create, options)
}

export const useRoom = joining("useRoom", "lists", (shared) => shared?.state ?? NO_ROOM)

export const useCount = joining("useCount", "counts", (shared) => ({ count: shared?.count, view: shared?.view ?? NO_ROOM.view }))

/** Return the names that have loaded, and a key that changes with them. */
const listOf = (given) => {
  const names = [given].flat().filter(isGiven)
  return [names, JSON.stringify(names.map((name) => (isWrong(name) ? [String(name)] : name)))]
}

export const useRooms = (given, options) => {
  const [names, key] = listOf(given)
  const create = () => {
    const wrong = nameError("room", names.find(isWrong))
    const rows = names.map((name) => [name, isWrong(name) ? LINK : roomTopic(name)])
    const read = (hub) => {
      const rooms = new Map(rows.map(([name, topic]) => [name, hub.rooms.get(topic)?.state ?? NO_ROOM]))
      return { rooms, error: wrong ?? hub.error ?? [...rooms.values()].find(({ error }) => error)?.error }
    }
    return { topics: [...new Set([LINK, ...rows.map(([, topic]) => topic)])], read, lists: true }
  }
  return useHolder(useHub(), key, create, options)
}

export const useStatuses = (given, options) => {
  const [names, key] = listOf(given)
  const create = () => {
    const wrong = nameError("user", names.find(isWrong))
    const rows = names.map((user) => [spelling(user), { user, status: "unknown", certain: false }])
    const users = rows.flatMap(([user]) => user ?? [])
    // React reads several times for each change, and again in each render.
    let statuses, state
    const read = ({ watch, error }) => {
      if (!state || state !== watch?.state) {
        state = watch?.state
        statuses = new Map(rows.map(([user, unknown]) => [unknown.user, watch?.statuses.get(user) ?? unknown]))
      }
      return { statuses, error: wrong ?? error ?? watch?.errors.get(users.find((user) => watch.errors.has(user))) }
    }
    return { topic: USERS, users, read }
  }
  return useHolder(useHub(), key, create, options)
}

export const useGroupCounts = (name, options) => {
  const create = (_hub, topic, wrong) => ({
    read: ({ rooms, error }) => ({ counts: rooms.get(topic)?.counts, error: wrong ?? error ?? rooms.get(topic)?.error }),
  })
  return useGroupHolder(name, create, { permit: options?.permit })
}

export const useMembers = (name, options) => {
  const { start = 0, size = 50, permit } = options ?? {}
  const create = (_hub, topic, wrong) => {
    const read = ({ rooms, error }) => {
      const shared = rooms.get(topic)
      return { ...(shared?.states.get(holder) ?? NO_WINDOW), error: wrong ?? error ?? shared?.error ?? shared?.errors.get(holder) }
    }
    const holder = { read }
    return holder
  }
  return useGroupHolder(name, create, { permit, data: { start, size } })
}

export const useActivity = (name, data) => {
  const read = ({ activities, error }) => ({ error: error ?? activities?.errors.get(name) })
  return useHolder(useHub(), name, () => ({ topic: ACTIVITIES, name, read }), { data })
}

export const useTyping = (name, options) => {
  const create = (hub, topic, wrong) => {
    let refusal
    const say = (method) => async () => {
      try {
        if (await (await hub.room(topic))?.typing[method]()) refusal = undefined
      } catch (error) {
        refusal = error
      }
      hub.notify(topic)
    }
    const calls = { keystroke: say("keystroke"), stop: say("stop") }
    const read = ({ rooms, error }) => {
      const shared = rooms.get(topic)
      const users = shared?.room.typing.users
      const typists = users?.length ? users : NO_TYPISTS
      return { typists, error: wrong ?? error ?? shared?.error ?? refusal, ...calls }
    }
    return { read, attach: (room) => room.typing.onChange(() => hub.notify(topic)) }
  }
  return useRoomHolder(name, create, options)
}

export const useMessage = (name, event, handler, options) => {
  const create = (_hub, _topic, wrong) => {
    // A holder that lingers has no `onChange`, and its component is gone.
    const attach = (room) => room.onMessage(event, (one) => holder.onChange && holder.handler?.(one))
    const holder = { attach, read: () => ({ wrong }) }
    return holder
  }
  const { wrong } = useRoomHolder(name, create, { ...options, handler }, event)
  // This hook has no result that could carry the error.
  useEffect(() => {
    if (wrong) console.warn(`useMessage: ${wrong.message}`)
  }, [wrong])
}

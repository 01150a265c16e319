// React hooks for the client in presence.js.
//
// Each mounted hook is a *holder* of a room or of some users. The provider's hub derives one desired
// state from all holders, and sends only the difference. Rendering reads from the hub and changes
// nothing, so it is safe on a server and in a render that React discards.

"use client"

import {
  createContext,
  createElement,
  useContext,
  useEffect,
  useMemo,
  useSyncExternalStore,
} from "react"

import { PresenceError, connect } from "./presence.js"

/** How long an unmounted holder still counts, so that a remount sends nothing. */
const LINGER_MS = 250
/** The topics of the holders that have no room. */
const USERS = "users"
const LINK = "link"
const NO_ROOM = { users: new Map(), view: { quality: "starting" } }
const NO_TYPISTS = []

/** Serialise with sorted keys, so that equal objects give equal texts. */
const textOf = (given) =>
  JSON.stringify(given, (_, value) =>
    value?.constructor === Object
      ? Object.fromEntries(Object.entries(value).sort(([a], [b]) => (a < b ? -1 : 1)))
      : value,
  )

/** Return a dependency for a token or permit: its text, or the same value for every function. */
const keyOf = (credential) => typeof credential === "function" || credential

const topicOf = (name) => `room:${name.replace(/^room:/, "")}`.normalize()

/** Compare two snapshots field by field, and the maps in them entry by entry. */
const isSame = (one, other) =>
  Object.entries(one).every(([field, value]) => {
    const before = other[field]
    if (value === before || !(value instanceof Map)) return value === before
    return value.size === before.size && [...value].every(([key, item]) => before.get(key) === item)
  })

/** One room, on behalf of all its holders. */
class SharedRoom {
  #hub
  #topic
  /** The meta and the permit that the holders had at the last `sync`. */
  #meta
  #permit
  #permitHolder
  /** {holder: the function that removes its handler from `room`} */
  #stops = new Map()
  room
  users = NO_ROOM.users
  view = NO_ROOM.view
  error

  constructor(hub, topic) {
    this.#hub = hub
    this.#topic = topic
  }

  /** The client fetches a permit again for each new function, so it gets only this one. */
  #fetchPermit = () => this.#permitHolder.permit()

  sync(holders) {
    const metas = holders.map(({ meta }) => meta).filter(Boolean)
    const meta = metas.length ? Object.assign({}, ...metas) : undefined
    // Keep the permit of a holder that has gone, since the others may depend on it.
    this.#permitHolder = holders.findLast(({ permit }) => permit) ?? this.#permitHolder
    const permit = this.#permitHolder?.permit
    const isChanged = textOf(meta) !== textOf(this.#meta) || keyOf(permit) !== this.#permit
    const isRetry = this.error && (isChanged || holders.some((holder) => !this.#stops.has(holder)))
    if (!this.room || isChanged || isRetry) {
      this.#permit = keyOf(permit)
      this.#observe(this.#permit === true ? this.#fetchPermit : permit)
      this.#settle(this.#declare(meta))
    }
    for (const holder of holders) {
      if (!this.#stops.has(holder)) this.#stops.set(holder, holder.attach?.(this.room))
    }
    for (const [holder, stop] of this.#stops) {
      if (holders.includes(holder)) continue
      stop?.()
      this.#stops.delete(holder)
    }
  }

  #observe(permit) {
    const room = this.#hub.client.observe(this.#topic, { permit })
    if (room === this.room) return
    // This is the first call, or the client has dropped the room after a refusal.
    this.room = room
    this.#stops.clear()
    room.onSync(() => this.#update({ users: room.who() }))
    room.onView(() => this.#update())
    room.onRefused((error) => this.#update({ error }))
    if (room.synced) this.#update({ users: room.who() })
  }

  /** Send the keys that the holders have changed, and keep those that `patch` has set. */
  #declare(meta) {
    const { room } = this
    const before = (room.meta && this.#meta) ?? {}
    this.#meta = meta
    if (!meta) return room.meta && room.unset()
    const next = { ...room.meta }
    for (const key of Object.keys({ ...before, ...meta })) {
      if (this.error || textOf(meta[key]) !== textOf(before[key])) next[key] = meta[key]
    }
    return textOf(next) === textOf(room.meta) || room.set(next)
  }

  /** Show the outcome of a request. An error stays until a retry has succeeded. */
  async #settle(answer) {
    const { error } = this
    try {
      await Promise.all([answer, this.room.ready])
      if (error && error === this.error) this.#update({ error: undefined })
    } catch (refusal) {
      this.#update({ error: refusal })
    }
  }

  #update(fields) {
    Object.assign(this, fields)
    if (textOf(this.room.view) !== textOf(this.view)) this.view = this.room.view
    this.#hub.notify(this.#topic)
  }
}

/** The watched users, on behalf of all their holders. */
class SharedWatch {
  #hub
  #watch
  /** {user: the holder whose permit opens the user} */
  #owners = new Map()
  statuses = new Map()

  constructor(hub) {
    this.#hub = hub
    this.#watch = hub.client.watch([])
    this.#watch.onStatus(({ user, status }) => {
      this.statuses.set(user, status)
      hub.notify(USERS)
    })
    hub.client.onRefused((error) => {
      const owner = error.target?.startsWith("user:") && this.#owners.get(error.target.slice(5))
      if (owner) this.#fail(owner, error)
    })
  }

  sync(holders) {
    const [watch, before] = [this.#watch, this.#owners]
    const owners = (this.#owners = new Map())
    for (const holder of holders.filter(({ error }) => !error)) {
      for (const user of holder.users) if (holder.permit || !owners.has(user)) owners.set(user, holder)
    }
    const wanted = new Set(holders.flatMap(({ users }) => users))
    watch.remove([...watch.users].filter((user) => !wanted.has(user)))
    for (const user of this.statuses.keys()) if (!wanted.has(user)) this.statuses.delete(user)
    for (const holder of new Set(owners.values())) {
      const isNew = (user) => before.get(user) !== holder || !watch.users.has(user)
      const users = holder.users.filter((user) => owners.get(user) === holder && isNew(user))
      const permit = keyOf(holder.permit) === true ? holder.fetchPermit : holder.permit
      if (users.length) watch.add(users, { permit }).catch((error) => this.#fail(holder, error))
    }
  }

  /** A refusal drops all users of its request, so the other holders ask for theirs again. */
  #fail(holder, error) {
    holder.error = error
    this.#hub.notify(USERS)
    this.#hub.syncSoon(USERS)
  }
}

/** The client of one provider, and all that its hooks hold. It connects for the first holder. */
class Hub {
  #url
  /** {topic: {holder: the timer that removes it, while it lingers}} */
  #holders = new Map()
  /** The topics whose holders have changed, and those whose holders have something to read. */
  #unsynced = new Set()
  #changed = new Set()
  rooms = new Map()
  watch
  client
  /** Why the session has ended. */
  error

  constructor(url, options) {
    this.#url = url
    this.options = options
  }

  /** Count a holder until shortly after the returned function is called. */
  hold(holder, onChange) {
    const { topic } = holder
    if (!this.client && this.options.token) this.#connect()
    const holders = this.#holders.get(topic) ?? new Map()
    this.#holders.set(topic, holders)
    clearTimeout(holders.get(holder))
    holders.set(holder, undefined)
    holder.onChange = onChange
    this.syncSoon(topic)
    return () => {
      holder.onChange = undefined
      holders.set(holder, setTimeout(() => this.#release(holder, holders), LINGER_MS))
    }
  }

  #release(holder, holders) {
    holders.delete(holder)
    if (!holders.size) this.#holders.delete(holder.topic)
    if (this.#holders.size) return this.syncSoon(holder.topic)
    this.client?.close()
    this.client = this.watch = this.error = undefined
    this.rooms.clear()
  }

  #connect() {
    const { token } = this.options
    const latest = keyOf(token) === true ? () => this.options.token() : token
    this.client = connect(this.#url, { ...this.options, token: latest })
    this.client.onLink(({ state, code, reason }) => {
      if (state !== "ended") return this.notify(LINK)
      // Nothing confirms the last state any more, so the hooks stop showing it.
      this.error = new PresenceError({ code, message: reason })
      this.watch = undefined
      this.rooms.clear()
      for (const topic of this.#holders.keys()) this.notify(topic)
    })
    this.notify(LINK)
  }

  /** Sync after all effects of this commit, so that they cause one request per topic. */
  syncSoon(topic) {
    if (!this.#unsynced.size) queueMicrotask(() => this.#sync())
    this.#unsynced.add(topic)
  }

  #sync() {
    for (const topic of this.#unsynced) {
      this.#unsynced.delete(topic)
      if (!this.client || this.error || topic === LINK) continue
      const holders = [...(this.#holders.get(topic)?.keys() ?? [])]
      if (topic === USERS) (this.watch ??= new SharedWatch(this)).sync(holders)
      else if (holders.length) {
        if (!this.rooms.has(topic)) this.rooms.set(topic, new SharedRoom(this, topic))
        this.rooms.get(topic).sync(holders)
      } else {
        this.rooms.get(topic)?.room.leave().catch(() => {})
        this.rooms.delete(topic)
      }
    }
  }

  /** Tell the holders of a topic to read again, once for all events of a frame. */
  notify(topic) {
    if (this.#changed.has(topic)) return
    this.#changed.add(topic)
    queueMicrotask(() => {
      this.#changed.delete(topic)
      for (const holder of this.#holders.get(topic)?.keys() ?? []) holder.onChange?.()
    })
  }

  /** Return a held room, or undefined. The caller may be an effect that runs before the holder's. */
  async room(topic) {
    await null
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
 * changes. `latest` is assigned to the holder after each render.
 */
const useHolder = (hub, key, create, latest) => {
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
  useEffect(() => {
    Object.assign(holder, latest)
  })
  useEffect(() => hub.syncSoon(holder.topic), [holder, textOf(latest?.meta), keyOf(latest?.permit)])
  return useSyncExternalStore(...store)
}

const linkHolder = (read) => () => ({ topic: LINK, read })

export const PresenceProvider = ({ url, children, ...options }) => {
  const hub = useMemo(() => new Hub(url, options), [textOf(url), keyOf(options.token)])
  useEffect(() => {
    hub.options = options
  })
  useHolder(hub, LINK, linkHolder(() => ({})))
  return createElement(Context.Provider, { value: hub }, children)
}

export const usePresence = () => {
  const read = ({ client, error }) => ({ client, connected: !!client?.connected, error })
  return useHolder(useHub(), LINK, linkHolder(read))
}

export const useRoom = (name, { meta, permit } = {}) => {
  const [hub, topic] = [useHub(), topicOf(name)]
  const create = () => {
    const patch = async (fields) => {
      const room = await hub.room(topic)
      if (room?.meta) return room.patch(fields)
      throw new PresenceError({ code: "not_joined", message: `not in ${topic}: give useRoom a meta` })
    }
    const send = (...message) => quietly(hub.room(topic).then((room) => room?.send(...message) ?? false))
    const read = ({ rooms, error: ended }) => {
      const { users, view, error = ended } = rooms.get(topic) ?? NO_ROOM
      return { users, view, error, patch, send }
    }
    return { topic, read }
  }
  return useHolder(hub, topic, create, { meta, permit })
}

export const useStatuses = (names, { permit } = {}) => {
  const create = () => {
    const unknown = names.map((user) => ({ user, status: "unknown", certain: false }))
    const holder = {
      topic: USERS,
      users: names.map((user) => user.normalize()),
      fetchPermit: () => holder.permit(),
      read: ({ watch, error }) => {
        const statusOf = (index) => watch?.statuses.get(holder.users[index]) ?? unknown[index]
        const statuses = new Map(unknown.map(({ user }, index) => [user, statusOf(index)]))
        return { statuses, error: error ?? holder.error }
      },
    }
    return holder
  }
  return useHolder(useHub(), JSON.stringify([names, keyOf(permit)]), create, { permit })
}

export const useTyping = (name, { permit } = {}) => {
  const [hub, topic] = [useHub(), topicOf(name)]
  const create = () => {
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
      return { typists, error: error ?? shared?.error ?? refusal, ...calls }
    }
    return { topic, read, attach: (room) => room.typing.onChange(() => hub.notify(topic)) }
  }
  return useHolder(hub, topic, create, { permit })
}

export const useMessage = (name, event, handler, { permit } = {}) => {
  const topic = topicOf(name)
  const create = () => {
    // A holder that lingers has no `onChange`, and its component is gone.
    const attach = (room) => room.onMessage(event, (one) => holder.onChange && holder.handler(one))
    const holder = { topic, attach, read: () => ({}) }
    return holder
  }
  useHolder(useHub(), JSON.stringify([topic, event]), create, { handler, permit })
}

/** Return a promise whose rejection may be ignored, because `client.onRefused` has reported it. */
const quietly = (promise) => {
  promise.catch(() => {})
  return promise
}

// A gateway in memory, for the tests of an application. The real client and hooks talk to it.

import { roomTopic } from "./lib/names.js"

/** No heartbeat falls due during a test. */
const DAY_MS = 86_400_000

export class FakeGateway {
  #user
  #sockets = new Set()
  /** The frames that a subscriber gets: {user: its status}, and {topic: its view and snapshot}. */
  #statuses = new Map()
  #rooms = new Map()
  /** {group: each user with her key}, and {group: every window that has been asked for}. */
  #groups = new Map()
  #windows = new Map()
  #own = { type: "own" }
  received = []

  constructor(user = "me") {
    this.#user = user
    const [sockets, receive] = [this.#sockets, this.#receive]
    class WebSocket {
      readyState = 1

      constructor() {
        queueMicrotask(() => this.onopen())
      }

      send(text) {
        receive(JSON.parse(text), this)
      }

      close() {
        sockets.delete(this)
      }
    }
    this.options = { url: "ws://fake.invalid", token: `dev:${user}`, WebSocket, lifecycle: false }
  }

  setStatus(name, status, fields) {
    const user = name.normalize()
    const as_of = status === "unreachable" ? Date.now() : undefined
    this.#statuses.set(user, { type: "status", user, status, as_of, ...fields })
    this.#tell([this.#statuses.get(user), ...[...this.#groups.keys()].flatMap(this.#groupFrames)])
  }

  setGroup(name, members) {
    const group = name.normalize()
    this.#groups.set(group, Array.isArray(members) ? members.map((user) => [user]) : Object.entries(members))
    this.#tell(this.#groupFrames(group))
  }

  setRoom(name, metas, { unreachable = [], profiles } = {}) {
    const topic = roomTopic(name)
    this.#rooms.set(topic, roomFrames(topic, metas, unreachable, profiles))
    this.#tell(this.#rooms.get(topic))
  }

  setIntent({ status, text, emoji, until } = {}) {
    this.#own = { type: "own", status: status === "online" ? "" : status, text, emoji, until }
    this.#tell([this.#own])
  }

  send(room, user, event, payload) {
    this.#tell([{ type: "message", topic: roomTopic(room), event, payload, ...(user === null ? { from_backend: true } : { user, ref: user }) }])
  }

  #receive = (frame, socket) => {
    const { type, id, users = [], topics = [], groups = [], windows = [] } = frame
    const answer = (...frames) => this.#tell(frames, [socket])
    this.received.push(frame)
    if (id) answer({ type: "ok", id })
    if (type === "hello") {
      this.#sockets.add(socket)
      const times = { server_ms: Date.now(), heartbeat_ms: DAY_MS, lease_ms: DAY_MS }
      const session = { session: "fake", gateway: "fake", user: this.#user }
      answer({ type: "welcome", ...session, ...times, caps: ["messages", "own", "groups"] }, this.#own)
    } else if (type === "sub") {
      answer(...users.map((user) => this.#statuses.get(user) ?? { type: "status", user, status: "offline" }))
      answer(...topics.flatMap((topic) => this.#rooms.get(topic) ?? roomFrames(topic, {}, [])))
      if (windows.length) this.#windows.set(groups[0], new Set([...(this.#windows.get(groups[0]) ?? []), ...windows.map(String)]))
      answer(...groups.flatMap(this.#groupFrames))
    } else if (type === "intent") {
      const isText = this.#own.status === "invisible" && frame.status === undefined
      this.setIntent(isText ? { ...this.#own, text: frame.text, emoji: frame.emoji } : frame)
    } else if (type === "amend") this.setIntent({ ...this.#own, ...frame })
    else if (type === "ping") answer({ type: "pong", t: frame.t })
  }

  #groupFrames = (group) => {
    const statusOf = (user) => this.#statuses.get(user.normalize()) ?? { status: "offline" }
    const keys = this.#groups.get(group) ?? []
    const members = keys.map(([user, key]) => memberOf(user, key, statusOf(user))).sort(onlineFirst)
    const certain = keys.every(([user]) => !statusOf(user).as_of && statusOf(user).status !== "unknown")
    const counts = { type: "group", group, certain }
    for (const { status } of members) counts[status] = (counts[status] ?? 0) + 1
    const windows = [...(this.#windows.get(group) ?? [])].map((text) => text.split(",").map(Number))
    return [counts, ...windows.map(([start, size]) => ({ type: "members", group, certain, start, size, members: members.slice(start, start + size) }))]
  }

  /** A client ignores what it does not watch, so all clients get all frames. */
  #tell(frames, sockets = this.#sockets) {
    for (const socket of sockets) {
      for (const frame of frames) queueMicrotask(() => socket.onmessage({ data: JSON.stringify(frame) }))
    }
  }
}

const rankOf = ({ status }) => ({ unreachable: 1, offline: 2, unknown: 2 })[status] ?? 0
const keyOf = ({ user, key }) => (key || user).toLowerCase()
const onlineFirst = (a, b) => rankOf(a) - rankOf(b) || (keyOf(a) < keyOf(b) ? -1 : 1)
const memberOf = (user, key, { status, text, emoji }) => ({ user, status, key: key || undefined, ...(rankOf({ status }) < 2 && { text, emoji }) })

const roomFrames = (topic, metas, unreachable, profiles) => {
  const device = { status: "online", device: "web", since: 1 }
  const entryOf = ([key, meta]) => ({ ref: key, key, ...device, meta, profile: profiles?.[key] })
  const view = unreachable.length
    ? { quality: "partial", silent: ["fake"], as_of: Date.now(), unreachable }
    : { quality: "complete" }
  return [
    { type: "view", scope: topic, ...view },
    { type: "snap", topic, state: Object.entries(metas).map(entryOf) },
  ]
}

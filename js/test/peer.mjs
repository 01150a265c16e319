// A scripted gateway, and the client's fake sockets to it.

import { mock } from "node:test"

import { connect } from "../presence.js"

export const WELCOME = {
  type: "welcome", session: "s1", user: "alice", resume: 0, since: 1, heartbeat_ms: 1000,
  lease_ms: 3000, grace_ms: 15000, grace_gateway_ms: 30000, server_ms: 1, gateway: "a/g0",
}

export const entry = (name, more = {}) => ({
  ref: `ref-${name}`, key: name, status: "online", device: "web", since: 1, meta: {}, ...more,
})

/** Run pending promise callbacks without advancing any timer. */
export const settled = async () => {
  for (let turn = 0; turn < 30; turn += 1) await Promise.resolve()
}

/** Stands in for React Native's `AppState`. */
export class AppState {
  handlers = new Set()

  constructor(currentState = "active") {
    this.currentState = currentState
  }

  addEventListener(_, handler) {
    this.handlers.add(handler)
    return { remove: () => this.handlers.delete(handler) }
  }

  turn = (...states) => states.forEach((state) => this.handlers.forEach((handler) => handler(state)))
}

/** A client with fake sockets. `sockets` lists all that it has opened, newest last. */
export class Peer {
  sockets = []

  constructor(urls = "ws://one", options = {}) {
    const { sockets } = this
    class Socket {
      said = []
      isClosed = false
      readyState = 1

      constructor(url, protocol) {
        Object.assign(this, { url, protocol })
        sockets.push(this)
      }

      send(text) {
        this.said.push(JSON.parse(text))
      }

      close() {
        this.isClosed = true
      }
    }
    this.client = connect(urls, { token: "dev:alice", WebSocket: Socket, random: () => 0.5, ...options })
    this.links = []
    this.stopLinks = this.client.onLink((event) => this.links.push(event))
  }

  get socket() {
    return this.sockets.at(-1)
  }

  /** Return the frames that the client has sent since the last call. */
  said() {
    return this.socket.said.splice(0)
  }

  async open() {
    this.socket.onopen()
    await settled()
    return this.said()[0]
  }

  async tell(...frames) {
    for (const frame of frames) this.socket.onmessage({ data: JSON.stringify(frame) })
    await settled()
  }

  async lose(code = 1006, reason = "") {
    this.socket.onclose({ code, reason })
    await settled()
  }

  /** Answer each `sub` of a room with `ok`, as a gateway does before other frames of the room. */
  async grant(frames = this.said()) {
    const subs = frames.filter(({ type, topics }) => type === "sub" && topics)
    await this.tell(...subs.map(({ id }) => ({ type: "ok", id })))
    return frames
  }

  /** Open and welcome the client, accept its room subscriptions, and return its frames. */
  async stand(more = {}) {
    await this.open()
    await this.tell({ ...WELCOME, ...more })
    return this.grant()
  }

  /** Drop the connection, and welcome the client again. */
  async returns(more = {}) {
    await this.lose()
    mock.timers.tick(1000)
    return this.stand(more)
  }

  async pass(ms) {
    mock.timers.tick(ms)
    await settled()
  }
}

/** Record a room's events as short strings. */
export const told = (room) => {
  const heard = []
  room.onJoin(({ user }) => heard.push(`+${user}`))
  room.onUpdate(({ user, entry: now }) => heard.push(`~${user} ${now.status} ${JSON.stringify(now.meta)}`))
  room.onLeave(({ user, reason }) => heard.push(`-${user} ${reason}`))
  room.onSync(() => heard.push("sync"))
  return heard
}

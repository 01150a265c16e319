// The server of all rivals: it holds one site's devices and watchers, and keeps the devices'
// records. The rivals differ only in how servers share these records, and in what they conclude.
import { randomUUID } from "node:crypto"
import { createServer } from "node:net"
import { keyOf } from "./records.mjs"
import { DEVICE_PORT, PULSE_MS, WATCHER_PORT, onLines, print, send } from "./wire.mjs"

export class Server {
  /** This server's records, by their keys. */
  records = new Map()
  /** Is called after each change of a record. */
  onChange = () => {}

  #sockets = new Map()
  #graces = new Map()
  /** For each watcher's socket, what it was told of each user. */
  #watchers = new Map()
  #verdictOn = () => ({ shown: "doubt" })
  #isOpen = true
  #isReady = false
  #isWoken = false
  #endRest = () => {}

  constructor({ site, addresses, zones, graceMs }) {
    // A restarted server has another id, so that it does not vouch for its predecessor's records.
    Object.assign(this, { site, addresses, zones, graceMs, id: `${site}-${randomUUID().slice(0, 8)}` })
    listen(addresses[site], DEVICE_PORT, (socket) => this.#takeDevice(socket))
    listen(addresses[site], WATCHER_PORT, (socket) => this.#takeWatcher(socket))
    setInterval(() => this.#watchers.forEach((_, socket) => send(socket, [])), PULSE_MS)
  }

  /** Tells the harness, once, that the system runs. */
  announce(version) {
    if (!this.#isReady) print({ ready: true, version })
    this.#isReady = true
  }

  /** Tells the watchers where `verdictOn(user)`, which is `{ shown, why }`, has changed. */
  show(verdictOn) {
    this.#verdictOn = verdictOn
    for (const [socket, told] of this.#watchers) {
      const changes = []
      for (let user = 0; user < told.length; user++) {
        const verdict = verdictOn(user)
        if (verdict.shown !== told[user]) changes.push({ user, ...verdict })
        told[user] = verdict.shown
      }
      if (changes.length > 0) send(socket, changes)
    }
  }

  /** Waits for at most `ms`, until a record changes or `wake` is called. */
  async rest(ms) {
    if (!this.#isWoken) {
      let timer
      await new Promise((end) => (timer = setTimeout((this.#endRest = end), ms)))
      clearTimeout(timer)
    }
    this.#isWoken = false
  }

  wake() {
    this.#isWoken = true
    this.#endRest()
  }

  /** Sends all devices away, and refuses new ones. They are in doubt, and their grace waits. */
  close() {
    if (!this.#isOpen) return
    this.#isOpen = false
    this.#sockets.forEach(sendAway)
    this.#sockets.clear()
    for (const record of this.records.values()) {
      if (record.status !== "offline") this.#put({ ...record, status: "doubt" })
    }
  }

  /** Takes devices again. Those that were sent away get a whole grace period from now. */
  open() {
    if (this.#isOpen) return
    this.#isOpen = true
    for (const record of this.records.values()) if (record.status === "doubt") this.#beginGrace(record)
  }

  /** Drops the records of a closed server. */
  forgetIfClosed() {
    if (!this.#isOpen) this.records.clear()
  }

  #takeDevice(socket) {
    if (!this.#isOpen) return sendAway(socket.resume())
    let key
    onLines(socket, (line) => {
      if (key === undefined) this.#admit(socket, (key = keyOf(line)), line.epoch)
      if (this.#sockets.get(key) === socket) this.#put({ ...line, isGoodbye: line.status === "offline" })
    })
    socket.on("close", () => {
      if (this.#sockets.get(key) !== socket) return
      this.#sockets.delete(key)
      if (this.records.get(key).status !== "offline") this.#beginGrace(this.records.get(key))
    })
  }

  #admit(socket, key, epoch) {
    if (!this.#isOpen) return sendAway(socket)
    // After a pause, connections that the device has long given up are still in the queue.
    if (this.records.get(key)?.epoch > epoch) return socket.destroy()
    this.#sockets.set(key, socket)
    send(socket, { served: true })
  }

  #takeWatcher(socket) {
    onLines(socket, ({ users }) => {
      this.#watchers.set(socket, Array(users))
      this.show(this.#verdictOn)
    })
    socket.on("close", () => this.#watchers.delete(socket))
  }

  #beginGrace(record) {
    const lapse = () => this.#put({ ...record, status: "offline" })
    this.#graces.set(keyOf(record), setTimeout(lapse, this.graceMs))
  }

  #put(record) {
    clearTimeout(this.#graces.get(keyOf(record)))
    this.records.set(keyOf(record), { ...record, at: Date.now() })
    this.wake()
    this.onChange()
  }
}

function listen(host, port, take) {
  createServer({ noDelay: true }, (socket) => take(socket.on("error", () => {}))).listen(port, host)
}

function sendAway(socket) {
  send(socket, { served: false })
  socket.end()
}

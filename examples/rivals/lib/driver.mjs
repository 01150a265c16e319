// The devices and the watchers of all rivals, which follow the orders of docs/rivals.md.
import { DEVICE_PORT, PULSE_MS, WATCHER_PORT, dial, onLines, print, send } from "./wire.mjs"

const DIAL_MS = 1_000
const RETRY_MS = 250

/**
 * Connects to the port for devices or watchers, and passes the server's lines to `take`. Returns
 * the socket, and a function that sends a line. Another protocol also gets an object to keep
 * things in, which lasts for as long as the device's session.
 */
function openLines(host, port, take) {
  const socket = dial(host, port)
  onLines(socket, take)
  return { socket, say: (line) => send(socket, line) }
}

export function drive({ users, addresses, pinned, open = openLines }) {
  const watchers = addresses.map((address, site) => new Watcher(site, open.bind(null, address), users))
  const devices = Array.from({ length: users }, (_, user) =>
    [0, 1].map((device) => new Device({ user, device }, addresses, pinned, open)),
  )
  const orders = {
    ping: () => print({ ready: true, can: ["devices", "service", "restart"] }),
    watch: ({ site }) => watchers[site].reconnect(),
    "sign-in": ({ site, status }, device) => device.signIn(site, status),
    move: ({ site, status }, device) => device.goTo(site, status),
    set: ({ status }, device) => device.set(status),
    "sign-off": (_, device) => device.signOff(),
    crash: (_, device) => device.hangUp(),
  }
  onLines(process.stdin, (order) => orders[order.do](order, devices[order.user]?.[order.device ?? 0]))
}

/** Stays at its site through a lost connection. Once sent away, it dials each site in turn. */
class Device {
  #name
  #addresses
  #isPinned
  #site
  #status
  #open
  #session
  #socket
  #say
  #retry
  #epoch = 0
  #isSearching = false
  #isServed = false

  constructor(name, addresses, isPinned, open) {
    this.#name = name
    this.#addresses = addresses
    this.#isPinned = isPinned
    this.#open = open
  }

  signIn(site, status) {
    this.#session = {}
    this.goTo(site, status)
  }

  goTo(site, status) {
    this.hangUp()
    this.#site = site
    this.#status = status
    this.#isSearching = false
    this.#dial()
  }

  set(status) {
    this.#status = status
    if (this.#socket) this.#say({ ...this.#name, epoch: this.#epoch, status })
  }

  signOff() {
    this.set("offline")
    this.hangUp()
  }

  hangUp() {
    clearTimeout(this.#retry)
    this.#socket?.destroySoon()
    this.#socket = undefined
    this.#report(false)
  }

  #dial() {
    if (this.#isSearching) this.#site = (this.#site + 1) % this.#addresses.length
    const take = ({ served }) => {
      clearTimeout(giveUp)
      if (socket !== this.#socket) return
      if (served) return this.#report(true)
      this.#isSearching = !this.#isPinned
      socket.destroy()
    }
    const { socket, say } = this.#open(this.#addresses[this.#site], DEVICE_PORT, take, this.#session)
    const giveUp = setTimeout(() => socket.destroy(), DIAL_MS)
    this.#socket = socket
    this.#say = say
    this.#epoch++
    this.set(this.#status)
    socket.on("close", () => {
      clearTimeout(giveUp)
      if (socket !== this.#socket) return
      this.hangUp()
      this.#retry = setTimeout(() => this.#dial(), RETRY_MS)
    })
  }

  #report(served) {
    if (served !== this.#isServed) print({ ...this.#name, site: this.#site, served })
    this.#isServed = served
  }
}

/** Prints what one site's server shows, and doubt while that server is silent. */
class Watcher {
  #site
  #open
  #users
  #socket
  #hasShown = false

  constructor(site, open, users) {
    this.#site = site
    this.#open = open
    this.#users = users
    this.#dial()
  }

  reconnect() {
    this.#socket.destroy()
  }

  #dial() {
    const { socket, say } = this.#open(WATCHER_PORT, (changes) => {
      for (const change of changes) print({ site: this.#site, ...change })
      this.#hasShown = true
    })
    this.#socket = socket
    socket.setTimeout(DIAL_MS, () => socket.destroy())
    socket.on("connect", () => socket.setTimeout(3 * PULSE_MS))
    say({ users: this.#users })
    socket.on("close", () => {
      if (this.#hasShown) this.#doubtAll()
      setTimeout(() => this.#dial(), RETRY_MS)
    })
  }

  #doubtAll() {
    this.#hasShown = false
    for (let user = 0; user < this.#users; user++) print({ site: this.#site, user, shown: "doubt" })
  }
}

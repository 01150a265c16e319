// The driver's connections as XMPP streams. The resource of a device is `DEVICE-EPOCH`, so that a
// watcher can count its newest session, as lib/records.mjs does.
import { randomUUID } from "node:crypto"
import xml from "@xmpp/xml"
import { newestByUser, statusOf } from "./records.mjs"
import { PULSE_MS, WATCHER_PORT, dial } from "./wire.mjs"

export const DOMAIN = "localhost"
export const PASSWORD = "rival"

const MANAGED = 'xmlns="urn:xmpp:sm:3"'
const HEADER = `<stream:stream xmlns="jabber:client" xmlns:stream="http://etherx.jabber.org/streams" to="${DOMAIN}" version="1.0">`
const PRESENCES = {
  online: "<presence/>",
  away: "<presence><show>away</show></presence>",
  dnd: "<presence><show>dnd</show></presence>",
  offline: '<presence type="unavailable"/></stream:stream>',
}

/** Is an `open` of lib/driver.mjs. */
export function openXmpp(host, port, take, session) {
  const stream = new Stream(dial(host, port))
  const say = port === WATCHER_PORT ? ({ users }) => watch(stream, users, take) : device(stream, session, take)
  return { socket: stream.socket, say }
}

/** If the connection closes, its promises stay pending. */
class Stream {
  onElement = () => {}
  #parser

  constructor(socket) {
    this.socket = socket.setEncoding("utf8").on("data", (text) => this.#parser.write(text))
  }

  async logIn(name) {
    await this.#begin()
    await this.ask(`<auth xmlns="urn:ietf:params:xml:ns:xmpp-sasl" mechanism="PLAIN">${btoa(`\0${name}\0${PASSWORD}`)}</auth>`)
    await this.#begin()
  }

  bind(resource) {
    return this.ask(`<iq type="set" id="bind"><bind xmlns="urn:ietf:params:xml:ns:xmpp-bind"><resource>${resource}</resource></bind></iq>`)
  }

  /** Returns the next element. Those after it go to `then`. */
  ask(text, then = () => {}) {
    this.socket.write(text)
    return new Promise((resolve) => {
      this.onElement = (element) => {
        this.onElement = then
        resolve(element)
      }
    })
  }

  #begin() {
    this.#parser = new xml.Parser()
    this.#parser.on("element", (element) => this.onElement(element)).on("error", () => this.socket.destroy())
    return this.ask(HEADER)
  }
}

function device(stream, session, take) {
  let last, isIn
  function acknowledge({ name }) {
    if (name === "r") stream.socket.write(`<a ${MANAGED} h="${session.handled}"/>`)
    if (["presence", "message", "iq"].includes(name)) session.handled++
  }

  async function enter({ user, device, epoch }) {
    await stream.logIn(`user${user}`)
    // To resume, this node must reach the old one. If that hangs, the next dial logs in anew.
    const { id, handled } = session
    session.id = undefined
    const answer = id && (await stream.ask(`<resume ${MANAGED} previd="${id}" h="${handled}"/>`, acknowledge))
    if (answer?.name === "resumed") session.id = id
    else {
      await stream.bind(`${device}-${epoch}`)
      session.handled = 0
      session.id = (await stream.ask(`<enable ${MANAGED} resume="true"/>`, acknowledge)).attrs.id
    }
    isIn = true
    stream.socket.write(PRESENCES[last.status])
    take({ served: true })
  }

  return (line) => {
    if (!last) enter(line)
    if (isIn) stream.socket.write(PRESENCES[line.status])
    last = line
  }
}

async function watch(stream, users, take) {
  const records = Array.from({ length: users }, () => new Map())
  const shown = (user) => {
    const devices = newestByUser(records[user].values())[user] ?? []
    return { user, shown: statusOf(devices), why: "this followed from the last presence of each device" }
  }
  await stream.logIn("watcher0")
  await stream.bind(randomUUID())
  stream.onElement = (element) => {
    const [, user, device, epoch] = (element.attrs.from?.match(/^user(\d+)@.*\/(\d)-(\d+)$/) ?? []).map(Number)
    if (element.name !== "presence" || !records[user]) return take([])
    const status = element.attrs.type ? "offline" : (element.getChildText("show") ?? "online")
    records[user].set(element.attrs.from, { user, device, epoch, status })
    take([shown(user)])
  }
  take(records.map((_, user) => shown(user)))
  stream.socket.write(PRESENCES.online)
  const pulse = setInterval(() => stream.socket.write('<iq type="get" id="pulse"><ping xmlns="urn:xmpp:ping"/></iq>'), PULSE_MS)
  stream.socket.on("close", () => clearInterval(pulse))
}

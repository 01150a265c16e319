// Follows rooms over a gateway's event stream. That is no session, so looking makes nobody online.
//
// A snapshot may lack an entry only because its gateway has not heard of it yet, as after a restart.
// So such an entry stays in doubt, and has left only once the room has been complete without it.

import { RETRY_MS, Refused, contact, inEachSpell, pause, recheck, request } from "./contact.js"
import { pathOf } from "./feed.js"

/** A gateway sends a beat every 2 s. */
const SILENCE_MS = 6_000
/** By then a gateway has noticed a silent server, and no longer calls the room complete. */
const SETTLE_MS = 4_000
/** A stream sends no view for a room until there is doubt. */
const COMPLETE = { quality: "complete" }

/** The entries of a room, and how complete they are. */
class Room {
  /** {ref: entry} */
  entries = new Map()
  view = COMPLETE
  /** Whether any stream has sent its entries, and whether the present one has. */
  isKnown = false
  isCurrent = false
  /** Set in place of the entries, if the page reads too slowly for them. */
  count = null
  /** The refs for which the present stream has not vouched. */
  #unconfirmed = new Set()
  /** Whether the view is from an earlier stream, and so ends with the next snapshot. */
  #isViewOld = false
  #snapshotAt = 0
  #parts = []

  constructor(name) {
    this.name = name
  }

  /** The refs of the entries that may be gone. */
  get doubted() {
    return [...this.view.unreachable ?? [], ...this.#unconfirmed]
  }

  get isComplete() {
    return this.isCurrent && this.view.quality === "complete"
  }

  /** Record that the stream has ended. */
  interrupt() {
    this.#stopVouching()
    this.#isViewOld = true
    this.count = null
  }

  /** Apply a frame, and return its changes as {entry, previous, reason}. The first snapshot has none. */
  take(kind, frame) {
    if (kind === "view") [this.view, this.#isViewOld] = [frame, false]
    if (kind === "count") {
      this.#stopVouching()
      this.count = frame.users
    }
    if (kind === "snap") return this.#takeSnapshot(frame)
    if (kind !== "diff") return []
    return this.#change([...frame.joins ?? [], ...frame.updates ?? []], frame.leaves ?? [])
  }

  /** Remove the entries that have not been confirmed in time, and return those changes. */
  settle() {
    if (!this.#unconfirmed.size || !this.isComplete || performance.now() - this.#snapshotAt < SETTLE_MS) return []
    const deviceOf = ({ key, device }) => JSON.stringify([key, device])
    const changes = this.#change([], [...this.#unconfirmed].map((ref) => ({ ref })))
    // A device that is back with a new session has not left.
    const present = new Set([...this.entries.values()].map(deviceOf))
    return changes.filter(({ previous }) => !present.has(deviceOf(previous)))
  }

  #stopVouching() {
    this.isCurrent = false
    this.#unconfirmed = new Set(this.entries.keys())
  }

  #takeSnapshot({ state, part = 0, last = true }) {
    this.#parts = part ? this.#parts.concat(state) : state
    if (!last) return []
    this.#stopVouching()
    const changes = this.#change(this.#parts, [])
    if (this.#isViewOld) [this.view, this.#isViewOld] = [COMPLETE, false]
    const wasKnown = this.isKnown
    Object.assign(this, { isKnown: true, isCurrent: true, count: null })
    this.#snapshotAt = performance.now()
    return wasKnown ? changes : []
  }

  #change(entries, leaves) {
    const changes = []
    for (const { ref, reason } of leaves) {
      if (this.entries.has(ref)) changes.push({ previous: this.entries.get(ref), reason })
      this.entries.delete(ref)
      this.#unconfirmed.delete(ref)
    }
    for (const entry of entries) {
      const previous = this.entries.get(entry.ref)
      if (JSON.stringify(previous) !== JSON.stringify(entry)) changes.push({ entry, previous })
      this.entries.set(entry.ref, entry)
      this.#unconfirmed.delete(entry.ref)
    }
    return changes
  }
}

/** Some rooms, kept current until `signal` ends. `onChanges` gets a room and the result of `take`. */
export class RoomStream {
  /** Why a room was refused, by its topic. */
  refused = new Map()
  /** Why there is no stream, if that is known. */
  error = null
  #onChanges

  constructor(names, { signal, onChanges }) {
    const topicOf = (name) => (name.startsWith("room:") ? name : `room:${name}`).normalize()
    this.rooms = new Map(names.map((name) => [topicOf(name), new Room(name.normalize())]))
    this.#onChanges = onChanges
    inEachSpell(signal, (spell) => this.#run(spell))
  }

  /** The rooms that the token opens, as far as is known. */
  get open() {
    return this.error?.isFinal ? [] : [...this.rooms].filter(([topic]) => !this.refused.has(topic)).map(([, room]) => room)
  }

  async #run(spell) {
    this.error = null
    spell.addEventListener("abort", () => this.#interrupt())
    while (!spell.aborted && this.open.length) {
      const error = await this.#read(spell).then(recheck, (failure) => failure)
      if (spell.aborted) return
      const isOfRoom = error instanceof Refused && this.rooms.has(error.target)
      if (isOfRoom) this.refused.set(error.target, error.message)
      else this.error = error
      this.#interrupt()
      if (!isOfRoom) await pause(RETRY_MS, spell)
    }
  }

  #interrupt() {
    for (const room of this.rooms.values()) {
      room.interrupt()
      this.#onChanges(room, [])
    }
    contact.onChange()
  }

  /** Read one stream to its end. Throw if it does not open. */
  async #read(spell) {
    const silence = new AbortController()
    const giveUp = () => silence.abort(new DOMException("the gateway is silent", "TimeoutError"))
    let timer = setTimeout(giveUp, SILENCE_MS)
    try {
      const topics = [...this.rooms.keys()].filter((topic) => !this.refused.has(topic))
      const response = await request(pathOf("events", { topics }), AbortSignal.any([spell, silence.signal]))
      const reader = response.body.pipeThrough(new TextDecoderStream()).getReader()
      const next = () => reader.read().catch(() => ({ done: true }))
      this.error = null
      for (let unread = "", chunk; !(chunk = await next()).done && !spell.aborted;) {
        clearTimeout(timer)
        timer = setTimeout(giveUp, SILENCE_MS)
        const blocks = (unread + chunk.value).split("\n\n")
        unread = blocks.pop()
        for (const block of blocks) this.#take(block)
        for (const room of this.open) this.#onChanges(room, room.settle())
        contact.onChange()
      }
    } finally {
      clearTimeout(timer)
    }
  }

  #take(block) {
    const [, kind, data] = /^event: (\w+)\ndata: ([^\n]*)$/m.exec(block) ?? []
    const frame = JSON.parse(data ?? "{}")
    if (kind === "err" && this.rooms.has(frame.target)) this.refused.set(frame.target, frame.message)
    const room = this.rooms.get(frame.topic ?? frame.scope ?? frame.target)
    if (room) this.#onChanges(room, room.take(kind, frame))
  }
}

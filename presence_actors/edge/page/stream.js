// Follows rooms over a gateway's event stream. That is no session, so looking makes nobody online.

import { Refused, pathOf, pause, request, service } from "./api.js"

const RETRY_MS = 1_000
/** A gateway sends a beat every 2 s. */
const SILENCE_MS = 6_000
/** A stream sends no view for a room until there is doubt. */
const COMPLETE = { quality: "complete" }

/** The entries of a room, and how complete they are. */
class Room {
  /** {ref: entry} */
  entries = new Map()
  view = COMPLETE
  /** Whether the view is from an earlier stream, and so ends with the next snapshot. */
  isViewOld = false
  isKnown = false
  /** Set in place of the entries, if the page reads too slowly for them. */
  count = null
  #parts = []

  constructor(name) {
    this.name = name
  }

  /** Apply a frame, and return its changes as {entry, previous, reason}. The first snapshot has none. */
  take(kind, frame) {
    if (kind === "view") Object.assign(this, { view: frame, isViewOld: false })
    if (kind === "count") this.count = frame.users
    if (kind === "snap") return this.#takeSnapshot(frame)
    if (kind !== "diff") return []
    return this.#change([...frame.joins ?? [], ...frame.updates ?? []], frame.leaves ?? [])
  }

  #takeSnapshot({ state, part = 0, last = true }) {
    this.#parts = part ? this.#parts.concat(state) : state
    if (!last) return []
    const refs = new Set(this.#parts.map(({ ref }) => ref))
    const changes = this.#change(this.#parts, [...this.entries.values()].filter(({ ref }) => !refs.has(ref)))
    if (this.isViewOld) Object.assign(this, { view: COMPLETE, isViewOld: false })
    const wasKnown = this.isKnown
    Object.assign(this, { isKnown: true, count: null })
    return wasKnown ? changes : []
  }

  #change(entries, leaves) {
    const changes = []
    for (const { ref, reason } of leaves) {
      if (this.entries.has(ref)) changes.push({ previous: this.entries.get(ref), reason })
      this.entries.delete(ref)
    }
    for (const entry of entries) {
      const previous = this.entries.get(entry.ref)
      if (JSON.stringify(previous) !== JSON.stringify(entry)) changes.push({ entry, previous })
      this.entries.set(entry.ref, entry)
    }
    return changes
  }
}

/** Some rooms, kept current until `signal` ends. `onChanges` gets a room and the result of `take`. */
export class RoomStream {
  /** Why a room was refused, by its name. */
  refused = new Map()
  error = null

  constructor(names, { signal, onChanges }) {
    const topicOf = (name) => (name.startsWith("room:") ? name : `room:${name}`).normalize()
    this.rooms = new Map(names.map((name) => [topicOf(name), new Room(name.normalize())]))
    this.#run(signal, onChanges)
  }

  async #run(signal, onChanges) {
    while (!signal.aborted && this.refused.size < this.rooms.size) {
      try {
        await this.#read(signal, onChanges)
      } catch (error) {
        if (error instanceof Refused && this.rooms.has(error.target)) this.refused.set(error.target, error.message)
        else this.error = error instanceof Refused ? error : null
        if (!signal.aborted) service.onChange()
        if (this.error?.isFinal) return
        if (error.target) continue
      }
      await pause(RETRY_MS, signal)
    }
  }

  async #read(signal, onChanges) {
    const silence = new AbortController()
    const giveUp = () => silence.abort(new DOMException("the gateway is silent", "TimeoutError"))
    let timer = setTimeout(giveUp, SILENCE_MS)
    try {
      const topics = [...this.rooms.keys()].filter((topic) => !this.refused.has(topic))
      const response = await request(pathOf("events", { topics }), AbortSignal.any([signal, silence.signal]))
      const reader = response.body.pipeThrough(new TextDecoderStream()).getReader()
      this.error = null
      for (const room of this.rooms.values()) room.isViewOld = true
      for (let unread = "", chunk; !(chunk = await reader.read()).done;) {
        clearTimeout(timer)
        timer = setTimeout(giveUp, SILENCE_MS)
        const blocks = (unread + chunk.value).split("\n\n")
        unread = blocks.pop()
        for (const block of blocks) this.#take(block, onChanges)
      }
    } finally {
      clearTimeout(timer)
    }
  }

  #take(block, onChanges) {
    const [, kind, data] = /^event: (\w+)\ndata: ([^\n]*)$/m.exec(block) ?? []
    const frame = JSON.parse(data ?? "{}")
    if (kind === "err" && this.rooms.has(frame.target)) this.refused.set(frame.target, frame.message)
    const room = this.rooms.get(frame.topic ?? frame.scope ?? frame.target)
    if (!room) return
    onChanges(room, room.take(kind, frame))
    service.onChange()
  }
}

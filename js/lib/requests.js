// Requests on their way to a gateway: their limits, their order and their answers.

import { PresenceError, isTemporary, quietly } from "./errors.js"
import { groupOf, userOf } from "./names.js"
import { now, resendMs } from "./time.js"
import { textOf } from "./values.js"

/** @typedef {import("./errors.js").Refusal} Refusal */

/**
 * @typedef {object} Frame
 * @property {string} type
 * @property {number} [id]
 * @property {number} [at] When the user made this change. It is sent as an age.
 * @property {string} [topic]
 * @property {number} [since]
 * @property {string[]} [topics] Rooms, or groups as `group:NAME`.
 * @property {string[]} [users]
 * @property {object} [keys]
 * @property {number[][]} [windows]
 * @property {string} [cursor]
 * @property {boolean} [counts]
 * @property {boolean} [isAlone] Whether a `sub` needs a frame of its own. It is not sent.
 */

/**
 * An unanswered frame. One without `waiting` callbacks is *standing*: it restates desired state.
 * @typedef {object} Flight
 * @property {Frame} frame
 * @property {((error?: PresenceError) => void)[]} waiting
 * @property {Frame} [instead] The last accepted state, which is sent after a refusal.
 */

/** @typedef {Refusal & { type?: string }} Answer */

/** A gateway closes the connection after a longer frame, which fails all other requests too. */
const FRAME_BYTES_MAX = 65_536
const NAMES_PER_FRAME = 50
/** So many rooms are subscribed to at once, each in its own frame. Further ones share frames. */
const SINGLE_SUBS = 4
const CHANGES_MAX = 1_000
/** Each of a connection's 2,000 subscriptions may have a `sub` and a permit of its own. */
const FLIGHTS_MAX = CHANGES_MAX + 2 * 2_000
const OVERSIZED = { code: "too_big", message: `a frame may have at most ${FRAME_BYTES_MAX} bytes` }
const TOO_MANY = { code: "too_many", message: "too many requests wait for an answer" }
/** A lane is a sequence of frames that must keep their order: one per room, and these two. */
const USERS = "users"
export const AMEND = "amend"

/** @param {Frame} frame */
const laneOf = ({ type, topic, topics, users }) => (type === AMEND ? AMEND : users ? USERS : (topic ?? topics?.[0]))

/**
 * Give groups their own field, in which a gateway expects them.
 * @param {Frame} frame
 */
const withGroups = (frame) =>
  groupOf(frame.topics?.[0]) === undefined ? frame : { ...frame, topics: undefined, groups: frame.topics?.map(groupOf) }

/**
 * Return what the `sub`s in one frame must have in common.
 * @param {Frame} frame
 */
const kindOf = ({ topics = [], counts }) => (groupOf(topics[0]) === undefined ? !!counts : "group")

/**
 * Add the age of a request, so that an old one counts neither as recent nor as device activity.
 * @param {Frame} frame
 */
export const aged = ({ at = NaN, ...frame }) => ({ ...frame, age_ms: now() - at || undefined })

/**
 * @template Name
 * @param {Name[]} names
 */
export const inParts = (names, size = NAMES_PER_FRAME) =>
  Array.from({ length: Math.ceil(names.length / size) }, (_, part) =>
    names.slice(part * size, (part + 1) * size),
  )

/**
 * Count the bytes of UTF-8 without `TextEncoder`, which React Native may lack.
 * @param {string} text
 */
export const bytesOf = (text) => encodeURI(text).replace(/%../g, "-").length

/** @param {string} text */
const isOversized = (text) => text.length * 3 > FRAME_BYTES_MAX && bytesOf(text) > FRAME_BYTES_MAX

/**
 * Throw if a frame must not be sent.
 * @param {Frame} frame
 */
export const checkFrame = (frame) => {
  const text = textOf(frame, (_, value) => {
    if (typeof value !== "number" || Number.isFinite(value)) return value
    // JSON would turn it into null, which removes a field.
    throw new PresenceError({ code: "bad_frame", message: "a number is NaN or infinite" })
  })
  if (isOversized(text)) throw new PresenceError(OVERSIZED)
}

export class Requests {
  #client
  #ids = 0
  /** @type {Map<number, Flight>} In the order of the requests. */
  #flights = new Map()
  /** @type {Map<number, (answer?: Answer) => void>} The frames that no later connection repeats. */
  #once = new Map()
  /** @type {Map<number, Frame>} The frames that were written on this connection, and have no answer. */
  #written = new Map()
  /** @type {Map<string | undefined, (Frame | { isOpen: boolean })[]>} Frames behind their gates. */
  #lanes = new Map()
  /** The `sub`s of whole rooms, or of counts, in this turn of the event loop: their number, and those that wait. */
  #subs = 0
  /** @type {Frame[]} */
  #batch = []
  /** @type {Refusal | undefined} */
  #ended

  /**
   * @param {object} client
   * @param {import("./time.js").Timers} client.timers
   * @param {() => boolean} client.isOpen Whether there is a connection.
   * @param {(text: string, frame: Frame) => void} client.write
   * @param {(flight: Flight, answer: Answer) => void} client.onAnswer Takes each final answer.
   */
  constructor(client) {
    this.#client = client
    this.timers = client.timers
  }

  get isOpen() {
    return this.#client.isOpen()
  }

  get flights() {
    return [...this.#flights.values()]
  }

  /** @param {number} id */
  has(id) {
    return this.#flights.has(id)
  }

  /** @param {(frame: Frame) => boolean} matches */
  findLast(matches) {
    return [...this.#flights].findLast(([, { frame }]) => matches(frame))
  }

  /**
   * Send a frame, and settle with its answer.
   * @param {Frame} frame
   */
  ask(frame) {
    /** @type {Promise<void>} */
    const answer = new Promise((resolve, reject) => {
      checkFrame(frame)
      if (this.#isFull(frame)) throw new PresenceError(TOO_MANY)
      /** @param {PresenceError} [error] */
      const done = (error) => {
        // `onLink` reports the end of the session, so avoid an unhandled rejection here.
        if (typeof error?.code === "number") queueMicrotask(() => quietly(answer))
        if (error) reject(error)
        else resolve()
      }
      this.enqueue(frame, [done])
    })
    return answer
  }

  /** @param {Frame} frame */
  #isFull(frame) {
    const { size } = this.#flights
    if (size >= FLIGHTS_MAX) return true
    if (size < CHANGES_MAX || !("at" in frame)) return false
    return this.flights.filter((flight) => "at" in flight.frame).length >= CHANGES_MAX
  }

  /**
   * Send a frame on this connection or never. Resolve with its answer, if one comes.
   * @param {Frame} frame
   * @returns {Promise<Answer | undefined>}
   */
  askOnce(frame) {
    return new Promise((resolve) => {
      checkFrame(frame)
      if (!this.#client.isOpen()) return resolve(undefined)
      this.#once.set(++this.#ids, resolve)
      this.send({ ...frame, id: this.#ids })
    })
  }

  /**
   * Send a frame, and keep it until it is answered. Return its id.
   * @param {Frame} frame
   * @param {Flight["waiting"]} waiting
   * @param {Frame} [instead]
   */
  enqueue(frame, waiting = [], instead) {
    const id = ++this.#ids
    this.#flights.set(id, { frame, waiting, instead })
    if (this.#ended) this.answer(id, this.#ended)
    else this.send({ ...frame, id })
    return id
  }

  /**
   * Ignore the answer to a standing frame.
   * @param {number} id
   */
  cancel(id) {
    this.#flights.delete(id)
  }

  /**
   * Send a frame, even to an unresponsive gateway, which may only be slow.
   * @param {Frame} frame
   */
  send(frame) {
    const queue = this.#lanes.get(laneOf(frame))
    if (queue) queue.push(frame)
    else this.#write(frame)
  }

  /** @param {Frame} frame */
  #write({ isAlone, ...frame }) {
    // A cursor, a range and windows would apply to all topics of a frame.
    const mayShare = frame.type === "sub" && frame.topics && !(isAlone || frame.cursor || frame.keys || frame.windows)
    if (mayShare && !this.#subs++) {
      Promise.resolve().then(() => {
        this.#subs = 0
        this.#writeBatch()
      })
    }
    if (mayShare && this.#subs > SINGLE_SUBS) return void this.#batch.push(frame)
    this.#writeBatch()
    this.#writeNow(frame)
  }

  /** One room fails a whole `sub`. Each room is then asked for again, to get its own answer. */
  #writeBatch() {
    const batch = this.#batch.splice(0).filter(({ id = 0 }) => this.has(id))
    const kinds = [...new Set(batch.map(kindOf))]
    for (const part of kinds.flatMap((kind) => inParts(batch.filter((frame) => kindOf(frame) === kind)))) {
      this.#once.set(++this.#ids, (answer) => {
        if (!answer) return
        for (const frame of part) {
          if (!answer.code || isTemporary(answer)) this.answer(frame.id ?? 0, answer)
          else this.send({ ...frame, isAlone: true })
        }
      })
      this.#writeNow({ ...part[0], id: this.#ids, topics: part.flatMap(({ topics = [] }) => topics) })
    }
  }

  /** @param {Frame} frame */
  #writeNow(frame) {
    const { id } = frame
    const isSettled = id && !this.#flights.has(id) && !this.#once.has(id)
    if (isSettled || !this.#client.isOpen()) return
    const text = textOf(aged(withGroups(frame)))
    // A frame can grow after `checkFrame`: by its id, or when patches are merged.
    if (isOversized(text)) return void (id && queueMicrotask(() => this.answer(id, OVERSIZED)))
    if (id) this.#written.set(id, frame)
    this.#client.write(text, frame)
  }

  /**
   * Return a function that gives a refusal without an id to each frame so far that is still unanswered.
   * @param {Refusal} refusal
   */
  suspect(refusal) {
    const suspects = [...this.#written]
    return () => suspects.forEach(([id, frame]) => this.#written.get(id) === frame && this.answer(id, refusal))
  }

  /**
   * Hold further frames in the lanes of these topics until a promise resolves.
   * @param {string[]} topics
   * @param {Promise<unknown>} until
   */
  async hold(topics, until) {
    const gate = { isOpen: false }
    const lanes = new Set(topics.map((topic) => (userOf(topic) === undefined ? topic : USERS)))
    for (const lane of lanes) {
      const queue = this.#lanes.get(lane) ?? []
      queue.push(gate)
      this.#lanes.set(lane, queue)
    }
    await until
    gate.isOpen = true
    for (const lane of lanes) {
      const queue = this.#lanes.get(lane) ?? []
      const closed = queue.findIndex((one) => "isOpen" in one && !one.isOpen)
      if (closed < 0) this.#lanes.delete(lane)
      for (const one of closed < 0 ? queue : queue.splice(0, closed)) if ("type" in one) this.#write(one)
    }
  }

  /**
   * @param {number} id
   * @param {Answer} answer
   */
  answer(id, answer) {
    this.#written.delete(id)
    this.#once.get(id)?.(answer)
    this.#once.delete(id)
    const flight = this.#flights.get(id)
    if (!flight) return
    const { frame, waiting } = flight
    if (isTemporary(answer) && (!waiting.length || ["sub", "permit"].includes(frame.type))) {
      // After a reconnect the id is gone, because the frame was restated under a new one.
      this.timers.set(() => this.send({ ...frame, id }), resendMs(answer.retry_after_ms))
    } else {
      this.#flights.delete(id)
      this.#client.onAnswer(flight, answer)
    }
  }

  /**
   * Drop what belongs to a connection that has ended.
   * @param {Refusal} [refusal] Also fails the requests that the next connection would repeat.
   */
  disconnect(refusal) {
    this.#lanes.clear()
    this.#written.clear()
    this.#batch = []
    if (refusal) this.answerAll(refusal)
    for (const done of this.#once.values()) done(refusal)
    this.#once.clear()
  }

  /** Remove and return all flights, for a new connection to restate. */
  takeFlights() {
    const { flights } = this
    this.#flights.clear()
    return flights
  }

  /**
   * Fail all present and future requests.
   * @param {Refusal} cause
   */
  end(cause) {
    this.answerAll(cause)
    this.#ended = cause
  }

  /**
   * Give all pending requests the same answer.
   * @param {Answer} answer
   */
  answerAll(answer) {
    for (const [id, { waiting }] of this.#flights) if (waiting.length) this.answer(id, answer)
  }

  /**
   * Remove the pending requests of one type, and return their callbacks.
   * @param {string} type
   */
  takeWaiting(type) {
    return [...this.#flights].flatMap(([id, { frame, waiting }]) => (frame.type === type && this.#flights.delete(id) ? waiting : []))
  }
}

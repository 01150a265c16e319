// Checks what an app passes to the kit, and writes it as gateways read it.

import { noValue } from "../lib/given.js"
import { roomTopic, wrongName } from "../lib/names.js"
import { messageOf, UsageError } from "./errors.js"

export const ID_CHARACTERS_MAX = 128
const CONTROL_CHARACTER = /[\p{Cc}\p{Cs}\p{Zl}\p{Zp}]/u
const PROFILE_BYTES_MAX = 512
const PROFILE_DEPTH_MAX = 4
/** An earlier time (1973) was meant in seconds. A revocation until then would have no effect. */
const WALL_MS_MIN = 1e11

/**
 * @param {unknown} text
 * @param {string} what
 */
export const stringOf = (text, what) => {
  if (typeof text !== "string") throw new UsageError(`${what} is not a string, but ${kindOf(text)}`)
  return text
}

/** @param {unknown} value */
const kindOf = (value) => (value === null || value === undefined ? value : `of the type ${typeof value}`)

/**
 * Return an id as gateways spell it.
 * @param {string} text
 * @param {string} what
 */
export const identifier = (text, what) => {
  const id = stringOf(text, what).normalize()
  const length = Array.from(id).length
  if (!length) throw new UsageError(`${what} is empty; give 1 to ${ID_CHARACTERS_MAX} characters`)
  if (length > ID_CHARACTERS_MAX) throw new UsageError(`${what} has ${length} characters; at most ${ID_CHARACTERS_MAX} are allowed`)
  if (CONTROL_CHARACTER.test(id)) throw new UsageError(`${what} has a control character; leave such characters out`)
  return id
}

/** @param {string} user */
export const userOf = (user) => {
  if (typeof user !== "string") throw new UsageError(wrongName("user", user))
  return identifier(user, "user")
}

/** @param {string} room */
export const topicOf = (room) => {
  if (typeof room !== "string") throw new UsageError(wrongName("room", room))
  if (room.startsWith("user:")) throw new UsageError(`"${room}" is a user topic, which only the gateway writes; name a room`)
  const topic = roomTopic(room)
  identifier(topic.slice("room:".length), "room")
  return topic
}

/** @param {string} id */
export const triggerIdOf = (id) => {
  if (typeof id !== "string") throw new UsageError(`the id is not a string, but ${kindOf(id)}; convert ids with String()`)
  // The app would not find the webhook's id in its database.
  if (identifier(id, "id") !== id) throw new UsageError(`the id "${id}" is not in Unicode's form NFC; use a UUID`)
  return id
}

/**
 * Return those of a trigger's names that are given, as gateways spell them.
 * @param {{ user?: string, room?: string, id?: string }} options
 */
export const triggerNamesOf = (options) => {
  /** @type {Record<string, string>} */
  const names = {}
  for (const [key, spell] of /** @type {const} */ ([["user", userOf], ["room", topicOf], ["id", triggerIdOf]])) {
    requireValues(options, { [key]: `for any ${key}` })
    if (options[key] !== undefined) names[key] = spell(options[key])
  }
  return names
}

/**
 * Refuse options that are named without a value, as after a failed look-up.
 * @template {object} T
 * @param {T} options
 * @param {{ [name in keyof T]?: string }} without What the call does if each is left out.
 */
export const requireValues = (options, without) => {
  for (const [name, effect] of Object.entries(without)) {
    const value = options[/** @type {keyof T} */ (name)]
    if (name in options && (value === undefined || value === null)) throw new UsageError(noValue(name, value, `${effect}`))
  }
}

/**
 * Return the options that a call was given last. A default parameter would take `undefined` for none.
 * @template {object} T
 * @param {[options?: T]} rest
 * @param {(keyof T & string)[]} known
 */
export const lastOptionsOf = (rest, known) => {
  const [options] = rest.length ? rest : [{}]
  if (options === undefined || options === null) throw new UsageError(noValue("the last argument", options, "for the defaults"))
  return optionsOf(/** @type {T} */ (options), known)
}

/** @param {string} text */
export const warn = (text) => console.warn(`presence-actors: ${text}`)

/**
 * @template T
 * @param {Iterable<T>} names
 * @param {string} what
 */
export const listOf = (names, what) => {
  if (typeof names === "string") throw new UsageError(`${what} is one string; give a list of names`)
  if (!names?.[Symbol.iterator]) throw new UsageError(`${what} is no list, but ${kindOf(names)}`)
  return [...names]
}

/**
 * Return the options of a call. A misspelt one is refused: without its `room`, a revocation would end all tokens.
 * @template {object} T
 * @param {T} options
 * @param {(keyof T & string)[]} known
 */
export const optionsOf = (options, known) => {
  const choices = `{ ${known.join(", ")} }`
  if (!isObject(options)) throw new UsageError(`the options are no object; give ${choices}`)
  const unknown = Object.keys(options).find((name) => !known.some((one) => one === name))
  if (unknown !== undefined) throw new UsageError(`there is no option "${unknown}"; give ${choices}`)
  return options
}

/**
 * Return whether a value is an object with fields, and not a list, a `Map` or a promise.
 * @param {unknown} value
 * @returns {value is object}
 */
export const isObject = (value) => Object.prototype.toString.call(value) === "[object Object]"

/**
 * Return a value as JSON. `JSON.stringify` alone would write NaN as null, and a `Map` as `{}`.
 * @param {unknown} value
 */
export const jsonOf = (value) => {
  try {
    return JSON.stringify(value, (_name, member) => {
      if (typeof member === "number" && !Number.isFinite(member)) throw new TypeError("a number is NaN or infinite")
      if (member instanceof Map || member instanceof Set) throw new TypeError("it has a Map or a Set")
      return member
    })
  } catch (error) {
    throw new UsageError(`an argument cannot be written as JSON: ${messageOf(error)}`)
  }
}

/**
 * Return a profile as plain JSON values, or undefined for an empty one. Throw if gateways would refuse it.
 * @param {object | undefined} profile
 * @returns {object | undefined}
 */
export const profileOf = (profile) => {
  if (profile === undefined || profile === null) return undefined
  if (!isObject(profile)) throw new UsageError("the profile is no object")
  // JSON has such an escape only for half a character, which cutting a name can leave.
  const text = jsonOf(profile).replace(/\\(?:(ud[89a-f]..)|.)/g, (escape, half) => (half ? "\ufffd" : escape))
  const [plain, bytes] = [JSON.parse(text), new TextEncoder().encode(text).length]
  checkDetails(plain, 1)
  if (bytes > PROFILE_BYTES_MAX) {
    const longest = Object.keys(plain).reduce((one, other) => (jsonOf(plain[other]).length > jsonOf(plain[one]).length ? other : one))
    throw new UsageError(`the profile has ${bytes} bytes; at most ${PROFILE_BYTES_MAX} are allowed; shorten or leave out "${longest}"`)
  }
  return text === "{}" ? undefined : plain
}

/**
 * @param {unknown} value
 * @param {number} depth
 */
const checkDetails = (value, depth) => {
  if (Number.isInteger(value) && !Number.isSafeInteger(value)) throw new UsageError(`the profile has the inexact number ${value}; give it as a string`)
  if (typeof value !== "object" || value === null) return
  if (depth > PROFILE_DEPTH_MAX) throw new UsageError(`the profile is nested more than ${PROFILE_DEPTH_MAX} levels deep`)
  for (const member of Object.entries(value).flat()) checkDetails(member, depth + 1)
}

/** @param {number} timeoutMs */
export const checkTimeout = (timeoutMs) => {
  if (typeof timeoutMs !== "number" || !(timeoutMs > 0)) throw new UsageError(`timeoutMs = ${timeoutMs}: must be a number greater than 0`)
}

/** @param {Date | number} until */
export const wallMs = (until) => {
  const ms = until instanceof Date ? until.getTime() : until
  if (!Number.isFinite(ms)) throw new UsageError(`until = ${until}: give a Date, or milliseconds since 1970`)
  if (ms < WALL_MS_MIN) throw new UsageError(`until = ${ms}: give milliseconds since 1970, and not seconds or a duration`)
  return Math.floor(ms)
}

/**
 * Return a text for the query of a URL. It also encodes the characters that `fetch` would, so its length is final.
 * @param {string} text
 */
export const quoted = (text) => {
  if (/\p{Cs}/u.test(text)) throw new UsageError("a text has half a character; cut texts between characters")
  return encodeURIComponent(text).replace(/[!'()*]/g, (one) => `%${one.charCodeAt(0).toString(16).toUpperCase()}`)
}

/**
 * Return a name for the path of a URL. `fetch` resolves `..` even if it is encoded, which would name another route.
 * @param {string} name
 * @param {string} what
 */
export const segment = (name, what) => {
  if (!stringOf(name, what)) throw new UsageError(`${what} is empty`)
  if (name === "." || name === "..") throw new UsageError(`${what} is "${name}", which fetch cannot put into a path`)
  return quoted(name)
}

/**
 * Split names into lists that fit a request. A name is no longer in JSON than in a URL.
 * @param {Iterable<string>} names
 * @param {{ countMax: number, bytesMax: number }} limits
 */
export function* parts(names, { countMax, bytesMax }) {
  /** @type {string[]} */
  let part = []
  let bytes = 0
  for (const name of names) {
    const length = quoted(name).length + '"",'.length
    if (part.length === countMax || bytes + length > bytesMax) {
      yield part
      part = []
      bytes = 0
    }
    part.push(name)
    bytes += length
  }
  if (part.length) yield part
}

/**
 * Return the root of a gateway's HTTP API, from that or from the URL of its WebSocket.
 * @param {string} url
 */
export const baseUrl = (url) => {
  const parsed = URL.canParse(url) ? new URL(url) : undefined
  if (!parsed || !/^(http|ws)s?:$/.test(parsed.protocol)) {
    throw new UsageError(`${JSON.stringify(url)} is not the address of a gateway; write one such as http://127.0.0.1:4000`)
  }
  return parsed.origin.replace(/^ws/, "http") + parsed.pathname.replace(/\/+$/, "").replace(/\/ws$/, "")
}

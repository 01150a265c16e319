// Serialises, merges and compares the JSON values of frames.

/** Half an emoji, which a gateway refuses. Not every engine has `toWellFormed`. */
const SURROGATES = /[\ud800-\udbff][\udc00-\udfff]|([\ud800-\udfff])/g
/** The same as `JSON.stringify` writes it. */
const ESCAPES = /\\\\|(\\ud[89a-f]..)/gi

/**
 * @param {string} text
 * @param {RegExp} halves
 */
export const wellFormed = (text, halves = SURROGATES) => text.replace(halves, (found, half) => (half ? "\ufffd" : found))

/**
 * Serialise a frame, with well-formed keys and values.
 * @param {object} frame
 * @param {(key: string, value: any) => unknown} [check]
 */
export const textOf = (frame, check) => wellFormed(wellFormed(JSON.stringify(frame, check), ESCAPES))

/**
 * Return whether the value serialises as a JSON object.
 * @param {unknown} value
 */
const isObject = (value) => JSON.stringify(value)?.[0] === "{"

/**
 * Apply a JSON merge patch (RFC 7396).
 * @param {any} target
 * @param {object} patch
 * @returns {object}
 */
const merged = (target, patch) => {
  const fields = new Map(isObject(target) ? Object.entries(target) : [])
  for (const [key, value] of Object.entries(patch)) {
    if (value === null) fields.delete(key)
    else fields.set(key, isObject(value) ? merged(fields.get(key), value) : value)
  }
  return Object.fromEntries(fields)
}

/**
 * Return a room's meta after a `set`, `patch` or `unset`.
 * @param {object | undefined} meta
 * @param {{ type: string, meta: object }} frame
 */
export const metaAfter = (meta, { type, meta: given }) => {
  if (type === "set") return given
  return type === "patch" ? merged(meta, given) : undefined
}

/**
 * Serialise the fields that count as a change. The two times advance, and `reason` may be unknown.
 * @param {any} value
 */
const visibleFields = ({ type, scope, as_of, reason, profile_at, ...rest } = {}) => JSON.stringify(rest)

/**
 * All gateways send an entry's fields in the same order, and a meta's in the order of its author.
 * @param {object | undefined} one
 * @param {object | undefined} other
 */
export const isSame = (one, other) => visibleFields(one) === visibleFields(other)

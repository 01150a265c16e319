// The names that an app gives: literal ones, and prefixes. `signing/names.py` has the same rules.
//
// In a token's claims and in a revocation, a `*` at the end stands for anything. Users choose names,
// so only a prefix may ever be written that way.

import { ID_CHARACTERS_MAX, stringOf } from "./arguments.js"
import { UsageError } from "./errors.js"

/** @import { Name } from "../server.js" */

/** A class of its own, so that an object from a request's JSON cannot pass for a prefix. */
class Marked {
  /**
   * @param {"prefix" | "exact"} kind
   * @param {string} text
   */
  constructor(kind, text) {
    this.kind = kind
    this.text = stringOf(text, `the text of ${kind}()`)
  }
}

/** @type {(text: string) => Name} */
export const prefix = (text) => new Marked("prefix", text)

/** @type {(text: string) => Name} */
export const exact = (text) => new Marked("exact", text)

/** @param {Name} name */
export const isPrefix = (name) => name instanceof Marked && name.kind === "prefix"

/**
 * Return a name as it is written, with a `*` after a prefix. The caller checks that it is a string.
 * @param {Name} name
 */
export const written = (name) => (name instanceof Marked ? `${name.text}${isPrefix(name) ? "*" : ""}` : /** @type {string} */ (name))

/**
 * Refuse a string that ends in `*`, where nobody would notice that it is taken literally.
 * @param {Name} name
 * @param {string} what
 */
export const requirePlain = (name, what) => {
  if (typeof name !== "string" || !name.endsWith("*")) return
  const remedy = `give prefix("${name.slice(0, -1)}") for all names that begin so, or exact(name) for that very name`
  throw new UsageError(`${what} has "${name}", which ends in *; ${remedy}; see CHANGELOG.md#write-patterns-as-prefixes`)
}

/**
 * Return a name as a revocation has it. An exact name that ends in `*` becomes the narrowest pattern that covers it.
 * @param {Name} name
 * @param {string} what
 */
export const revokedAs = (name, what) => {
  requirePlain(name, what)
  const text = written(name)
  const isPattern = name instanceof Marked && !isPrefix(name) && text.endsWith("*") && Array.from(text).length < ID_CHARACTERS_MAX
  return isPattern ? `${text}*` : text
}

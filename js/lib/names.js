// The names of users, rooms and groups, and their topics.

import { wellFormed } from "./values.js"

/**
 * Return what is wrong with a name that is no string.
 * @param {"user" | "room" | "group" | "home"} kind
 * @param {unknown} name
 */
export const wrongName = (kind, name) =>
  typeof name === "number" || typeof name === "bigint"
    ? `the ${kind} ${name} is a number; pass the string "${name}"`
    : `a ${kind} must be a string, not ${name ? `of the type ${typeof name}` : name}`

/**
 * Return a name as a gateway spells it, or undefined if it is no string.
 * @param {unknown} name
 */
export const spelling = (name) => (typeof name === "string" ? wellFormed(name).normalize() : undefined)

/**
 * @param {"user" | "room" | "group"} kind
 * @param {unknown} name
 */
const normalized = (kind, name) => {
  const spelt = spelling(name)
  if (spelt === undefined) throw new TypeError(wrongName(kind, name))
  return spelt
}

/** @param {string | string[]} users */
export const userNames = (users) => [users].flat().map((user) => normalized("user", user))

/** @param {string} name */
export const roomTopic = (name) => `room:${normalized("room", name).replace(/^room:/, "")}`

/** @param {string} name */
export const groupTopic = (name) => `group:${normalized("group", name)}`

/**
 * Return the group of a topic, or undefined for any other.
 * @param {string} [topic]
 */
export const groupOf = (topic) => (topic?.startsWith("group:") ? topic.slice("group:".length) : undefined)

/** @param {string} user */
export const userTopic = (user) => `user:${user}`

/**
 * Return the user of a topic, or undefined for any other.
 * @param {string} [topic]
 */
export const userOf = (topic) => (topic?.startsWith("user:") ? topic.slice("user:".length) : undefined)

/**
 * Extend a collection to find a user by any Unicode-equivalent spelling of the name.
 * @param {any} Kind
 * @returns {any}
 */
const byName = (Kind) =>
  class extends Kind {
    /** @param {string} name */
    has(name) {
      return super.has(spelling(name))
    }
    /** @param {string} name */
    get(name) {
      return super.get(spelling(name))
    }
  }
/** @type {SetConstructor} */
export const Names = byName(Set)
/** @type {MapConstructor} */
export const ByName = byName(Map)

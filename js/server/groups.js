// The calls that declare and read groups.

import { identifier, isObject, lastOptionsOf, listOf, optionsOf, requireValues, segment, stringOf, userOf } from "./arguments.js"
import { UsageError } from "./errors.js"

/**
 * @import { Backend, GroupMembers } from "../server.js"
 * @import { Gateways } from "./gateways.js"
 */

/** How long a gateway may be silent while it loads a large group. */
const PATIENT_MS = 7_000
/** A write gets a second more for each of this many members. */
const MEMBERS_PER_S = 2_000
const SIZE_MAX = 1_000

/** @type {(gateways: Gateways, ...given: Parameters<Backend["setGroup"]>) => Promise<number>} */
export const setGroup = async (gateways, name, given) => {
  const members = membersOf(given, "members")
  return write(gateways, "PUT", name, { members }, Object.keys(members).length)
}

/** @type {(gateways: Gateways, ...given: Parameters<Backend["updateGroup"]>) => Promise<number>} */
export const updateGroup = async (gateways, name, changes) => {
  requireValues(optionsOf(changes, ["add", "remove"]), { add: "to add nobody", remove: "to remove nobody" })
  const [add, remove] = [membersOf(changes.add ?? [], "add"), listOf(changes.remove ?? [], "remove").map(userOf)]
  return write(gateways, "PATCH", name, { add, remove }, Object.keys(add).length + remove.length)
}

/** @type {(gateways: Gateways, ...given: Parameters<Backend["group"]>) => ReturnType<Backend["group"]>} */
export const readGroup = async (gateways, name, ...rest) => {
  const { start = 0, size = 0 } = lastOptionsOf(rest, ["start", "size"])
  if (!Number.isSafeInteger(start) || start < 0) throw new UsageError(`start = ${start}: must be a whole number from 0 on`)
  if (!Number.isInteger(size) || size < 0 || size > SIZE_MAX) throw new UsageError(`size = ${size}: must be a whole number from 0 to ${SIZE_MAX}`)
  const path = `${pathOf(name)}?start=${start}&size=${size}`
  const { group: _, ...state } = await gateways.ask({ method: "GET", path, scopes: ["read"], field: "members", silenceMs: PATIENT_MS })
  const present = state.online + state.away + state.dnd
  return { ...state, present, total: present + state.unreachable + state.offline + state.unknown }
}

/** @type {(gateways: Gateways, name: string) => Promise<Map<string, string>>} */
export const groupMembers = async (gateways, name) => {
  const { members } = await gateways.ask({ method: "GET", path: `${pathOf(name)}/members`, scopes: ["groups"], field: "members", silenceMs: PATIENT_MS })
  return new Map(Object.entries(members))
}

/** @type {(gateways: Gateways, method: string, name: string, body: object, count: number) => Promise<number>} */
const write = async (gateways, method, name, body, count) => {
  const moreMs = 1_000 * Math.floor(count / MEMBERS_PER_S)
  const times = { silenceMs: PATIENT_MS + moreMs, timeoutMs: moreMs ? gateways.timeoutMs + moreMs : undefined }
  return (await gateways.ask({ method, path: `${pathOf(name)}/members`, scopes: ["groups"], body, field: "size", ...times })).size
}

/** @param {string} name */
const pathOf = (name) => `/v1/groups/${segment(identifier(name, "group"), "group")}`

/**
 * @param {GroupMembers} given
 * @param {string} what
 */
const membersOf = (given, what) => {
  const pairs = given instanceof Map ? [...given] : isObject(given) && !(Symbol.iterator in given) && Object.entries(given)
  if (!pairs) return listOf(/** @type {Iterable<string>} */ (given), what).map(userOf)
  return Object.fromEntries(pairs.map(([user, key]) => [userOf(user), stringOf(key ?? "", "a key")]))
}

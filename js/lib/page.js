// Follows a page through reloads, links and Back, so that the pages of one tab share a session.
//
// A page may have several clients, as for two workspaces. Each leaves a *handover* in the tab's
// storage, and a client of the next page takes the one of its user once it has a token.

import { claimsOf } from "./credentials.js"

/** @typedef {import("./session.js").Handover & { owner: string, rank: number }} Stored */

const PAGE_EVENTS = ["pagehide", "pageshow", "visibilitychange", "online"]

/** @type {Set<number>} The ranks of this page's clients. They tell apart two of the same user. */
const ranks = new Set()

/**
 * Return whose token this is, without anything secret.
 * @param {string} token
 */
const ownerOf = (token) => {
  const claims = claimsOf(token)
  return claims ? JSON.stringify([claims.ns, claims.sub]) : token.startsWith("dev:") ? token : ""
}

/**
 * Replace the handovers that this tab has for a gateway.
 * @param {string} url
 * @param {(before: Stored[]) => Stored[]} change
 */
const changeStored = (url, change) => {
  const key = `presence-actors ${url}`
  try {
    /** @type {Stored[]} */
    const before = JSON.parse(sessionStorage.getItem(key) ?? "[]")
    const after = change(before.filter(({ until }) => until >= Date.now()))
    if (after.length) sessionStorage.setItem(key, JSON.stringify(after))
    else sessionStorage.removeItem(key)
  } catch {
    // Storage is blocked or full. Each page then has a session of its own.
  }
}

/**
 * Begin to follow the page, and return the function that ends that.
 * @param {import("./connection.js").Connection} connection
 * @param {() => void} wake
 * @param {number} [roomLingerMs]
 */
export const followPage = (connection, wake, roomLingerMs) => {
  const { session } = connection
  let [owner, rank] = ["", 0]
  while (ranks.has(rank)) rank += 1
  ranks.add(rank)

  /** @param {string} token */
  const inherit = (token) => {
    /** @type {Stored | undefined} */
    let found
    owner = ownerOf(token)
    changeStored(connection.firstUrl, (all) => {
      const own = all.filter((one) => one.owner === owner)
      found = own.find((one) => one.rank === rank) ?? own[0]
      return all.filter((one) => one !== found)
    })
    return found
  }

  /** @param {Event & { persisted?: boolean }} event */
  const onPage = ({ type, persisted }) => {
    if (type === "pagehide") {
      const handover = session.handover(connection.graceMs)
      // A client that has not taken its handover yet leaves it where it is.
      if (handover.session && !session.inherit) changeStored(connection.firstUrl, (all) => [...all, { ...handover, owner, rank }])
      return connection.leavePage(roomLingerMs)
    }
    // The pages since have counted the session's resumes, or have ended it.
    if (type === "pageshow" && persisted) session.inherit = inherit
    if (type === "pageshow" ? persisted : type === "online" || !document.hidden) wake()
  }

  session.inherit = inherit
  for (const type of PAGE_EVENTS) globalThis.addEventListener?.(type, onPage)
  return () => {
    ranks.delete(rank)
    for (const type of PAGE_EVENTS) globalThis.removeEventListener?.(type, onPage)
  }
}

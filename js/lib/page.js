// Follows a page through reloads, links and Back, so that the pages of one tab share a session.

const PAGE_EVENTS = ["pagehide", "pageshow", "visibilitychange", "online"]

/**
 * Replace or remove what this tab has stored for a gateway, and return what it was.
 * @param {string} url
 * @param {object} [value]
 */
const swapStored = (url, value) => {
  const key = `presence-actors ${url}`
  try {
    const before = sessionStorage.getItem(key)
    if (value) sessionStorage.setItem(key, JSON.stringify(value))
    else sessionStorage.removeItem(key)
    return before && JSON.parse(before)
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
  const takeOver = () => connection.takeOver(swapStored(connection.firstUrl) ?? {})
  /** @param {Event & { persisted?: boolean }} event */
  const onPage = ({ type, persisted }) => {
    if (type === "pagehide") {
      const { handover } = connection
      if (handover.session) swapStored(connection.firstUrl, handover)
      return connection.leavePage(roomLingerMs)
    }
    // The pages since have counted the session's resumes, or have ended it.
    if (type === "pageshow" && persisted) takeOver()
    if (type === "pageshow" ? persisted : type === "online" || !document.hidden) wake()
  }
  takeOver()
  for (const type of PAGE_EVENTS) globalThis.addEventListener?.(type, onPage)
  return () => PAGE_EVENTS.forEach((type) => globalThis.removeEventListener?.(type, onPage))
}

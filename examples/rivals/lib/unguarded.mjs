// The plain policy: a user without a record is offline, and a server that cannot read says so.
import { newestByUser, statusOf } from "./records.mjs"

const POLL_MS = 500
/** A later answer may be from before a cut, so the server rather says that it cannot tell. */
export const ANSWER_MS = 3_000

const WHY_FOUND = "this was the newest record that the server could read"

/**
 * Shows what `exchange(changed)` returns: the records of all servers, after it has stored the
 * changed ones of this server. It is called after each change, and twice a second. If nothing
 * is new, it may return the same array again.
 */
export async function serveUnguarded(server, { version, whyAbsent, exchange }) {
  let [stored, shown] = [new Set(), undefined]
  for (; ; await server.rest(POLL_MS)) {
    const own = [...server.records.values()]
    try {
      const changed = own.filter((record) => !stored.has(record))
      const found = await exchange(changed)
      if (changed.length > 0) stored = new Set(own)
      if (found !== shown) server.show(verdicts((shown = found), whyAbsent))
      server.announce(version)
    } catch (error) {
      console.error(error.message)
      server.show(() => ({ shown: "doubt" }))
      shown = undefined
    }
  }
}

function verdicts(records, whyAbsent) {
  const users = newestByUser(records)
  return (user) => ({ shown: statusOf(users[user] ?? []), why: users[user] ? WHY_FOUND : whyAbsent })
}

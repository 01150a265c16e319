// What `fence`, `zoned` and `hold` conclude from etcd's records, given that a server may be silent:
// - The devices of a silent server are in doubt. To a server without etcd, all others are silent.
// - Meanwhile an offline has a mark, since the user may be at the silent server.
// - A fresh goodbye has no mark, unless another device of hers may have moved there. That is
//   wrong if she has signed in there since the silence began, so it is for short silences.
import { setTimeout as sleep } from "node:timers/promises"
import { BEAT_MS } from "./etcd.mjs"
import { newestByUser, statusOf } from "./records.mjs"

const SILENT_MS = 3 * BEAT_MS
/** After an older goodbye, the user may have signed in again at a silent server. */
const GOODBYE_MS = 5_000
const TICK_MS = 500
const RETRY_MS = 100

const isSilent = (at) => Date.now() - at > SILENT_MS

/**
 * Calls `write` after each change and once a second, and keeps the watchers informed. `look()` is
 * called before each showing, and returns the servers that count, by id.
 */
export async function serveGuarded(server, store, { version, write, look, trustsGoodbyes = true }) {
  let pending, shownFor
  function show({ isChanged = false } = {}) {
    const servers = look()
    const silent = [...servers].filter(([, { at }]) => isSilent(at)).map(([id]) => id)
    // While a server is silent, a goodbye ages.
    const situation = `${[...servers.keys()]} ${silent} ${silent.length && Math.floor(Date.now() / BEAT_MS)}`
    if (isChanged || situation !== shownFor) server.show(verdicts(server, servers, trustsGoodbyes))
    shownFor = situation
  }
  // Never inside a change, which `look` may cause itself.
  server.onChange = store.onChange = () => {
    clearImmediate(pending)
    pending = setImmediate(show, { isChanged: true })
  }
  setInterval(show, TICK_MS)
  for (;;) {
    try {
      await store.connect()
      await write()
      server.announce(version)
      await server.rest(BEAT_MS)
    } catch (error) {
      console.error(error.message)
      await sleep(RETRY_MS)
    }
  }
}

/** Returns a function from a user to what is shown of her, and why. */
function verdicts(server, servers, trustsGoodbyes) {
  const now = Date.now()
  const others = [...servers].filter(([id]) => id !== server.id).map(([, other]) => other)
  const ownBeat = servers.get(server.id)?.at ?? 0
  /** All that happened until then is known. */
  const horizon = Math.min(ownBeat, ...others.map(({ at }) => at))
  const users = newestByUser([...server.records.values()].concat(...others.map(believed)))
  const [isBlind, isAnySilent] = [ownBeat, horizon].map(isSilent)

  return (user) => {
    const devices = users[user] ?? []
    const shown = statusOf(devices)
    if (shown !== "offline") return { shown, why: "this was the newest record of a server that was heard" }
    if (!isAnySilent) return { shown, why: "no server that still counted had the user" }
    const saidGoodbye = devices.some(({ isGoodbye, at }) => isGoodbye && now - at < GOODBYE_MS)
    if (trustsGoodbyes && saidGoodbye && devices.every(({ isGoodbye, at }) => isGoodbye || at <= horizon)) {
      return { shown, why: "the user's only known device said goodbye" }
    }
    return { shown: isBlind ? "doubt" : "marked-offline", why: "a server was silent" }
  }
}

const believed = ({ at, records }) => (isSilent(at) ? [...records.values()].map(doubted) : [...records.values()])

export const doubted = (record) => (record.status === "offline" ? record : { ...record, status: "doubt" })

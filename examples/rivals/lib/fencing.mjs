// Fencing on etcd: a server that has had no quorum for 5 s sends its devices away, and refuses
// logins. So once its lease has ended, it has no devices, and the others can drop their marks.
//
// Its devices may not have noticed yet. They stay in doubt until `notice` after its last beat, and
// are offline after that and the lease. Before, lib/guarded.mjs applies.
//
// If no side has a quorum, nobody is served and nothing expires. After the next election, etcd
// extends all leases, and each server gives the devices that it sent away a new grace period.
import { etcdVersion } from "./etcd.mjs"
import { doubted, serveGuarded } from "./guarded.mjs"

const FENCE_MS = 5_000
const RENEW_MS = 4_000

/** The server writes to `store`, and also reads the stores in `others`. */
export function serveFenced(server, store, { name, lease, notice, others = [] }) {
  const known = new Map()
  let confirmedAt = 0
  const fence = () => (Date.now() - confirmedAt > FENCE_MS ? server.close() : server.open())
  fence()

  const times = `leases of ${lease / 1_000} s and ${Math.max(lease, notice) / 1_000} s for a device to return`
  return serveGuarded(server, store, {
    version: `${etcdVersion()} ${name}, with a fence after ${FENCE_MS / 1_000} s, ${times}`,
    trustsGoodbyes: others.length === 0,

    async write() {
      const began = Date.now()
      fence()
      // The others have then reported whom this server sent away, and must not doubt that again.
      if (!(await store.keepLease(lease, Math.min(RENEW_MS, lease / 4)))) server.forgetIfClosed()
      await store.write(began)
      confirmedAt = began
      fence()
    },

    look() {
      fence()
      const stored = new Map([store, ...others].flatMap(({ servers }) => [...servers]))
      const counted = new Map()
      for (const [id, other] of stored) known.set(id, other)
      for (const [id, other] of known) {
        // A server counts for a whole lease after its last beat. etcd counts from the last renewal,
        // and a leader that wakes from a pause may even revoke the leases of healthy servers.
        const age = Date.now() - other.at
        if (stored.has(id) || age <= lease) counted.set(id, other)
        else if (age <= notice) counted.set(`${id} is fenced`, inDoubt(other))
        else known.delete(id)
      }
      return counted
    },
  })
}

const inDoubt = ({ records }) => ({ at: Date.now(), records: new Map([...records].map(([key, one]) => [key, doubted(one)])) })

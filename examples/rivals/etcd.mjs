#!/usr/bin/env node
// etcd with leases: three members, and a lease for each server that holds all its records.
// With two sites, the first has two members. Reads are linearizable, so a minority cannot tell.
import { ANSWER_MS, programVersion, run, start } from "./lib/adapter.mjs"

const TTL_S = Number(process.env.RIVAL_TTL_S ?? 30)
const MEMBERS = [0, 1, 2]
/** etcd's default limit for a transaction. */
const OPERATIONS_MAX = 128

run(({ site, addresses, records }) => {
  const url = (member, port) => `http://${addresses[member % addresses.length]}:${port + 10 * member}`
  for (const member of MEMBERS.filter((one) => one % addresses.length === site)) {
    start(
      "etcd",
      `--name=m${member}`,
      `--listen-client-urls=${url(member, 2379)}`,
      `--advertise-client-urls=${url(member, 2379)}`,
      `--listen-peer-urls=${url(member, 2380)}`,
      `--initial-advertise-peer-urls=${url(member, 2380)}`,
      `--initial-cluster=${MEMBERS.map((one) => `m${one}=${url(one, 2380)}`)}`,
      // Otherwise a member that returns from a cut would force an election.
      "--pre-vote=true",
    )
  }

  async function call(path, request) {
    const options = { method: "POST", body: JSON.stringify(request), signal: AbortSignal.timeout(ANSWER_MS) }
    const answer = await (await fetch(`${url(site, 2379)}/v3/${path}`, options)).json()
    if (answer.error || answer.code) throw new Error(JSON.stringify(answer))
    return answer
  }

  async function write(users, lease) {
    const puts = users.map((user) => ({
      requestPut: { key: btoa(`u/${user}/${site}`), value: btoa(JSON.stringify([user, records.get(user)])), lease },
    }))
    while (puts.length > 0) await call("kv/txn", { success: puts.splice(0, OPERATIONS_MAX) })
  }

  let lease
  let renewAt = 0
  return {
    version: `etcd ${programVersion("etcd")}, with leases of ${TTL_S} s`,
    whyAbsent: `the server's lease expired after ${TTL_S} s`,

    async exchange(changed) {
      if (performance.now() >= renewAt) {
        // A server whose lease has expired restores its records before it reads.
        if (!lease || !(await call("lease/keepalive", { ID: lease })).result.TTL) {
          const { ID } = await call("lease/grant", { TTL: TTL_S })
          await write([...records.keys()], ID)
          lease = ID
        }
        renewAt = performance.now() + (TTL_S * 1_000) / 3
      }
      await write(changed, lease)
      const { kvs = [] } = await call("kv/range", { key: btoa("u/"), range_end: btoa("u0") })
      return kvs.map(({ value }) => JSON.parse(atob(value)))
    },
  }
})

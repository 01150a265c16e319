// The members of etcd, and a client that keeps a copy of all servers' records by a watch.
//
// A server's keys are `s/ID/KEY` for each record, and `s/ID/beat` with the time of its last write.
// It writes them in one transaction, so a fresh beat vouches for the records beside it. The beat
// has the writer's time, because a write from before an outage may be committed after it. That
// needs clocks within about a second of each other.
import { Agent, request } from "node:http"
import { programVersion, start } from "./programs.mjs"
import { onLines } from "./wire.mjs"
import { within } from "./within.mjs"

export const BEAT_MS = 1_000
const CALL_MS = 1_500
const PROBE_MS = 700
const BEAT = "beat"

const agent = new Agent({ keepAlive: true, noDelay: true })
/** All keys below a folder: "0" follows "/". */
const below = (folder) => ({ key: btoa(`${folder}/`), range_end: btoa(`${folder}0`) })

const isSame = (one, other) => one.at === other?.at && one.epoch === other.epoch && one.status === other.status

export const etcdVersion = () => `etcd ${programVersion("etcd")}`

/** Returns the site of each member. The zones take turns, and a site gets a second one last. */
function memberSites(zones, count) {
  const place = (site) => site - zones.indexOf(zones[site])
  const sites = [...zones.keys()].sort((one, other) => place(one) - place(other))
  return Array.from({ length: count }, (_, member) => sites[member % sites.length]).sort()
}

/** Starts this site's members, whose data stay in the working folder. Returns all members. */
function startMembers({ site, addresses, zones }, count) {
  const members = memberSites(zones, count).map((at, number) => ({
    name: `m${number}`,
    isLocal: at === site,
    clientUrl: `http://${addresses[at]}:${2379 + 10 * number}`,
    peerUrl: `http://${addresses[at]}:${2380 + 10 * number}`,
  }))
  for (const { name, clientUrl, peerUrl } of members.filter((one) => one.isLocal)) {
    start(
      "etcd",
      `--name=${name}`,
      `--listen-client-urls=${clientUrl}`,
      `--advertise-client-urls=${clientUrl}`,
      `--listen-peer-urls=${peerUrl}`,
      `--initial-advertise-peer-urls=${peerUrl}`,
      `--initial-cluster=${members.map((one) => `${one.name}=${one.peerUrl}`)}`,
      // Otherwise a member that returns from a cut would force an election.
      "--pre-vote=true",
      "--max-txn-ops=10000",
      "--auto-compaction-retention=5m",
    )
  }
  return members
}

function post(member, path, body) {
  // A member without a leader then refuses at once.
  const headers = { "Grpc-Metadata-Hasleader": "true" }
  return request(`${member.clientUrl}/v3/${path}`, { method: "POST", agent, headers }).end(JSON.stringify(body))
}

async function call(member, path, body) {
  const sent = post(member, path, body)
  const timer = setTimeout(() => sent.destroy(new Error(`${member.name} did not answer in time`)), CALL_MS)
  const text = await textOf(sent).finally(() => clearTimeout(timer))
  const answer = JSON.parse(text)
  if (answer.error || answer.code) throw new Error(text)
  return answer
}

function textOf(sent) {
  return new Promise((resolve, reject) => {
    let text = ""
    sent.on("error", reject).on("response", (stream) => {
      stream.on("error", reject).on("data", (part) => (text += part))
      stream.on("end", () => resolve(text))
    })
  })
}

/** Returns the first member that commits a write. Probes overlap, so an election costs no timeout. */
function findMember(members) {
  return new Promise((resolve) => {
    const probe = (member) => call(member, "kv/put", { key: btoa("probe") }).then(() => member)
    const found = (member) => {
      clearInterval(timer)
      resolve(member)
    }
    const probeAll = () => Promise.any(members.map(probe)).then(found, () => {})
    const timer = setInterval(probeAll, PROBE_MS)
    probeAll()
  })
}

export class Store {
  /** By id, each server that etcd has: `{ at, revision, records }`. It ages while etcd is away. */
  servers = new Map()
  /** Is called after a change of more than a beat. */
  onChange = () => {}

  #server
  #members
  #member
  #search
  #watch
  #lease
  #renewAt = 0
  #revision = 0
  #onRevision = () => {}

  constructor(server, members = 3) {
    this.#server = server
    this.#members = startMembers(server, members)
  }

  /** Waits until a member has a quorum. After a failed call, it looks for one anew. */
  async connect() {
    if (this.#member) return
    const member = await (this.#search ??= findMember(this.#members))
    this.#search = undefined
    // The member has just applied the probe, so its own data are current.
    const { header, kvs = [] } = await call(member, "kv/range", { ...below("s"), serializable: true })
    this.servers = new Map()
    kvs.forEach((kv) => this.#apply({ kv }))
    this.#revision = Number(header.revision)
    this.#member = member
    this.#follow(member)
    this.onChange()
  }

  /** Renews the lease of this server's keys if that is due. Returns false if it took a new one. */
  async keepLease(leaseMs, everyMs) {
    const now = performance.now()
    if (now < this.#renewAt) return true
    const isKept = Boolean(this.#lease && (await this.#call("lease/keepalive", { ID: this.#lease })).result.TTL)
    if (!isKept) this.#lease = (await this.#call("lease/grant", { TTL: Math.ceil(leaseMs / 1_000) })).ID
    this.#renewAt = now + everyMs
    return isKept
  }

  /** Writes a beat and the records that etcd lacks, and waits until the copy has them. */
  async write(at = Date.now()) {
    const { id, records } = this.#server
    const stored = this.servers.get(id)
    const path = (key) => btoa(`s/${id}/${key}`)
    const lacking = [...records].filter(([key, record]) => !isSame(record, stored?.records.get(key)))
    const { header, succeeded } = await this.#call("kv/txn", {
      // A write that has timed out must not land on a later one.
      compare: [{ key: path(BEAT), target: "MOD", mod_revision: stored?.revision ?? 0 }],
      success: [...lacking, [BEAT, at]].map(([key, value]) => ({
        requestPut: { key: path(key), value: btoa(JSON.stringify(value)), lease: this.#lease },
      })),
    })
    if (succeeded) return this.#orDisconnect(within(CALL_MS, this.#reach(Number(header.revision))))
    this.disconnect()
    throw new Error("the copy was outdated")
  }

  remove(id) {
    return this.#call("kv/deleterange", below(`s/${id}`))
  }

  async #call(path, body) {
    if (!this.#member) throw new Error("no member has a quorum")
    return this.#orDisconnect(call(this.#member, path, body))
  }

  #orDisconnect(promise) {
    return promise.catch((error) => {
      this.disconnect()
      throw error
    })
  }

  disconnect() {
    this.#watch?.destroy()
    this.#member = undefined
    this.#renewAt = 0
  }

  #reach(revision) {
    return new Promise((resolve) => {
      this.#onRevision = () => this.#revision >= revision && resolve()
      this.#onRevision()
    })
  }

  /** A watch that breaks needs no handling here: the next write does not return through it. */
  #follow(member) {
    const create_request = { ...below("s"), start_revision: this.#revision + 1 }
    const watch = (this.#watch = post(member, "watch", { create_request }).on("error", () => {}))
    const take = ({ result }) => watch.destroyed || this.#applyAll(result?.events ?? [])
    watch.on("response", (stream) => onLines(stream.on("error", () => {}), take))
  }

  #applyAll(events) {
    const isNews = events.map((event) => this.#apply(event)).includes(true)
    if (events.length > 0) this.#revision = Number(events.at(-1).kv.mod_revision)
    this.#onRevision()
    if (isNews) this.onChange()
  }

  /** Returns whether the event is more than a beat. A server's keys are only deleted together. */
  #apply({ type, kv }) {
    const [, id, key] = atob(kv.key).split("/")
    if (type === "DELETE") return this.servers.delete(id)
    if (!this.servers.has(id)) this.servers.set(id, { records: new Map() })
    const [server, value] = [this.servers.get(id), JSON.parse(atob(kv.value))]
    if (key === BEAT) Object.assign(server, { at: value, revision: kv.mod_revision })
    else server.records.set(key, value)
    return key !== BEAT
  }
}

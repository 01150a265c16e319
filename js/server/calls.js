// Every call of a backend, over `Gateways`. `../server.d.ts` has their types and documentation.

import { wrongIntent } from "../lib/given.js"
import { baseUrl, checkTimeout, identifier, isObject, lastOptionsOf, listOf, optionsOf, parts, profileOf, quoted, requireValues, segment, stringOf, topicOf, triggerIdOf, triggerNamesOf, userOf, wallMs, warn } from "./arguments.js"
import { follow } from "./changes.js"
import { RequestRefused, UsageError } from "./errors.js"
import { Gateways } from "./gateways.js"
import { groupMembers, readGroup, setGroup, updateGroup } from "./groups.js"
import { webhookVerifiers } from "./keys.js"
import { revokedAs } from "./names.js"
import { absentOf, Listing, roomOf, statusOf, withoutNulls } from "./results.js"
import { StreamState } from "./stream-state.js"
import { Signer } from "./tokens.js"
import { sleep } from "./transport.js"
import { read } from "./webhooks.js"

/**
 * @import { Attention, Backend as Api, BackendOptions, Names, RoomCount, Status, Trigger, TriggerTarget } from "../server.js"
 * @import { RoomPage } from "./results.js"
 */

/** The names in one URL. A gateway takes 40 kB, but a proxy often only 8 kB. */
const USERS_IN_URL = { countMax: 1_000, bytesMax: 7_000 }
const ROOMS_IN_URL = { countMax: 500, bytesMax: 7_000 }
/** The names in one body, which may have 64 kB. */
const USERS_IN_BODY = { countMax: 500, bytesMax: 60_000 }
const INTENTS_IN_BODY = { ...USERS_IN_BODY, countMax: 1_000 }
/** The names in the URL of a stream, which cannot be split, and which also carries a cursor. */
const STREAM_NAMES_BYTES = 32_000
/** For the routes at which a gateway waits for other processes in turn. */
const PATIENT_MS = 7_000

/** @implements {Api} */
export class Backend {
  #namespace
  #signer
  #verifiers
  #gateways
  /** The other namespaces of which `readWebhook` has warned. */
  #skipped = new Set()

  /**
   * @param {string | Names} urls
   * @param {[options?: BackendOptions]} rest
   */
  constructor(urls, ...rest) {
    const options = lastOptionsOf(rest, ["key", "webhookKey", "namespace", "timeoutMs", "fetch"])
    requireValues(options, { namespace: 'for "default"' })
    const { webhookKey, namespace = "default", timeoutMs = 10_000 } = options
    const roots = [...new Set((typeof urls === "string" ? [urls] : listOf(urls, "urls")).map(baseUrl))]
    if (!roots.length) throw new UsageError("urls is empty; give the URL of at least one gateway")
    checkTimeout(timeoutMs)
    this.#signer = new Signer(options, namespace)
    this.#namespace = namespace
    this.#verifiers = webhookKey === undefined ? [] : webhookVerifiers(webhookKey)
    // Frameworks and tests replace the global function, so it is looked up for each request.
    this.#gateways = new Gateways(roots, this.#signer, timeoutMs, options.fetch ?? ((url, init) => fetch(url, init)))
  }

  get urls() {
    return [...this.#gateways.urls]
  }

  get namespace() {
    return this.#namespace
  }

  /** @type {Api["token"]} */
  token(user, ...rest) {
    return this.#signer.token(user, ...rest)
  }

  /** @type {Api["permit"]} */
  permit(user, options) {
    return this.#signer.permit(user, options)
  }

  /** @type {Api["readWebhook"]} */
  async readWebhook(request, body) {
    const event = await this.readAnyWebhook(request, body)
    const { namespace } = event
    if (namespace === this.#namespace) return event
    if (!this.#skipped.has(namespace)) {
      warn(`readWebhook has skipped a webhook of the namespace "${namespace}"; to serve several, call readAnyWebhook; see CHANGELOG.md#say-whose-webhooks-you-read`)
    }
    this.#skipped.add(namespace)
    return { type: "presence.other_namespace", namespace }
  }

  /** @type {Api["readAnyWebhook"]} */
  async readAnyWebhook(request, body) {
    if (!this.#verifiers.length) throw new UsageError("the backend has no key for webhooks; give webhookKey")
    return read(this.#verifiers, request, body)
  }

  // Reads.

  /** @type {Api["statuses"]} */
  statuses(users) {
    return bySpelling(users, "users", userOf, USERS_IN_URL, async (part) => {
      const answer = await this.#get(`/v1/users?ids=${listed(part)}`, "read", "users")
      return answer.users.map((/** @type {Status} */ one) => [one.user, statusOf(one)])
    })
  }

  /** @type {Api["attention"]} */
  async attention(users, options = {}) {
    const [flag, scopes] = revealOf(options) ? ["&reveal=true", ["read", "intent"]] : ["", ["read"]]
    return bySpelling(users, "users", userOf, USERS_IN_URL, async (part) => {
      const answer = await this.#gateways.ask({ method: "GET", path: `/v1/attention?ids=${listed(part)}${flag}`, scopes, field: "users" })
      return answer.users.map((/** @type {Attention} */ one) => [one.user, withoutNulls(one)])
    })
  }

  /** @type {Api["absent"]} */
  async absent(users, options = {}) {
    const names = listOf(users, "users")
    try {
      return absentOf(Array.from(await this.attention(names, options), ([user, { state }]) => [user, state]))
    } catch (error) {
      if (!(error instanceof RequestRefused && error.status === 404) || options.reveal) throw error
      // Gateways of release 0.5.0 have only statuses.
      return absentOf(Array.from(await this.statuses(names), ([user, status]) => [user, stateBy(status)]))
    }
  }

  /** @type {Api["absentIn"]} */
  async absentIn(group, options = {}) {
    revealOf(options)
    return this.absent((await this.groupMembers(group)).keys(), options)
  }

  /** @type {Api["online"]} */
  online() {
    return this.#listing("/v1/online", [], "users", statusOf)
  }

  /** @type {Api["countOnline"]} */
  async countOnline() {
    const { count, by_status, complete } = await this.#get("/v1/online/count", "list", "count", this.#gateways.timeoutMs)
    return { count, by_status, complete }
  }

  /** @type {Api["room"]} */
  async room(room) {
    const topic = topicOf(room)
    return roomOf(await this.#pagesOf(topic, await this.#get(`/v1/topics/${quoted(topic)}`, "read", "entries")))
  }

  /** @type {Api["readRooms"]} */
  readRooms(names) {
    return bySpelling(names, "names", topicOf, ROOMS_IN_URL, async (part) => {
      const rooms = new Map()
      for (const first of (await this.#get(`/v1/topics?names=${listed(part)}`, "read", "rooms")).rooms) {
        rooms.set(first.topic, roomOf(await this.#pagesOf(first.topic, first)))
      }
      return rooms
    })
  }

  /** @type {Api["rooms"]} */
  rooms(...rest) {
    const options = lastOptionsOf(rest, ["prefix"])
    requireValues(options, { prefix: "to list all rooms" })
    const { prefix = "" } = options
    const query = [`prefix=${quoted(stringOf(prefix, "prefix"))}`]
    return this.#listing("/v1/rooms", query, "rooms", (/** @type {RoomCount} */ one) => one)
  }

  /** @type {Api["changes"]} */
  changes(options) {
    const { rooms = [], users = [], signal } = optionsOf(options, ["rooms", "users", "signal"])
    const lists = { topics: unique(rooms, "rooms", topicOf), users: unique(users, "users", userOf) }
    const query = Object.entries(lists).flatMap(([key, names]) => (names.length ? `${key}=${listed(names)}` : [])).join("&")
    if (!query) throw new UsageError("there is nothing to follow; give rooms or users")
    if (query.length > STREAM_NAMES_BYTES) {
      throw new UsageError(`the names need ${query.length} bytes, and a stream takes ${STREAM_NAMES_BYTES}; divide them among several streams`)
    }
    return follow(this.#gateways, `/v1/events?${query}`, new StreamState(lists.topics), signal)
  }

  /** @type {Api["explain"]} */
  async explain(user, ...rest) {
    const options = lastOptionsOf(rest, ["watcher"])
    requireValues(options, { watcher: "to apply no blocks" })
    const { watcher } = options
    const seenBy = watcher === undefined ? "" : `&watcher=${quoted(userOf(watcher))}`
    return this.#get(`/v1/explain?user=${quoted(userOf(user))}${seenBy}`, "explain", undefined, PATIENT_MS)
  }

  /** @type {Api["intent"]} */
  async intent(user) {
    const { status, text = "", emoji = "", until } = await this.#get(`${pathOf(user)}/intent`, "intent", "status")
    return withoutNulls({ status, text, emoji, until })
  }

  // Commands.

  /** @type {Api["setIntent"]} */
  async setIntent(user, ...rest) {
    const [intent] = rest.length ? rest : [{ status: "" }]
    const mistake = wrongIntent(intent && optionsOf(/** @type {Record<string, unknown>} */ (intent), ["status", "text", "emoji", "until"]))
    if (mistake) throw new UsageError(mistake)
    const { status, text, emoji, until } = /** @type {NonNullable<typeof rest[0]>} */ (intent)
    const body = { status: status ?? "", text: text ?? "", emoji: emoji ?? "", until: until === undefined || until === null ? null : wallMs(until) }
    // Gateways take an empty body as a clearing, and an empty status beside a text as none.
    const isEmpty = !Object.values(body).some(Boolean)
    if (status === undefined && isEmpty) body.until = Date.now()
    else if (status === "" && !isEmpty) body.status = "online"
    await this.#command("PUT", `${pathOf(user)}/intent`, "intent", body)
  }

  /** @type {Api["updateIntent"]} */
  async updateIntent(user, fields) {
    await this.#command("PATCH", `${pathOf(user)}/intent`, "intent", optionsOf(fields, ["text", "emoji"]))
  }

  /** @type {Api["updateIntents"]} */
  async updateIntents(users, options) {
    const { status, until } = optionsOf(options, ["status", "until"])
    requireValues(options, { until: "for a status without an end" })
    if (!["online", "away", "dnd"].includes(stringOf(status, "status"))) throw new UsageError(`status = "${status}": give away, dnd, or online for none`)
    const body = until === undefined ? { status } : { status, until: wallMs(until) }
    for (const part of parts(unique(users, "users", userOf), INTENTS_IN_BODY)) {
      await this.#command("PATCH", "/v1/intents", "intent", { ...body, users: part })
    }
  }

  /** @type {Api["setActivity"]} */
  async setActivity(user, name, data, options) {
    const { until, offline = false } = optionsOf(options, ["until", "offline"])
    if (!isObject(data)) throw new UsageError("data is no object; give one, or call clearActivity")
    await this.#command("PUT", activityPath(user, name), "intent", { data, until: wallMs(until), offline })
  }

  /** @type {Api["clearActivity"]} */
  async clearActivity(user, name) {
    await this.#command("DELETE", activityPath(user, name), "intent")
  }

  /** @type {Api["send"]} */
  async send(room, event, payload = null, options = {}) {
    const { timeoutMs } = optionsOf(options, ["timeoutMs"])
    if (timeoutMs !== undefined) checkTimeout(timeoutMs)
    const body = { messages: [{ topic: topicOf(room), event: stringOf(event, "event"), payload }] }
    // The route has no scope. This one opens all rooms, also those of a closed cluster.
    await this.#gateways.ask({ method: "POST", path: "/realtime/v1/api/broadcast", scopes: ["read"], body, isOnce: true, timeoutMs })
  }

  /** @type {Api["publish"]} */
  async publish(user, session, ...rest) {
    const options = lastOptionsOf(rest, ["rooms", "status", "device", "leaseMs", "profile"])
    requireValues(options, { rooms: "to leave all rooms", leaseMs: "for three heartbeats" })
    const { rooms = {}, status = "online", device = "web", leaseMs, profile } = options
    if (!isObject(rooms)) throw new UsageError("rooms is no object; give { room: meta }")
    Object.keys(rooms).forEach(topicOf)
    const body = { rooms, status, device, lease: leaseMs === undefined ? null : `${Math.round(leaseMs)}ms`, profile: profileOf(profile) }
    const { since, lease_ms, beat_ms } = await this.#gateways.ask({ method: "PUT", path: sessionPath(user, session), scopes: ["publish"], body, field: "since" })
    return { since, lease_ms, beat_ms }
  }

  /** @type {Api["withdraw"]} */
  async withdraw(user, session) {
    await this.#command("DELETE", sessionPath(user, session), "publish")
  }

  /** @type {Api["kick"]} */
  async kick(user, ...rest) {
    const options = lastOptionsOf(rest, ["reason", "revoke", "ref"])
    requireValues(options, { ref: "to end all sessions" })
    const { reason = "", revoke, ref } = options
    const path = `${pathOf(user)}/sessions${ref === undefined ? "" : `/${segment(ref, "ref")}`}?reason=${quoted(reason)}`
    if (revoke) await this.#gateways.ask({ method: "DELETE", path: `${path}&revoke=true`, scopes: ["kick", "revoke"], issuedBefore: thisSecond() })
    else await this.#command("DELETE", path, "kick")
  }

  /** @type {Api["block"]} */
  block(user, ...lists) {
    return this.#changeBlocks(user, "add", lists)
  }

  /** @type {Api["unblock"]} */
  unblock(user, ...lists) {
    return this.#changeBlocks(user, "remove", lists)
  }

  /** @type {Api["blocked"]} */
  async blocked(user) {
    return (await this.#get(`${pathOf(user)}/hidden-from`, "privacy", "hidden_from")).hidden_from
  }

  /** @type {Api["privacy"]} */
  async privacy(user) {
    const { last_seen } = await this.#get(`${pathOf(user)}/privacy`, "privacy", "last_seen")
    return { last_seen }
  }

  /** @type {Api["setPrivacy"]} */
  async setPrivacy(user, privacy) {
    const { lastSeen } = optionsOf(privacy, ["lastSeen"])
    await this.#command("PUT", `${pathOf(user)}/privacy`, "privacy", { last_seen: stringOf(lastSeen, "lastSeen") })
  }

  /** @type {Api["revoke"]} */
  async revoke(user, ...rest) {
    const options = lastOptionsOf(rest, ["room", "users", "group"])
    const without = "to revoke all her tokens"
    requireValues(options, { room: without, users: without, group: without })
    const { room, users, group } = options
    const body = { user: userOf(user), issued_before: thisSecond() }
    /** @type {object[]} */
    const limits = room === undefined ? [] : [{ room: stringOf(revokedAs(room, "room"), "room") }]
    if (group !== undefined) limits.push({ group: stringOf(revokedAs(group, "group"), "group") })
    const watched = listOf(users ?? [], "users").map((name) => revokedAs(name, "users"))
    for (const part of parts(unique(watched, "users", userOf), USERS_IN_BODY)) limits.push({ users: part })
    for (const limit of room === undefined && users === undefined && group === undefined ? [{}] : limits) await this.#revoke({ ...body, ...limit })
  }

  /** @type {Api["revokeToken"]} */
  async revokeToken(tokenId, options) {
    await this.#revoke({ jti: stringOf(tokenId, "tokenId"), exp: Math.ceil(wallMs(optionsOf(options, ["until"]).until) / 1_000) })
  }

  /** @type {Api["revokeAll"]} */
  async revokeAll() {
    const body = { issued_before: thisSecond() }
    await sleep(1_001) // Otherwise it would cover our next tokens too. A timer may fire 1 ms early.
    await this.#revoke(body)
  }

  /** @type {Api["forget"]} */
  async forget(user) {
    const call = { method: "DELETE", path: pathOf(user), scopes: ["forget"], field: "done", silenceMs: PATIENT_MS, issuedBefore: thisSecond() }
    const { done, awaited } = await this.#gateways.ask(call)
    return { done, awaited }
  }

  /** @type {Api["forgotten"]} */
  async forgotten(user) {
    const { at, done, awaited } = await this.#get(`${pathOf(user)}/forgotten`, "forget", "at")
    return at === null ? null : { done, awaited }
  }

  // Groups.

  /** @type {Api["setGroup"]} */
  setGroup(name, members) {
    return setGroup(this.#gateways, name, members)
  }

  /** @type {Api["updateGroup"]} */
  updateGroup(name, changes) {
    return updateGroup(this.#gateways, name, changes)
  }

  /** @type {Api["group"]} */
  group(name, ...rest) {
    return readGroup(this.#gateways, name, ...rest)
  }

  /** @type {Api["groupMembers"]} */
  groupMembers(name) {
    return groupMembers(this.#gateways, name)
  }

  // Triggers.

  /** @type {Api["whenGone"]} */
  async whenGone(id, options) {
    const { afterMs = 15_000 } = optionsOf(options, ["user", "room", "afterMs"])
    requireValues(options, { afterMs: "for 15 s" })
    const [path, names] = [triggerPath(id), targetOf(options)]
    if (!Number.isFinite(afterMs) || afterMs <= 0) throw new UsageError(`afterMs = ${afterMs}: give a number of milliseconds, such as 15000`)
    await this.#command("PUT", path, "trigger", { ...names, after: `${Math.round(afterMs)}ms` })
  }

  /** @type {Api["cancelWhenGone"]} */
  async cancelWhenGone(id, options) {
    return this.#cancel(triggerPath(id), options)
  }

  /** @type {Api["whenBack"]} */
  async whenBack(id, options) {
    await this.#command("PUT", `${triggerPath(id)}/back`, "trigger", targetOf(optionsOf(options, ["user", "room"])))
  }

  /** @type {Api["cancelWhenBack"]} */
  async cancelWhenBack(id, options) {
    return this.#cancel(`${triggerPath(id)}/back`, options)
  }

  /**
   * @param {string} path
   * @param {TriggerTarget} options
   */
  async #cancel(path, options) {
    const query = queryOf(targetOf(optionsOf(options, ["user", "room"]))).join("&")
    return (await this.#command("DELETE", `${path}?${query}`, "trigger")).ended
  }

  /** @type {Api["triggers"]} */
  triggers(...rest) {
    const query = queryOf(triggerNamesOf(lastOptionsOf(rest, ["user", "room", "id"])))
    return this.#listing("/v1/triggers", query, "triggers", (/** @type {Trigger} */ one) => ({ ...withoutNulls(one), is_back: Boolean(one.is_back) }), "trigger")
  }

  /**
   * @param {string} path
   * @param {string} scope
   * @param {string} [field]
   * @param {number} [silenceMs]
   */
  #get(path, scope, field, silenceMs) {
    return this.#gateways.ask({ method: "GET", path, scopes: [scope], field, silenceMs })
  }

  /**
   * @template T
   * @param {string} route
   * @param {string[]} query
   * @param {string} field The field with a page's items.
   * @param {(item: any) => T} convert
   */
  #listing(route, query, field, convert, scope = "list") {
    /** @param {string[]} parameters */
    const get = (parameters) => this.#get(parameters.length ? `${route}?${parameters.join("&")}` : route, scope, field, PATIENT_MS)
    return new Listing(async function* () {
      for (let page = await get(query); ; page = await get([...query, `page=${quoted(page.next)}`])) {
        yield { items: /** @type {unknown[]} */ (page[field]).map(convert), complete: page.complete }
        if (!page.next) return
      }
    })
  }

  /**
   * Return all pages of a room.
   * @param {string} topic
   * @param {RoomPage} first
   */
  async #pagesOf(topic, first) {
    const pages = [first]
    for (let next = first.next; next; next = pages[pages.length - 1].next) {
      pages.push(await this.#get(`/v1/topics/${quoted(topic)}?page=${quoted(next)}`, "read", "entries"))
    }
    return pages
  }

  /**
   * @param {string} method
   * @param {string} path
   * @param {string} scope
   * @param {object} [body]
   */
  #command(method, path, scope, body) {
    return this.#gateways.ask({ method, path, scopes: [scope], body })
  }

  /** @param {object} body */
  #revoke(body) {
    return this.#command("POST", "/v1/revocations", "revoke", body)
  }

  /**
   * @param {string} user
   * @param {"add" | "remove"} change
   * @param {(string | Names)[]} lists
   */
  async #changeBlocks(user, change, [watchers, ...more]) {
    // Python takes each watcher as an argument. Ignoring the others would leave the user visible to them.
    if (more.length) throw new UsageError("give the watchers as one list")
    const path = `${pathOf(user)}/hidden-from`
    for (const part of parts(unique(typeof watchers === "string" ? [watchers] : watchers, "watchers", userOf), USERS_IN_BODY)) {
      await this.#command("PATCH", path, "privacy", { [change]: part })
    }
  }
}

/** @param {{ reveal?: boolean }} options */
const revealOf = (options) => {
  const { reveal = false } = optionsOf(options, ["reveal"])
  if (typeof reveal !== "boolean") throw new UsageError(`reveal = ${reveal}: give true or false`)
  return reveal
}

/** @type {(status: Status) => Attention["state"]} */
const stateBy = ({ status, certain }) => (!certain ? "unknown" : status === "offline" ? "offline" : status === "away" ? "idle" : "active")

const thisSecond = () => Math.floor(Date.now() / 1_000)

/** @param {string[]} names */
const listed = (names) => names.map(quoted).join(",")

/** @param {string} user */
const pathOf = (user) => `/v1/users/${segment(userOf(user), "user")}`

/** @type {(user: string, name: string) => string} */
const activityPath = (user, name) => `${pathOf(user)}/activities/${segment(identifier(name, "name"), "name")}`

/** @type {(user: string, session: string) => string} */
const sessionPath = (user, session) => `${pathOf(user)}/presence/${segment(session, "session")}`

/** @param {string} id */
const triggerPath = (id) => `/v1/triggers/${segment(triggerIdOf(id), "id")}`

/** @param {TriggerTarget} options */
const targetOf = (options) => {
  const names = triggerNamesOf(options)
  if (!names.user && !names.room) throw new UsageError("a trigger waits for a user or a room; give user, room or both")
  return names
}

/** @param {Record<string, string>} parameters */
const queryOf = (parameters) => Object.entries(parameters).map(([name, value]) => `${name}=${quoted(value)}`)

/**
 * Return names as gateways spell them, each once.
 * @type {(names: Names, what: string, spell: (name: string) => string) => string[]}
 */
const unique = (names, what, spell) => [...new Set(listOf(names, what).map(spell))]

/**
 * Read any number of names in parts, and return the results by the names as they were given.
 * @template T
 * @param {Names} names
 * @param {string} what
 * @param {(name: string) => string} spell Returns a name as gateways spell it.
 * @param {typeof USERS_IN_URL} limits
 * @param {(part: string[]) => Promise<Iterable<[string, T]>>} read
 */
const bySpelling = async (names, what, spell, limits, read) => {
  const [given, found] = [listOf(names, what), new Map()]
  for (const part of parts(unique(given, what, spell), limits)) {
    for (const [name, result] of await read(part)) found.set(name, result)
  }
  return new Map(given.map((name) => [name, /** @type {T} */ (found.get(spell(name)))]))
}

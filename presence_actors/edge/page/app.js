// Shows the users, rooms and live events that one gateway reports.

import { byId, clock, face, isolated, make, setText, userText } from "./elements.js"
import { connect } from "./presence.js"

const EVENTS_MAX = 150
const PEOPLE_MAX = 300
const FACES_MAX = 12
const OFFLINE_MAX = 12
const STATS_MS = 1_000
const STATS_TIMEOUT_MS = 5_000
const CLOSED_BY_US = 1000
/** The page's own user, whom the hint in index.html names too. */
const VIEWER = "presence-page"
const OPEN_TOKEN = `dev:${VIEWER}`
// Users in doubt come first, so that a long list cannot hide them.
const ORDER = ["unreachable", "unknown", "dnd", "online", "away", "offline"]
const LEAVE_WORDS = {
  left: "left",
  timeout: "lost the connection",
  replaced: "was replaced",
  kicked: "was removed",
  forbidden: "lost the permission",
  gateway_lost: "went with a lost gateway",
  retired: "was retired",
  erased: "was erased",
}

const decoded = (part) => new URLSearchParams(`name=${part}`).get("name").trim()
// Split before it is decoded: a comma may be part of a name.
const roomNames = (/[?&]rooms=([^&]*)/.exec(location.search)?.[1] ?? "lobby,design,support,random")
  .split(",").map(decoded).filter(Boolean)
const roomName = (topic) => topic.replace(/^room:/, "")

let token = sessionStorage.getItem("presence-token") ?? OPEN_TOKEN
let client = null
let rooms = []
/** Rooms that have received their first snapshot. */
let known = new Set()
/** Rooms that the token does not open. */
let refused = new Set()
let friends = null
/** The users whose status was asked for, also in vain. */
let asked = new Set()
/** Server time minus local time, in ms. */
let skew = 0
/** {user: the last status other than unknown or unreachable} */
const lastKnown = new Map()
const inDoubt = (status) => status === "unknown" || status === "unreachable"
let dirty = true

// --- helpers -------------------------------------------------------------------------------------

/** Return the fields of an object as one line. An address stays text: loading it would tell its owner who looks. */
const fieldsText = (fields) => Object.entries(fields)
  .map(([name, value]) => `${name}: ${typeof value === "string" ? value : JSON.stringify(value)}`).join(", ")

const activityLines = (activities = {}) =>
  Object.entries(activities).map(([name, data]) => [name, fieldsText(data)].filter(Boolean).join(" · "))

/** Give an element one child for each user-provided text. Unchanged ones stay, and so does a selection. */
function setTexts(element, texts, classes) {
  const key = JSON.stringify(texts)
  if (element.dataset.texts === key) return
  element.dataset.texts = key
  element.replaceChildren(...texts.map((text) => userText("span", text, classes)))
}

function ago(wallMs) {
  if (wallMs === undefined || wallMs === null) return ""
  const seconds = Math.max(0, Math.round((Date.now() + skew - wallMs) / 1000))
  if (seconds < 60) return `${seconds} s`
  if (seconds < 3600) return `${Math.floor(seconds / 60)} min`
  if (seconds < 86400) return `${Math.floor(seconds / 3600)} h ${Math.floor((seconds % 3600) / 60)} min`
  return `${Math.floor(seconds / 86400)} d`
}

// --- derived state -------------------------------------------------------------------------------

/** Return all users with an entry in a room, sorted by status and name. */
function people() {
  const found = new Map()
  const doubted = new Set(rooms.flatMap(({ view }) => view.unreachable ?? []))
  for (const { topic, entries } of rooms) {
    for (const entry of entries.values()) {
      const person = found.get(entry.key) ??
        { user: entry.key, entries: [], rooms: new Set(), devices: new Set() }
      found.set(entry.key, person)
      person.entries.push(entry)
      person.rooms.add(topic)
      if (!doubted.has(entry.ref)) person.devices.add(entry.device)
    }
  }
  for (const person of found.values()) {
    const frame = friends.statuses.get(person.user)
    // Until the user's status arrives, derive it from the entries.
    const hasStatus = frame && frame.status !== "unknown"
    person.status = hasStatus ? frame.status : fold(person.entries, doubted)
    person.frame = frame ?? {}
    person.since = hasStatus && frame.since ? frame.since :
      Math.min(...person.entries.map((entry) => entry.since))
    person.shownDevices = frame?.devices?.length ? frame.devices : kindsOf(person.entries)
  }
  return [...found.values()].sort((left, right) =>
    ORDER.indexOf(left.status) - ORDER.indexOf(right.status) ||
    left.user.localeCompare(right.user))
}

/** Return the user's intent, or else the status of this device. */
const statusOf = (entry) => entry.intent || entry.status

const kindsOf = (entries) => [...new Set(entries.map(({ device }) => device))]

function fold(entries, doubted) {
  const sure = entries.filter((entry) => !doubted.has(entry.ref))
  if (!sure.length) return "unreachable"
  for (const word of ["dnd", "online"]) {
    if (sure.some((entry) => statusOf(entry) === word)) return word
  }
  return "away"
}

// --- drawing -------------------------------------------------------------------------------------

const rows = new Map()

function personRow(user) {
  const row = make("tr")
  const [who, shows, devices, where, since] = Array.from({ length: 5 }, () => make("td"))
  const name = make("span", "name")
  name.append(userText("b", user), userText("i", ""), make("span", "profiles"), make("span", "activities"))
  const person = make("span", "person")
  const picture = face(user, "")
  // Screen readers already get the name next to it.
  picture.ariaHidden = "true"
  person.append(picture, name)
  who.append(person)
  shows.append(make("span", "pill"), make("small"))
  since.className = "right faint"
  where.append(make("span", "chips"))
  devices.className = "faint"
  devices.dir = "auto"
  row.append(who, shows, devices, where, since)
  return row
}

function drawPeople() {
  const all = people()
  const shown = all.slice(0, PEOPLE_MAX)
  const body = byId("people")
  const keep = new Set(shown.map((person) => person.user))
  for (const [user, row] of rows) {
    if (!keep.has(user)) {
      row.remove()
      rows.delete(user)
    }
  }
  shown.forEach((person, index) => {
    let row = rows.get(person.user)
    if (!row) rows.set(person.user, (row = personRow(person.user)))
    fillRow(row, person)
    if (body.children[index] !== row) body.insertBefore(row, body.children[index] ?? null)
  })
  const more = all.length - shown.length
  setText(byId("people-count"), more > 0 ? `and ${more} more` : "")
  byId("people-empty").hidden = all.length > 0
  const present = all.filter(({ status }) => !inDoubt(status))
  setText(byId("tile-people"), String(present.length))
  setText(byId("tile-unreachable"), String(all.length - present.length))
  setText(byId("tile-devices"), String(present.reduce((sum, { devices }) => sum + devices.size, 0)))
}

function fillRow(row, person) {
  const [who, shows, devices, where, since] = row.children
  row.dataset.status = person.status
  who.querySelector(".face").dataset.status = person.status
  const { text = "", emoji = "", as_of: asOf, idle_devices: idle = [] } = person.frame
  setText(who.querySelector("i"), [emoji, text].filter(Boolean).join(" "))
  // Each device and room may have its own profile.
  const profiles = new Set(person.entries.flatMap(({ profile }) => (profile ? fieldsText(profile) : [])))
  setTexts(who.querySelector(".profiles"), [...profiles].sort())
  setTexts(who.querySelector(".activities"), activityLines(person.frame.activities))
  const [pill, note] = shows.children
  pill.dataset.status = person.status
  setText(pill, person.status)
  setText(note, asOf ? `as of ${clock(asOf)}` : "")
  setText(devices, person.shownDevices.map((one) => (idle.includes(one) ? `${one} (idle)` : one)).join(", "))
  setTexts(where.firstChild, [...person.rooms].map(roomName).sort(), "chip")
  // A time that keeps growing would claim that the user is still there.
  setText(since, inDoubt(person.status) ? "" : ago(person.since))
}

/** List the users who were in a room and are offline now, the latest first. */
function drawOffline() {
  const all = [...friends.statuses.values()].filter(({ status }) => status === "offline")
  all.sort((left, right) => (right.last_seen ?? 0) - (left.last_seen ?? 0))
  const items = all.slice(0, OFFLINE_MAX).map(({ user, certain, as_of: asOf, last_seen: seen, activities }) => {
    const pill = make("span", "pill", certain ? "offline" : "offline?")
    pill.dataset.certain = certain
    const note = certain ? seen && `last seen ${clock(seen)}` : `not confirmed since ${clock(asOf)}`
    const item = make("li")
    const doing = make("span", "activities")
    setTexts(doing, activityLines(activities))
    item.append(userText("b", user), pill, make("small", "", note), doing)
    return item
  })
  byId("offline").replaceChildren(...items)
  byId("offline-part").hidden = !all.length
  setText(byId("offline-count"), all.length > OFFLINE_MAX ? `and ${all.length - OFFLINE_MAX} more` : "")
}

function drawRooms() {
  const list = byId("rooms")
  const items = rooms.map((room) => {
    const { topic, view } = room
    const item = make("li")
    const doubted = new Set(view.unreachable ?? [])
    const sorted = [...room.who()]
      .map(([user, entries]) => ({ user, entries, status: fold(entries, doubted) }))
      .sort((left, right) => inDoubt(right.status) - inDoubt(left.status) || left.user.localeCompare(right.user))
    const unreachable = sorted.filter(({ status }) => inDoubt(status)).length
    const head = make("p")
    head.append(userText("b", roomName(topic)), make("span", "count", String(sorted.length - unreachable)))
    if (view.quality !== "complete" && !refused.has(room)) {
      head.append(make("span", "doubt", unreachable ? `and ${unreachable} unreachable` : view.quality))
    }
    const faces = make("p", "faces")
    for (const { user, entries, status } of sorted.slice(0, FACES_MAX)) {
      faces.append(face(user, status, kindsOf(entries).join(", ")))
    }
    if (sorted.length > FACES_MAX) faces.append(make("span", "more", `+${sorted.length - FACES_MAX}`))
    if (!sorted.length) faces.append(make("span", "faint", refused.has(room) ? "refused" : known.has(room) ? "empty" : "loading"))
    item.append(head, faces)
    return item
  })
  list.replaceChildren(...items)
}

/** Return {zone: words} for the zones that any room reports as silent, in whole or in part. */
function silentParts() {
  const silent = new Set(rooms.flatMap(({ view }) => view.silent ?? []))
  // A zone's processes fall silent and return one by one, so they are not named.
  const zones = [...silent].map((part) => part.split("/")[0]).sort()
  return new Map(zones.map((zone) => [zone, `${silent.has(zone) ? "" : "part of "}zone ${zone}`]))
}

const capital = (words) => words[0].toUpperCase() + words.slice(1)

/** The name in the log line of each part that is silent. */
const logged = new Map()
/** Log one line when a partition starts and one when it ends, however many users it affects. */
function logSilentParts() {
  const now = silentParts()
  for (const [part, words] of now) {
    if (!logged.has(part)) {
      logged.set(part, log("lost", [[words], " cannot be heard: its people are unreachable"]).querySelector("b"))
    } else if (words.startsWith("zone ")) setText(logged.get(part), words)
  }
  for (const [part, name] of logged) {
    if (now.has(part)) continue
    log("back", [[name.textContent], " is heard again"])
    logged.delete(part)
  }
}

const namesOf = (some) => [...some].map(({ topic }) => isolated(roomName(topic))).join(", ")

function drawBanner() {
  const doubtful = rooms.filter((room) => room.view.quality !== "complete" && !refused.has(room))
  const banner = byId("banner")
  banner.hidden = doubtful.length + refused.size === 0
  document.body.classList.toggle("partial", !banner.hidden)
  const starting = doubtful.filter(({ view }) => view.quality === "starting")
  const partial = doubtful.map(({ view }) => view).filter(({ quality }) => quality === "partial")
  const parts = refused.size ? [`Refused: ${namesOf(refused)}.`] : []
  if (partial.length) {
    const asOf = Math.min(...partial.map((view) => view.as_of ?? Infinity))
    const since = Number.isFinite(asOf) ? ` since ${clock(asOf)}` : ""
    const silent = [...silentParts().values()]
    const who = silent.length ? silent.join(" and ") : "Part of the service"
    const verb = silent.length > 1 ? "have" : "has"
    parts.push(`${capital(who)} ${verb} not been heard here${since}. People there show as ` +
      "unreachable: they may well be online, but that cannot be seen from here.")
  }
  if (starting.length) parts.push(`Still loading: ${namesOf(starting)}.`)
  setText(banner, parts.join(" "))
}

function draw() {
  if (!dirty) return
  dirty = false
  drawPeople()
  drawOffline()
  drawRooms()
  drawBanner()
}

/** Add a line to the log, and return it. A part wrapped in an array is user-provided text. */
function log(kind, parts) {
  const line = make("li")
  line.dataset.kind = kind
  const text = make("span")
  text.append(...parts.map((part) => (Array.isArray(part) ? userText("b", part[0]) : part)))
  line.append(make("time", "", clock(Date.now() + skew)), make("i"), text)
  const list = byId("events")
  list.prepend(line)
  while (list.children.length > EVENTS_MAX) list.lastChild.remove()
  byId("events-empty").hidden = true
  return line
}

// --- listening -----------------------------------------------------------------------------------

const STATES = { connecting: "connecting", live: "connected", lost: "reconnecting", ended: "closed" }

function showLink(state, words = "") {
  const link = byId("link")
  link.dataset.state = state
  // Keep the content, but mark it as stale.
  document.body.classList.toggle("stale", state !== "live")
  setText(link, words || STATES[state])
}

function showLinkEvent({ state, code, reason, retryMs, resumed }) {
  dirty = true
  if (state === "lost") {
    showLink(state, `reconnecting in ${(retryMs / 1000).toFixed(1)} s${reason ? ` (${reason})` : ""}`)
  } else if (state === "live") {
    skew = client.welcome.server_ms - Date.now()
    showLink(state, resumed ? "connected (resumed)" : "")
    setText(byId("gateway"), client.welcome.gateway)
    byId("token-form").hidden = refused.size === 0
  } else if (code !== CLOSED_BY_US) {
    showLink(state, `closed (${code})`)
    if (code === 4401) askForToken(reason)
    else log("leave", [`The gateway closed the connection: ${reason} (${code}).`])
  }
}

function listenTo(room) {
  const name = roomName(room.topic)
  room.onSync(() => {
    known.add(room)
    dirty = true
    watchPeople()
  })
  room.onView(() => {
    dirty = true
    logSilentParts()
  })
  room.onRefused(({ code, message }) => {
    refused.add(room)
    dirty = true
    if (code === "forbidden") askForToken(message)
  })
  room.onJoin(({ user, entry }) => {
    // Entries of the first snapshot are initial state, not joins.
    if (known.has(room)) log("join", [[user], " came into ", [name], " · ", userText("span", entry.device)])
  })
  room.onUpdate(({ user, entry, previous }) => {
    // The status event logs a change of intent, once for all rooms.
    if (entry.intent !== previous.intent) return
    const change = entry.status !== previous.status ?
      `${previous.status} → ${entry.status}` : changedFields(previous, entry)
    log("update", [[user], " in ", userText("span", name), ": ", userText("span", change)])
  })
  room.onLeave(({ user, entry, reason }) => {
    const words = LEAVE_WORDS[reason] ?? "is gone from"
    const joined = words === "left" || words === "is gone from" ? ` ${words} ` : ` ${words}: `
    log("leave", [[user], joined, [name], " · ", userText("span", entry.device)])
  })
}

function showStatusEvent({ user, status, certain }) {
  dirty = true
  const known = lastKnown.get(user)
  if (inDoubt(status.status)) return
  lastKnown.set(user, status.status)
  // Log nothing if the status is the same as before it was unknown or unreachable.
  if (!known || known === status.status) return
  const why = status.reason ? `, ${LEAVE_WORDS[status.reason] ?? status.reason}` : ""
  log("status", [[user], `: ${known} → ${status.status}${certain ? "" : "?"}${why}`])
}

function changedFields(previous, entry) {
  const profile = changesOf(previous.profile, entry.profile).map((change) => `profile.${change}`)
  return [...changesOf(previous.meta, entry.meta), ...profile].join(", ") || "changed"
}

function changesOf(before = {}, after = {}) {
  const names = [...new Set([...Object.keys(before), ...Object.keys(after)])]
    .filter((name) => JSON.stringify(before[name]) !== JSON.stringify(after[name]))
  const word = (value) => (value === undefined ? "removed" : String(JSON.stringify(value)).slice(0, 40))
  return names.map((name) => `${name} ${word(after[name])}`)
}

function watchPeople() {
  const users = new Set(rooms.flatMap(({ entries }) => [...entries.values()].map(({ key }) => key)))
  const fresh = [...users].filter((user) => !asked.has(user)).slice(0, PEOPLE_MAX - asked.size)
  for (const user of fresh) asked.add(user)
  if (fresh.length) friends.add(fresh).catch(showRefusal)
}

const showRefusal = ({ code, message }) => log("leave", [`${code}: ${message}`])

function askForToken(reason) {
  byId("token-form").hidden = false
  setText(byId("token-error"), token === OPEN_TOKEN ? "" : reason)
  byId("token").focus()
}

/** The numbers come from the gateway in use, which after a failover is not the page's own. */
let statsUrl = "v1/stats"

class TrackedSocket extends WebSocket {
  constructor(url, protocol) {
    super(url, protocol)
    const stats = new URL("v1/stats", url.replace("ws", "http"))
    this.addEventListener("message", () => (statsUrl = stats))
  }
}

/** Return the user that the token claims to be of, if it can be read. */
function userOfToken() {
  try {
    return token === OPEN_TOKEN ? VIEWER : JSON.parse(atob(token.split(".")[1].replace(/-/g, "+").replace(/_/g, "/"))).sub
  } catch {
    return undefined
  }
}

function start() {
  showLink("connecting")
  client = connect(new URL("ws", location).href, { token, WebSocket: TrackedSocket })
  // The hello carries this, so looking causes no webhook. An intent lasts, so no real user gets it.
  if (userOfToken() === VIEWER) client.setIntent({ status: "invisible" }).catch(() => {})
  client.onLink(showLinkEvent)
  client.onRefused(showRefusal)
  friends = client.watch([])
  friends.onStatus(showStatusEvent)
  known = new Set()
  refused = new Set()
  asked = new Set()
  rooms = roomNames.map((name) => client.observe(name))
  rooms.forEach(listenTo)
}

byId("token-form").addEventListener("submit", (event) => {
  event.preventDefault()
  token = byId("token").value.trim()
  sessionStorage.setItem("presence-token", token)
  client.close()
  start()
})

// --- numbers -------------------------------------------------------------------------------------

let before = null

async function poll() {
  const headers = token === OPEN_TOKEN ? {} : { Authorization: `Bearer ${token}` }
  try {
    const response = await fetch(statsUrl, { headers, signal: AbortSignal.timeout(STATS_TIMEOUT_MS) })
    const stats = response.ok ? await response.json() : undefined
    // A token without the scope gets no figures.
    if (stats && Object.keys(stats.machine).length) showStats(stats)
  } catch {
    before = null
  }
  setTimeout(poll, STATS_MS)
}

function showStats({ machine }) {
  const now = performance.now()
  const rate = (name) => {
    if (before?.machine.node !== machine.node || machine[name] === undefined) return "–"
    const perSecond = (machine[name] - before.machine[name]) / ((now - before.now) / 1000)
    return perSecond < 0 ? "–" : perSecond.toFixed(perSecond < 10 ? 1 : 0)
  }
  const number = (value) => (value === undefined ? "–" : String(value))
  setText(byId("tile-sessions"), number(machine.sessions))
  setText(byId("tile-lingering"), number(machine.lingering))
  setText(byId("tile-changes"), rate("changes_in"))
  setText(byId("tile-deliveries"), rate("deliveries_out"))
  const shards = machine.attachments ?? []
  const ready = shards.filter((shard) => shard.attached && shard.ready).length
  showZones(machine.node?.split("/")[0] ?? "", machine.zones ?? [])
  setText(byId("tile-shards"), shards.length ? `${ready} of ${shards.length}` : "–")
  before = { machine, now }
}

function showZones(own, others) {
  const items = [zoneItem(own, "here", "this page's zone"), ...others.map((zone) => {
    if (zone.lag_ms === null) return zoneItem(zone.zone, "silent", "not heard yet")
    const seconds = (zone.lag_ms / 1000).toFixed(1)
    if (!zone.silent) return zoneItem(zone.zone, "heard", `${zone.lag_ms} ms ago`)
    return zoneItem(zone.zone, "silent", `not heard since ${clock(zone.heard)}, ${seconds} s`)
  })]
  byId("zones").replaceChildren(...items)
}

function zoneItem(name, state, words) {
  const item = make("li")
  item.dataset.zone = name
  item.dataset.state = state
  item.append(make("i"), make("b", "", name), make("span", "", words))
  return item
}

start()
poll()
setInterval(draw, 200)
setInterval(() => (dirty = true), 1_000)

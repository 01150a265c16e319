// Draws what several views of the console have in common.

import { now } from "./api.js"
import { clock, face, make } from "./elements.js"

/** Users in doubt come first, so that a long list cannot hide them. */
const ORDER = ["unreachable", "unknown", "dnd", "online", "away", "offline"]
const WAITS = {
  webhook: "a start with --webhook, without which it cannot be posted",
  after: "the end of its time",
  contact: "contact with a silent server",
  returns: "lost clients to have their chance to return",
  shard: "a shard without which its user can join no room",
  sender: "the replica that posts it",
  receiver: "your app to accept its webhook",
}

// --- words ---------------------------------------------------------------------------------------

/** Return an element for a text of users or apps, isolated from the direction of its neighbours. */
export const said = (selector, text) => make(`${selector}.said`, { dir: "auto" }, text)

export const number = (count) => count.toLocaleString("en")
export const counted = (count, noun) => `${number(count)} ${noun}${count === 1 ? "" : "s"}`
export const roomName = (topic) => topic.replace(/^room:(?!room:|user:)/, "")
export const inDoubt = (status) => status === "unknown" || status === "unreachable"

export function span(ms) {
  const seconds = Math.max(0, Math.round(ms / 1000))
  if (seconds < 60) return `${seconds} s`
  if (seconds < 3600) return `${Math.floor(seconds / 60)} min`
  if (seconds < 86400) return `${Math.floor(seconds / 3600)} h`
  return `${Math.floor(seconds / 86400)} d`
}

/** Return a time of day, with its date unless that is today. */
export function moment(wallMs) {
  const isToday = new Date(wallMs).toDateString() === new Date(now()).toDateString()
  return `${isToday ? "" : `${new Date(wallMs).toLocaleDateString()} `}${clock(wallMs)}`
}

export const ago = (wallMs) => make("time", { title: moment(wallMs) }, `${span(now() - wallMs)} ago`)

/** Return the fields of an object as one line. An address stays text: loading it would tell its owner who looks. */
export const fieldsText = (fields) => Object.entries(fields)
  .map(([name, value]) => `${name}: ${typeof value === "string" ? value : JSON.stringify(value)}`).join(", ")

export const joined = (parts, between = " · ") =>
  parts.filter(Boolean).flatMap((part, index) => (index ? [between, part] : [part]))

/** Return the names of the zones and servers that are out of contact, as part of a sentence. */
export function silentWords(silent) {
  const zones = [...new Set(silent.map((name) => name.split("/")[0]))].sort()
  // A zone's processes fall silent and return one by one, so they are not named.
  return new Map(zones.map((zone) => [zone, `${silent.includes(zone) ? "" : "part of "}zone ${zone}`]))
}

export function silenceText(silent, asOf) {
  const parts = [...silentWords(silent).values()]
  const who = parts.join(" and ") || "part of the service"
  return `${who[0].toUpperCase()}${who.slice(1)} ${parts.length > 1 ? "have" : "has"} not been heard here` +
    `${asOf ? ` since ${clock(asOf)}` : ""}. People there show as unreachable: they may well be online, ` +
    "but that cannot be seen from here."
}

// --- links ---------------------------------------------------------------------------------------

export const hrefOf = (place) => `#${new URLSearchParams(Object.entries(place).filter(([, value]) => value))}`
export const linkTo = (place, ...children) => make("a", { href: hrefOf(place) }, children)
export const userLink = (user) => linkTo({ user }, said("b", user))
export const roomLink = (room) => linkTo({ room: roomName(room) }, said("b", roomName(room)))
export const chips = (rooms) => make("span.chips", rooms.map((room) =>
  make("a.chip.said", { href: hrefOf({ room: roomName(room) }), dir: "auto" }, roomName(room))))

// --- frames --------------------------------------------------------------------------------------

export const card = (name, title, ...children) =>
  make(`section.card.${name}`, { "data-key": name }, make("h2", title), children)

export const empty = (what, ...next) => make("div.empty", make("p", what), make("p.faint", next))
export const code = (text) => make("code", text)

export const needs = (scope) => empty(`This needs a token with the scope presence:${scope}.`,
  "The link of ", code("presence console"), " has it.")

/** Draw the answer of a feed, or why there is none. An error does not hide an earlier answer. */
export function loaded(feed, draw) {
  const error = feed.error && make("p.problem", said("span", feed.error.message))
  if (!feed.data || feed.error?.isFinal) return error ?? make("p.empty.faint", "Loading…")
  const { unanswered = [] } = feed.data
  const missing = unanswered.length > 0 && make("p.doubt", `No answer from ${unanswered.join(", ")}, so their part is missing.`)
  return [error, missing, draw(feed.data)]
}

/** Return a table whose cells carry their headings, for the layout of a phone. */
export function table(id, headings, rows) {
  for (const row of rows) [...row.children].forEach((cell, index) => (cell.dataset.heading = headings[index]))
  const head = make("thead", make("tr", headings.map((heading) => make("th", { scope: "col" }, heading))))
  return make("table", head, make("tbody", { id }, rows))
}

export const tile = (id, value, words, tone) =>
  make("div.tile", { "data-tone": tone }, make("b", { id: `tile-${id}` }, String(value)), make("span", words))

export const toned = (tone, words) => make("span.pill", { "data-tone": tone }, words)

// --- people --------------------------------------------------------------------------------------

export const byStatusAndName = (left, right) => ORDER.indexOf(left.status) - ORDER.indexOf(right.status) ||
  left.user.localeCompare(right.user, [], { numeric: true })

export function statusPill({ status, certain }) {
  const isMarked = status === "offline" && !certain
  return make("span.pill", { "data-status": status, "data-certain": isMarked && "false" }, isMarked ? "offline?" : status)
}

export const activityLines = (activities = {}) => make("span.activities", Object.entries(activities)
  .map(([name, data]) => said("span", [name, fieldsText(data)].filter(Boolean).join(" · "))))

export function portrait(user, status) {
  const picture = face(user, status)
  // Screen readers already get the name next to it.
  picture.ariaHidden = "true"
  return picture
}

/** Return the table of users. Each is a status, which may have `rooms` and `profiles` as well. */
export function peopleTable(people, { withRooms = false } = {}) {
  const rows = people.toSorted(byStatusAndName).map((person) => {
    const { user, status, emoji, text, devices = [], idle_devices: idle = [], profiles = [] } = person
    const name = make("span.name", userLink(user), said("i", [emoji, text].filter(Boolean).join(" ")),
      make("span.profiles", profiles.map((profile) => said("span", profile))), activityLines(person.activities))
    return make("tr", { "data-key": user, "data-status": status },
      make("td", make("span.person", portrait(user, status), name)),
      make("td", statusPill(person), make("small", person.as_of && `as of ${clock(person.as_of)}`)),
      make("td.faint", { dir: "auto" }, devices.map((one) => (idle.includes(one) ? `${one} (idle)` : one)).join(", ")),
      withRooms && make("td", chips(person.rooms)),
      // A time that keeps growing would claim that the user is still there.
      make("td.faint.right", person.since && !inDoubt(status) && span(now() - person.since)))
  })
  return table("people", ["User", "Shows", "Devices", ...(withRooms ? ["Rooms"] : []), "Since"], rows)
}

/** Return what a user's entries in rooms add up to. `doubted` has the refs of the unreachable ones. */
export function statusOfEntries(entries, doubted) {
  const sure = entries.filter(({ ref }) => !doubted.has(ref)).map(({ intent, status }) => intent || status)
  return sure.length ? ["dnd", "online"].find((word) => sure.includes(word)) ?? "away" : "unreachable"
}

export function groupedByUser(entries) {
  const groups = new Map()
  for (const entry of entries) groups.set(entry.key, [...groups.get(entry.key) ?? [], entry])
  return groups
}

export const membersOf = (entries, doubted) => [...groupedByUser(entries)]
  .map(([user, its]) => ({ user, status: statusOfEntries(its, doubted) })).sort(byStatusAndName)

export function faces(members, countMax) {
  const links = members.slice(0, countMax).map(({ user, status }) =>
    // The room's own page lists them by name, so the keyboard need not pass each face.
    make("a", { href: hrefOf({ user }), tabindex: "-1", "data-key": user }, face(user, status)))
  return make("span.faces", links, members.length > countMax && make("small", `+${members.length - countMax}`))
}

// --- refusals, webhooks and triggers -------------------------------------------------------------

/** Return one line of a list of events: its kind, what has happened, and the details below. */
const event = (key, at, pill, what, details) => make("li", { "data-key": key },
  make("span.kind", pill), make("div", make("p.what", what), make("p.details", joined(details))), at && ago(at))

export const eventList = (id, lines) => make("ul.events", { id }, lines)

export function refusalLine(refusal) {
  const { user, namespace, gateway, request, origin, count, message } = refusal
  const isLoad = ["rate_limited", "unavailable"].includes(refusal.code)
  const isOwnPage = origin === location.origin
  return event(JSON.stringify([gateway, user, refusal.first_at, refusal.code, request, origin, isLoad || message]),
    refusal.at, toned(isLoad ? "warn" : "bad", refusal.code.replaceAll("_", " ")), said("span", message), [
      user ? userLink(user) : !namespace && "no known user",
      request && said("span", request),
      origin && !isOwnPage && ["from ", said("span", origin)],
      `at ${gateway}`,
      count > 1 && `${number(count)} times since ${moment(refusal.first_at)}`,
    ])
}

function hintFor(failure) {
  if (/^status 40[13]/.test(failure)) return "Check that your app has the key of --webhook-key-file, and that its route needs no login."
  if (/^status (404|405|3\d\d)/.test(failure)) return "Check the path in --webhook. Redirects are not followed."
  if (failure.startsWith("status 5")) return "Your app's handler has failed; its log should say why."
  return failure.startsWith("status") ? "" : "Check that your app runs at the address of --webhook."
}

const neverSeen = ({ user, room }) => [user ? said("b", user) : "Nobody", user ? " was never seen " : " was seen ",
  room ? ["in ", said("b", roomName(room))] : "online", " since the trigger was set.",
  room ? " Do your page and your trigger spell the room alike?" : " Is that the id in the user's token?"]

export function webhookLine(webhook) {
  const { user, room, trigger, status, reason, accepted, answer, failure, attempts } = webhook
  const isUnseen = trigger !== null && reason === null
  const subject = trigger === null ? [userLink(user), ` is ${status}`] :
    ["trigger ", said("b", trigger), user && [" of ", userLink(user)], room && [" in ", roomLink(room)]]
  const pill = !accepted ? toned("bad", "webhook failed") : isUnseen ? toned("warn", "trigger fired") : toned("good", "accepted")
  const what = !accepted ? [answer.startsWith("status") ? "Your app answered " : "", said("samp", answer), make("span.hint", hintFor(answer))] :
    isUnseen ? neverSeen(webhook) : [subject, " ", said("samp.faint", answer)]
  return event(webhook.worker + webhook.id, webhook.at, pill, what, [
    (!accepted || isUnseen) && subject,
    reason && `reason ${reason}`,
    accepted && isUnseen && said("samp", answer),
    attempts > 1 && `attempt ${attempts}`,
    accepted && failure && ["before that ", said("samp", failure)],
  ])
}

/** Return whether a trigger counts although nobody has left, as with a misspelt room. */
export const isUnseen = (trigger) => !["leave", "webhook"].includes(trigger.waits_for) && trigger.reason === null && trigger.outcome !== "cancelled"

function triggerState(trigger) {
  const { user, room, outcome, waits_for: wait } = trigger
  if (outcome) return { accepted: "Fired, and accepted by your app", cancelled: "Cancelled" }[outcome] ?? outcome
  if (wait !== "leave") return `Waits for ${WAITS[wait] ?? wait}`
  return !user ? "Waits until the room is empty" : room ? "Waits for the user to leave the room" : "Waits for the user to go offline"
}

/** `rooms` are those that its user is in, if known. */
export function triggerLine(trigger, rooms = []) {
  const { id, user, room, outcome, reason, left_at: leftAt } = trigger
  const pill = outcome ? toned("plain", outcome) : trigger.waits_for === "webhook" ? toned("bad", "no webhook") :
    isUnseen(trigger) ? toned("warn", "trigger counts") : trigger.waits_for === "leave" ? toned("good", "armed") : toned("plain", "counts")
  const elsewhere = room && rooms.length > 0 && make("span.hint", "This user is now in ", chips(rooms))
  return event(JSON.stringify([id, user, room]), trigger.ended_at ?? trigger.set_at, pill,
    isUnseen(trigger) ? [neverSeen(trigger), elsewhere] : triggerState(trigger), [
      ["trigger ", said("b", id), user && [" of ", userLink(user)], room && [" in ", roomLink(room)]],
      `after ${span(trigger.after_ms)}`,
      reason === "erased" && !user && !room ? "its user was forgotten" : reason && `left ${leftAt ? moment(leftAt) : "in a restart"} (${reason})`,
      isUnseen(trigger) && triggerState(trigger).toLowerCase(),
    ])
}

export const troubleLine = ({ kind, subject, text }) =>
  event(kind + subject, null, toned("bad", kind.replaceAll("_", " ")), said("span", text), [])

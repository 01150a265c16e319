// Draws what several views of the console have in common.

import { Refused, now } from "./contact.js"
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

/** Return a length of time without rounding, such as "1 min 59 s". */
export function duration(ms) {
  const parts = [[Math.floor(ms / 86_400_000), "d"], [Math.floor(ms / 3_600_000) % 24, "h"], [Math.floor(ms / 60_000) % 60, "min"], [ms % 60_000 / 1000, "s"]]
  return parts.filter(([count]) => count).map((part) => part.join(" ")).join(" ") || "0 s"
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

export const RESTART_TEXT = "The service has restarted, and its clients may still return. Until then, absent users are unknown, not offline."

/** Return how far back the refusals or webhooks of these answers reach, as part of a sentence. */
export const sinceWords = (since) => (since ? `since the last start or restart, at ${moment(since)}` : "in the memory of any server")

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

/** Draw the answer of a feed, or why there is none. A refusal does not hide an answer that is still current. */
export function loaded({ data, error }, draw) {
  const problem = error && make("p.problem", said("span", error.message))
  if (!data) return problem ?? make("p.empty.faint", "Loading…")
  const { unanswered = [] } = data
  const missing = unanswered.length > 0 && make("p.doubt", `No answer from ${unanswered.join(", ")}, so their part is missing.`)
  return [error instanceof Refused && problem, missing, draw(data)]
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

/** Return the table of users, in their order. Each is a status, which may have `rooms` and `profiles` as well. */
export function peopleTable(people, { withRooms = false } = {}) {
  const rows = people.map((person) => {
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
      refusal.is_of_console && "from a console",
      origin && !isOwnPage && ["from ", said("span", origin)],
      `at ${gateway}`,
      count > 1 && `${number(count)} times since ${moment(refusal.first_at)}`,
    ])
}

function hintFor(failure) {
  if (/^status 40[13]/.test(failure)) return "Check that your app has the key of --webhook-key-file, and that its route needs no login."
  if (/^status (404|405|3\d\d)/.test(failure)) return "Check the path in --webhook. Redirects are not followed."
  if (failure.startsWith("status 5")) return "Your app's handler has failed; its log should say why."
  if (failure.startsWith("no answer")) return "Your app's handler takes too long. Let it answer first, and do slow work afterwards."
  return /^(no connection|ClientConnector(DNS)?Error)/.test(failure) ? "Check that your app runs at the address of --webhook." : ""
}

const neverSeen = ({ user, room }) => [user ? [said("b", user), " was never"] : "Nobody was", " seen in ", said("b", roomName(room)), "."]
export const spellingHint = () => make("span.hint", "Do your page and your trigger spell the room alike?")

export function webhookLine(webhook) {
  const { user, room, trigger, status, reason, accepted, answer, failure, attempts } = webhook
  const isUnseen = webhook.is_unseen
  const subject = trigger === null ? [userLink(user), ` is ${status}`] :
    ["trigger ", said("b", trigger), user && [" of ", userLink(user)], room && [" in ", roomLink(room)]]
  const pill = !accepted ? toned("bad", "webhook failed") : isUnseen ? toned("warn", "trigger fired") : toned("good", "accepted")
  const what = !accepted ? [answer.startsWith("status") ? "Your app answered " : "", said("samp", answer), make("span.hint", hintFor(answer))] :
    isUnseen ? [neverSeen(webhook), spellingHint()] : [subject, " ", said("samp.faint", answer)]
  return event(webhook.worker + webhook.id, webhook.at, pill, what, [
    (!accepted || isUnseen) && subject,
    reason && `reason ${reason}`,
    accepted && isUnseen && said("samp", answer),
    attempts > 1 && `attempt ${attempts}`,
    accepted && failure && ["before that ", said("samp", failure)],
  ])
}

function triggerState(trigger) {
  const { user, room, outcome, waits_for: wait } = trigger
  if (outcome) return { accepted: "Fired, and accepted by your app", cancelled: "Cancelled" }[outcome] ?? outcome
  if (wait === "arrival") return !user ? "Waits until somebody is in the room" : room ? "Waits for the user to join the room" : "Waits for the user to use a device"
  if (wait !== "leave") return `Waits for ${WAITS[wait] ?? wait}`
  return !user ? "Waits until the room is empty" : room ? "Waits for the user to leave the room" : "Waits for the user to go offline"
}

/** `hint` says why its user may not have been seen. Only a caller that knows more than the trigger has one. */
export function triggerLine(trigger, hint = null) {
  const { id, user, room, outcome, reason, left_at: leftAt } = trigger
  const cause = trigger.is_unseen && trigger.waits_for !== "webhook" && hint
  const pill = outcome ? toned("plain", outcome) : trigger.waits_for === "webhook" ? toned("bad", "no webhook") :
    cause ? toned("warn", "trigger counts") : ["leave", "arrival"].includes(trigger.waits_for) ? toned("good", "armed") : toned("plain", "counts")
  return event(JSON.stringify([id, user, room, trigger.is_back]), trigger.ended_at ?? trigger.set_at, pill,
    cause ? [neverSeen(trigger), cause] : triggerState(trigger), [
      ["trigger ", said("b", id), user && [" of ", userLink(user)], room && [" in ", roomLink(room)]],
      trigger.is_back ? "on arrival" : `after ${duration(trigger.after_ms)}`,
      trigger.due_at && `due at ${moment(trigger.due_at)}`,
      reason === "erased" && !user && !room ? "its user was forgotten" : reason && `left ${leftAt ? moment(leftAt) : "in a restart"} (${reason})`,
      cause && triggerState(trigger).toLowerCase(),
    ])
}

export const troubleLine = ({ kind, subject, text }) =>
  event(kind + subject, null, toned("bad", kind.replaceAll("_", " ")), said("span", text), [])

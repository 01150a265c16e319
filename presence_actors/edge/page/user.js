// One user: all that `presence explain` knows, with her transitions on a line of time.

import { may } from "./contact.js"
import { make } from "./elements.js"
import { Feed, pathOf } from "./feed.js"
import {
  RESTART_TEXT, activityLines, card, chips, counted, empty, eventList, fieldsText, joined, loaded, moment, needs, portrait,
  refusalLine, roomName, said, silenceText, span, spellingHint, statusPill, toned, triggerLine, webhookLine,
} from "./parts.js"

const LANES_MAX = 8
/** The line of time covers at least this much, so that a first moment does not fill it. */
const SPAN_MS_MIN = 30_000
/** What a session is after a transition. Those that are not listed leave it as it is. */
const PHASES = new Map(Object.entries({
  connected: "connected resumed moved active idle status_set",
  grace: "connection_lost lease_expired drained closed lingering",
  unreachable: "awaited unreachable",
  ended: "grace_over http_lease_expired bye kicked revoked ended gateway_lost retired",
}).flatMap(([phase, reasons]) => reasons.split(" ").map((reason) => [reason, phase])))
const STATES = {
  connected: () => "connected",
  http: ({ ends }) => `over HTTP, with a lease until ${moment(ends)}`,
  grace: ({ ends }) => `disconnected; may resume until ${moment(ends)}`,
  ending: () => "ended by its gateway",
  gateway_silent: () => "its gateway does not answer",
  gateway_restarted: () => "its gateway has restarted since",
  other_zone: ({ gateway }) => `in zone ${gateway.split("/")[0]}, whose console has its rooms`,
}

export function user({ user: name }, signal) {
  if (!may("explain")) {
    const feed = new Feed(pathOf("users", { ids: name }), { signal })
    return { title: name, draw: () => [make("section.card", loaded(feed, ({ users }) => head(users[0]))), card("list", "Why", needs("explain"))] }
  }
  const feed = new Feed(pathOf("explain", { user: name }), { signal })
  return {
    title: name,
    banner: () => feed.data && bannerOf(feed.data),
    draw: () => loaded(feed, drawUser),
  }
}

const bannerOf = ({ silent, shown, awaits_clients_until: awaited }) => (silent.length ? silenceText(silent, shown.as_of) : awaited && RESTART_TEXT)

const head = (shown, ...lines) => make("div.who", portrait(shown.user, shown.status), make("div",
  make("h2", said("span", shown.user), statusPill(shown), said("small", [shown.emoji, shown.text].filter(Boolean).join(" "))),
  lines, activityLines(shown.activities)))

function drawUser(data) {
  const { because, entries, refusals, triggers } = data
  // Hers may have fired while she was invisible in its room.
  const webhooks = data.webhooks.map((one) => ({ ...one, is_unseen: one.is_unseen && !isInvisible(data) }))
  const sentence = `${because[0].toUpperCase()}${because.slice(1)}.`
  return [
    make("section.card", head(data.shown, make("p", { id: "because" }, sentence), make("p.faint", joined(factsOf(data))))),
    refusals.length > 0 && card("refused", "Refusals", eventList("refusals", refusals.map(refusalLine))),
    triggers.length > 0 && card("armed", ["Triggers", data.has_older_triggers && make("small", "without the oldest")],
      eventList("triggers", triggers.toReversed().map((trigger) => triggerLine(trigger, trigger.is_unseen && whyUnseen(trigger, data))))),
    make("div.columns", historyCard(data), make("div.side",
      card("sessions", "Sessions", entries.length ? make("ul", entries.map((entry) => session(entry, data.at))) :
        empty("No session.", "If you expect one, compare the spelling with the sub in her token.")),
      data.activities.length > 0 && card("doing", "Activities from your backend", data.activities.map(activity)),
      webhooks.length > 0 && card("posted", "Webhooks", eventList("webhooks", webhooks.map(webhookLine))))),
  ]
}

const isInvisible = ({ intent }) => intent?.status === "invisible" && !intent.is_expired

/** Return why she is not seen in the room of a trigger, if her sessions tell. */
function whyUnseen({ room }, data) {
  const rooms = [...new Set(data.entries.flatMap((entry) => entry.rooms ?? []))].map(roomName)
  if (!rooms.includes(roomName(room))) return rooms.length > 0 && [spellingHint(), make("span.hint", "This user is now in ", chips(rooms))]
  return isInvisible(data) && make("span.hint", "She is there, but invisible. That counts as gone, unless her token has the room in keep or visible_in.")
}

function factsOf({ shown, intent, restrictions, awaits_clients_until: awaited, rule, gateway }) {
  const end = intent?.until && ` ${intent.is_expired ? "expired at" : "until"} ${moment(intent.until)}`
  return [
    `Rule ${rule}, according to ${gateway}`,
    shown.last_seen && `last seen ${moment(shown.last_seen)}${shown.reason ? ` (${shown.reason})` : ""}`,
    awaited && `clients may return until ${moment(awaited)}`,
    intent?.status && `chose ${intent.status} at ${moment(intent.made)}${end || ""}`,
    restrictions.hidden_from > 0 && `hidden from ${counted(restrictions.hidden_from, "watcher")}`,
    !restrictions.shares_last_seen && "last seen is private",
    restrictions.revoked_up_to && `tokens up to ${moment(restrictions.revoked_up_to)} are revoked`,
    restrictions.forgotten_at && `forgotten at ${moment(restrictions.forgotten_at)}`,
  ]
}

const activity = ({ name, data, until, offline, is_shown: isShown }) => make("div", activityLines({ [name]: data }),
  make("small", joined([`until ${moment(until)}`, offline && "also while offline", !isShown && "not shown"])))

function session(entry, at) {
  const { device, status, rooms, last_heard: heard, unreachable_since: lost } = entry
  const profiles = [["profile", entry.profile], ...Object.entries(entry.room_profiles)].filter(([, its]) => Object.keys(its).length)
  return make("li", { "data-key": entry.ref + entry.gateway },
    make("p", said("b", device), statusPill({ status: lost ? "unreachable" : status }), entry.is_idle && toned("plain", "idle"),
      entry.decides && make("small", "decides")),
    make("p.details", joined([
      STATES[entry.state]?.(entry) ?? entry.state, `at ${entry.gateway}`, `began ${moment(entry.since)}`,
      heard && `heard ${span(at - heard)} ago`, lost && `unreachable since ${moment(lost)}`,
      !entry.is_replicated && "not at the replica yet", `ref ${entry.ref}`,
    ])),
    rooms && (rooms.length ? chips(rooms) : make("small", "in no room")),
    entry.visible_in.length > 0 && make("p.details", "While invisible, visible in ", chips(entry.visible_in)),
    make("span.profiles", profiles.map(([where, profile]) => said("span", `${where} · ${fieldsText(profile)}`))),
    activityLines(entry.activities))
}

// --- the line of time ----------------------------------------------------------------------------

function phaseAfter({ reason, status }) {
  const phase = PHASES.get(reason)
  return phase === "connected" ? status ?? phase : phase
}

function historyCard(data) {
  const { transitions, reaches_back_to: reach } = data
  const rows = transitions.map((one) => make("li", { "data-key": `${one.at} ${one.reason} ${one.ref}`, "data-phase": phaseAfter(one) },
    make("time", moment(one.at)), make("i"),
    make("span", said("span", one.text + (one.until ? ` until ${moment(one.until)}` : "")),
      make("small", joined([one.device && said("span", one.device), one.gateway])))))
  const note = reach && make("small", `recorded since ${moment(reach)}`)
  if (!transitions.length) return card("history", ["Transitions", note], empty("None are recorded.", "Servers keep them in memory, until they restart."))
  return card("history", ["Transitions", note], timeline(data), make("ol.log", { id: "transitions" }, rows.toReversed()))
}

function timeline({ transitions, refusals, entries, at: end }) {
  const first = Math.min(transitions[0].at, ...refusals.map(({ at }) => at))
  const start = Math.min(first, end - SPAN_MS_MIN)
  const share = (at) => Math.min(1, (at - start) / (end - start)).toFixed(4)
  const dot = (at, text, tone) => make("i", { "--at": share(at), "data-tone": tone, title: `${moment(at)} ${text}` })
  const lane = (name, ...marks) => make("div.lane", said("span", name), make("div", marks))
  const sessions = [...new Set(transitions.map(({ ref }) => ref).filter(Boolean))].slice(-LANES_MAX).map((ref) => {
    const own = transitions.filter((one) => one.ref === ref)
    const changes = own.filter(phaseAfter)
    const last = entries.some((entry) => entry.ref === ref) ? end : own.at(-1).at
    const bars = changes.map((one, index) => phaseAfter(one) !== "ended" &&
      make("b", { "--at": share(one.at), "--to": share(changes[index + 1]?.at ?? last), "data-phase": phaseAfter(one) }))
    return lane(own[0].device, bars, own.map(({ at, text }) => dot(at, text)))
  })
  const others = [["intent", "intent"], ["webhooks", "webhook"]].map(([name, kind]) => {
    const own = transitions.filter(({ reason }) => reason.startsWith(kind))
    return own.length > 0 && lane(name, own.map(({ at, text }) => dot(at, text)))
  })
  const key = ["online", "away", "dnd", "grace", "unreachable"].map((phase) => make("span", make("b", { "data-phase": phase }), phase))
  // The list below says the same in words.
  return make("div.timeline", { "aria-hidden": "true" }, sessions, others,
    refusals.length > 0 && lane("refusals", refusals.map(({ at, message }) => dot(at, message, "bad"))),
    make("div.lane.axis", make("span"), make("div", make("span", moment(start)), make("span", moment((start + end) / 2)), make("span", moment(end)))),
    make("p.key", key))
}

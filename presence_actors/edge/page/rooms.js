// Some rooms as they change: their members, and a log of who comes and goes. This is /?rooms=.

import { may, now } from "./contact.js"
import { clock, isolated, make } from "./elements.js"
import { Feed, pathOf } from "./feed.js"
import {
  RESTART_TEXT, activityLines, byStatusAndName, card, code, empty, faces, fieldsText, groupedByUser, inDoubt, membersOf, number,
  peopleTable, roomLink, roomName, said, silenceText, silentWords, statusOfEntries, statusPill, userLink,
} from "./parts.js"
import { RoomStream } from "./stream.js"
import { zonesCard } from "./zone.js"

const EVENTS_MAX = 150
const PEOPLE_MAX = 300
const FACES_MAX = 12
const OFFLINE_MAX = 12
/** The names in one read of statuses, in characters. Many proxies allow a URL only 8 kB. */
const NAMES_CHARACTERS_MAX = 6_000
const LEAVE_WORDS = {
  timeout: "lost the connection",
  replaced: "was replaced",
  kicked: "was removed",
  forbidden: "lost the permission",
  gateway_lost: "went with a lost gateway",
  retired: "was retired",
  erased: "was erased",
}

export function rooms(names, signal) {
  const log = new Log()
  /** The users whose status is read: those who have been in a room, the latest last. */
  const seen = new Set()
  const stream = new RoomStream(names, {
    signal,
    onChanges(room, changes) {
      for (const change of changes.slice(-EVENTS_MAX)) log.noteChange(room, change)
      // Otherwise one who leaves before the next reading of statuses would not be listed as offline.
      for (const { previous } of changes) if (previous && seen.size < PEOPLE_MAX) seen.add(previous.key)
      log.noteRooms(stream.open)
    },
  })
  const statuses = new Feed(() => statusesPath(stream, seen), {
    signal, everyMs: 1_000, then: ({ users }) => log.noteStatuses(users),
  })
  const stats = may("read") && new Feed("v1/stats", { signal })
  return {
    title: names.join(", "),
    banner: () => bannerOf(stream),
    draw() {
      if (!stream.open.length) return null
      const frames = new Map(statuses.data?.users.map((frame) => [frame.user, frame]))
      const { node, zones = [] } = stats.data?.machine ?? {}
      return make("div.columns", peopleCard(stream, frames), make("div.side",
        card("followed", "Rooms", make("ul.rooms", { id: "rooms" }, stream.open.map(roomLine))),
        zones.length > 0 && zonesCard(node.split("/")[0], zones),
        card("stream", ["What happens", make("small", "newest first")], log.draw())))
    },
  }
}

const isInterrupted = ({ isKnown, isCurrent }) => isKnown && !isCurrent
const entriesOf = (stream) => stream.open.flatMap(({ name, entries, view }) =>
  [...entries.values()].map((entry) => ({ ...entry, room: name, as_of: view.as_of })))

function statusesPath(stream, seen) {
  const present = new Set(entriesOf(stream).map(({ key }) => key))
  const absent = [...seen].filter((user) => !present.has(user))
  for (const user of absent.slice(0, -OFFLINE_MAX)) seen.delete(user)
  for (const user of [...present].slice(0, PEOPLE_MAX - seen.size)) seen.add(user)
  let characters = 0
  const ids = [...seen].filter((user) => (characters += encodeURIComponent(user).length + 1) <= NAMES_CHARACTERS_MAX)
  return ids.length > 0 && pathOf("users", { ids })
}

function bannerOf(stream) {
  const views = stream.open.map(({ view }) => view)
  const partial = views.filter(({ quality, silent }) => quality === "partial" || silent?.length)
  const asOf = Math.min(...partial.map((view) => view.as_of ?? Infinity))
  return [
    stream.error?.message,
    ...[...stream.refused.values()].map((message) => `Refused: ${isolated(message)}.`),
    stream.open.some(isInterrupted) && "This page is not getting all changes now, so members show as unreachable.",
    views.some((view) => view.quality === "starting" && !partial.includes(view)) && RESTART_TEXT,
    partial.length > 0 && silenceText(partial.flatMap(({ silent = [] }) => silent), Number.isFinite(asOf) && asOf),
  ].filter(Boolean).join(" ")
}

function peopleCard(stream, frames) {
  const doubted = new Set(stream.open.flatMap((room) => room.doubted))
  const groups = groupedByUser(entriesOf(stream))
  const people = [...groups].map(([user, entries]) => {
    // The entries are newer than a status, which may also be missing.
    const status = statusOfEntries(entries, doubted)
    const frame = frames.get(user)
    const derived = {
      status,
      as_of: inDoubt(status) && entries[0].as_of,
      devices: [...new Set(entries.map(({ device }) => device))],
      since: Math.min(...entries.map(({ since }) => since)),
    }
    // Each device and room may have its own profile.
    const profiles = [...new Set(entries.flatMap(({ profile }) => (profile ? fieldsText(profile) : [])))].sort()
    const isUsable = frame && frame.status !== "unknown" && frame.status !== "offline" && (!inDoubt(status) || inDoubt(frame.status))
    return { ...derived, ...(isUsable && frame), user, profiles, rooms: [...new Set(entries.map(({ room }) => room))].sort() }
  })
  const shown = people.sort(byStatusAndName).slice(0, PEOPLE_MAX)
  const offline = [...frames.values()].filter(({ user, status }) => status === "offline" && !groups.has(user))
  const none = () => (stream.open.every(({ isComplete }) => isComplete) ?
    empty("Nobody is here.", "Open your app, or run ", code(`presence join ${stream.open[0].name} --as bob`), ".") :
    empty(stream.open.some(({ isKnown }) => isKnown) ? "No member is known now." : "Loading…"))
  return card("people", ["Members", people.length > PEOPLE_MAX && make("small", `${PEOPLE_MAX} of ${number(people.length)}`)],
    people.length ? peopleTable(shown, { withRooms: true }) : none(),
    offline.length > 0 && [make("h2.later", "Offline"), make("ul.offline", { id: "offline" },
      offline.sort((left, right) => (right.last_seen ?? 0) - (left.last_seen ?? 0)).map(offlineLine))])
}

function offlineLine(frame) {
  const { user, certain, as_of: asOf, last_seen: seen } = frame
  const note = certain ? seen && `last seen ${clock(seen)}` : `not confirmed since ${clock(asOf)}`
  return make("li", { "data-key": user }, userLink(user), statusPill(frame), make("small", note), activityLines(frame.activities))
}

function roomLine({ name, entries, view, doubted, isKnown, isComplete, count }) {
  const members = membersOf(entries.values(), new Set(doubted))
  const unreachable = members.filter(({ status }) => inDoubt(status)).length
  const doubt = unreachable && count === null ? `and ${unreachable} unreachable` : view.quality !== "complete" && view.quality
  return make("li", { "data-key": name },
    make("p", roomLink(name), isKnown && make("span.count", number(count ?? members.length - unreachable)), doubt && make("span.doubt", doubt)),
    members.length ? faces(members, FACES_MAX) : make("span.faint", isComplete ? "empty" : isKnown ? "not known" : "loading"))
}

// --- the log -------------------------------------------------------------------------------------

class Log {
  /** Newest first. A part that is an array has a text of users. */
  #lines = []
  #count = 0
  /** {zone: its line} while it is silent. */
  #silent = new Map()
  #isInterrupted = false
  /** {user: the last status other than unknown or unreachable} */
  #statuses = new Map()

  #add(kind, ...parts) {
    const line = { key: ++this.#count, at: now(), kind, parts }
    this.#lines = [line, ...this.#lines.slice(0, EVENTS_MAX - 1)]
    return line
  }

  noteChange(room, { entry, previous, reason }) {
    const name = [roomName(room.name)]
    if (!previous) this.#add("join", [entry.key], " came into ", name, " · ", [entry.device, "span"])
    else if (!entry) {
      const words = reason === "left" ? " left " : LEAVE_WORDS[reason] ? ` ${LEAVE_WORDS[reason]}: ` : " is gone from "
      this.#add("leave", [previous.key], words, name, " · ", [previous.device, "span"])
    } else if (entry.intent === previous.intent) {
      // A change of intent gets one line for all rooms, as a change of status.
      const change = entry.status === previous.status ? changedFields(previous, entry) : `${previous.status} → ${entry.status}`
      this.#add("update", [entry.key], " in ", [name[0], "span"], ": ", [change, "span"])
    }
  }

  noteRooms(open) {
    if (open.some(isInterrupted) !== this.#isInterrupted) {
      this.#isInterrupted = !this.#isInterrupted
      if (this.#isInterrupted) this.#add("lost", "this page has lost contact, so changes are missing here")
      else this.#add("back", "this page has contact again")
    }
    this.#noteSilence(open.map(({ view }) => view))
  }

  /** Log one line when a partition starts and one when it ends, however many users it affects. */
  #noteSilence(views) {
    const zones = silentWords(views.flatMap(({ silent = [] }) => silent))
    for (const [zone, words] of zones) {
      if (!this.#silent.has(zone)) this.#silent.set(zone, this.#add("lost", [words], " cannot be heard: its people are unreachable"))
      else if (words.startsWith("zone ")) this.#silent.get(zone).parts[0] = [words]
    }
    for (const [zone, line] of this.#silent) {
      // A gateway that starts has not noticed any silence yet.
      if (zones.has(zone) || views.some(({ quality }) => quality === "starting")) continue
      this.#add("back", line.parts[0], " is heard again")
      this.#silent.delete(zone)
    }
  }

  noteStatuses(frames) {
    const before = this.#statuses
    this.#statuses = new Map(frames.map(({ user, status }) => [user, inDoubt(status) ? before.get(user) : status]))
    for (const { user, status, certain, reason } of frames) {
      if (!before.get(user) || before.get(user) === this.#statuses.get(user)) continue
      this.#add("status", [user], `: ${before.get(user)} → ${status}${certain ? "" : "?"}${reason ? `, ${LEAVE_WORDS[reason] ?? reason}` : ""}`)
    }
  }

  draw() {
    if (!this.#lines.length) return empty("Quiet so far.", "Joins, leaves and changes appear here as they happen.")
    const lines = this.#lines.map(({ key, at, kind, parts }) => make("li", { "data-key": key, "data-kind": kind }, make("time", clock(at)), make("i"),
      make("span", parts.map((part) => (Array.isArray(part) ? said(part[1] ?? "b", part[0]) : part)))))
    return make("ol.log", { id: "events", "aria-label": "What happens", tabindex: "0" }, lines)
  }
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

// The first screen: what needs a look, who is online, and the occupied rooms.

import { Feed, may, now, pathOf, service } from "./api.js"
import { make } from "./elements.js"
import {
  card, code, counted, empty, eventList, faces, isUnseen, linkTo, loaded, membersOf, needs, number, peopleTable,
  refusalLine, roomLink, roomName, said, silenceText, tile, triggerLine, troubleLine, userLink, webhookLine,
} from "./parts.js"

const PEOPLE_MAX = 50
const ROOMS_MAX = 25
/** A gateway must load a room to read its members, so a larger one shows only its count. */
const DEVICES_READ_MAX = 40
const FACES_MAX = 6
/** The lines of each kind in "Needs a look", and their greatest age. */
const FINDINGS_MAX = 3
const FINDING_MS = 15 * 60_000

export function overview(place, signal) {
  const { search } = place
  const isPlain = !(search || place.people || place.rooms)
  const list = (route, query, options) => new Feed(pathOf(route, query), { signal, isList: true, ...options })
  const feeds = {}
  if (may("list")) {
    feeds.people = list("online", { search, limit: PEOPLE_MAX, page: place.people })
    feeds.members = new Feed(() => membersPath(feeds.rooms), { signal, everyMs: 4_000 })
    const then = () => feeds.rooms.previous || feeds.members.refresh()
    feeds.rooms = list("rooms", { search, limit: ROOMS_MAX, page: place.rooms }, { then, everyMs: 3_000 })
    // A list that fits on one page needs no count, and a count must not delay the list.
    if (isPlain) feeds.count = new Feed(() => feeds.people.data?.next && feeds.rooms.data && "v1/online/count", { signal, isList: true })
  }
  if (isPlain && may("explain")) {
    feeds.refusals = new Feed(pathOf("refusals", { limit: FINDINGS_MAX }), { signal })
    feeds.webhooks = new Feed(pathOf("webhooks", { limit: FINDINGS_MAX, notable: true }), { signal, everyMs: 3_000 })
    feeds.triggers = list("triggers", { limit: 50 }, { everyMs: 4_000 })
  }
  if (isPlain && service.bearer.is_operator) feeds.zone = new Feed("v1/zone", { signal, everyMs: 4_000 })
  return {
    title: search ? `Search: ${search}` : "",
    banner: () => bannerOf(feeds.people?.data),
    draw: () => [
      isPlain && feeds.people && tiles(feeds),
      feeds.refusals && findings(feeds),
      make("div.columns", peopleCard(feeds, place), roomsCard(feeds, place)),
    ],
  }
}

function membersPath(rooms) {
  if (!(may("read") && rooms?.data)) return null
  const names = rooms.data.rooms.filter(({ devices }) => devices <= DEVICES_READ_MAX).map(({ room }) => room)
  return names.length > 0 && pathOf("topics", { names })
}

function bannerOf(page) {
  if (!page || page.complete) return ""
  if (page.silent.length) return silenceText(page.silent, page.as_of)
  if (page.missing.length) return `No replica answers for ${counted(page.missing.length, "shard")}, so some users and rooms are missing.`
  return "The service has restarted, and its clients may still return. Until then, absent users are unknown, not offline."
}

/** Return {status: number of users}, or null while that is unknown. */
function countsOf({ people, count }) {
  if (!people.data) return null
  if (people.data.next) return count.data?.by_status ?? null
  const counts = {}
  for (const { status } of people.data.users) counts[status] = (counts[status] ?? 0) + 1
  return counts
}

function tiles(feeds) {
  const counts = countsOf(feeds)
  const of = (status) => (counts ? number(counts[status] ?? 0) : "…")
  const zone = feeds.zone?.data
  const isCertain = feeds.people.data?.complete && (zone?.offline_is_certain ?? true)
  const ready = zone?.processes.filter(({ state }) => state === "ready").length
  return make("section.tiles", { "aria-label": "Numbers" },
    tile("online", of("online"), "online"),
    tile("away", of("away"), "away"),
    tile("dnd", of("dnd"), "do not disturb"),
    tile("unreachable", of("unreachable"), "unreachable", counts?.unreachable > 0 && "doubt"),
    feeds.people.data ? tile("certain", isCertain ? "certain" : "not certain", "offline statuses", isCertain ? "good" : "doubt") :
      tile("certain", "…", "offline statuses"),
    feeds.zone && tile("nodes", zone ? `${ready} of ${zone.processes.length}` : "…", "nodes ready",
      zone && ready < zone.processes.length && "bad"))
}

function findings({ refusals, webhooks, triggers, zone }) {
  const isNew = ({ at }) => now() - at < FINDING_MS
  const groups = [
    ["zone", zone?.data?.troubles.slice(0, FINDINGS_MAX).map(troubleLine)],
    ["refusals", refusals.data?.refusals.filter(isNew).map(refusalLine)],
    ["webhooks", webhooks.data?.webhooks.filter(isNew).map(webhookLine)],
    ["triggers", triggers.data?.triggers.filter((one) => one.room && isUnseen(one)).slice(0, FINDINGS_MAX).map((one) => triggerLine(one))],
  ].filter(([, lines]) => lines?.length)
  if (groups.length) return card("findings", "Needs a look", eventList("findings", groups.map(([, lines]) => lines)))
  const words = `Nothing needs a look: no refusal and no failed webhook in the last ${FINDING_MS / 60_000} minutes.`
  return make("section.card.calm", { "data-key": "calm" }, loaded(refusals, () => make("p", words)))
}

const pager = (place, name, next) => (next || place[name]) && make("p.pager",
  place[name] && linkTo({ ...place, [name]: "" }, "First page"), next && linkTo({ ...place, [name]: next }, "Next page"))

function peopleCard(feeds, place) {
  const { search } = place
  const byName = search && make("p.exact", "Look up the user ", userLink(search), ", online or not")
  if (!feeds.people) return card("people", "Online", byName, needs("list"))
  const none = search ? empty(["Nobody online has ", said("b", search), " in her name."], "Invisible users are never listed.") :
    empty("Nobody is online.", "Open your app, or run ", code("presence join lobby --as bob"), ". This page updates by itself.")
  const total = feeds.count && feeds.people.data?.next && feeds.count.data?.count
  const note = total && make("small", `${PEOPLE_MAX} of ${number(total)}`)
  return card("people", ["Online", note], byName, loaded(feeds.people, ({ users, next }) =>
    [users.length ? peopleTable(users) : none, pager(place, "people", next)]))
}

function roomsCard({ rooms, members }, place) {
  const { search } = place
  const byName = search && make("p.exact", "Follow the room ", roomLink(search), ", occupied or not")
  if (!rooms) return card("occupied", "Rooms", byName, empty("Search for a room by its whole name to follow it."))
  const read = new Map(members.data?.rooms.map((room) => [roomName(room.topic), room]))
  const line = ({ room, users }) => {
    const { entries = [], unreachable = [] } = read.get(room) ?? {}
    return make("li", { "data-key": room }, make("p", roomLink(room), make("span.count", { title: "users" }, number(users))),
      faces(membersOf(entries, new Set(unreachable)), FACES_MAX))
  }
  const none = search ? empty(["No occupied room has ", said("b", search), " in its name."]) :
    empty("No room is occupied.", "A room appears when a client calls ", code('join("lobby")'), ".")
  const byCount = (left, right) => right.users - left.users || left.room.localeCompare(right.room, [], { numeric: true })
  return card("occupied", "Rooms", byName, loaded(rooms, (page) => [
    page.rooms.length ? make("ul.rooms", { id: "rooms" }, page.rooms.toSorted(byCount).map(line)) : none,
    pager(place, "rooms", page.next),
  ]))
}

// The first screen: what needs a look, who is online, and the occupied rooms.

import { contact, may, now } from "./contact.js"
import { make } from "./elements.js"
import { Feed, pathOf } from "./feed.js"
import {
  RESTART_TEXT, byStatusAndName, card, code, counted, empty, eventList, faces, linkTo, loaded, membersOf, needs, number, peopleTable,
  refusalLine, roomLink, roomName, said, silenceText, sinceWords, spellingHint, tile, triggerLine, troubleLine, userLink, webhookLine,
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
    feeds.refusals = new Feed(pathOf("refusals", { limit: FINDINGS_MAX, notable: true }), { signal })
    feeds.webhooks = new Feed(pathOf("webhooks", { limit: FINDINGS_MAX, notable: true }), { signal, everyMs: 3_000 })
    feeds.triggers = list("triggers", { limit: FINDINGS_MAX, notable: true }, { everyMs: 5_000 })
  }
  if (isPlain && contact.bearer.is_operator) feeds.zone = new Feed("v1/zone", { signal, everyMs: 4_000 })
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
  return RESTART_TEXT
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
  // Undefined while an answer is missing, unless the other one already has a doubt.
  const answers = [feeds.people.data?.complete, feeds.zone ? zone?.offline_is_certain : true]
  const isCertain = answers.includes(false) ? false : answers[0] && answers[1]
  const ready = zone?.processes.filter(({ state }) => state === "ready").length
  return make("section.tiles", { "aria-label": "Numbers" },
    tile("online", of("online"), "online"),
    tile("away", of("away"), "away"),
    tile("dnd", of("dnd"), "do not disturb"),
    tile("unreachable", of("unreachable"), "unreachable", counts?.unreachable > 0 && "doubt"),
    isCertain !== undefined ? tile("certain", isCertain ? "certain" : "not certain", "offline statuses", isCertain ? "good" : "doubt") :
      tile("certain", "…", "offline statuses"),
    feeds.zone && tile("nodes", zone ? `${ready} of ${zone.processes.length}` : "…", "nodes ready",
      zone && ready < zone.processes.length && "bad"))
}

function findings({ people, refusals, webhooks, triggers, zone }) {
  const isNew = ({ at }) => now() - at < FINDING_MS
  const groups = [
    ["zone", zone?.data?.troubles.slice(0, FINDINGS_MAX).map(troubleLine)],
    ["refusals", refusals.data?.refusals.filter(isNew).map(refusalLine)],
    ["webhooks", webhooks.data?.webhooks.filter(isNew).map(webhookLine)],
    ["triggers", triggers.data?.triggers.map((one) => triggerLine(one, spellingHint()))],
  ].filter(([, lines]) => lines?.length)
  if (groups.length) return card("findings", "Needs a look", eventList("findings", groups.map(([, lines]) => lines)))
  const lacking = [refusals, webhooks, triggers, zone].find((feed) => feed && !feed.data)
  return make("section.card.calm", { "data-key": "calm" }, loaded(lacking ?? refusals, () => make("p", calmText(people?.data, refusals.data, webhooks.data, triggers.data))))
}

function calmText(people, refusals, webhooks, triggers) {
  const isCut = people?.silent.length || !triggers.complete
  if (isCut || refusals.unanswered.length || webhooks.unanswered.length) return "Servers are out of contact, so problems may be missing here."
  const since = Math.max(refusals.since, webhooks.since)
  const when = now() - since < FINDING_MS ? sinceWords(since) : `in the last ${FINDING_MS / 60_000} minutes`
  return `Nothing needs a look: no refusal and no failing webhook ${when}.`
}

/** A list of several pages comes in no order, and a sorted page would pass for the top of it. */
const isWhole = (page, isLater) => !page.next && !isLater
const UNSORTED = "in no order; search to find one"
const noneOf = (isComplete, isLater, none) =>
  (!isComplete ? empty("None is known now.", "Some may be missing, since this view is partial.") : isLater ? empty("There are no more.") : none)

const pager = (place, name, next) => (next || place[name]) && make("p.pager",
  place[name] && linkTo({ ...place, [name]: "" }, "First page"), next && linkTo({ ...place, [name]: next }, "Next page"))

function peopleCard(feeds, place) {
  const { search } = place
  const byName = search && make("p.exact", "Look up the user ", userLink(search), ", online or not")
  if (!feeds.people) return card("people", "Online", byName, needs("list"))
  const none = search ? empty(["Nobody online has ", said("b", search), " in her name."], "Invisible users are never listed.") :
    empty("Nobody is online.", "Open your app, or run ", code("presence join lobby --as bob"), ". This page updates by itself.")
  const isPart = feeds.people.data && !isWhole(feeds.people.data, place.people)
  const total = feeds.count?.data?.count
  const note = isPart && make("small", total > 0 && `${PEOPLE_MAX} of ${number(total)}, `, UNSORTED)
  return card("people", ["Online", note], byName, loaded(feeds.people, ({ users, next, complete }) => [
    users.length ? peopleTable(isPart ? users : users.toSorted(byStatusAndName)) : noneOf(complete, place.people, none),
    pager(place, "people", next),
  ]))
}

function roomsCard({ rooms, members }, place) {
  const { search } = place
  const byName = search && [
    make("p.exact", "Follow the room ", roomLink(search), ", occupied or not"),
    make("p.exact", "Look up the group ", linkTo({ group: search }, said("b", search))),
  ]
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
  const isPart = rooms.data && !isWhole(rooms.data, place.rooms)
  return card("occupied", ["Rooms", isPart && make("small", UNSORTED)], byName, loaded(rooms, (page) => [
    page.rooms.length ? make("ul.rooms", { id: "rooms" }, (isPart ? page.rooms : page.rooms.toSorted(byCount)).map(line)) :
      noneOf(page.complete, place.rooms, none),
    pager(place, "rooms", page.next),
  ]))
}

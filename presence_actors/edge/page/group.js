// One group: its counts by status, and a page of its members, online first.

import { make } from "./elements.js"
import { Feed, pathOf } from "./feed.js"
import { card, code, empty, linkTo, loaded, number, portrait, said, statusPill, table, tile, userLink } from "./parts.js"

const PAGE = 50
const WORDS = { online: "online", away: "away", dnd: "do not disturb", unreachable: "unreachable", unknown: "unknown", offline: "offline" }

export function group(place, signal) {
  const name = place.group
  const start = /^\d{1,6}$/.test(place.start) ? Number(place.start) : 0
  const feed = new Feed(pathOf(`groups/${encodeURIComponent(name)}`, { start, size: PAGE }), { signal })
  return {
    title: name,
    banner: () => (feed.data?.certain === false ? "These counts are not certain: servers are out of contact, or clients may still return after a restart." : ""),
    draw: () => [
      feed.data && tiles(feed.data),
      card("group", ["Group ", said("span", name), feed.data && range(feed.data)], loaded(feed, (data) => [members(data), pager(name, data)])),
    ],
  }
}

const totalOf = (data) => Object.keys(WORDS).reduce((sum, status) => sum + data[status], 0)

const tiles = (data) => make("section.tiles", { "aria-label": "Numbers" }, Object.entries(WORDS).map(([status, words]) =>
  (status !== "unknown" || data.unknown > 0) && tile(status, number(data[status]), words, status.startsWith("un") && data[status] > 0 && "doubt")))

const range = (data) => data.members.length > 0 &&
  make("small", `${number(data.start + 1)} to ${number(data.start + data.members.length)} of ${number(totalOf(data))}, online first`)

function members(data) {
  if (!totalOf(data)) return empty("This group has no members.", "Your backend declares them with ", code("set_group"), ".")
  if (!data.members.length) return empty("There are no more.")
  return table("members", ["User", "Shows", "Key"], data.members.map(({ user, status, key, emoji, text }) =>
    make("tr", { "data-key": user, "data-status": status },
      make("td", make("span.person", portrait(user, status), make("span.name", userLink(user), said("i", [emoji, text].filter(Boolean).join(" "))))),
      make("td", statusPill({ status, certain: data.certain })),
      make("td.faint", said("span", key)))))
}

function pager(name, data) {
  const { start } = data
  const hasMore = start + PAGE < totalOf(data)
  return (start > 0 || hasMore) && make("p.pager",
    start > 0 && linkTo({ group: name, start: Math.max(0, Math.min(start, totalOf(data)) - PAGE) }, "Previous page"),
    hasMore && linkTo({ group: name, start: start + PAGE }, "Next page"))
}

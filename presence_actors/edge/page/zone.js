// The operator's view: troubles with their remedies, machines and nodes, and the other zones.

import { contact } from "./contact.js"
import { clock, make } from "./elements.js"
import { Feed } from "./feed.js"
import { card, code, empty, eventList, loaded, number, said, table, tile, toned, troubleLine } from "./parts.js"

export function zone(_place, signal) {
  if (!contact.bearer.is_operator) {
    const why = empty("Machines are for operators.", "Run ", code("presence console"), " where the service was started, or give it ", code("--secret-file"), ".")
    return { title: "Machines", draw: () => card("list", "Machines", why) }
  }
  const feed = new Feed("v1/zone", { signal })
  return { title: "Machines", draw: () => loaded(feed, (data) => drawZone(data, feed.previous)) }
}

function drawZone(data, previous) {
  const { processes, troubles, notes, offline_is_certain: isCertain } = data
  const sum = (name) => number(processes.reduce((total, process) => total + (process[name] ?? 0), 0))
  const ready = processes.filter(({ state }) => state === "ready").length
  const order = (left, right) => `${left.machine} ${left.name}`.localeCompare(`${right.machine} ${right.name}`, [], { numeric: true })
  const rows = processes.toSorted(order).map((process) => row(process, loadOf(process, data, previous)))
  return [
    make("section.tiles", { "aria-label": "Numbers" },
      tile("certain", isCertain ? "certain" : "not certain", "offline statuses", isCertain ? "good" : "doubt"),
      tile("nodes", `${ready} of ${processes.length}`, "nodes ready", ready < processes.length && "bad"),
      tile("machines", new Set(processes.map(({ machine }) => machine).filter(Boolean)).size, "machines"),
      tile("connections", sum("connections"), "connections"),
      tile("sessions", sum("sessions"), "sessions")),
    troubles.length ? card("findings", "Troubles", eventList("troubles", troubles.map(troubleLine))) :
      make("section.card.calm", make("p", `Zone ${data.zone} is healthy.`)),
    notes.length > 0 && card("notes", "Notes", notes.map((note) => make("p", said("span", note)))),
    card("nodes", ["Machines and nodes", make("small", `of zone ${data.zone}`)],
      table("nodes", ["Node", "Machine", "State", "Clients", "Replicas", "Load", "Memory", "Offline statuses"], rows)),
    data.zones.length > 0 && zonesCard(data.zone, data.zones),
  ]
}

/** Return the share of a core that a process has used since the previous answer, or null. */
function loadOf({ name, cpu_ms: used }, data, previous) {
  const before = previous?.processes.find((process) => process.name === name)?.cpu_ms ?? null
  return used === null || before === null || used < before || data.at <= previous.at ? null : (used - before) / (data.at - previous.at)
}

const percent = (share) => `${Math.round(share * 100)} %`
const known = (value, words) => (value === null ? "–" : words(value))

function row(process, load) {
  const { name, state, cpu_wait_share: waited, uncertain_share: uncertain } = process
  return make("tr", { "data-key": name, "data-state": state },
    make("td", make("b", name), make("small", process.seats.join(", "))),
    make("td", said("span", process.machine || "unknown")),
    make("td", toned({ ready: "good", silent: "bad" }[state] ?? "warn", state)),
    make("td", known(process.connections, number)),
    make("td", known(process.replicas, number)),
    make("td", known(load, (share) => [make("span.meter", { "--share": Math.min(1, share).toFixed(2) }), percent(share)]),
      waited >= 0.05 && make("small", `waits for a core ${percent(waited)}`)),
    make("td", known(process.memory_bytes, (bytes) => `${number(Math.round(bytes / 1e6))} MB`)),
    make("td", known(uncertain, (share) => (share ? make("span.doubt", share < 1 ? `not certain for ${percent(share)}` : "not certain") : "certain"))))
}

export function zonesCard(own, others) {
  const item = (name, state, words) =>
    make("li", { "data-key": name, "data-zone": name, "data-state": state }, make("i"), make("b", name), make("span", words))
  const items = others.map(({ zone: name, lag_ms: lag, silent, heard }) => {
    if (lag === null) return item(name, "silent", "not heard yet")
    return silent ? item(name, "silent", `not heard since ${clock(heard)}, ${(lag / 1000).toFixed(1)} s`) : item(name, "heard", `${lag} ms ago`)
  })
  return card("others", ["Zones", make("small", "when each was last heard here")],
    make("ul.zones", { id: "zones" }, item(own, "here", "this page's zone"), items))
}

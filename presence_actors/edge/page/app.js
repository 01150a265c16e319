// The console: takes the token, and shows the view that the address names after its `#`.
//
// A view is a function of that place and of a signal, which ends its feeds. It returns its `title`,
// a `draw` that builds it anew from their latest answers, and perhaps a `banner` of doubt.
// It is drawn only while there is contact, so no view needs to know of that.

import { ageOf, contact, gatewayTime, signIn } from "./contact.js"
import { byId, make, setText, update } from "./elements.js"
import { oldestReading } from "./feed.js"
import { group } from "./group.js"
import { refusals, triggers, webhooks } from "./lists.js"
import { overview } from "./overview.js"
import { hrefOf, joined, moment, said, span } from "./parts.js"
import { rooms } from "./rooms.js"
import { user } from "./user.js"
import { zone } from "./zone.js"

const TABS = { "": "Overview", refusals: "Refusals", webhooks: "Webhooks", triggers: "Triggers", zone: "Machines" }
const VIEWS = new Map(Object.entries({ refusals, webhooks, triggers, zone }))
const LINKS = { connecting: "connecting", live: "connected", lost: "no contact", locked: "" }
const DRAW_MS = 100
const TYPING_MS = 250

const decoded = (part) => new URLSearchParams(`name=${part}`).get("name").trim()
// Split before it is decoded: a comma may be part of a name.
const namedRooms = (/[?&]rooms=([^&]*)/.exec(location.search)?.[1] ?? "").split(",").map(decoded).filter(Boolean)

let place = {}
let view = null
let viewing = new AbortController()
/** When the data that is drawn was read, by this browser's clock. Null while none is. */
let drawnAt = null

function viewOf(signal) {
  if (place.user) return user(place, signal)
  if (place.group) return group(place, signal)
  if (place.room) return rooms([place.room], signal)
  if (namedRooms.length && !Object.keys(place).length) return rooms(namedRooms, signal)
  return (VIEWS.get(place.view) ?? overview)(place, signal)
}

function navigate() {
  place = Object.fromEntries(new URLSearchParams(location.hash.slice(1)))
  if (place.token) {
    const { token, ...rest } = place
    // Otherwise the token would stay in the address, and travel with each link that is copied.
    history.replaceState(null, "", hrefOf(rest))
    return signIn(token)
  }
  viewing.abort()
  viewing = new AbortController()
  view = contact.bearer && viewOf(viewing.signal)
  drawnAt = null
  byId("last").hidden = true
  document.title = [view?.title, "Presence console"].filter(Boolean).join(" · ")
  draw()
}

// --- drawing -------------------------------------------------------------------------------------

let drawing = 0
function drawSoon() {
  drawing ||= setTimeout(draw, DRAW_MS)
}

const fill = (id, ...children) => update(byId(id), [...make("div", children).childNodes])

function draw() {
  clearTimeout(drawing)
  drawing = 0
  const { state, bearer, cause } = contact
  const isLive = state === "live"
  const banner = isLive ? view?.banner?.() ?? "" : state === "lost" ? lostText() : ""
  byId("banner").hidden = !banner
  setText(byId("banner"), banner)
  document.body.className = isLive && banner ? "live partial" : state
  byId("link").hidden = state === "locked"
  byId("link").dataset.state = state
  setText(byId("link"), LINKS[state])
  const opensForm = byId("token-form").hidden && state === "locked"
  byId("token-form").hidden = state !== "locked"
  if (opensForm) byId("token").focus()
  setText(byId("token-error"), state === "locked" ? cause : "")
  byId("search-form").hidden = !bearer
  fill("tabs", bearer && tabs())
  if (isLive) drawView()
  else putViewAway()
  setText(byId("age"), isLive ? `read ${span(ageOf(drawnAt))} ago` : "")
  fill("where", bearer && where(bearer))
}

function lostText() {
  const { heardAt, cause } = contact
  const since = heardAt ? ` since ${moment(gatewayTime(heardAt))}` : ""
  return `No contact${since}. ${cause} This page knows nothing of the present, and keeps trying.`
}

function drawView() {
  byId("last").hidden = true
  byId("last-view").replaceChildren()
  fill("view", view?.draw())
  drawnAt = oldestReading()
}

/** Keep the last picture as it is, grey and folded away under its time. */
function putViewAway() {
  if (drawnAt !== null && view) {
    byId("last-view").replaceChildren(...byId("view").childNodes)
    setText(byId("last-time"), `How it was at ${moment(gatewayTime(drawnAt))}`)
    Object.assign(byId("last"), { hidden: false, open: false })
  }
  drawnAt = null
  fill("view")
}

function tabs() {
  const isElsewhere = place.user || place.room || place.group || (namedRooms.length && !Object.keys(place).length)
  const current = isElsewhere ? null : VIEWS.has(place.view) ? place.view : ""
  return Object.entries(TABS).filter(([name]) => name !== "zone" || contact.bearer.is_operator).map(([name, title]) =>
    make("a", { href: hrefOf({ view: name || "overview" }), "aria-current": name === current && "page" }, title))
}

const where = ({ namespace, gateway, expires }) => joined([
  ["Namespace ", said("b", namespace)],
  ["gateway ", make("b", { id: "gateway" }, gateway)],
  expires && `this token works until ${moment(expires)}`,
  contact.hasOwnToken && make("button", { type: "button", id: "forget-token" }, "Use another token"),
])

// --- input ---------------------------------------------------------------------------------------

let typing = 0
function showSearch() {
  clearTimeout(typing)
  byId("search").value = place.search ?? ""
}

function search() {
  clearTimeout(typing)
  const href = hrefOf({ view: "overview", search: byId("search").value.trim() })
  // One step back leaves the search, however many letters it has.
  history[place.search ? "replaceState" : "pushState"](null, "", href)
  navigate()
}

byId("search").addEventListener("input", () => {
  clearTimeout(typing)
  typing = setTimeout(search, TYPING_MS)
})
byId("search-form").addEventListener("submit", (event) => {
  event.preventDefault()
  search()
})
byId("token-form").addEventListener("submit", (event) => {
  event.preventDefault()
  const token = byId("token").value.trim().replace(/^.*#token=/, "")
  byId("token").value = ""
  // A header cannot carry other characters, so no gateway would get to refuse them.
  if (/^[!-~]+$/.test(token)) signIn(token)
  else signIn(null, "A token has no spaces and only ASCII characters. Copy it again.")
})
byId("where").addEventListener("click", ({ target }) => {
  if (target.id === "forget-token") signIn(null)
})
addEventListener("keydown", (event) => {
  if (event.key !== "/" || event.target.matches("input") || byId("search-form").hidden) return
  event.preventDefault()
  byId("search").focus()
})
addEventListener("hashchange", () => {
  navigate()
  showSearch()
  // The link that had the focus is gone, unless it is a tab.
  if (document.activeElement === document.body) byId("view").focus({ preventScroll: true })
  scrollTo(0, 0)
})

addEventListener("visibilitychange", draw)

contact.onChange = drawSoon
contact.onBearer = navigate
setInterval(() => document.hidden || drawSoon(), 1_000)
signIn()
showSearch()

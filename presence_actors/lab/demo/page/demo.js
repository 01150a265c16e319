// Shows the same people once for each zone. Each side is an ordinary client of its zone, and the
// visitor is one more. Only the caption and the buttons use the demo's own server.

import { byId, clock, face, isolated, make, setText } from "./elements.js"
import { connect } from "./presence.js"

const ROOM = "lobby"
/** How many people of each zone are shown at first. A phone has room for fewer. */
const FEW = matchMedia("(max-width: 48rem)").matches ? 2 : 6
const POLL_MS = 250
const FAULTS = ["cut", "heal", "kill"]
const STOPPED = {
  caption: { phase: "stopped", what: "The demo has stopped", why: "Start it again with make demo." },
  buttons: [],
}

const fetchState = async () => (await fetch("state", { cache: "no-store" })).json()
const showProblem = ({ message }) => setText(byId("problem"), message)

let state = await fetchState()
/** {name: zone} of the visitors, also those in other tabs, earliest first. */
const visitors = new Map()
/** The name, client and room of this page's visitor, who has joined. */
let me = null

// --- the zones -----------------------------------------------------------------------------------

/** One zone's view of everybody. */
class Side {
  #tiles = new Map()
  #lists = new Map()
  #said = "No message has arrived here yet."

  constructor(zone, urls) {
    this.zone = zone
    this.client = connect(urls, { token: "dev:the-audience", lifecycle: false })
    this.watch = this.client.watch(Object.keys(state.homes))
    this.room = this.client.observe(ROOM)
    this.watch.onStatus(redraw)
    this.room.typing.onChange(redraw)
    this.room.onJoin(({ user, entry }) => addVisitor(user, entry.meta.zone))
    this.room.onMessage("chat", ({ user = "someone", payload }) => {
      this.#said = `${isolated(user)}: ${isolated(payload)}`
      redraw()
    })

    this.element = byId("side").content.firstElementChild.cloneNode(true)
    this.element.dataset.zone = zone
    this.element.ariaLabel = this.element.querySelector("h2").textContent = `Zone ${zone} sees`
    this.element.querySelector("a").href = urls[0].replace("ws", "http")
    for (const home of Object.keys(state.zones)) {
      this.#lists.set(home, make("ul"))
      this.element.append(make("h3", home === zone ? "Its own people" : `People of zone ${home}`), this.#lists.get(home))
    }
  }

  draw(people) {
    const isWhole = this.room.view.quality === "complete"
    const pill = this.element.querySelector(".pill")
    pill.dataset.status = isWhole ? "online" : "unreachable"
    setText(pill, !this.client.connected ? "not connected" : isWhole ? "full view" : "partial view")

    const typists = this.room.typing.users.map(isolated)
    const typing = `${typists.join(", ")} ${typists.length > 1 ? "are" : "is"} typing…`
    const talk = this.element.querySelector(".talk")
    talk.classList.toggle("typing", typists.length > 0)
    setText(talk, typists.length ? typing : this.#said)

    for (const [home, list] of this.#lists) {
      const tiles = people.filter(([, zone]) => zone === home)
        .slice(0, byId("everyone").checked ? Infinity : FEW).map(([user]) => this.#tile(user))
      const isSame = tiles.length === list.children.length && tiles.every((tile, at) => tile === list.children[at])
      if (!isSame) list.replaceChildren(...tiles)
    }
  }

  #tile(user) {
    if (!this.#tiles.has(user)) this.#tiles.set(user, newTile(user))
    const tile = this.#tiles.get(user)
    const seen = this.watch.statuses.get(user) ?? { status: "unknown", certain: false }
    const [picture, , word, detail] = tile.children
    tile.dataset.status = picture.dataset.status = seen.status
    tile.dataset.certain = seen.certain
    tile.classList.toggle("mine", user === me?.name)
    setText(word, { dnd: "busy", offline: seen.certain ? "offline" : "offline?" }[seen.status] ?? seen.status)
    setText(detail, detailOf(seen))
    return tile
  }
}

function newTile(user) {
  const tile = make("li")
  const picture = face(user, "")
  picture.ariaHidden = "true"
  tile.dataset.user = user
  tile.append(picture, make("b", user), make("span.word"), make("small"))
  return tile
}

function detailOf({ status, as_of: asOf, last_seen: lastSeen, text, devices = [] }) {
  if (asOf) return `as of ${clock(asOf)}`
  if (status === "offline") return lastSeen ? `left ${clock(lastSeen)}` : ""
  return text || (devices.length > 1 ? `${devices.length} devices` : devices.join())
}

/** List a visitor on all sides, also on one that cannot have heard of them. */
function addVisitor(name, zone) {
  if (!Object.hasOwn(state.zones, zone)) return
  if (!visitors.has(name)) for (const { watch } of sides) watch.add([name]).catch(showProblem)
  visitors.set(name, zone)
  redraw()
}

const sides = Object.entries(state.zones).map(([zone, urls]) => new Side(zone, urls))
const cables = sides.slice(1).map(() => make("p.cable"))

let frame = 0
function redraw() {
  frame ||= requestAnimationFrame(draw)
}

function draw() {
  frame = 0
  const { caption, buttons, cuts } = state
  document.body.dataset.phase = caption.phase
  document.body.classList.toggle("partial", cuts.length > 0)
  setText(byId("what"), caption.what)
  setText(byId("why"), caption.why)
  setText(byId("turn"), state.is_automatic ? "The demo presses these until you act." :
    cuts.length ? "The cut lasts until you heal it." : "Your turn: break something.")
  // Not `disabled`, which would take the keyboard's focus away.
  for (const button of FAULTS) byId(button).ariaDisabled = !buttons.includes(button)
  cables.forEach((cable, at) => {
    const isCut = cuts.some((pair) => pair.includes(sides[at].zone) && pair.includes(sides[at + 1].zone))
    cable.classList.toggle("broken", isCut)
    setText(cable, isCut ? "cut" : "linked")
  })
  const people = [...[...visitors].reverse(), ...Object.entries(state.homes)]
  for (const side of sides) side.draw(people)
}

async function poll() {
  state = await fetchState().catch(() => ({ ...state, ...STOPPED }))
  redraw()
  setTimeout(poll, POLL_MS)
}

// --- the visitor ---------------------------------------------------------------------------------

async function press(button) {
  setText(byId("problem"), "")
  const response = await fetch(`press/${button}`, { method: "POST" })
  if (!response.ok) throw new Error(await response.text())
}

function join(name, zone) {
  // The last gateway comes first, because "Kill a node" kills that one.
  const client = connect(state.zones[zone].toReversed(), { token: `dev:${name}` })
  me = { name, client, room: client.join(ROOM, { zone }) }
  client.onRefused(showProblem)
  client.onIntent(({ status }) => {
    byId("chat").elements.status.value = status || "online"
    byId("invisible").hidden = status !== "invisible"
  })
  client.onLink((link) => {
    if (me?.client !== client) return
    setText(byId("gateway"), link.state === "live" ? `on gateway ${client.welcome.gateway}` : "reconnecting")
    if (link.state === "live") addVisitor(name, zone)
    if (link.state === "ended") {
      leave()
      showProblem({ message: `The gateway has ended your session: ${link.reason}` })
    }
  })
  setText(byId("me"), name)
  setText(byId("gateway"), "connecting")
  showForm()
}

function leave() {
  const { client } = me
  me = null
  client.close()
  showForm()
}

function showForm() {
  byId("join").hidden = Boolean(me)
  byId("chat").hidden = !me
  byId("invisible").hidden = true
  byId(me ? "text" : "name").focus()
}

byId("join").addEventListener("submit", (event) => {
  event.preventDefault()
  const name = byId("name").value.trim().normalize()
  press("join").catch(showProblem)
  if (Object.hasOwn(state.homes, name)) showProblem({ message: `${name} is one of the simulated people. Pick another name.` })
  else join(name, event.target.elements.home.value)
})
byId("chat").addEventListener("submit", (event) => {
  event.preventDefault()
  if (byId("text").value.trim()) me.room.send("chat", byId("text").value)
  me.room.typing.stop()
  byId("text").value = ""
})
byId("text").addEventListener("input", () => me.room.typing.keystroke())
byId("statuses").addEventListener("change", ({ target }) => me.client.setIntent({ status: target.value }).catch(showProblem))
byId("leave").addEventListener("click", leave)
byId("everyone").addEventListener("change", redraw)
for (const button of FAULTS) byId(button).addEventListener("click", () => press(button).catch(showProblem))

sides.forEach(({ zone, element }, at) => {
  byId("sides").append(element, cables[at] ?? "")
  const label = make("label", `in zone ${zone}`)
  label.prepend(Object.assign(make("input"), { type: "radio", name: "home", value: zone, defaultChecked: at === 0 }))
  byId("homes").append(label)
})
poll()

// The hooks in real React, with Testing Library, against two real gateways.

import "global-jsdom/register"

import assert from "node:assert/strict"
import { createHmac } from "node:crypto"
import { after, afterEach, before, beforeEach, mock, test } from "node:test"

import { cleanup, fireEvent, render, screen, waitFor } from "@testing-library/react"
import { StrictMode, createElement as h, useEffect } from "react"
import { renderToString } from "react-dom/server"
import WebSocket from "ws"

import { PresenceProvider, useMessage, usePresence, useRoom, useStatuses, useTyping } from "../react.js"
import { Cluster } from "./cluster.mjs"
import { told } from "./peer.mjs"

const KEY = "thirty-two bytes that guard none"
let cluster, sockets, said, complaints

class Tapped extends WebSocket {
  constructor(...given) {
    super(...given)
    sockets.push(this)
    this.said = said
  }

  send(text) {
    const frame = JSON.parse(text)
    if (frame.type !== "ping") this.said.push(frame)
    super.send(text)
  }
}

const sign = (sub, claims) => {
  const iat = Math.floor(Date.now() / 1000)
  const parts = [{ alg: "HS256" }, { sub, aud: "presence", iat, exp: iat + 600, ...claims }]
  const text = parts.map((part) => Buffer.from(JSON.stringify(part)).toString("base64url")).join(".")
  return `${text}.${createHmac("sha256", KEY).update(text).digest("base64url")}`
}

/** Alice's app at the first gateway. Its token function is new in each render. */
const app = (...children) => appWith({ token: () => sign("alice") }, ...children)
const appWith = (props, ...children) =>
  h(StrictMode, null, h(PresenceProvider, { url: cluster.urls[0], WebSocket: Tapped, ...props }, ...children))
/** A plain client at the second gateway. */
const other = (user) => cluster.connect(user, cluster.urls[1], { token: sign(user) })

const eventually = (check) => waitFor(check, { timeout: 15_000, interval: 10 })
const shows = (id, text) => eventually(() => assert.equal(screen.getByTestId(id).textContent, text))
const sent = () => said.splice(0).map(({ type }) => type)
/** Wait until unmounted hooks no longer count. Timers of one length fire in order. */
const lingered = () => eventually(() => new Promise((resolve) => setTimeout(resolve, 300)))

/** Return the changes that a room's watcher at the other gateway sees. */
const witness = async (name) => {
  const heard = told(await other("witness").observe(name).ready)
  const changes = () => heard.filter((what) => what !== "sync")
  return (...expected) => eventually(() => assert.deepEqual(changes(), expected))
}

const subscriptions = async () => {
  const headers = { Authorization: `Bearer ${sign("operator")}` }
  const answer = await fetch(`${cluster.urls[0].replace("ws", "http")}/v1/stats`, { headers })
  return (await answer.json()).machine.subscriptions
}

function Members({ room, id = room, onRender, ...options }) {
  const state = useRoom(room, options)
  onRender?.(state)
  const { users, view, error } = state
  const names = [...users].map(([user, [{ ref }]]) => (view.unreachable?.includes(ref) ? `${user}?` : user))
  return h("p", { "data-testid": id }, error ? `${error.code}` : `${view.quality}: ${names.sort()}`)
}

function Friends({ users, id = "friends", onRender, permit }) {
  const { statuses, error } = useStatuses(users, { permit })
  const text = [...statuses].map(([user, { status }]) => `${user} ${status}`).join()
  onRender?.(text)
  return h("p", { "data-testid": id }, error ? `${error.code}: ${text}` : text)
}

function Composer({ room }) {
  const { typists, keystroke, stop, error } = useTyping(room)
  return h("p", { "data-testid": "typists" }, error?.code ?? typists.join(), h("input", { onInput: keystroke, onBlur: stop }))
}

before(async () => {
  cluster = await Cluster.start(KEY)
  globalThis.IS_REACT_ACT_ENVIRONMENT = true
})

beforeEach(() => {
  ;[sockets, said] = [[], []]
  complaints = ["error", "warn"].map((level) => mock.method(console, level, () => {}))
})

afterEach(async () => {
  cleanup()
  await eventually(() => assert.ok(sockets.every(({ readyState }) => readyState === WebSocket.CLOSED)))
  const texts = complaints.flatMap((method) => method.mock.calls.map((call) => call.arguments.join(" ")))
  mock.restoreAll()
  assert.deepEqual(texts, [])
})

after(() => cluster.stop())

test("a mount in Strict Mode is one join and no leave, and equal props send nothing", async () => {
  const sees = await witness("strict")
  const { rerender, unmount } = render(app(h(Members, { room: "strict", meta: { a: 1, b: { c: 2 } } })))
  await shows("strict", "complete: alice")
  rerender(app(h(Members, { room: "strict", meta: { b: { c: 2 }, a: 1 } })))
  await lingered()
  await sees("+alice")
  assert.deepEqual([sockets.length, sent()], [1, ["hello", "set", "sub"]])
  unmount()
  await sees("+alice", "-alice left")
})

test("of two components in a room, the first unmount causes no leave", async () => {
  const sees = await witness("pair")
  const [one, two, watcher] = [{ a: 1 }, { b: 2 }, undefined].map((meta, id) =>
    h(Members, { room: "pair", meta, id, key: id }))
  const { rerender } = render(app([one, two, watcher]))
  await sees("+alice")
  assert.deepEqual(said.filter(({ type }) => type === "set").map(({ meta }) => meta), [{ a: 1, b: 2 }])
  rerender(app([two, watcher]))
  await sees("+alice", '~alice online {"b":2}')
  rerender(app([watcher]))
  await sees("+alice", '~alice online {"b":2}', "-alice left")
  await shows("2", "complete: ")
})

test("100 mounts and unmounts leave no subscription", async () => {
  const { rerender } = render(app())
  const page = (name) => [
    h(Members, { room: name, meta: {}, id: "room", key: `room ${name}` }),
    h(Friends, { users: [name, "shared"], key: `friends ${name}` }),
    h(Composer, { room: name, key: `composer ${name}` }),
  ]
  for (let index = 0; index < 100; index += 1) {
    rerender(app(page(`n${index % 50}`)))
    await (index % 10 ? eventually(() => {}) : shows("room", "complete: alice"))
    if (index === 90) assert.ok((await eventually(subscriptions)) >= 3)
    rerender(app())
  }
  await eventually(async () => assert.equal(await subscriptions(), 0))
  const types = sent()
  const count = (type) => types.filter((one) => one === type).length
  assert.ok(count("listen") >= 50)
  assert.deepEqual([count("unlisten"), count("unset")], [count("listen"), count("set")])
  assert.deepEqual(sockets.map(({ readyState }) => readyState), [WebSocket.OPEN])
})

test("a remount sends nothing, and begins with the loaded state", async () => {
  const renders = []
  const page = (key) => [
    h(Members, { room: "again", meta: { a: 1 }, key }),
    h(Friends, { users: ["nobody"], key: -key, onRender: (text) => renders.push(text) }),
  ]
  const { rerender } = render(app(page(1)))
  await shows("again", "complete: alice")
  await shows("friends", "nobody offline")
  assert.equal(renders.splice(0)[0], "nobody unknown")
  sent()
  rerender(app(page(2)))
  await lingered()
  assert.deepEqual([sent(), new Set(renders)], [[], new Set(["nobody offline"])])
})

test("a change in another room, of another user or of the typists renders nothing", async () => {
  const onRender = mock.fn()
  render(app(
    h(Members, { room: "quiet", onRender }),
    h(Friends, { users: ["nobody"], onRender }),
    h(Members, { room: "busy" }),
    h(Friends, { users: ["dora"], id: "dora" }),
    h(Composer, { room: "quiet" }),
  ))
  await shows("quiet", "complete: ")
  await shows("friends", "nobody offline")
  onRender.mock.resetCalls()
  const dora = other("dora")
  dora.join("busy")
  await shows("busy", "complete: dora")
  await shows("dora", "dora online")
  dora.observe("quiet").typing.keystroke()
  await shows("typists", "dora")
  assert.equal(onRender.mock.callCount(), 0)
})

test("a patch from a child's first effect outlasts a change of another key", async () => {
  const room = other("witness").observe("patched")
  const hasMeta = (meta) => eventually(() => assert.deepEqual(room.who().get("alice")?.[0].meta, meta))
  const Child = ({ patch }) => useEffect(() => void patch({ tool: "pen" }), [patch])
  const Parent = ({ meta }) => h(Child, { patch: useRoom("patched", { meta }).patch })
  const { rerender } = render(app(h(Parent, { meta: { page: 1, old: true } })))
  await hasMeta({ page: 1, old: true, tool: "pen" })
  rerender(app(h(Parent, { meta: { page: 2 } })))
  await hasMeta({ page: 2, tool: "pen" })
})

test("typing and messages go both ways, to the latest handler", async () => {
  const [heard, typists] = [[], []]
  const bob = other("bob").join("talk")
  bob.typing.onChange((users) => typists.push(users.join()))
  bob.onMessage("ping", ({ payload }) => bob.send("pong", payload))
  await bob.ready
  let send
  const Listener = ({ label }) => useMessage("talk", "pong", ({ user, payload }) => heard.push([label, user, payload]))
  const page = (label) =>
    app(h(Composer, { room: "talk" }), h(Listener, { label }), h(Members, { room: "talk", onRender: (state) => ({ send } = state) }))
  const { rerender } = render(page("old"))
  await shows("talk", "complete: bob")
  rerender(page("new"))
  fireEvent.input(screen.getByRole("textbox"))
  fireEvent.blur(screen.getByRole("textbox"))
  send("ping", 7)
  await eventually(() => assert.deepEqual([typists, heard], [["alice", ""], [["new", "bob", 7]]]))
})

test("a refusal is an error of its own hooks, until a permit opens the room", async () => {
  const token = sign("alice", { rooms: { join: ["open"] }, users: ["nobody"] })
  const permit = mock.fn(() => sign("alice", { aud: "presence-permit", rooms: { join: ["secret"] }, users: ["spy"] }))
  const page = (options) =>
    appWith(
      { token },
      h(Members, { room: "secret", meta: {}, ...options }),
      h(Members, { room: "open", meta: {} }),
      h(Composer, { room: "open" }),
      h(Friends, { users: ["nobody"], id: "allowed" }),
      h(Friends, { users: ["spy", "nobody"], ...options }),
    )
  const { rerender } = render(page())
  await shows("secret", "forbidden")
  await shows("friends", "forbidden: spy unknown,nobody offline")
  await shows("allowed", "nobody offline")
  fireEvent.input(screen.getByRole("textbox"))
  await shows("typists", "forbidden")
  await shows("open", "complete: alice")
  for (let renders = 0; renders < 3; renders += 1) {
    rerender(page({ permit: () => permit() }))
    await shows("secret", "complete: alice")
    await shows("friends", "spy offline,nobody offline")
  }
  assert.equal(permit.mock.callCount(), 2)
})

test("the session follows a token string, and its end is an error", async () => {
  const Me = () => h("p", { "data-testid": "me" }, usePresence().client?.user)
  const page = (token) => appWith({ token }, h(Me), h(Members, { room: "login", meta: {} }))
  const { rerender } = render(page(null))
  await shows("login", "starting: ")
  assert.equal(sockets.length, 0)
  for (const user of ["ann", "ben"]) {
    rerender(page(sign(user)))
    await shows("login", `complete: ${user}`)
    await shows("me", user)
  }
  rerender(page("no token at all"))
  await shows("login", "4401")
})

test("server rendering opens no socket, and neither it nor hydration warns", async () => {
  const page = app(h(Members, { room: "ssr", meta: {} }), h(Friends, { users: ["nobody"] }), h(Composer, { room: "ssr" }))
  const container = document.body.appendChild(document.createElement("div"))
  container.innerHTML = renderToString(page)
  await null
  assert.deepEqual([container.textContent, sockets.length], ["starting: nobody unknown", 0])
  render(page, { container, hydrate: true, onRecoverableError: console.error })
  await shows("ssr", "complete: alice")
})

test("a hook without a provider says so", () => {
  assert.throws(() => renderToString(h(Members, { room: "x" })), /needs a <PresenceProvider>/)
})

test("a partition shows the far user as unreachable, and never as offline", async () => {
  const shown = new Set()
  other("far").join("split")
  render(app(h(Members, { room: "split", meta: {} }), h(Friends, { users: ["far"], onRender: (text) => shown.add(text) })))
  await shows("split", "complete: alice,far")
  await shows("friends", "far online")
  shown.clear()
  await eventually(() => cluster.order("cut"))
  await shows("friends", "far unreachable")
  await shows("split", "partial: alice,far?")
  await eventually(() => cluster.order("heal"))
  await shows("split", "complete: alice,far")
  await shows("friends", "far online")
  assert.deepEqual(shown, new Set(["far unreachable", "far online"]))
})

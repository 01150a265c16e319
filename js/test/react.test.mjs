// The hooks in real React, with Testing Library, against two real gateways.

import "global-jsdom/register"

import assert from "node:assert/strict"
import { after, afterEach, before, beforeEach, mock, test } from "node:test"

import { cleanup, fireEvent, render, screen, waitFor } from "@testing-library/react"
import { StrictMode, createElement as h, useEffect } from "react"
import { renderToString } from "react-dom/server"
import WebSocket from "ws" // The global one cannot drop its connection without a close frame.

import { PresenceProvider, useActivity, useCount, useGroupCounts, useMembers, useMessage, usePresence, useRoom, useRooms, useStatuses, useTyping } from "../react.js"
import { FakeGateway } from "../testing.js"
import { Cluster, KEY, sign, signPermit } from "./cluster.mjs"
import { told } from "./peer.mjs"

/** The client's warning, which each test of a refusal causes. */
const REFUSAL = /^presence-actors: /

// global-jsdom keeps the globals of Node.js, whose `localStorage` only warns unless it has a file.
globalThis.localStorage = window.localStorage

let cluster, sockets, said, got, complaints

class Tapped extends WebSocket {
  constructor(...given) {
    super(...given)
    sockets.push(this)
    this.said = said
    const types = got
    this.on("message", (text) => types.add(JSON.parse(text).type))
  }

  send(text) {
    const frame = JSON.parse(text)
    if (frame.type !== "ping") this.said.push(frame)
    super.send(text)
  }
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
const takeWarnings = () => {
  const texts = console.warn.mock.calls.map((call) => call.arguments[0])
  console.warn.mock.resetCalls()
  return texts
}
/** Wait until unmounted hooks no longer count. Timers of one length fire in order. */
const lingered = () => eventually(() => new Promise((resolve) => setTimeout(resolve, 300)))

/** Return the changes that a room's watcher at the other gateway sees. */
const witness = async (name) => {
  const heard = told(await other("witness").observe(name).ready)
  const changes = () => heard.filter((what) => what !== "sync")
  return (...expected) => eventually(() => assert.deepEqual(changes(), expected))
}

const subscriptions = async () => {
  const headers = { Authorization: `Bearer ${sign("operator", { scope: "presence:read" })}` }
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

function Tickets({ names, onRender, ...options }) {
  const state = useRooms(names, options)
  onRender?.(state)
  const loaded = [...state.rooms].filter(([, { view }]) => view.quality === "complete")
  const occupied = loaded.filter(([, { users }]) => users.size).map(([name, { users }]) => `${name} ${[...users.keys()]}`)
  return h("p", { "data-testid": "tickets" }, `${state.error?.code ?? "loaded"} ${loaded.length}: ${occupied.join("; ")}`)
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

function Size({ room, meta }) {
  const { count, view } = useCount(room, { meta })
  return h("p", { "data-testid": "size" }, `${view.quality}: ${count?.users}`)
}

function Badge({ group, id = group, permit }) {
  const { counts, error } = useGroupCounts(group, { permit })
  return h("p", { "data-testid": id }, error?.code ?? `${counts?.present}/${counts?.total}`)
}

function List({ group, id = "list", onRender, ...options }) {
  const { members, start, certain, error } = useMembers(group, options)
  const text = error?.code ?? `${start}: ${members.map(({ user }) => user)}${certain ? "" : "?"}`
  onRender?.(text)
  return h("p", { "data-testid": id }, text)
}

const declare = async (group, members) => {
  const headers = { Authorization: `Bearer ${sign("backend", { scope: "presence:groups" })}`, "Content-Type": "application/json" }
  const url = `${cluster.urls[0].replace("ws", "http")}/v1/groups/${group}/members`
  assert.ok((await fetch(url, { method: "PUT", headers, body: JSON.stringify({ members }) })).ok)
}

before(async () => {
  cluster = await Cluster.start(KEY)
  globalThis.IS_REACT_ACT_ENVIRONMENT = true
})

beforeEach(() => {
  ;[sockets, said, got] = [[], [], new Set()]
  complaints = ["error", "warn"].map((level) => mock.method(console, level, () => {}))
})

afterEach(async () => {
  cleanup()
  await eventually(() => assert.ok(sockets.every(({ readyState }) => readyState === WebSocket.CLOSED)))
  const texts = complaints.flatMap((method) => method.mock.calls.map((call) => call.arguments.join(" ")))
  mock.restoreAll()
  assert.deepEqual(texts.filter((text) => !REFUSAL.test(text)), [])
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

test("a refused room gives one warning, since a hook cannot tell whether its error is shown", async () => {
  const token = sign("alice", { rooms: { join: ["table-ann"] } })
  const { rerender } = render(appWith({ token }, h(Members, { room: "table:ann", meta: { a: 1 } })))
  await shows("table:ann", "forbidden")
  rerender(appWith({ token }, h(Members, { room: "table:ann", meta: { a: 2 } })))
  await lingered()
  const warnings = takeWarnings()
  assert.equal(warnings.length, 1)
  assert.match(warnings[0], /^presence-actors: .*join.*table:ann.* \(forbidden\)$/)
})

test("what the limit on subscriptions has kept out loads when a long list closes", async () => {
  const members = h(Friends, { id: "members", users: Array.from({ length: 2_100 }, (_, index) => `member${index}`) })
  const chat = [h(Members, { room: "chat", meta: {} }), h(Friends, { users: ["zoe"] })]
  const { rerender } = render(app(members))
  await eventually(() => assert.match(screen.getByTestId("members").textContent, /^too_many/))
  rerender(app(members, ...chat))
  await shows("chat", "too_many")
  await shows("friends", "too_many: zoe unknown")
  rerender(app(null, ...chat))
  await shows("chat", "complete: alice")
  await shows("friends", "zoe offline")
})

test("a room beyond the limit on joins is joined when another is only watched", async () => {
  const rooms = (first) => Array.from({ length: 101 }, (_, index) => h(Members, { room: `seat${index}`, meta: index < first ? undefined : {} }))
  const { rerender } = render(app(...rooms(0)))
  await shows("seat100", "too_many")
  rerender(app(...rooms(1)))
  await shows("seat100", "complete: alice")
})

test("users beyond a quota load after the wait that the gateway names", async () => {
  const gateway = new FakeGateway()
  let refusals = 1
  class Limited extends gateway.options.WebSocket {
    send(text) {
      const { id, type } = JSON.parse(text)
      if (type !== "sub" || refusals-- < 1) return super.send(text)
      queueMicrotask(() => this.onmessage({ data: JSON.stringify({ type: "err", id, code: "too_many", retry_after_ms: 400 }) }))
    }
  }
  render(h(PresenceProvider, { ...gateway.options, WebSocket: Limited }, h(Friends, { users: ["zoe"] })))
  await shows("friends", "too_many: zoe unknown")
  await shows("friends", "zoe offline")
})

test("a list of statuses is built once for a change, and not for a render", async () => {
  const [gateway, users] = [new FakeGateway(), Array.from({ length: 33 }, (_, index) => `u${index}`)]
  const Last = () => h("p", { "data-testid": "last" }, useStatuses(users).statuses.get("u32").status)
  const page = () => h(PresenceProvider, gateway.options, h(Last))
  const { rerender } = render(page())
  await shows("last", "offline")
  const [Plain, sizes] = [Map, []]
  globalThis.Map = new Proxy(Plain, { construct: (_, [items]) => (sizes.push(items?.length), new Plain(items)) })
  try {
    gateway.setStatus("u32", "online")
    await shows("last", "online")
    rerender(page())
  } finally {
    globalThis.Map = Plain
  }
  assert.equal(sizes.filter((size) => size === users.length).length, 1)
})

test("an activity lasts as long as its component, and equal data send nothing", async () => {
  const Game = ({ text }) => h("p", { "data-testid": "game" }, useActivity("game", text && { text }).error?.code)
  const { statuses } = other("witness").watch("alice")
  const sees = (text) => eventually(() => assert.equal(statuses.get("alice").activities?.game.text, text))
  const { rerender } = render(app(h(Game, { text: "chess" })))
  for (const text of ["chess", "chess", undefined, "go"]) {
    rerender(app(h(Game, { text })))
    await sees(text)
  }
  assert.deepEqual(sent(), ["hello", "activity", "activity", "activity"])
  rerender(app(h(Game, { text: "x".repeat(512) })))
  await shows("game", "too_long")
  rerender(app(h(Game, { text: "poker" })))
  await shows("game", "")
  await sees("poker")
  rerender(app())
  await sees(undefined)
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

test("typing, messages and a count load no entries, and leave the app's own join alone", async () => {
  const sees = await witness("big")
  const bob = other("bob").join("big")
  await sees("+bob")
  let client
  const Own = () => void ({ client } = usePresence())
  const Listener = () => useMessage("big", "wave", () => {})
  const { rerender } = render(app(h(Own)))
  await eventually(() => assert.ok(client.connected))
  const own = client.count("big")
  await own.set({ own: 1 })
  rerender(app(h(Own), h(Composer, { room: "big" }), h(Listener)))
  await eventually(() => assert.ok(sent().includes("listen")))
  await lingered()
  bob.typing.keystroke()
  await shows("typists", "bob")
  rerender(app(h(Own), h(Size, { room: "big", meta: { hook: 2 } })))
  await shows("size", "complete: 2")
  await sees("+bob", "+alice", '~alice online {"hook":2,"own":1}')
  rerender(app(h(Own)))
  await sees("+bob", "+alice", '~alice online {"hook":2,"own":1}', '~alice online {"own":1}')
  bob.leave()
  await eventually(() => assert.equal(own.count.users, 1))
  assert.deepEqual([own.meta, got.has("snap"), got.has("diff")], [{ own: 1 }, false, false])
})

test("the entries come and go with the hook that shows them, and the count beside it stays", async () => {
  await other("bob").join("beside").ready
  const [lists, sizes] = [new Set(), new Set()]
  const Count = () => {
    const { count, view } = useCount("beside", { meta: {} })
    sizes.add(`${view.quality}: ${count?.users}`)
  }
  const list = h(Members, { room: "beside", onRender: ({ users, view }) => lists.add(`${view.quality}: ${users.size}`) })
  const { rerender } = render(app(h(Count)))
  await eventually(() => assert.ok(sizes.has("complete: 2")))
  sizes.clear()
  for (let round = 0; round < 2; round += 1) {
    said.length = 0
    rerender(app(h(Count), list))
    await shows("beside", "complete: alice,bob")
    rerender(app(h(Count)))
    await eventually(() => assert.deepEqual(said.map(({ type, counts }) => [type, counts]), [["sub", undefined], ["sub", true]]))
  }
  assert.deepEqual([[...lists], [...sizes]], [["starting: 0", "complete: 2"], ["complete: 2"]])
})

test("a range of the app does not shorten the list of a hook, and holds once that has gone", async () => {
  await Promise.all(["bob", "zoe"].map((user) => other(user).join("paged").ready))
  let client
  const Own = () => void ({ client } = usePresence())
  const { rerender } = render(app(h(Own), h(Members, { room: "paged" })))
  await shows("paged", "complete: bob,zoe")
  const page = await client.observe("paged", { start: "z" }).ready
  await shows("paged", "complete: bob,zoe")
  rerender(app(h(Own)))
  await eventually(() => assert.deepEqual([...page.who().keys()], ["zoe"]))
})

test("the fake gateway drives a member list and the counts of a group and a room", async () => {
  const gateway = new FakeGateway()
  gateway.setGroup("all", ["ann", "bob", "cho"])
  gateway.setStatus("cho", "dnd")
  gateway.setRoom("hall", { ann: {} })
  render(h(PresenceProvider, gateway.options, h(Badge, { group: "all" }), h(List, { group: "all", size: 2 }), h(Size, { room: "hall" })))
  await shows("list", "0: cho,ann")
  await shows("size", "complete: 1")
  gateway.setStatus("bob", "unreachable")
  await shows("list", "0: cho,bob?")
  gateway.setGroup("all", { cho: "Zoe", dan: "adam" })
  gateway.setStatus("dan", "online")
  await shows("list", "0: dan,cho")
  await shows("all", "2/2")
})

test("a member list has the online first, and moves without a gap or a change of its neighbours", async () => {
  await declare("crew", ["m1", "m2", "m3", "m4"])
  const [moved, still] = [new Set(), new Set()]
  const page = (start) => app(
    h(Badge, { group: "crew" }),
    h(List, { group: "crew", start, size: 2, onRender: (text) => moved.add(text) }),
    h(List, { group: "crew", id: "whole", onRender: (text) => still.add(text) }),
  )
  const { rerender } = render(page(0))
  await shows("list", "0: m1,m2")
  other("m3")
  await shows("crew", "1/4")
  await shows("list", "0: m3,m1")
  await shows("whole", "0: m3,m1,m2,m4")
  for (const seen of [moved, still]) seen.clear()
  rerender(page(2))
  await shows("list", "2: m2,m4")
  assert.deepEqual([[...moved], [...still]], [["0: m3,m1", "2: m2,m4"], ["0: m3,m1,m2,m4"]])
  rerender(page(-1))
  await shows("list", "bad_frame")
  rerender(page(3))
  await shows("list", "3: m4")
  rerender(app())
  await eventually(() => assert.deepEqual(said.at(-1), { type: "unsub", groups: ["crew"] }))
})

test("500 badges load in a few frames, and a forbidden one with its permit", async () => {
  await declare("c499", ["m1"])
  const token = sign("alice", { presence_groups: ["c*"] })
  const badges = Array.from({ length: 500 }, (_, index) => h(Badge, { group: `c${index}`, key: index }))
  const page = (permit) => appWith({ token }, h(Badge, { group: "secret", permit }), h(Badge, { group: 7, id: "number" }), badges)
  const { rerender } = render(page())
  await shows("c499", "0/1")
  await shows("secret", "forbidden")
  await shows("number", "bad_frame")
  assert.equal(sent().length, 15)
  rerender(page(() => signPermit("alice", { presence_groups: ["secret"] })))
  await shows("secret", "0/0")
})

test("a fifth window on a group is an error of its hook, until another has gone", async () => {
  await declare("five", ["m1", "m2"])
  const lists = [1, 2, 3, 4, 5].map((size) => h(List, { group: "five", size, id: size, key: size }))
  const { rerender } = render(app(lists))
  await shows("5", "too_many")
  await shows("1", "0: m1")
  rerender(app(lists.slice(1)))
  await shows("5", "0: m1,m2")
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
  assert.equal(permit.mock.callCount(), 1)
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

test("a renewed token string causes no event, and opens what the last one did not", async () => {
  const [sees, shown] = [await witness("renewed"), new Set()]
  const page = (claims) =>
    appWith(
      { token: sign("rita", claims) },
      h(Members, { room: "renewed", meta: {}, onRender: ({ users }) => shown.add(users.size) }),
      h(Members, { room: "wider" }),
      h(Friends, { users: ["nobody"] }),
    )
  const { rerender } = render(page({ rooms: { join: ["renewed"] } }))
  await shows("renewed", "complete: rita")
  await shows("wider", "forbidden")
  shown.clear()
  rerender(page({}))
  await shows("wider", "complete: ")
  await shows("friends", "nobody offline")
  assert.deepEqual([sockets.length, shown], [1, new Set([1])])
  await sees("+rita")
  rerender(page({ ns: "elsewhere" }))
  await sees("+rita", "-rita left")
})

test("a token that only the gateway knows to be another user's starts a new session", async () => {
  const [first, second] = ["1", "2"].map((jti) => sign("una", { jti }))
  // As if the gateway took the user from another claim than `sub`.
  class Swapping extends Tapped {
    send = (text) => super.send(text.replace(second, sign("vera")))
  }
  const page = (token) => appWith({ token, WebSocket: Swapping }, h(Members, { room: "swap", meta: {} }))
  const { rerender } = render(page(first))
  await shows("swap", "complete: una")
  rerender(page(second))
  await shows("swap", "complete: vera")
})

test("a new token string starts a session after the last one has ended", async () => {
  const page = (claims) => appWith({ token: sign("erik", claims) }, h(Members, { room: "late", meta: {} }))
  const { rerender } = render(page({ exp: 1 }))
  await shows("late", "4401")
  rerender(page({}))
  await shows("late", "complete: erik")
})

test("a permit route that fails is asked again, and one that refuses is not", async () => {
  const permit = mock.fn(() => new Response(signPermit("alice", { rooms: { join: ["shaky"] }, users: ["nobody"] })))
  permit.mock.mockImplementationOnce(() => new Response("", { status: 503 }))
  const refusing = mock.fn(() => new Response("", { status: 403 }))
  render(appWith(
    { token: sign("alice", { users: [] }), random: () => 0 },
    h(Members, { room: "private", meta: {}, permit: refusing }),
    h(Members, { room: "shaky", meta: {}, permit }),
    h(Friends, { users: ["nobody"], permit }),
  ))
  await shows("shaky", "forbidden")
  await shows("shaky", "complete: alice")
  await shows("friends", "nobody offline")
  await shows("private", "forbidden")
  assert.deepEqual([permit.mock.callCount(), refusing.mock.callCount()], [2, 1])
})

test("a former friend returns to the member list after the revoked second", async () => {
  let friends = ["ben"]
  // Until then the backend's clock stands still, so an early permit always falls into that second.
  let [iat, stillUntil] = [Math.floor(Date.now() / 1000), Infinity]
  const permitFor = (users) => signPermit("anna", { users, ...(Date.now() < stillUntil && { iat }) })
  render(appWith(
    { token: sign("anna", { users: [] }) },
    h(Friends, { users: ["ben"], permit: () => permitFor(["ben"]), id: "members" }),
    h(Friends, { users: ["ben"], permit: () => permitFor(friends) }),
  ))
  await shows("members", "ben offline")
  ;[friends, stillUntil] = [[], Date.now() + 1_000]
  const revoked = fetch(`${cluster.urls[0].replace("ws", "http")}/v1/revocations`, {
    method: "POST",
    headers: { Authorization: `Bearer ${sign("backend", { scope: "presence:revoke" })}`, "Content-Type": "application/json" },
    body: JSON.stringify({ user: "anna", users: ["ben"], issued_before: iat }),
  })
  await shows("members", "forbidden: ben unknown")
  await shows("members", "ben offline")
  assert.ok((await revoked).ok)
})

test("2,000 rows with a hook each load with one fetch of the permit, and go together", async () => {
  const users = Array.from({ length: 2_000 }, (_, index) => `u${index}`)
  const [token, permit, loaded] = [sign("alice", { users: [] }), mock.fn(() => signPermit("alice", { users })), new Set()]
  const Row = ({ id }) => void (useStatuses([id], { permit }).statuses.get(id).status === "offline" && loaded.add(id))
  const { rerender } = render(appWith({ token }, users.map((id) => h(Row, { id, key: id }))))
  await eventually(() => assert.deepEqual([loaded.size, permit.mock.callCount()], [2_000, 1]))
  assert.deepEqual(sent(), ["hello", "permit", ...Array(40).fill("sub")])
  rerender(appWith({ token }))
  await eventually(() => assert.equal(said.flatMap((frame) => frame.users).length, 2_000))
  assert.equal(said.length, 40)
})

test("200 rooms load in a few frames with one permit, stay live, and change by the difference", async () => {
  const all = Array.from({ length: 201 }, (_, index) => `t${index}`)
  const [token, permit] = [sign("alice", { users: [] }), mock.fn(() => signPermit("alice", { rooms: { watch: all } }))]
  let state
  const page = (names) => appWith({ token }, h(Tickets, { names, permit, onRender: (latest) => (state = latest) }))
  const bob = other("bob")
  await bob.join("t7").ready
  const { rerender } = render(page(all.slice(0, 200)))
  await shows("tickets", "loaded 200: t7 bob")
  assert.deepEqual([sent(), permit.mock.callCount()], [["hello", "permit", ...Array(8).fill("sub")], 1])
  const before = state.rooms
  bob.join("t199")
  await shows("tickets", "loaded 200: t7 bob; t199 bob")
  assert.deepEqual([...state.rooms.keys()].filter((name) => state.rooms.get(name) !== before.get(name)), ["t199"])
  rerender(page(all.slice(1)))
  const changes = () => said.filter(({ topics }) => topics).map(({ type, topics }) => `${type} ${topics}`)
  await eventually(() => assert.deepEqual(changes(), ["sub room:t200", "unsub room:t0"]))
})

test("a long list makes way for the next at once, so that both never count against the limit", async () => {
  const gateway = new FakeGateway()
  const [watched, sizes] = [new Set(), []]
  class Counting extends gateway.options.WebSocket {
    send(text) {
      const { type, topics = [] } = JSON.parse(text)
      for (const topic of topics) watched[type === "sub" ? "add" : "delete"](topic)
      sizes.push(watched.size)
      super.send(text)
    }
  }
  const Page = ({ number }) => {
    const { rooms } = useRooms(Array.from({ length: 600 }, (_, row) => `${number}-${row}`))
    return h("p", { "data-testid": "page" }, `${number} ${rooms.get(`${number}-599`).view.quality}`)
  }
  const page = (number) => h(PresenceProvider, { ...gateway.options, WebSocket: Counting }, h(Page, { number }))
  const { rerender } = render(page(0))
  for (const number of [0, 1, 0]) {
    rerender(page(number))
    await shows("page", `${number} complete`)
  }
  assert.deepEqual([Math.max(...sizes), watched.has("room:0-599")], [600, true])
})

test("a forbidden room in a list has its own error, and a hook that joins a listed room keeps it", async () => {
  const names = ["l0", "l1", "l2", "l3", "l4", "closed", "l5", null, "room:l5"]
  let state
  const list = h(Tickets, { names, onRender: (latest) => (state = latest) })
  const page = (tickets) => appWith({ token: sign("alice", { rooms: { join: ["l*"] } }) }, tickets, h(Members, { room: "l5", meta: {} }))
  const { rerender } = render(page(list))
  await shows("tickets", "forbidden 7: l5 alice; room:l5 alice")
  assert.deepEqual([...state.rooms].flatMap(([name, { error }]) => (error ? name : [])), ["closed"])
  rerender(page(null))
  await eventually(() => assert.ok(said.some(({ type }) => type === "unsub")))
  assert.ok(!said.some(({ type, topics }) => type === "unsub" && topics.includes("room:l5")))
  await shows("l5", "complete: alice")
})

test("the fake gateway drives a list of rooms, in which a number is named as an error", async () => {
  const gateway = new FakeGateway()
  const names = Array.from({ length: 9 }, (_, index) => `t${index}`)
  const page = (given) => h(PresenceProvider, gateway.options, h(Tickets, { names: given }))
  assert.match(renderToString(page(names)), /loaded 0: </)
  gateway.setRoom("t8", { bob: {} })
  const { rerender } = render(page(names))
  await shows("tickets", "loaded 9: t8 bob")
  rerender(page([...names, 42]))
  await shows("tickets", "bad_frame 9: t8 bob")
})

test("rooms share a permit function that each render replaces, until they get different ones", async () => {
  const [token, fetches] = [sign("alice", { users: [] }), []]
  const permitOf = (...watch) => () => fetches.push(watch.join()) && signPermit("alice", { rooms: { watch } })
  const page = (one, two = one) => appWith({ token }, h(Members, { room: "a", permit: one }), h(Members, { room: "b", permit: two }))
  const { rerender } = render(page(permitOf("a", "b")))
  await shows("b", "complete: ")
  rerender(page(permitOf("a", "b")))
  await shows("a", "complete: ")
  assert.deepEqual(fetches, ["a,b"])
  rerender(page(permitOf("a"), permitOf("b")))
  await eventually(() => assert.deepEqual(fetches, ["a,b", "b"]))
})

test("a forbidden or invalid user harms no other row of the same request", async () => {
  const [token, long] = [sign("alice", { users: ["x*"] }), "x".repeat(200)]
  render(appWith({ token }, ["x1", "spy", long, "x2"].map((id) => h(Friends, { users: [id], id, key: id }))))
  await shows("spy", "forbidden: spy unknown")
  await shows(long, `too_long: ${long} unknown`)
  for (const id of ["x1", "x2"]) await shows(id, `${id} offline`)
})

test("a name that has not loaded is skipped, and a number is an error that names it", async () => {
  function All({ name }) {
    useMessage(name, "wave", undefined, null)
    const states = [useRoom(name, { meta: {} }), useTyping(name, null), useStatuses(name && [name]), useStatuses([name])]
    states[0].users.get(undefined)
    return h("p", { "data-testid": "all" }, states[0].view.quality, new Set(states.map(({ error }) => error?.message)))
  }
  const { rerender } = render(app(h(All, { name: null }), h(Friends, { users: [undefined, "nobody"] })))
  await shows("friends", "nobody offline")
  assert.deepEqual(sent(), ["hello", "sub"])
  rerender(app(h(All, { name: 42 })))
  await shows("all", `starting${["room", "user"].map((kind) => `the ${kind} 42 is a number; pass the string "42"`).join("")}`)
  assert.match(takeWarnings()[0], /^useMessage: the room 42/)
  rerender(app(h(All, { name: "42" })))
  await shows("all", "complete")
})

test("a meta that changes in every render comes to rest with a warning, and its other fields go on", async () => {
  const room = other("witness").observe("restless")
  let renders = 0
  const Page = ({ page }) => void useRoom("restless", { meta: { place: { page, at: renders++ } } })
  const { rerender } = render(app(h(Page, { page: 1 })))
  await eventually(() => assert.match(takeWarnings().join(), /meta\.place\.at changes in every render/))
  assert.ok(sent().length < 12)
  rerender(app(h(Page, { page: 2 })))
  await eventually(() => assert.equal(room.who().get("alice")[0].meta.place.page, 2))
  await lingered()
  assert.deepEqual(sent(), ["set"])
})

test("a page whose origin is refused learns why it has no connection", async () => {
  class Foreign extends Tapped {
    constructor(url, protocol) {
      super(url, protocol, { origin: location.origin })
    }
  }
  const Link = () => usePresence().connectionError?.message
  const { container } = render(appWith({ token: sign("alice"), WebSocket: Foreign }, h(Link)))
  await eventually(() => assert.match(container.textContent, /cannot connect to ws:.*403.*--origin http:..localhost:3000$/))
})

test("a second device reads that its user is invisible, and a new text does not reveal her", async () => {
  const first = other("ida")
  await first.setIntent({ status: "invisible" })
  const sees = await witness("hidden")
  function Menu() {
    const { client, intent } = usePresence()
    useRoom("hidden", { meta: {} })
    useEffect(() => void client?.updateIntent({ text: "lunch" }), [client])
    return h("p", { "data-testid": "menu" }, intent && `${intent.status}: ${intent.text}`)
  }
  render(appWith({ token: sign("ida") }, h(Menu)))
  await shows("menu", "invisible: lunch")
  await eventually(() => assert.equal(first.intent.text, "lunch"))
  await sees()
  first.setIntent({ ...first.intent, status: "dnd" })
  await shows("menu", "dnd: lunch")
  await sees("+ida")
})

test("the messages of two tabs name their entries", async () => {
  const refs = []
  const room = other("witness").observe("tabs")
  room.onMessage("cursor", ({ ref }) => refs.push(ref))
  const tabs = [1, 2].map((tab) => other("tom").join("tabs", { tab }))
  await eventually(() => assert.equal(room.entries.size, 2))
  for (const tab of tabs) await tab.send("cursor")
  await eventually(() => assert.deepEqual(refs.map((ref) => room.entries.get(ref)?.meta.tab), [1, 2]))
})

test("server rendering opens no socket, and neither it nor hydration warns", async () => {
  const page = app(h(Members, { room: "ssr", meta: {} }), h(Friends, { users: ["nobody"] }), h(Composer, { room: "ssr" }))
  const container = document.body.appendChild(document.createElement("div"))
  container.innerHTML = renderToString(page)
  await Promise.resolve()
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

test("a reload in Strict Mode continues the session, also if the old page unmounts as it goes", async (context) => {
  for (const name of ["addEventListener", "removeEventListener"]) {
    const before = globalThis[name]
    globalThis[name] = window[name].bind(window)
    context.after(() => (globalThis[name] = before))
  }
  const page = () => render(appWith({ token: () => sign("reloader") }, h(Members, { room: "reload", meta: {} })))
  const sees = await witness("reload")
  const { unmount } = page()
  await sees("+reloader")
  fireEvent(window, new window.Event("pagehide"))
  unmount()
  await lingered()
  page()
  await shows("reload", "complete: reloader")
  const [, bye, hello, ...others] = said.filter(({ type }) => ["hello", "bye"].includes(type))
  assert.deepEqual([bye.linger_ms > 0, hello.resume, others], [true, 2, []])
  await sees("+reloader")
})

test("a provider's new home keeps the client, and holds from its next connection", async () => {
  const Link = () => h("p", { "data-testid": "link" }, `${usePresence().connected}`)
  const at = (home) => appWith({ token: () => sign("alice"), home }, h(Link))
  const homes = () => said.filter(({ type }) => type === "hello").map(({ home }) => home)
  const { rerender } = render(at(null))
  await shows("link", "true")
  rerender(at("team"))
  assert.deepEqual(homes(), [undefined])
  sockets.at(-1).terminate()
  await eventually(() => assert.deepEqual(homes(), [undefined, "team"]))
})

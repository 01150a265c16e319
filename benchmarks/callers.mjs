// The JavaScript callers of `bench_interfaces`: the client, the hooks, the kit and stock clients.
//
// Each line of the input is a command, as `Caller` in callers.py takes them. A script gets the scene,
// prepares, and returns its measured part.

import assert from "node:assert/strict"
import { createRequire } from "node:module"
import { createInterface } from "node:readline"

import { connect } from "../js/presence.js"
import { Backend } from "../js/server/index.js"

process.env.NODE_ENV = "production"
const [ours, stock] = ["js", "tests/node"].map((at) => createRequire(new URL(`../${at}/package.json`, import.meta.url)))
const { Socket, Presence } = stock("phoenix-1-8")
const { RealtimeClient } = stock("realtime-2-121")
const { window } = new (ours("jsdom").JSDOM)()
const { createElement: h, useEffect } = ours("react")
const { createRoot } = ours("react-dom/client")
const hooks = await import("../js/react.js")

const ROUND_MS = 60_000
/** The caller closes these after the round. */
const closers = []

const forOwn = async (s, call) => {
  for (const name of s.own) await call(name)
}
const sized = (size, s) => assert.ok(size >= s.own.length, `only ${size} of ${s.own.length} items`)
/** Return a measured part that ends when a handler is told of the last user. */
const untilLast = (s, listen) => {
  const told = new Promise((resolve) => listen((user) => user === s.last && resolve()))
  return () => told
}
/** Give each script the result of `open`. */
const withApi = (open, scripts) =>
  Object.fromEntries(Object.entries(scripts).map(([name, script]) => [name, async (s) => script(await open(s), s)]))

// The client.

const open = (s, user = s.me) => {
  const client = connect(`ws://${s.address}`, { token: `dev:${user}` })
  closers.push(() => client.close())
  return new Promise((resolve) => client.onLink(() => resolve(client)))
}
const loaded = (watch, s) =>
  new Promise((resolve) => watch.onStatus(() => watch.statuses.size === s.users.length && resolve(watch)))
/** The gateway answers in order, so a room that has loaded after these also has its listener. */
const inHall = (listen) => async (client, s) => {
  const room = await client.observe("hall").ready
  const measured = untilLast(s, (tell) => listen(room, tell))
  await client.observe(s.me).ready
  return measured
}

const client = withApi(open, {
  connect: (_, s) => () => forOwn(s, (user) => open(s, user)),
  "watch a list": (client, s) => () => loaded(client.watch(s.users), s),
  "status change": async (client, s) => {
    const watch = await loaded(client.watch(s.users), s)
    return untilLast(s, (tell) => watch.onStatus(({ user }) => tell(user)))
  },
  "join rooms": (client, s) => () => forOwn(s, (room) => client.join(room).ready),
  "room snapshot": (client, s) => async () => sized((await client.observe("hall").ready).who().size, s),
  "read rooms": (client, s) => () => Promise.all(s.rooms.map(async (room) => (await client.observe(room).ready).who())),
  "room count": (client, s) => async () => sized((await client.count("hall").ready).count.users, s),
  "room diff": inHall((room, tell) => room.onUpdate(({ user }) => tell(user))),
  "send messages": async (client, s) => {
    const room = await client.observe("hall").ready
    return () => forOwn(s, async (text) => assert.ok(await room.send("note", text)))
  },
  "get messages": inHall((room, tell) => room.onMessage("note", ({ user }) => tell(user))),
  typing: inHall((room, tell) => room.typing.onChange((users) => users.forEach((user) => tell(user)))),
  intents: (client, s) => () => forOwn(s, (text) => client.setIntent({ status: "dnd", text })),
  activities: (client, s) => () => forOwn(s, (name) => client.activities.set(name, { n: 1 })),
})

// The hooks. Components render nothing, so that the DOM does not count.

/** Mount a provider. `show` mounts one component for each item, and waits until `use` is true in all. */
const mount = async (s, user = s.me) => {
  globalThis.window = window
  const root = createRoot(window.document.createElement("div"))
  closers.push(() => root.unmount())
  const show = (use, items = [0]) =>
    new Promise((resolve) => {
      const awaited = new Set(items)
      const Row = ({ item }) => {
        const isDone = use(item)
        useEffect(() => void (isDone && awaited.delete(item) && !awaited.size && resolve()))
      }
      const rows = items.map((item) => h(Row, { item, key: item }))
      root.render(h(hooks.PresenceProvider, { url: `ws://${s.address}`, token: `dev:${user}` }, rows))
    })
  await show(() => hooks.usePresence().connected)
  return show
}
/** Wait until `use` has returned a value for each item. The measured part ends at a new one for the last user. */
const changing = (use, itemsOf = (s) => [s.last]) => async (show, s) => {
  let first, tell
  const measured = untilLast(s, (handler) => (tell = handler))
  await show((item) => {
    const value = use(item, s)
    if (value && item === s.last && (first ??= value) !== value) tell(item)
    return value
  }, itemsOf(s))
  return measured
}
const useAll = (users) => [...hooks.useStatuses(users).statuses.values()].every(({ certain }) => certain)
const useOne = (user, users = [user]) => {
  const status = hooks.useStatuses(users).statuses.get(user)
  return status.certain && status
}
const isComplete = ({ view }) => view.quality === "complete"
/** A second room loads after the gateway has the listener of the first. */
const useLoaded = (s) => [hooks.useRoom("hall"), hooks.useRoom(s.me)].every(isComplete)

const list = withApi(mount, {
  connect: (_, s) => () => forOwn(s, (user) => mount(s, user)),
  "watch a list": (show, s) => () => show(() => useAll(s.users)),
  "status change": async (show, s) => {
    await show(() => useAll(s.users))
    return changing((user) => useOne(user, s.users))(show, s)
  },
  "join rooms": (show, s) => () => show((room) => hooks.useRoom(room, { meta: {} }).users.size, s.own),
  "room snapshot": (show, s) => () => show(() => hooks.useRoom("hall").users.size >= s.users.length),
  "read rooms": (show, s) => () => show(() => [...hooks.useRooms(s.rooms).rooms.values()].every(isComplete)),
  "room diff": changing((user) => hooks.useRoom("hall").users.get(user)?.[0]),
  "get messages": async (show, s) => {
    let tell
    const measured = untilLast(s, (handler) => (tell = handler))
    await show(() => (hooks.useMessage("hall", "note", ({ user }) => tell(user)), useLoaded(s)))
    return measured
  },
  typing: changing((user, s) => {
    const isTyping = hooks.useTyping("hall").typists.includes(user)
    return useLoaded(s) && `${isTyping}`
  }),
})
const rows = withApi(mount, {
  "watch a list": (show, s) => () => show(useOne, s.users),
  "status change": changing((user) => useOne(user), (s) => s.users),
  "read rooms": (show, s) => () => show((room) => isComplete(hooks.useRoom(room)), s.rooms),
})

// The kit.

const changes = (namesOf) => async (kit, s) => {
  const names = namesOf(s)
  const events = kit.changes(names)
  closers.push(() => events.return())
  for (let awaited = (names.users ?? names.rooms).length; awaited; ) {
    awaited -= ["status", "snapshot"].includes((await events.next()).value.type)
  }
  return async () => {
    while ((await events.next()).value.user !== s.last);
  }
}
const signer = (s) => new Backend(`http://${s.address}`, { key: s.key, webhookKey: s.key })

const kit = withApi((s) => new Backend(`http://${s.address}`), {
  "watch a list": (kit, s) => async () => sized((await kit.statuses(s.users)).size, s),
  "status change": changes(({ users }) => ({ users })),
  "join rooms": (kit, s) => {
    closers.push(() => kit.withdraw(s.me, "s"))
    return () => kit.publish(s.me, "s", { rooms: Object.fromEntries(s.own.map((room) => [room, {}])) })
  },
  "room snapshot": (kit, s) => async () => sized((await kit.room("hall")).who().size, s),
  "read rooms": (kit, s) => async () => sized((await kit.readRooms(s.rooms)).size, s),
  "room diff": changes(() => ({ rooms: ["hall"] })),
  "send messages": (kit, s) => () => forOwn(s, (text) => kit.send("hall", "note", text)),
  intents: (kit, s) => () => forOwn(s, (user) => kit.setIntent(user, { status: "dnd" })),
  activities: (kit, s) => () => forOwn(s, (user) => kit.setActivity(user, "a", {}, { until: Date.now() + 3_600_000 })),
  blocks: (kit, s) => async () => {
    await kit.block(s.me, s.users)
    sized((await kit.blocked(s.me)).length, s)
  },
  "list online users": (kit, s) => async () => sized((await kit.online().all()).items.length, s),
  "list rooms": (kit, s) => async () => sized((await kit.rooms().all()).items.length, s),
  triggers: (kit, s) => async () => {
    await forOwn(s, (id) => kit.whenGone(id, { user: s.last }))
    sized((await kit.triggers({ user: s.last }).all()).items.length, s)
    await forOwn(s, (id) => kit.cancelWhenGone(id, { user: s.last }))
  },
  "sign tokens": (_, s, own = signer(s)) => () => forOwn(s, (user) => own.token(user, { join: ["hall"] })),
  "read webhooks": (_, s, own = signer(s)) => () => forOwn(s, () => own.readWebhook(...s.webhook)),
})

// Stock clients. `enter` returns a room once it has loaded, with its size and a way to hear of joins.

const openPhoenix = (s, user = s.me) => {
  const socket = new Socket(`ws://${s.address}/socket`, { params: { token: `dev:${user}` } })
  closers.push(() => new Promise((resolve) => socket.disconnect(resolve)))
  const enter = (room, track) =>
    new Promise((resolve) => {
      const channel = socket.channel(`room:${room}`, { track })
      const presence = new Presence(channel)
      const onJoin = (tell) => presence.onJoin(tell)
      presence.onSync(() => {
        presence.onSync(() => {})
        resolve({ size: presence.list().length, onJoin })
      })
      channel.join()
    })
  socket.connect()
  return new Promise((resolve) => socket.onOpen(() => resolve(enter)))
}

const openSupabase = async (s, user = s.me) => {
  const options = { params: { apikey: `dev:${user}` } }
  const realtime = new RealtimeClient(`ws://${s.address}/realtime/v1`, options)
  closers.push(() => realtime.disconnect())
  const enter = (room, track) =>
    new Promise((resolve) => {
      const channel = realtime.channel(room, { config: { presence: { key: user }, broadcast: { ack: true } } })
      const tell = {}
      const [onJoin, onNote] = ["join", "note"].map((kind) => (handler) => (tell[kind] = handler))
      const loaded = () => ({ size: Object.keys(channel.presenceState()).length, onJoin, onNote, channel })
      let isLoaded = false
      channel.on("presence", { event: "join" }, ({ key }) => tell.join?.(key))
      channel.on("broadcast", { event: "note" }, () => tell.note?.())
      channel.on("presence", { event: "sync" }, async () => {
        if (isLoaded) return
        isLoaded = true
        if (track) await channel.track({})
        resolve(loaded())
      })
      channel.subscribe()
    })
  realtime.connect()
  while (!realtime.isConnected()) await new Promise((resolve) => setTimeout(resolve, 1))
  return enter
}

const stockScripts = (open) => ({
  connect: (_, s) => () => forOwn(s, async (user) => (await open(s, user))(user, false)),
  "join rooms": (enter, s) => () => forOwn(s, (room) => enter(room, true)),
  "room snapshot": (enter, s) => async () => sized((await enter("hall", false)).size, s),
  "room diff": async (enter, s) => untilLast(s, (await enter("hall", false)).onJoin),
})
const supabase = withApi(openSupabase, {
  ...stockScripts(openSupabase),
  "send messages": async (enter, s) => {
    const { channel } = await enter("hall", false)
    const send = (text) => channel.send({ type: "broadcast", event: "note", payload: text })
    return () => forOwn(s, async (text) => assert.equal(await send(text), "ok"))
  },
  "get messages": async (enter, s) => {
    const { onNote } = await enter("hall", false)
    let count = 0
    return untilLast(s, (tell) => onNote(() => tell(s.users[count++])))
  },
})

const ALL = {
  "JavaScript client": client,
  hooks: list,
  "hooks by row": rows,
  "TypeScript kit": kit,
  Phoenix: withApi(openPhoenix, stockScripts(openPhoenix)),
  Supabase: supabase,
}

let measured
const seconds = () => Number(process.hrtime.bigint()) / 1e9
const commands = {
  scripts: () => Object.fromEntries(Object.entries(ALL).map(([name, scripts]) => [name, Object.keys(scripts)])),
  async prepare({ interface: name, feature, scene }) {
    measured = await ALL[name][feature](scene)
  },
  async measure() {
    const [before, began] = [process.cpuUsage(), seconds()]
    await measured()
    const { user, system } = process.cpuUsage(before)
    return [(user + system) / 1e6, began, seconds()]
  },
  async end() {
    await Promise.all(closers.splice(0).map((close) => close()))
    // A provider ends its session a moment after it has unmounted.
    if (globalThis.window) await new Promise((resolve) => setTimeout(resolve, 300))
    delete globalThis.window
  },
}

for await (const line of createInterface({ input: process.stdin })) {
  const [command, given] = JSON.parse(line)
  const timer = setTimeout(() => assert.fail(`${command} has not ended`), ROUND_MS)
  console.log(JSON.stringify((await commands[command](given)) ?? null))
  clearTimeout(timer)
}

// What the rivals share: devices, a grace period, and the protocol of docs/rivals.md.
//
// Each server has a record `{ epoch, status }` for each user who has connected to it. A device's
// epoch grows with each connection, and of all servers' records the greatest epoch counts. So a
// device that moves causes no leave. The rivals differ only in how servers share these records.
import { execFileSync, spawn } from "node:child_process"
import { createRequire } from "node:module"
import { createInterface } from "node:readline"
import { setTimeout as sleep } from "node:timers/promises"
import { Server } from "socket.io"
import { io as connect } from "socket.io-client"

const PORT = 4000
/** That of presence-actors. */
const GRACE_MS = 15_000
const POLL_MS = 500
/** A later answer may be from before a cut, so the server rather says that it cannot tell. */
export const ANSWER_MS = 3_000

const print = (line) => console.log(JSON.stringify(line))

export const packageVersion = (name) =>
  createRequire(import.meta.url)(`../node_modules/${name}/package.json`).version

export const programVersion = (name) =>
  execFileSync(name, ["--version"], { encoding: "utf8" }).match(/\d+\.\d+\.\d+/)[0]

/** Runs a program with its output on standard error, and exits when that does. */
export function start(program, ...options) {
  spawn(program, options, { stdio: ["ignore", 2, 2] }).on("exit", () => process.exit(1))
}

/**
 * Runs the adapter. `open({ site, addresses, io, records })` returns the rival's part:
 * its `version`, `whyAbsent`, and `exchange(changed, users)`, which stores the records of the
 * changed users and returns `[user, record]` of all servers. It is called after each change, and
 * twice a second.
 */
export function run(open) {
  const [verb, number, ...addresses] = process.argv.slice(2)
  if (verb === "serve") return serve(Number(number), addresses, open)
  if (verb === "drive") return drive(Number(number), addresses)
  console.error("This is an adapter: give it to `presence experiment halves --system`.")
  process.exit(2)
}

async function serve(site, addresses, open) {
  const io = new Server({ transports: ["websocket"] })
  const records = new Map()
  const rival = await open({ site, addresses, io, records })
  let changed = new Set()
  let wake = () => {}
  let watcher

  io.listen(PORT).on("connection", (socket) => {
    const { user, epoch, status, users } = socket.handshake.auth
    if (users) return (watcher = { socket, users })
    const set = (status) => {
      if (records.get(user)?.epoch > epoch) return
      records.set(user, { epoch, status })
      changed.add(user)
      wake()
    }
    set(status)
    socket.on("set", (status, done) => done(set(status)))
    socket.on("disconnect", () => setTimeout(set, GRACE_MS, "offline"))
  })

  for (let isReady = false; ; ) {
    const [writing, users] = [changed, watcher?.users ?? 1]
    changed = new Set()
    try {
      const found = await rival.exchange([...writing], users)
      watcher?.socket.emit("view", view(found, users), rival.whyAbsent)
      if (!isReady) print({ ready: (isReady = true), version: rival.version })
      if (changed.size === 0) await new Promise((go) => setTimeout((wake = go), POLL_MS))
    } catch (error) {
      console.error(error.message)
      writing.forEach((user) => changed.add(user))
      watcher?.socket.emit("view", Array(users).fill("doubt"))
      await sleep(POLL_MS)
    }
  }
}

/** Returns the status of each user, or null if no server has a record. */
function view(found, users) {
  const newest = Array(users).fill(null)
  for (const [user, record] of found) if (!(newest[user]?.epoch > record.epoch)) newest[user] = record
  return newest.map((record) => record?.status ?? null)
}

async function drive(users, addresses) {
  const dial = (site, auth) =>
    connect(`ws://${addresses[site]}:${PORT}`, { auth, forceNew: true, transports: ["websocket"] })

  addresses.forEach((_, site) => {
    const last = []
    dial(site, { users }).on("view", (statuses, whyAbsent) =>
      statuses.forEach((status, user) => {
        const shown = status ?? "offline"
        const why = status ? "this was the newest record that the server could read" : whyAbsent
        if (shown !== last[user]) print({ site, user, shown: (last[user] = shown), why })
      }),
    )
  })

  const devices = []
  let epoch = 0
  for await (const line of createInterface({ input: process.stdin })) {
    const { do: verb, user, site, status } = JSON.parse(line)
    const device = devices[user]
    if (verb === "ping") print({ ready: true })
    else if (verb === "set") device.emit("set", status, () => {})
    else if (verb === "sign-off") device.emit("set", status, () => device.close())
    else device?.close()
    if (verb === "sign-in" || verb === "move") devices[user] = dial(site, { user, status, epoch: ++epoch })
  }
}

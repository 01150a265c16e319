// Two nodes of `presence serve`, and clients of them.

import { spawn } from "node:child_process"
import { createHmac } from "node:crypto"
import { once } from "node:events"
import { mkdtempDisposableSync, writeFileSync } from "node:fs"
import { tmpdir } from "node:os"
import { join } from "node:path"
import readline from "node:readline"

import { connect } from "../presence.js"

const ROOT = join(import.meta.dirname, "../..")
const PYTHON = process.env.PRESENCE_PYTHON ?? ".venv/bin/python"
const KNOBS = ["heartbeat=1s", "client_lease=3s", "grace_connection=3s", "grace_gateway=4s", "reconnect_jitter=500ms", "reconnect_max=2s"]
export const KEY = "thirty-two bytes that guard none"

export const sign = (sub, claims) => {
  const iat = Math.floor(Date.now() / 1000)
  const parts = [{ alg: "HS256" }, { sub, aud: "presence", iat, exp: iat + 600, ...claims }]
  const text = parts.map((part) => Buffer.from(JSON.stringify(part)).toString("base64url")).join(".")
  return `${text}.${createHmac("sha256", KEY).update(text).digest("base64url")}`
}

export const signPermit = (sub, claims, seconds = 600) =>
  sign(sub, { aud: "presence-permit", exp: Math.floor(Date.now() / 1000) + seconds, ...claims })

export class Cluster {
  #clients = []

  /** Start the gateways. With a key they accept only tokens that it has signed. */
  static async start(key, knobs = KNOBS) {
    const cluster = new Cluster()
    const flags = ["--port=0", "--nodes=2", "--json", "--stdin", "--log-level=error", ...knobs.map((one) => `--knob=${one}`)]
    using folder = mkdtempDisposableSync(join(tmpdir(), "presence-"))
    if (key) {
      writeFileSync(join(folder.path, "key"), key, { mode: 0o600 })
      flags.push("--open", "--jwt-key-file", join(folder.path, "key"))
    }
    const options = { cwd: ROOT, stdio: ["pipe", "pipe", "inherit"] }
    cluster.process = spawn(PYTHON, ["-m", "presence_actors.cli", "serve", ...flags], options)
    cluster.lines = readline.createInterface({ input: cluster.process.stdout })[Symbol.asyncIterator]()
    cluster.urls = JSON.parse((await cluster.lines.next()).value).urls
    return cluster
  }

  /** Run a command such as `kill 0` or `cut`. */
  async order(line) {
    this.process.stdin.write(`${line}\n`)
    const { value } = await this.lines.next()
    if (value !== "ok") throw new Error(value)
  }

  connect(name, urls, options = {}) {
    const client = connect(urls, { token: `dev:${name}`, ...options })
    this.#clients.push(client)
    return client
  }

  async stop() {
    for (const client of this.#clients) client.close()
    const ended = once(this.process, "exit")
    this.process.stdin.end()
    await ended
  }
}

/** Poll `look` until it returns true. Reject after 15 s. */
export const until = (what, look) =>
  new Promise((resolve, reject) => {
    const end = Date.now() + 15_000
    const again = () => {
      if (look()) resolve()
      else if (Date.now() > end) reject(new Error(`timed out: ${what}`))
      else setTimeout(again, 10)
    }
    again()
  })

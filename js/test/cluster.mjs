// Two real gateways on loopback, in a process of their own, and clients of them.

import { spawn } from "node:child_process"
import { once } from "node:events"
import { fileURLToPath } from "node:url"
import readline from "node:readline"

import WebSocket from "ws"

import { connect } from "../presence.js"

const ROOT = fileURLToPath(new URL("../..", import.meta.url))
const PYTHON = process.env.PRESENCE_PYTHON ?? ".venv/bin/python"

export class Cluster {
  #clients = []

  /** Start the gateways. With a key they accept only tokens that it has signed. */
  static async start(...key) {
    const cluster = new Cluster()
    const options = { cwd: ROOT, stdio: ["pipe", "pipe", "inherit"] }
    cluster.process = spawn(PYTHON, ["-m", "tests.integration.small_cluster", ...key], options)
    cluster.lines = readline.createInterface({ input: cluster.process.stdout })[Symbol.asyncIterator]()
    cluster.urls = JSON.parse((await cluster.lines.next()).value)
    return cluster
  }

  /** Run a command such as `kill 0`, `drain 0` or `cut`, and return its reply. */
  async order(line) {
    this.process.stdin.write(`${line}\n`)
    return (await this.lines.next()).value
  }

  connect(name, urls, options = {}) {
    const client = connect(urls, { token: `dev:${name}`, WebSocket, ...options })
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

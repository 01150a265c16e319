// Starts `presence serve` for the tests of an app.
//
// The server takes its orders on standard input, and stops when that closes. So it opens no port that
// could cut it, and the operating system ends it if the test run dies.

import { spawn } from "node:child_process"
import { randomBytes, randomUUID } from "node:crypto"
import { mkdtemp, rm, writeFile } from "node:fs/promises"
import { tmpdir } from "node:os"
import { join } from "node:path"
import { env } from "node:process"
import { createInterface } from "node:readline"

import { listOf, optionsOf } from "./arguments.js"
import { Backend } from "./calls.js"
import { messageOf, UsageError } from "./errors.js"
import { webhookVerifiers } from "./keys.js"
import { withoutNulls } from "./results.js"
import { sleep } from "./transport.js"

/**
 * @import * as Api from "../server-testing.js"
 * @import { TriggerTarget } from "../server.js"
 */

const POLL_MS = 20
/** How long a replica may take to learn of a command that another has answered. */
const SPREAD_MS = 1_000
/** As long as the service waits for an app's answer. */
const ANSWER_MS = 15_000
const LOG_CHARACTERS_MAX = 4_000

/** @type {typeof Api.startServer} */
export const startServer = async (options = {}) => {
  const { key = randomBytes(32).toString("hex"), webhookKey = `whsec_${randomBytes(32).toString("base64")}` } = options
  const { command = ["presence"] } = optionsOf(options, ["nodes", "key", "webhook", "webhookKey", "origins", "times", "knobs", "flags", "command"])
  const keys = { key: key ?? undefined, webhookKey }
  // The server takes keys only from files, and has read them when it is ready.
  const folder = await mkdtemp(join(tmpdir(), "presence-keys-"))
  try {
    const keyFlags = []
    for (const [flag, text] of Object.entries({ "jwt-key-file": key, "webhook-key-file": options.webhook && webhookKey })) {
      if (typeof text !== "string") continue
      await writeFile(join(folder, flag), text, { mode: 0o600 })
      keyFlags.push(`--${flag}=${join(folder, flag)}`)
    }
    const child = new Child([...listOf(command, "command"), "serve", ...keyFlags, ...flagsOf(options)])
    try {
      return serverOf(child, JSON.parse(await child.line()), keys, options.webhook)
    } catch (error) {
      await child.stop().catch(() => {})
      throw error
    }
  } finally {
    await rm(folder, { recursive: true, force: true })
  }
}

/** @param {Api.ServerOptions} options */
const flagsOf = ({ nodes = 1, webhook, origins = [], times, knobs = {}, flags = [] }) => [
  ...`--port=0 --json --stdin --log-level=error --nodes=${nodes}`.split(" "),
  ...(webhook ? [`--webhook=${webhook}`] : []),
  ...listOf(origins, "origins").map((origin) => `--origin=${origin}`),
  ...(times ? [`--times=${times}`] : []),
  ...Object.entries(knobs).map(([name, value]) => `--knob=${name}=${value}`),
  ...listOf(flags, "flags"),
]

/**
 * @param {Child} child
 * @param {{ url: string, http_url: string, urls: string[] }} addresses
 * @param {Pick<Api.Server, "key" | "webhookKey">} keys
 * @param {string | undefined} webhook
 * @returns {Api.Server}
 */
const serverOf = (child, { url, http_url, urls }, keys, webhook) => {
  const backend = new Backend(urls, withoutNulls(keys))
  /** @param {string} namespace */
  const backendFor = (namespace) => new Backend(urls, { ...withoutNulls(keys), namespace })
  return {
    url,
    httpUrl: http_url,
    urls,
    backend,
    backendFor,
    ...keys,
    async waitFor(user, status, options = {}) {
      const { timeoutMs = 10_000, namespace = "default" } = optionsOf(options, ["timeoutMs", "namespace"])
      const tenant = backendFor(namespace)
      for (const deadline = performance.now() + timeoutMs; ; await sleep(POLL_MS)) {
        const [found] = (await tenant.statuses([user])).values()
        if (found.status === status) return found
        if (performance.now() > deadline) throw new Error(`${user} is ${found.status}, and not ${status}, after ${timeoutMs} ms`)
      }
    },
    async fire(id, options = {}) {
      const { reason = "left", namespace = "default" } = optionsOf(options, ["reason", "namespace"])
      if (!webhook) throw new UsageError("the server has no webhook; give the app's URL as `webhook`")
      const tenant = backendFor(namespace)
      const [trigger, another] = await armed(tenant, id, true)
      if (!trigger) throw new UsageError(`no trigger "${id}" is armed in the namespace "${namespace}"; it was never set, was cancelled, or has fired`)
      if (another) throw new UsageError(`several triggers have the id "${id}"; never use an id twice`)
      const { user = null, room = null } = trigger
      if (user === null && room === null) throw new UsageError(`the user of "${id}" is forgotten, so it fires by itself`)
      const target = /** @type {TriggerTarget} */ (withoutNulls({ user, room }))
      if (trigger.is_back) {
        await post(webhook, keys.webhookKey, "presence.back", { id, namespace, user, room })
        await tenant.cancelWhenBack(id, target)
      } else {
        const isNameless = reason === "erased" && user !== null
        const names = isNameless ? { user: null, room: null } : { user, room }
        await post(webhook, keys.webhookKey, "presence.gone", { id, namespace, ...names, reason, left_at: reason === null || isNameless ? null : Date.now() })
        await tenant.cancelWhenGone(id, target)
      }
      await armed(tenant, id, false)
    },
    cut: (node) => child.order(node === undefined ? "cut" : `cut ${Number(node)}`),
    heal: () => child.order("heal"),
    killGateway: (node) => child.order(`kill ${Number(node)}`),
    stop: () => child.stop(),
  }
}

/**
 * Return the triggers with an id, as soon as there are some or none, as expected.
 * @param {Backend} backend
 * @param {string} id
 * @param {boolean} areSome
 */
const armed = async (backend, id, areSome) => {
  for (const deadline = performance.now() + SPREAD_MS; ; await sleep(POLL_MS)) {
    const { items } = await backend.triggers({ id }).all()
    if (items.length > 0 === areSome || performance.now() > deadline) return items
  }
}

/**
 * Post a trigger's webhook as the service does, and throw unless the app accepts it.
 * @param {string} url
 * @param {string} key
 * @param {string} type
 * @param {{ id: string, [field: string]: unknown }} data
 */
const post = async (url, key, type, data) => {
  const [id, now] = [randomUUID(), new Date()]
  const body = JSON.stringify({ type, timestamp: now.toISOString(), data })
  const headers = {
    "content-type": "application/json",
    "webhook-id": id,
    "webhook-timestamp": `${Math.floor(now.getTime() / 1_000)}`,
    "webhook-signature": webhookVerifiers(key).map((one) => one.sign(id, now, body)).join(" "),
  }
  const refused = (/** @type {string} */ why) => new Error(`the app has not accepted the webhook of "${data.id}" (${why}), so the trigger stays armed`)
  const answer = await fetch(url, { method: "POST", headers, body, redirect: "manual", signal: AbortSignal.timeout(ANSWER_MS) }).catch((error) => {
    throw refused(messageOf(error.cause ?? error))
  })
  await answer.body?.cancel()
  if (!answer.ok) throw refused(`status ${answer.status}`)
}

/** The server's process. It answers each order with one line. */
class Child {
  #input
  #lines
  /** @type {Promise<Error | undefined>} Resolves at its end, with the failure if there was one. */
  #ended

  /** @param {string[]} command */
  constructor([program, ...args]) {
    // A developer's own configuration could name a data folder, or a real webhook.
    const child = spawn(program, args, { env: { ...env, PRESENCE_CONFIG: undefined } })
    let log = ""
    child.stderr.setEncoding("utf8").on("data", (text) => (log = (log + text).slice(-LOG_CHARACTERS_MAX)))
    this.#input = child.stdin.on("error", () => {}) // `#ended` tells why.
    this.#lines = createInterface({ input: child.stdout })[Symbol.asyncIterator]()
    this.#ended = new Promise((resolve) => {
      const remedy = "install presence-actors and activate its environment, or give its path as `command`"
      child.on("error", ({ message }) => resolve(new UsageError(`${program} cannot be started (${message}); ${remedy}`)))
      child.on("close", (status, signal) => resolve(status === 0 ? undefined : new Error(`presence serve has ended with ${status ?? signal}: ${log.trim()}`)))
    })
  }

  async line() {
    const { done, value } = await this.#lines.next()
    if (done) throw (await this.#ended) ?? new UsageError("the server has stopped")
    return value
  }

  /** @param {string} text */
  async order(text) {
    this.#input.write(`${text}\n`)
    const answer = await this.line()
    if (answer !== "ok") throw new UsageError(answer.replace(/^error: /, ""))
  }

  async stop() {
    this.#input.end()
    const failure = await this.#ended
    if (failure) throw failure
  }
}

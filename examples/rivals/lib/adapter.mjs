// The entry of each rival: reads the command line of docs/rivals.md, and serves or drives.
import { parseArgs } from "node:util"
import { setFlagsFromString } from "node:v8"
import { drive } from "./driver.mjs"
import { Server } from "./server.mjs"

const UNITS_MS = { ms: 1, s: 1_000, m: 60_000, min: 60_000 }

/**
 * Runs the adapter of a rival that builds on lib/server.mjs. `options` has each time as
 * `name: { usual, least }`, with values such as "30s", and each count as `name: { usual, choices }`.
 * `serve(server, values)` is the rival's part, and gets times in milliseconds.
 */
export const run = (options, serve) => runProduct(options, (place, values) => serve(new Server(place), values))

/** The same for a rival with a server of its own, and perhaps a protocol: see `open` in lib/driver.mjs. */
export function runProduct(options, serve, open) {
  // In a run of minutes, optimizing the code takes more time than it saves.
  setFlagsFromString("--no-opt")
  const { verb, number, addresses, values } = readCommand(options)
  const facts = JSON.parse(process.env.PRESENCE_EXPERIMENT ?? "{}")
  const { zones = addresses.map((_, site) => site), pinned = false, grace_s: graceS = 15 } = facts
  if (verb === "drive") return drive({ users: number, addresses, pinned, open })
  return serve({ site: number, addresses, zones, graceMs: graceS * 1_000 }, values)
}

/** Returns the option `--ttl`. */
export const ttlOption = (seconds) => ({ ttl: { usual: `${seconds}s`, least: "2s" } })

function readCommand(known) {
  const names = Object.keys(known)
  try {
    const options = Object.fromEntries(names.map((name) => [name, { type: "string" }]))
    const { values: given, positionals } = parseArgs({ options, allowPositionals: true })
    const values = Object.fromEntries(names.map((name) => [name, readOption(name, given[name], known[name])]))
    const [verb, number, ...addresses] = positionals
    if (verb !== "serve" && verb !== "drive") throw new Error("This is an adapter for `presence experiment --system`.")
    return { verb, number: Number(number), addresses, values }
  } catch (error) {
    const usual = names.map((name) => `--${name} ${known[name].usual}`).join(", ")
    console.error(`${error.message}\n${usual ? `Its options, with their defaults: ${usual}` : "It has no options."}`)
    process.exit(2)
  }
}

function readOption(name, given, { usual, least, choices }) {
  const text = given ?? usual
  if (choices?.includes(Number(text))) return Number(text)
  if (choices) throw new Error(`--${name} must be ${choices.join(" or ")}, and is "${text}".`)
  if (Number.isNaN(toMs(text))) throw new Error(`--${name} must be a time such as 30s or 2m, and is "${text}".`)
  if (toMs(text) < toMs(least)) throw new Error(`--${name} must be at least ${least}, and is ${text}.`)
  return toMs(text)
}

function toMs(text) {
  const [, amount, unit] = text.match(/^(\d+(?:\.\d+)?)(ms|s|m|min)$/) ?? []
  return Math.round(amount * UNITS_MS[unit])
}

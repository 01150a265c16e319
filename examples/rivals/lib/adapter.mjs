// The entry of each rival: reads the command line of docs/rivals.md, and serves or drives.
import { parseArgs } from "node:util"
import { setFlagsFromString } from "node:v8"
import { drive } from "./driver.mjs"
import { Server } from "./server.mjs"

const UNITS_MS = { ms: 1, s: 1_000, m: 60_000, min: 60_000 }

/**
 * Runs the adapter. `times` has each option as `name: { usual, least }`, with values such as "30s".
 * `serve(server, times)` is the rival's part, and gets the options in milliseconds.
 */
export function run(times, serve) {
  // In a run of minutes, optimizing the code takes more time than it saves.
  setFlagsFromString("--no-opt")
  const { verb, number, addresses, timesMs } = readCommand(times)
  const facts = JSON.parse(process.env.PRESENCE_EXPERIMENT ?? "{}")
  const { zones = addresses.map((_, site) => site), pinned = false, grace_s: graceS = 15 } = facts
  if (verb === "drive") return drive({ users: number, addresses, pinned })
  return serve(new Server({ site: number, addresses, zones, graceMs: graceS * 1_000 }), timesMs)
}

/** Returns the option `--ttl`, for which the variable RIVAL_TTL_S may stand in. */
export const ttlOption = (seconds) => ({ ttl: { usual: `${process.env.RIVAL_TTL_S ?? seconds}s`, least: "2s" } })

function readCommand(times) {
  const names = Object.keys(times)
  try {
    const options = Object.fromEntries(names.map((name) => [name, { type: "string" }]))
    const { values, positionals } = parseArgs({ options, allowPositionals: true })
    const timesMs = Object.fromEntries(names.map((name) => [name, readTime(name, values[name], times[name])]))
    const [verb, number, ...addresses] = positionals
    if (verb !== "serve" && verb !== "drive") throw new Error("This is an adapter for `presence experiment --system`.")
    return { verb, number: Number(number), addresses, timesMs }
  } catch (error) {
    const known = names.map((name) => `--${name} ${times[name].usual}`).join(", ")
    console.error(`${error.message}\n${known ? `Its options, with their defaults: ${known}` : "It has no options."}`)
    process.exit(2)
  }
}

function readTime(name, given, { usual, least }) {
  const text = given ?? usual
  if (Number.isNaN(toMs(text))) throw new Error(`--${name} must be a time such as 30s or 2m, and is "${text}".`)
  if (toMs(text) < toMs(least)) throw new Error(`--${name} must be at least ${least}, and is ${text}.`)
  return toMs(text)
}

function toMs(text) {
  const [, amount, unit] = text.match(/^(\d+(?:\.\d+)?)(ms|s|m|min)$/) ?? []
  return Math.round(amount * UNITS_MS[unit])
}

// Plays the cases of tests/kit_cases.json on any runtime, and returns what the kit has done.
// tests/kit_cases.py judges that, as it does for the Python kit.

import { Backend, exact, prefix } from "presence-actors/server"

const START_MS = 1_800_000_000_000
const PART_BYTES = 51

let ms = 0
const timers = new Set()
const soon = globalThis.setImmediate ?? setTimeout
const idle = () => new Promise((resolve) => soon(resolve))

const useVirtualClock = () => {
  Date.now = () => START_MS + ms
  performance.now = () => ms
  Math.random = () => 0
  globalThis.clearTimeout = (timer) => timers.delete(timer)
  globalThis.setTimeout = (fire, afterMs) => {
    const timer = { fire, at: ms + Math.round(afterMs) }
    timers.add(timer)
    return timer
  }
}

/** Return the result of a promise, and jump to the next timer whenever nothing else is left to do. */
const settled = async (promise) => {
  let isOver = false
  const result = promise.finally(() => (isOver = true))
  for (await idle(); !isOver; await idle()) {
    const [next] = [...timers].sort((a, b) => a.at - b.at)
    if (!timers.delete(next)) continue
    ms = Math.max(ms, next.at)
    next.fire()
  }
  return result
}

/** Fail as the `fetch` of Node.js does. */
const failure = (how, signal) =>
  new Promise((_, reject) => {
    if (how === "silence") signal.addEventListener("abort", () => reject(signal.reason))
    else reject(new TypeError("fetch failed", { cause: { message: how, syscall: how === "refused" ? "connect" : "read" } }))
  })

const scripted = (replies, requests) => async (url, { method, headers, body = null, signal }) => {
  requests.push([method, new URL(url).href, headers, body])
  const reply = replies.length > 1 ? replies.shift() : replies[0]
  if (typeof reply === "string") return failure(reply, signal)
  const time = "ahead_ms" in reply ? { "Presence-Time": `${Date.now() + reply.ahead_ms}` } : {}
  ms += reply.way_ms ?? 0
  let unread = new TextEncoder().encode("json" in reply ? JSON.stringify(reply.json) : (reply.text ?? ""))
  const pull = (stream) => {
    if (!unread.length) return reply.then ? failure(reply.then, signal) : stream.close()
    stream.enqueue(unread.subarray(0, PART_BYTES))
    unread = unread.subarray(PART_BYTES)
  }
  return new Response(new ReadableStream({ pull }), { status: reply.status, headers: { ...reply.headers, ...time } })
}

const camel = (name) => name.replace(/_(.)/g, (_, letter) => letter.toUpperCase())

const marked = (value) => {
  if (Array.isArray(value)) return value.map(marked)
  if (value?.$prefix !== undefined) return prefix(value.$prefix)
  return value?.$exact === undefined ? (value ?? undefined) : exact(value.$exact)
}

/** Return Python's keyword arguments as options. */
const optionsOf = (given) =>
  Object.fromEntries(
    Object.entries(given).map(([name, value]) => (name.endsWith("_s") ? [camel(`${name.slice(0, -2)}_ms`), value * 1_000] : [camel(name), marked(value)])),
  )

/** Return a result in the shape that it has in Python. */
const plain = (value) => {
  if (value instanceof Map) return Array.from(value, ([name, member]) => [name, plain(member)])
  if (value?.who) return { ...value, who: Array.from(value.who(), ([user, own]) => [user, own.map(({ ref }) => ref)]) }
  if (value?.type === "status" && value.status.status) return { type: "status", ...value.status, previous: value.previous?.status }
  return value?.type ? { ...value, retry_ms: value.retryMs, behind_ms: value.behindMs } : value
}

const resultOf = async (backend, { call: [name, ...given], options, result = "?" }) => {
  const found = await backend[camel(name)](...given, ...(options ? [optionsOf(options)] : []))
  if (name.startsWith("absent") && !Array.isArray(result)) return { all: found, away: found.away, unknown: found.unknown }
  if (name !== "changes") return found?.all ? found.all() : plain(found)
  const events = []
  for await (const event of found) if (events.push(plain(event)) === result.length) break
  return events
}

const failed = ({ name, message, status, code, retryAfterMs }) => ({ error: { name, message, status, code, retry_after_ms: retryAfterMs } })

const played = async ({ backend: { urls, ...options }, replies, steps }) => {
  const [requests, done, warnings] = [[], [], []]
  console.warn = (text) => warnings.push(text)
  ms = 0
  try {
    const backend = new Backend(urls, { ...optionsOf(options), fetch: scripted(replies, requests) })
    for (const step of steps) done.push(await settled(resultOf(backend, step).then((result = null) => ({ result }), failed)))
  } catch (error) {
    done.push(failed(error))
  }
  return { steps: done, requests, ms, warnings }
}

/** It leaves the clock virtual, so the program can do nothing else afterwards. */
export const playAll = async (cases) => {
  const results = {}
  useVirtualClock()
  for (const one of cases) results[one.name] = await played(one)
  return results
}

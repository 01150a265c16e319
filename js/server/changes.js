// Follows a gateway's event stream, and resumes it at any gateway.

import { createParser } from "eventsource-parser"

import { quoted } from "./arguments.js"
import { ConnectionLost, messageOf, Unavailable } from "./errors.js"
import { sleep } from "./transport.js"

/**
 * @import { Change } from "../server.js"
 * @import { StreamState } from "./stream-state.js"
 */

/** A gateway sends a beat every 2 s. */
const SILENCE_MS = 5_000
/** A stream ends with its token, and is then resumed. */
const TOKEN_MS = 3_600_000
const RETRY_MS = 250
/** After this long without a gateway, views and statuses become uncertain. */
const DOUBT_MS = 2_000

/**
 * Yield the events of a stream until the signal. Only the first connection may throw `Unavailable`.
 * @param {import("./gateways.js").Gateways} gateways
 * @param {string} path
 * @param {StreamState} state
 * @param {AbortSignal} [signal]
 * @returns {AsyncGenerator<Change<any>, void, undefined>}
 */
export async function* follow(gateways, path, state, signal) {
  let gateway = ""
  while (!signal?.aborted) {
    const resuming = state.cursor ? `${path}&cursor=${quoted(state.cursor)}` : path
    const call = { method: "GET", path: resuming, scopes: ["read"], isStream: true, silenceMs: SILENCE_MS, tokenMs: TOKEN_MS }
    let stream
    try {
      stream = await gateways.stream(call, gateway ? DOUBT_MS : gateways.timeoutMs, signal)
      const resumed = gateway !== ""
      gateway = stream.url
      state.heard = Date.now()
      yield { type: "connected", gateway, resumed }
      yield* eventsIn(stream.exchange, state)
    } catch (error) {
      if (signal?.aborted) return
      if (error instanceof ConnectionLost) {
        stream?.exchange.close()
        gateways.passOver(gateway)
        state.noteInterrupted(gateway)
        yield { type: "interrupted", reason: error.message, retryMs: RETRY_MS }
      } else if (error instanceof Unavailable && gateway) yield* state.staleEvents()
      else throw error
    } finally {
      stream?.exchange.close()
    }
    await sleep(RETRY_MS, signal)
  }
}

/**
 * Yield the net changes of one stream, and throw `ConnectionLost` when it is over.
 * @param {import("./transport.js").Exchange} exchange
 * @param {StreamState} state
 */
async function* eventsIn(exchange, state) {
  /** @type {import("eventsource-parser").EventSourceMessage[]} */
  const unread = []
  const parser = createParser({ onEvent: (event) => unread.push(event) })
  for (let text = await exchange.read(); text !== undefined; text = await exchange.read()) {
    state.heard = Date.now()
    parser.feed(text)
    for (const { id, event = "", data } of unread.splice(0)) {
      state.cursor = id || state.cursor
      try {
        yield* state.take(event, data)
      } catch (error) {
        if (error instanceof SyntaxError) throw new ConnectionLost(`an event cannot be read (${messageOf(error)})`)
        throw error
      }
    }
  }
  throw new ConnectionLost("the gateway has ended the stream")
}

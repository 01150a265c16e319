// Sends one HTTP request with `fetch`, and gives up when the server is silent.

import { ConnectionLost, messageOf } from "./errors.js"

/** @typedef {NonNullable<import("../server.js").BackendOptions["fetch"]>} Fetch */

/**
 * Silence is counted in slices, and a late timer counts as one. A process that is busy, as with thousands
 * of calls, would otherwise give up on answers that it has not yet read.
 */
const SLICE_MS = 250

/** A request and its response. Its owner reads it with `text`, or closes it. A failure of the network is a `ConnectionLost`. */
export class Exchange {
  #closing = new AbortController()
  #decoder = new TextDecoder()
  #silenceMs
  #signal
  /** @type {ReadableStreamDefaultReader<Uint8Array> | undefined} */
  #reader

  /**
   * @param {number} silenceMs How long the server may be silent.
   * @param {AbortSignal} [signal] Closes the exchange.
   */
  constructor(silenceMs, signal) {
    this.#silenceMs = silenceMs
    this.#signal = signal
    signal?.addEventListener("abort", this.close)
  }

  /**
   * Send the request, follow no redirect, and return the start of the response.
   * @param {Fetch} fetch
   * @param {string} url
   * @param {RequestInit} init
   */
  async open(fetch, url, init) {
    // Next.js replaces `fetch` by one that keeps answers, unless it gets `no-store` and a signal.
    const sending = fetch(url, { ...init, cache: "no-store", redirect: "manual", signal: this.#closing.signal })
    const { status, headers, body } = await this.#inTime(sending)
    this.#reader = body?.getReader()
    return { status, headers }
  }

  /** Return the next part of the body, or undefined at its end. */
  async read() {
    const part = this.#reader && (await this.#inTime(this.#reader.read()))
    return part?.value && this.#decoder.decode(part.value, { stream: true })
  }

  /** Return the rest of the body. */
  async text() {
    let text = ""
    for (let part = await this.read(); part !== undefined; part = await this.read()) text += part
    this.#signal?.removeEventListener("abort", this.close)
    return text
  }

  /** Give up the rest of the response, and its connection. */
  close = () => {
    this.#signal?.removeEventListener("abort", this.close)
    this.#closing.abort()
  }

  /**
   * @template T
   * @param {Promise<T>} waiting
   */
  async #inTime(waiting) {
    /** @type {ReturnType<typeof setTimeout> | undefined} */
    let timer
    /** @param {number} leftMs */
    const wait = (leftMs) => {
      timer = setTimeout(leftMs > SLICE_MS ? () => wait(leftMs - SLICE_MS) : this.close, Math.min(leftMs, SLICE_MS))
    }
    wait(this.#silenceMs)
    try {
      return await waiting
    } catch (error) {
      // With such an error Next.js stops a page from being rendered ahead of time. It must get it back.
      if ("digest" in Object(error) || !("message" in Object(error))) throw error
      if (this.#closing.signal.aborted) throw new ConnectionLost("no answer in time")
      const cause = Object(error).cause
      throw new ConnectionLost(cause?.message || cause?.code || messageOf(error), { isUnsent: isFailureToConnect(cause ?? error) })
    } finally {
      clearTimeout(timer)
    }
  }
}

/**
 * Return whether an error says that no connection came about. Node.js and Bun tell that in fields, and Deno in its text.
 * workerd has one error for a refused and a broken connection. A host can have several addresses.
 * @param {{ syscall?: string, code?: string, message?: string, errors?: object[] }} cause
 * @returns {boolean}
 */
const isFailureToConnect = ({ syscall = "", code = "", message = "", errors }) =>
  errors?.every(isFailureToConnect) ??
  (/^(connect|getaddrinfo)$/.test(syscall) || /CERT|CONNECT_TIMEOUT|ConnectionRefused/.test(code) || /client error \(Connect\)/.test(message))

/**
 * Wait, at most until the signal.
 * @param {number} ms
 * @param {AbortSignal} [signal]
 * @returns {Promise<void>}
 */
export const sleep = (ms, signal) =>
  new Promise((resolve) => {
    const wake = () => {
      clearTimeout(timer)
      signal?.removeEventListener("abort", wake)
      resolve()
    }
    const timer = setTimeout(wake, signal?.aborted ? 0 : ms)
    signal?.addEventListener("abort", wake)
  })

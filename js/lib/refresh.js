// The calls of `client.refresh`. Like a request, each is repeated on a new connection until it is answered.

import { deferred } from "./errors.js"

/** @typedef {import("./errors.js").Deferred} Deferred */

export class Refreshes {
  #renew
  /** @type {Set<Deferred>} */
  #calls = new Set()
  /** @type {object | undefined} Stands for the open connection. Outcomes on earlier ones are void. */
  #connection
  /** @type {Error | undefined} */
  #ended

  /** @param {() => Promise<unknown>} renew Fetches all credentials, and shows them. */
  constructor(renew) {
    this.#renew = renew
  }

  ask() {
    const call = deferred()
    if (this.#ended) call.abandon(this.#ended)
    else this.#calls.add(call)
    if (this.#connection) this.#attempt([call])
    return call.promise
  }

  connect() {
    this.#connection = {}
    if (this.#calls.size) this.#attempt([...this.#calls])
  }

  disconnect() {
    this.#connection = undefined
  }

  /** @param {Error} error */
  end(error) {
    this.#ended = error
    for (const call of this.#calls) call.abandon(error)
  }

  /** @param {Deferred[]} calls */
  async #attempt(calls) {
    const connection = this.#connection
    const outcome = this.#renew()
    await outcome.catch(() => {})
    if (connection !== this.#connection) return
    for (const call of calls) {
      this.#calls.delete(call)
      outcome.then(() => call.resolve(), call.reject)
    }
  }
}

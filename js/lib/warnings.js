// Writes to the console what the application would otherwise never learn.

import { userOf } from "./names.js"

const WARNINGS_MAX = 20

export class Warnings {
  /** @type {Set<string>} */
  #causes = new Set()

  /**
   * Warn once for each code and room. All users count as one, since a list may have thousands.
   * @param {import("./errors.js").Refusal} refusal
   */
  note({ code, message, target }) {
    const cause = `${code} ${userOf(target) ? "users" : target}`
    if (this.#causes.has(cause) || this.#causes.size >= WARNINGS_MAX) return
    this.#causes.add(cause)
    // The error of a token function may quote the token.
    console.warn(`presence-actors: ${message} (${code})`.replace(/eyJ[\w.-]+/g, "[token]"))
  }
}

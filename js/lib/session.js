// Which session the next hello resumes.

/** @typedef {{ session?: string, resume: number, until: number }} Handover */

export class Session {
  /** @type {string | undefined} Before the first welcome, that of the previous page. */
  id
  #resume = 0
  /** The attempt that the last welcome answered. */
  #welcomedAs = 0
  /** When the session ends after a hang-up. A time of day, since the next page has another clock. */
  #lingersUntil = Infinity
  /** @type {((token: string) => Handover | undefined) | undefined} Gives the next hello the session of the tab's last page. */
  inherit

  /** Whether a later hello than the welcomed one may have moved the session. */
  get mayHaveMoved() {
    return this.#resume > this.#welcomedAs
  }

  /**
   * Return what the tab's next page needs to continue the session.
   * @param {number} graceMs
   * @returns {Handover}
   */
  handover(graceMs) {
    return { session: this.id, resume: this.#resume, until: Math.min(this.#lingersUntil, Date.now() + graceMs) }
  }

  /** @param {number} ms */
  linger(ms) {
    this.#lingersUntil = Date.now() + ms
  }

  /**
   * Count an attempt, and return the fields of its hello.
   * @param {string} token
   * @param {() => void} onLapsed
   */
  forHello(token, onLapsed) {
    if (this.inherit) this.#takeOver(this.inherit(token))
    // A session that has ended is not resumed, or it would seem to have been in its rooms all the time.
    if (Date.now() > this.#lingersUntil) {
      this.id = undefined
      this.#resume = 0
      onLapsed()
    }
    this.#lingersUntil = Infinity
    return { session: this.id, resume: this.id && ++this.#resume }
  }

  /** @param {string} id */
  noteWelcome(id) {
    this.id = id
    this.#welcomedAs = this.#resume
  }

  /** @param {Partial<Handover>} handover */
  #takeOver({ session, resume = 0, until = 0 } = {}) {
    this.inherit = undefined
    this.id = session
    // A skipped number makes the gateway end the rooms that this page does not join.
    this.#resume = resume + 1
    this.#lingersUntil = until
  }
}

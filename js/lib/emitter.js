// The handlers of events.

/** @typedef {(event: any) => void} Handler */

/** @type {WeakSet<Handler>} */
const relays = new WeakSet()

/**
 * Mark a handler that only passes events on, as those of the hooks do. The application may still ignore them.
 * @param {Handler} handler
 */
export const relay = (handler) => {
  relays.add(handler)
  return handler
}

export class Emitter {
  /** @type {Set<[string, Handler]>} */
  #listeners = new Set()

  /** @type {(kind: string) => (handler: Handler) => () => void} */
  _on = (kind) => (handler) => {
    /** @type {[string, Handler]} */
    const listener = [kind, handler]
    this.#listeners.add(listener)
    return () => this.#listeners.delete(listener)
  }

  /** @param {string} kind */
  _handles(kind) {
    return [...this.#listeners].some(([listenerKind, handler]) => listenerKind === kind && !relays.has(handler))
  }

  /**
   * Call the handlers. An exception is rethrown in a microtask, so the others still run.
   * @param {string} kind
   * @param {unknown} [event]
   */
  _fire(kind, event) {
    for (const [listenerKind, handler] of this.#listeners) {
      try {
        if (listenerKind === kind) handler(event)
      } catch (error) {
        queueMicrotask(() => {
          throw error
        })
      }
    }
  }
}

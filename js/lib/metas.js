// Keeps a meta that changes in every render, such as `{ at: Date.now() }`, from causing a loop:
// each update comes back as a change of the room, which renders the component again.

/** A field is restless once it has changed together with so many changes of its room in a row. */
const ECHOES_MAX = 5
/** How long a restless field must stand still before it is sent once more. */
const QUIET_MS = 250

/**
 * Serialise with sorted keys, so that equal objects give equal texts.
 * @param {unknown} given
 */
export const sortedText = (given) =>
  JSON.stringify(given, (_, value) =>
    value?.constructor === Object
      ? Object.fromEntries(Object.entries(value).sort(([a], [b]) => (a < b ? -1 : 1)))
      : value,
  )

/**
 * Return the paths of the innermost fields that differ.
 * @param {any} one
 * @param {any} other
 * @returns {string[]}
 */
const differences = (one, other, path = "meta") => {
  if (one?.constructor !== Object || other?.constructor !== Object) {
    return sortedText(one) === sortedText(other) ? [] : [path]
  }
  return Object.keys({ ...one, ...other }).flatMap((key) => differences(one[key], other[key], `${path}.${key}`))
}

/** The meta of one hook. */
export class SteadyMeta {
  /** @type {object | undefined} The meta to send. */
  value
  #onChange
  #onRestless
  /** @type {{ meta?: object, room?: object }} */
  #rendered = {}
  /** @type {Map<string, number>} By path, the changes of the room in a row that changed the field. */
  #echoes = new Map()
  /** @type {"steady" | "probed" | "restless"} */
  #state = "steady"
  /** @type {ReturnType<typeof setTimeout> | undefined} */
  #timer

  /**
   * @param {() => void} onChange
   * @param {(paths: string[]) => void} onRestless
   */
  constructor(onChange, onRestless) {
    this.#onChange = onChange
    this.#onRestless = onRestless
  }

  /**
   * Note a render. Its meta is copied, since the application may change the object in place.
   * @param {object | null | undefined} given
   * @param {object} room The hook's result, which is another object after each change of the room.
   */
  note(given, room) {
    const meta = given ? copyOf(given) : undefined
    const isEcho = room !== this.#rendered.room
    if (isEcho) {
      const changed = differences(meta, this.#rendered.meta)
      this.#echoes = new Map(changed.map((path) => [path, (this.#echoes.get(path) ?? 0) + 1]))
      if (!changed.length) this.#state = "steady"
    }
    this.#rendered = { meta, room }
    clearTimeout(this.#timer)
    const unsent = differences(meta, this.value)
    if (!unsent.length) return
    if (unsent.some((path) => (this.#echoes.get(path) ?? 0) < ECHOES_MAX)) this.#take()
    else if (this.#state === "steady") {
      // A field that follows the room on purpose gets its last value out, and survives that echo.
      this.#timer = setTimeout(() => {
        this.#state = "probed"
        this.#take()
      }, QUIET_MS)
    } else if (this.#state === "probed" && isEcho) {
      this.#state = "restless"
      this.#onRestless(unsent)
    }
  }

  #take() {
    this.value = this.#rendered.meta
    this.#onChange()
  }
}

/**
 * @param {any} value
 * @returns {any}
 */
const copyOf = (value) => {
  if (Array.isArray(value)) return value.map(copyOf)
  if (value?.constructor !== Object) return value
  return Object.fromEntries(Object.entries(value).map(([key, field]) => [key, copyOf(field)]))
}

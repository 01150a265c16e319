// Reads the gateways' public HTTP API, again and again, at a pace that costs them little.

const TOKEN_KEY = "presence-token"
/** A gateway without a key takes this as the token of an app server, which is no user. */
const OPEN_TOKEN = "dev-server:console"
const TIMEOUT_MS = 8_000
const RETRY_MS = 1_000
/** What each full slice of a list adds to the pause before the next reading. See bench_console.py. */
const PAUSE_MS_PER_SLICE = 1_200
/** The cost of a list, where the token may not know it. */
const SLICES_ASSUMED = 20

const hasKey = "hasKey" in document.documentElement.dataset
const ownRoot = new URL(".", location).href
/** Where to ask, the first choice first. Each ends with a slash. */
let roots = [ownRoot]

export const service = {
  hasKey,
  token: hasKey ? sessionStorage.getItem(TOKEN_KEY) : OPEN_TOKEN,
  /** The answer of /v1/token. */
  bearer: null,
  /** connecting, live or lost. */
  link: "connecting",
  /** The gateway's time minus ours, in ms. */
  skew: 0,
  onChange() {},
  onRefused(_message) {},
}

export const now = () => Date.now() + service.skew
export const may = (scope) => service.bearer.scopes.includes(`presence:${scope}`)

export function useToken(token) {
  if (!hasKey) return
  service.token = token
  service.bearer = null
  if (token) sessionStorage.setItem(TOKEN_KEY, token)
  else sessionStorage.removeItem(TOKEN_KEY)
}

/** Remember the zone's other gateways, for the time when this one dies. */
export function noteGateways(urls) {
  const others = urls.map((url) => `${url.replace(/^ws/, "http").replace(/(\/ws)?\/?$/, "")}/`)
  roots = [...new Set([roots[0], ownRoot, ...others])]
}

/** An error that a gateway has answered with. */
export class Refused extends Error {
  constructor(status, { message, target }) {
    super(message)
    this.target = target
    this.status = status
  }

  /** Whether asking again would only be refused again, and listed as that. */
  get isFinal() {
    return this.status < 500 && this.status !== 429
  }
}

function noteLink(link) {
  if (service.link === link) return
  service.link = link
  service.onChange()
}

/** Return the response to a GET. Throw `Refused`, or another error if no gateway has answered. */
export async function request(path, signal) {
  const [root] = roots
  const { token } = service
  let response, failure
  try {
    const headers = { Authorization: `Bearer ${token}` }
    response = await fetch(root + path, { headers, signal, cache: "no-store" })
    // A proxy's own error page is no JSON, and so counts as no answer.
    if (!response.ok) failure = await response.json()
  } catch (error) {
    if (signal.reason?.name === "AbortError") throw error
    if (roots[0] === root) roots.push(roots.shift())
    noteLink("lost")
    throw error
  }
  service.skew = Number(response.headers.get("Presence-Time") ?? Date.now()) - Date.now()
  noteLink("live")
  if (response.status === 401 && token === service.token) service.onRefused(failure.message)
  if (failure) throw new Refused(response.status, failure)
  return response
}

/** Return a path with a query. The commas between the names of a list stay plain. */
export function pathOf(route, query = {}) {
  const encoded = (value) => [value].flat().map(encodeURIComponent).join(",")
  const pairs = Object.entries(query).filter(([, value]) => value)
  return `v1/${route}${pairs.length ? "?" : ""}${pairs.map(([name, value]) => `${name}=${encoded(value)}`).join("&")}`
}

export const pause = (ms, signal) => new Promise((resolve) => {
  const end = () => {
    clearTimeout(timer)
    signal.removeEventListener("abort", end)
    resolve()
  }
  const timer = setTimeout(end, ms)
  signal.addEventListener("abort", end)
})

/** The latest answer to one question, until `signal` ends. A hidden tab asks nothing. */
export class Feed {
  data = null
  /** The answer before that. */
  previous = null
  error = null
  #wake = new AbortController()

  /** `path` may be a function, which returns nothing while there is nothing to ask. */
  constructor(path, { signal, everyMs = 2_000, isList = false, then = () => {} }) {
    this.#run(typeof path === "function" ? path : () => path, { signal, everyMs, isList, then })
  }

  /** Ask again without waiting for the next turn. */
  refresh() {
    this.#wake.abort()
  }

  async #run(pathNow, options) {
    const { signal } = options
    for (let isFirst = true; !signal.aborted; isFirst = false) {
      this.#wake = new AbortController()
      const path = (isFirst || !document.hidden) && pathNow()
      const pauseMs = path ? await this.#read(path, options) : RETRY_MS
      if (pauseMs === null) return
      const ends = AbortSignal.any([signal, this.#wake.signal])
      if (!ends.aborted) await pause(pauseMs, ends)
    }
  }

  /** Ask once, and return how long to wait afterwards, or null if asking again is useless. */
  async #read(path, { signal, everyMs, isList, then }) {
    try {
      const response = await request(path, AbortSignal.any([signal, AbortSignal.timeout(TIMEOUT_MS)]))
      const data = await response.json()
      Object.assign(this, { data, previous: this.data, error: null })
      then(data)
      const slices = isList ? Number(response.headers.get("Presence-Cost") ?? SLICES_ASSUMED) : 0
      return everyMs + slices * PAUSE_MS_PER_SLICE
    } catch (error) {
      this.error = error instanceof Refused ? error : null
      return this.error?.isFinal ? null : RETRY_MS
    } finally {
      if (!signal.aborted) service.onChange()
    }
  }
}

// Decides whether the console has contact with the service, and with which token. Nothing else does.
//
// Every two seconds it asks a gateway about the token. A *spell* is one unbroken time in the state
// `live`. Feeds and streams ask only during a spell, and what they have read is void when it ends.

const TOKEN_KEY = "presence-token"
/** A gateway without a key takes this as the token of an app server, which is no user. */
const OPEN_TOKEN = "dev-server:console"
const PROBE_MS = 2_000
const PROBE_TIMEOUT_MS = 4_000
/** Without a verdict for this long, the page has stood still, as in a laptop's sleep. */
const OVERDUE_MS = PROBE_MS + PROBE_TIMEOUT_MS + 1_000
export const RETRY_MS = 1_000

const ownRoot = new URL(".", location).href
/** Where to ask, the first choice first. Each ends with a slash. */
let roots = [ownRoot]
/** Whether the service had a key when it last served this page. */
let hasKey = "hasKey" in document.documentElement.dataset
let token = null
/** The gateway's time minus ours, in ms. */
let skew = 0

/** `locked` needs a token, `connecting` awaits a verdict, `live` has contact, and `lost` has none. */
let state = "locked"
let spell = new AbortController()
spell.abort()
let probing = new AbortController()
let resting = new AbortController()
/** Fires `live` when a spell begins. */
const news = new EventTarget()

export const contact = {
  get state() {
    if (state === "live" && ageOf(this.heardAt) > OVERDUE_MS) enter("connecting")
    return state
  },
  get hasOwnToken() {
    return Boolean(token) && token !== OPEN_TOKEN
  },
  /** The answer of /v1/token. */
  bearer: null,
  /** The last contact, by this browser's clock. */
  heardAt: null,
  /** Why it is `locked` or `lost`. */
  cause: "",
  onChange() {},
  /** Called when a token has got its first answer, or is given up. */
  onBearer() {},
}

export const now = () => Date.now() + skew
export const gatewayTime = (ownMs) => ownMs + skew
/** The time of day runs on in a sleep. If it is set back, nothing may look newer for that. */
export const ageOf = (ownMs) => Math.abs(Date.now() - ownMs)
export const may = (scope) => contact.bearer.scopes.includes(`presence:${scope}`)

function enter(next) {
  const before = state
  state = next
  if (next !== "live") spell.abort()
  else if (before !== "live") {
    spell = new AbortController()
    news.dispatchEvent(new Event("live"))
  }
  contact.onChange()
}

export const pause = (ms, signal) => new Promise((resolve) => {
  if (signal.aborted) return resolve()
  const end = () => {
    clearTimeout(timer)
    signal.removeEventListener("abort", end)
    resolve()
  }
  const timer = setTimeout(end, ms)
  signal.addEventListener("abort", end)
})

/** Call `work` once in each spell, until `signal` ends. It gets a signal that ends with either. */
export function inEachSpell(signal, work) {
  const begin = () => work(AbortSignal.any([signal, spell.signal]))
  news.addEventListener("live", begin, { signal })
  if (contact.state === "live") begin()
}

// --- requests ------------------------------------------------------------------------------------

/** An error that a gateway has answered with. */
export class Refused extends Error {
  constructor(status, { message, target }) {
    super(message)
    this.target = target
    this.status = status
  }

  /** Whether asking again would only be refused again. */
  get isFinal() {
    return this.status < 500 && this.status !== 429
  }
}

const wantsBasic = ({ headers }) => /^basic/i.test(headers.get("WWW-Authenticate"))

function proxyWords(response) {
  const { type, status, ok } = response
  if (type === "opaqueredirect") return "A proxy answers with a redirect, as to a login page. Log in there, in another tab."
  const said = `A proxy answers with status ${status}`
  if (ok) return `${said} and a page of its own, such as a login page.`
  if (wantsBasic(response)) {
    return `${said}, and wants HTTP Basic. The console needs that header for its token, so exempt the paths below /v1/.`
  }
  return status >= 500 ? `${said}: it reaches no gateway.` : `${said}, and does not pass the console's requests on.`
}

async function ask(root, path, signal, credentials = "same-origin") {
  const headers = { Authorization: `Bearer ${token}`, "Presence-Console": "1" }
  const response = await fetch(root + path, { headers, signal, credentials, cache: "no-store", redirect: "manual" }).catch(() => {
    throw new Error(signal.reason?.name === "TimeoutError" ? "The gateway does not answer in time." : "No gateway can be reached.")
  })
  const time = response.headers.get("Presence-Time")
  const isData = response.ok && /json|event-stream/.test(response.headers.get("Content-Type"))
  if (time === null && !isData) throw Object.assign(new Error(proxyWords(response)), { wantsBasic: wantsBasic(response) })
  if (time !== null) skew = Number(time) - Date.now()
  if (!response.ok) throw new Refused(response.status, await response.json())
  return response
}

/** Return the response to a GET. Throw `Refused`, or another error if no gateway has answered. */
export async function request(path, signal) {
  try {
    return await ask(roots[0], path, signal)
  } catch (error) {
    if (signal.reason?.name !== "AbortError" && (error.status ?? 401) === 401) recheck()
    throw error
  }
}

// --- the verdict ---------------------------------------------------------------------------------

/** Ask for a verdict without waiting for the next turn. */
export const recheck = () => resting.abort()

/** Begin anew with a token. Without one, do as the service requires. */
export function signIn(given = sessionStorage.getItem(TOKEN_KEY), cause = "") {
  if (given) sessionStorage.setItem(TOKEN_KEY, given)
  else sessionStorage.removeItem(TOKEN_KEY)
  token = given || (hasKey ? null : OPEN_TOKEN)
  Object.assign(contact, { bearer: null, cause })
  enter(token ? "connecting" : "locked")
  contact.onBearer()
  probing.abort()
  probing = new AbortController()
  repeat(token ? probe : awaitNoKey, probing.signal)
}

/** Call `step` again and again, after the pause that it returns. */
async function repeat(step, signal) {
  while (!signal.aborted) {
    resting = new AbortController()
    await pause(await step(signal), AbortSignal.any([signal, resting.signal]))
  }
}

const inTime = (signal) => AbortSignal.any([signal, AbortSignal.timeout(PROBE_TIMEOUT_MS)])

/** With credentials, a browser answers HTTP Basic by a dialog, and never tells the page. Other proxies need them. */
function askAboutToken(root, signal) {
  const asUsual = () => ask(root, "v1/token", signal)
  if (state === "live") return asUsual()
  return ask(root, "v1/token", signal, "omit").catch((error) => (error.wantsBasic || error instanceof Refused ? Promise.reject(error) : asUsual()))
}

async function probe(signal) {
  for (const root of [...roots]) {
    try {
      const bearer = await (await askAboutToken(root, inTime(signal))).json()
      if (!signal.aborted) noteAnswer(root, bearer)
      return PROBE_MS
    } catch (error) {
      if (signal.aborted) return 0
      if (error.status === 401) return giveUpToken(error.message)
      // The other gateways may be out of a browser's reach at all times.
      if (root === ownRoot || state !== "lost") contact.cause = error.message
      enter("lost")
    }
  }
  return RETRY_MS
}

function noteAnswer(root, bearer) {
  const others = bearer.gateways.map((url) => `${url.replace(/^ws/, "http").replace(/(\/ws)?\/?$/, "")}/`)
  // The token must not leave a page with TLS by a way without it.
  roots = [...new Set([root, ownRoot, ...others.filter((url) => location.protocol === "http:" || url.startsWith("https:"))])]
  const isFirst = !contact.bearer
  if (state === "live" && ageOf(contact.heardAt) > OVERDUE_MS) enter("connecting")
  Object.assign(contact, { bearer, heardAt: Date.now(), cause: "" })
  enter("live")
  if (isFirst) contact.onBearer()
}

function giveUpToken(message) {
  hasKey ||= !contact.hasOwnToken
  signIn(null, contact.hasOwnToken ? message : "")
  return 0
}

/** Go on without a token if the service comes back without a key. Its page tells that. */
async function awaitNoKey(signal) {
  await pause(PROBE_MS, signal)
  const read = async () => (await fetch(ownRoot, { signal: inTime(signal), cache: "no-store", redirect: "error" })).text()
  const page = await read().catch(() => "")
  if (!signal.aborted && page.includes("static/app.js") && !page.includes("data-has-key")) {
    hasKey = false
    signIn(null)
  }
  return 0
}

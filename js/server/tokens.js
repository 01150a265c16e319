// Signs tokens and permits.

import { SignJWT } from "jose"

import { noValue } from "../lib/given.js"
import { identifier, lastOptionsOf, listOf, optionsOf, profileOf, requireValues, stringOf, topicOf, userOf } from "./arguments.js"
import { UsageError } from "./errors.js"
import { signingKey } from "./keys.js"
import { isPrefix, requirePlain, written } from "./names.js"

/** @import { BackendOptions, PermitOptions, TokenOptions } from "../server.js" */

/** The `sub` of the kit's own tokens. No user can have it, or that of the console. */
const BACKEND = "(backend)"
const SERVICE_USERS = [BACKEND, "(console)"]
const TOKEN = { aud: "presence", charactersMax: 8 * 1024 }
const PERMIT = { aud: "presence-permit", charactersMax: 60 * 1024 }
const PERMISSION_DAYS_MAX = 30
const KEY_REMEDY = "give a key, also on a laptop: presence serve --jwt-key-file FILE"
/** @type {(keyof PermitOptions)[]} */
const OPTIONS = ["join", "watch", "say", "users", "groups", "ttlMs", "tokenId", "profile", "keep", "visibleIn"]
/** The options with names, and their keys in `presence_literal`. */
const LISTS = /** @type {const} */ ([["join", "join"], ["watch", "watch"], ["say", "say"], ["users", "users"], ["groups", "groups"], ["keep", "keep"], ["visibleIn", "visible_in"]])

export class Signer {
  /** @type {ReturnType<typeof signingKey> | undefined} */
  #key
  #namespace

  /**
   * @param {BackendOptions} options Without a key for a gateway in development mode.
   * @param {string} namespace
   */
  constructor(options, namespace) {
    const { key } = options
    if (!/^[\w.-]{1,64}$/.test(stringOf(namespace, "namespace"))) {
      throw new UsageError(`namespace "${namespace}": give 1 to 64 of A-Z a-z 0-9 _ . -`)
    }
    if (!("key" in options) && namespace !== "default") {
      throw new UsageError(`namespace "${namespace}": development mode has the namespace "default" only; ${KEY_REMEDY}`)
    }
    // A build, as with Next.js, often lacks the variable and signs nothing. So only the use of the key fails.
    const missing = { load: () => Promise.reject(new UsageError(noValue("key", key, "for development mode"))) }
    if ("key" in options) this.#key = key === undefined || key === null ? missing : signingKey(key)
    this.#namespace = namespace
  }

  /** What to do if a gateway refuses our tokens. */
  get keyRemedy() {
    if (!this.#key) return "the backend has no key; give the one that the gateways were started with"
    return this.#key.slip ? `the key ${this.#key.slip}` : "give the key that the gateways were started with"
  }

  /**
   * @param {string} user
   * @param {[options?: TokenOptions]} rest
   */
  async token(user, ...rest) {
    const options = lastOptionsOf(rest, [...OPTIONS, "ephemeral"])
    const { ephemeral } = options
    const claims = { ...this.#claims(bearerOf(user), options, TOKEN), ephemeral: ephemeral ? true : undefined }
    if (this.#key) return signed(claims, await this.#key.load(), TOKEN)
    if (hasPermissions(claims) || claims.jti || claims.presence_profile || ephemeral) {
      throw new UsageError(`a token for development has no permissions, id or profile, and cannot be ephemeral; ${KEY_REMEDY}`)
    }
    if (claims.presence_keep || claims.presence_visible_in || claims.presence_literal) throw new UsageError(`a token for development has no keep and no visibleIn; ${KEY_REMEDY}`)
    return `dev:${claims.sub}`
  }

  /**
   * @param {string} user
   * @param {PermitOptions} options
   */
  async permit(user, options) {
    if (!this.#key) throw new UsageError(`a permit needs a key; ${KEY_REMEDY}`)
    const claims = this.#claims(bearerOf(user), optionsOf(options, OPTIONS), PERMIT)
    if (!hasPermissions(claims)) throw new UsageError("the permit opens nothing; name a room, a user or a group")
    if (claims.presence_profile && !options.join) throw new UsageError("a permit's profile shows only in its rooms; name a room to join")
    const joined = new Set(claims.rooms?.join?.map(topicOf))
    const unjoined = [...(claims.presence_keep ?? []), ...(claims.presence_visible_in ?? [])].find((room) => !joined.has(topicOf(room)))
    if (unjoined) throw new UsageError(`the permit has "${unjoined}" in keep or visibleIn, but does not open it; add that room to join`)
    return signed(claims, await this.#key.load(), PERMIT)
  }

  /**
   * Return a token for a request of the kit itself.
   * @param {string[]} scopes
   * @param {number} ttlMs
   */
  async ownToken(scopes, ttlMs) {
    if (!this.#key) return `dev-server:${BACKEND}`
    const scope = scopes.map((name) => `presence:${name}`).join(" ")
    return signed({ ...this.#claims(BACKEND, { ttlMs }, TOKEN), scope }, await this.#key.load(), TOKEN)
  }

  /**
   * @param {string} user
   * @param {TokenOptions} options
   * @param {typeof TOKEN} kind
   */
  #claims(user, options, kind) {
    requireValues(options, { ttlMs: "for an hour", tokenId: "for a token without an id" })
    const { ttlMs = 3_600_000, tokenId, profile } = options
    const named = namedClaims(options, kind)
    if (!Number.isFinite(ttlMs) || ttlMs < 1_000) throw new UsageError(`ttlMs = ${ttlMs}: give at least 1s, which is 1000`)
    if (hasPermissions(named) && ttlMs > PERMISSION_DAYS_MAX * 86_400_000) {
      throw new UsageError(`ttlMs = ${ttlMs}: permits and tokens with permissions live at most ${PERMISSION_DAYS_MAX} days`)
    }
    const iat = Math.floor(Date.now() / 1_000)
    const exp = iat + Math.floor(ttlMs / 1_000)
    const jti = tokenId === undefined ? undefined : stringOf(tokenId, "tokenId")
    return { sub: user, iat, exp, ns: this.#namespace, ...named, jti, presence_profile: profileOf(profile) }
  }
}

/** @param {{ rooms?: object, users?: string[], presence_groups?: string[] }} claims */
const hasPermissions = ({ rooms, users, presence_groups }) => Boolean(rooms || users || presence_groups)

/** @param {string} user */
const bearerOf = (user) => {
  if (!SERVICE_USERS.includes(user)) return userOf(user)
  throw new UsageError(`user is ${user}, which the service keeps for itself; give the user another id; see CHANGELOG.md#rename-a-user-who-has-an-id-of-the-service`)
}

/**
 * Return the claims for lists of names. An empty list is a claim too, and opens nothing. So is one without a value.
 * Gateways read patterns in a token, so there a name that looks like one goes into a claim of its own.
 * @param {TokenOptions} options
 * @param {typeof TOKEN} kind
 */
const namedClaims = (options, kind) => {
  /** @type {Record<string, string[] | undefined>[]} */
  const [lists, literal] = [{}, {}]
  for (const [option, key] of LISTS) {
    for (const name of listOf(options[option] ?? [], option)) {
      if (kind === PERMIT && isPrefix(name)) throw new UsageError(`${option} has a prefix, and a permit takes only names; list them, or put the prefix into the token`)
      // No refusal would tell that one of these lists has lost its pattern.
      if (kind === TOKEN && (option === "keep" || option === "visibleIn")) requirePlain(name, option)
      const text = option === "users" ? userOf(written(name)) : option === "groups" ? identifier(written(name), "group") : written(name)
      if (option !== "users" && option !== "groups") topicOf(text)
      const claim = kind === TOKEN && !isPrefix(name) && text.endsWith("*") ? literal : lists
      const names = (claim[key] ??= [])
      names.push(text)
    }
  }
  const { join, watch, say, users = [], groups = [], keep, visible_in } = lists
  return {
    rooms: ["join", "watch", "say"].some((option) => option in options) ? { join, watch, say } : undefined,
    users: "users" in options ? users : undefined,
    presence_groups: "groups" in options ? groups : undefined,
    presence_keep: keep,
    presence_visible_in: visible_in,
    presence_literal: Object.keys(literal).length ? literal : undefined,
  }
}

/**
 * @param {object} claims
 * @param {import("./keys.js").SigningKey} key
 * @param {typeof TOKEN} kind
 */
const signed = async (claims, { alg, material }, { aud, charactersMax }) => {
  const token = await new SignJWT({ ...claims, aud }).setProtectedHeader({ alg, typ: "JWT" }).sign(material)
  if (token.length > charactersMax) {
    throw new UsageError(`the result has ${token.length} characters; gateways take at most ${charactersMax}; divide the names among several permits`)
  }
  return token
}

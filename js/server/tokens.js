// Signs tokens and permits.

import { SignJWT } from "jose"

import { listOf, optionsOf, profileOf, stringOf, topicOf, userOf, warnOfUndefined } from "./arguments.js"
import { UsageError } from "./errors.js"
import { signingKey } from "./keys.js"

/** @import { PermitOptions, TokenOptions } from "../server.js" */

/** The `sub` of the backend's own tokens. A user of this name would share its blocks. */
const BACKEND = "(backend)"
const TOKEN = { aud: "presence", charactersMax: 8 * 1024 }
const PERMIT = { aud: "presence-permit", charactersMax: 60 * 1024 }
const PERMISSION_DAYS_MAX = 30
const KEY_REMEDY = "give a key, also on a laptop: presence serve --jwt-key-file FILE"
/** @type {(keyof PermitOptions)[]} */
const OPTIONS = ["join", "watch", "say", "users", "ttlMs", "tokenId", "profile", "keep", "visibleIn"]

export class Signer {
  #key
  #namespace

  /**
   * @param {string | Uint8Array | undefined} key None for a gateway in development mode.
   * @param {string} namespace
   */
  constructor(key, namespace) {
    if (!/^[\w.-]{1,64}$/.test(stringOf(namespace, "namespace"))) {
      throw new UsageError(`namespace "${namespace}": give 1 to 64 of A-Z a-z 0-9 _ . -`)
    }
    if (key === undefined && namespace !== "default") {
      throw new UsageError(`namespace "${namespace}": an open gateway has the namespace "default" only; ${KEY_REMEDY}`)
    }
    this.#key = key === undefined ? undefined : signingKey(key)
    this.#namespace = namespace
  }

  /** What to do if a gateway refuses our tokens. */
  get keyRemedy() {
    if (!this.#key) return "the backend has no key; give the one that the gateways were started with"
    return this.#key.slip ? `the key ${this.#key.slip}` : "give the key that the gateways were started with"
  }

  /**
   * @param {string} user
   * @param {TokenOptions} options
   */
  async token(user, options) {
    const { ephemeral } = optionsOf(options, [...OPTIONS, "ephemeral"])
    const effect = "the token opens every room and user, unless the service is closed; [] opens none"
    warnOfUndefined("token", options, ["join", "watch", "say", "users"], effect)
    const claims = { ...this.#claims(user, options), ephemeral: ephemeral ? true : undefined }
    if (this.#key) return signed(claims, await this.#key.load(), TOKEN)
    if (claims.rooms || claims.users || claims.jti || claims.presence_profile || ephemeral) {
      throw new UsageError(`a token for an open gateway has no permissions, id or profile, and cannot be ephemeral; ${KEY_REMEDY}`)
    }
    if (claims.presence_keep) throw new UsageError(`a token for an open gateway has no keep and no visibleIn; ${KEY_REMEDY}`)
    return `dev:${claims.sub}`
  }

  /**
   * @param {string} user
   * @param {PermitOptions} options
   */
  async permit(user, options) {
    if (!this.#key) throw new UsageError(`a permit needs a key; ${KEY_REMEDY}`)
    const claims = this.#claims(user, optionsOf(options, OPTIONS))
    if (!claims.rooms && !claims.users) throw new UsageError("the permit opens nothing; name a room or a user")
    if (claims.presence_profile && !options.join) throw new UsageError("a permit's profile shows only in its rooms; name a room to join")
    const joined = new Set(claims.rooms?.join?.map(topicOf))
    const unjoined = claims.presence_keep?.find((room) => !joined.has(topicOf(room)))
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
    return signed({ ...this.#claims(BACKEND, { ttlMs }), scope }, await this.#key.load(), TOKEN)
  }

  /**
   * @param {string} user
   * @param {PermitOptions} options
   */
  #claims(user, { ttlMs = 3_600_000, tokenId, profile, keep = [], visibleIn = [], ...lists }) {
    const { rooms, users } = permissions(lists)
    if (!Number.isFinite(ttlMs) || ttlMs < 1_000) throw new UsageError(`ttlMs = ${ttlMs}: give at least 1s, which is 1000`)
    if ((rooms || users) && ttlMs > PERMISSION_DAYS_MAX * 86_400_000) {
      throw new UsageError(`ttlMs = ${ttlMs}: permits and tokens with permissions live at most ${PERMISSION_DAYS_MAX} days`)
    }
    const iat = Math.floor(Date.now() / 1_000)
    const exp = iat + Math.floor(ttlMs / 1_000)
    const jti = tokenId === undefined ? undefined : stringOf(tokenId, "tokenId")
    const visible = listOf(visibleIn, "visibleIn")
    // Visible rooms are kept too, since a gateway of 0.4.0 reads only that claim.
    const kept = [...new Set([...listOf(keep, "keep"), ...visible])]
    kept.forEach(topicOf)
    const ours = {
      presence_profile: profileOf(profile),
      presence_keep: kept.length ? kept : undefined,
      presence_visible_in: visible.length ? visible : undefined,
    }
    return { sub: userOf(user), iat, exp, ns: this.#namespace, rooms, users, jti, ...ours }
  }
}

/**
 * Return the claims `rooms` and `users`. An empty list is a claim too: it opens nothing, and no claim opens all.
 * @param {PermitOptions} lists
 */
const permissions = (lists) => {
  /** @type {Record<string, string[]> | undefined} */
  let rooms
  for (const action of /** @type {const} */ (["join", "watch", "say"])) {
    if (lists[action] === undefined) continue
    const names = listOf(lists[action], action)
    names.forEach(topicOf)
    rooms = names.length ? { ...rooms, [action]: names } : (rooms ?? {})
  }
  return { rooms, users: lists.users === undefined ? undefined : listOf(lists.users, "users").map(userOf) }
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

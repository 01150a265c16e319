// Reads the content of key files as the service does, and refuses what is no key.
// An error tells only a key's length or format, because errors end up in logs.

import { importPKCS8 } from "jose"
import { Webhook } from "standardwebhooks"

import { warn } from "./arguments.js"
import { ConfigError, UsageError } from "./errors.js"

/** RFC 7518, section 3.2: an HS256 key has at least as many bits as the hash. */
const SECRET_BYTES_MIN = 32
const WEBHOOK_BYTES_MIN = 24
/** The first byte of a key in DER. */
const SEQUENCE = "\x30"
/** The object identifiers of Ed25519, P-256 and RSA, one of which is near the start of a key in PKCS #8. */
const ALGORITHM_IDS = { EdDSA: "\x06\x03\x2b\x65\x70", ES256: "\x06\x08\x2a\x86\x48\xce\x3d\x03\x01\x07", RS256: "\x06\x09\x2a\x86\x48\x86\xf7\x0d\x01\x01\x01" }

/** @typedef {[RegExp, string][]} Forms The first that matches says what a key is. */

/** @type {Forms} */
const NO_SECRETS = [
  [/^[{[].*"(kty|keys|jwks_uri)"/s, "a JWK, a JWKS or a discovery document"],
  [/^(ssh|ecdsa)-\S+ AAAA/, "a public key"],
  [/^https?:\/\/\S+$/, "an address"],
]
/** @type {Forms} */
const NO_PKCS8 = [
  [/ENCRYPTED/, "has a password; remove it with: openssl pkey -in FILE"],
  [/BEGIN OPENSSH/, "is for OpenSSH; make one with: openssl genpkey -algorithm ed25519"],
  [/^(?!.*PRIVATE KEY)/s, "is a public key or a certificate, and must be a private key"],
  [/^(?!.*END [A-Z ]*PRIVATE KEY)/s, "is cut off; in a file of variables, put quotes around it"],
]
/**
 * What goes wrong when a secret is put into an environment variable, as in `signing/slips.py`.
 * The service may have the very same text, so a slip is no reason to refuse a key.
 * @type {Forms}
 */
const SLIPS = [
  [/^(["']).*\1$/s, "has quotes around it; remove them"],
  [/\\n/, "has \\n in place of a line break; write a real one, or none at the end"],
  [/^\$[({A-Z_]/, "begins with a $ that was not expanded; give the key itself"],
  [/^\S+\.(key|pem)$|^\/(etc|run|var)\//, "looks like the name of a file; give the file's content"],
  [/^LS0tLS1CRUdJT/, "is PEM in base64; decode it"],
  [/^(MC4CAQAw|MIG.AgEAM|MII...IBADAN)/, "is PEM without BEGIN and END; add those lines"],
  [/^whsec_.*whsec_/, "has several keys on one line; give each a line of its own"],
]

/** @typedef {{ alg: string, material: CryptoKey }} SigningKey */

/**
 * Return a key with one character for each byte, since it may be no text.
 * @param {string | Uint8Array} key
 * @param {string} what
 */
const binaryOf = (key, what) => {
  if (typeof key !== "string" && !ArrayBuffer.isView(key)) throw new UsageError(`${what} is neither text nor bytes`)
  return Array.from(typeof key === "string" ? new TextEncoder().encode(key) : key, (byte) => String.fromCharCode(byte)).join("")
}

/** @param {string} binary */
const bytesOf = (binary) => Uint8Array.from(binary, (one) => one.charCodeAt(0))

/** @param {string} text */
const fromBase64 = (text) => {
  try {
    return atob(text)
  } catch {
    return undefined
  }
}

/** @param {string} binary */
const trimmed = (binary) => binary.replace(/^[ \t-\r]+|[ \t-\r]+$/g, "")

/**
 * Return a key file as a Unix editor would have saved it: without a byte-order mark, and not in UTF-16.
 * @param {string} binary
 */
const plain = (binary) => {
  const wide = /^(?:\xff\xfe)?((?:[\t-~]\0){4,})$|^(?:\xfe\xff)?((?:\0[\t-~]){4,})$/.exec(binary) // oxlint-disable-line no-control-regex
  return trimmed(wide ? (wide[1] ?? wide[2]).replaceAll("\0", "") : binary.replace(/^\xef\xbb\xbf/, ""))
}

/**
 * Return what seems wrong with a secret, and the remedy. Random bytes could match by chance, so only text is judged.
 * @param {string} binary
 */
const slipIn = (binary) => (/^[\t\n\r -~]*$/.test(binary) ? SLIPS.find(([form]) => form.test(binary))?.[1] : undefined)

/**
 * @param {string} what
 * @param {string | undefined} slip
 */
const warnOfSlip = (what, slip) => slip && warn(`${what} ${slip}, unless the service has the very same.`)

/**
 * Return the key of tokens. Web Crypto cannot import it synchronously, so only the format is checked at once.
 * @param {string | Uint8Array} key
 * @returns {{ load: () => Promise<SigningKey>, slip?: string }}
 */
export const signingKey = (key) => {
  const exact = binaryOf(key, "key")
  const text = plain(exact)
  if (text.includes("-----BEGIN ")) return { load: once(privateKey(text)) }
  const slip = text.startsWith("whsec_") ? "looks like the webhook key; give the key of tokens" : slipIn(text)
  const load = once(secret(text.length >= SECRET_BYTES_MIN ? text : exact, slip))
  warnOfSlip("key", slip)
  return { load, slip }
}

/**
 * Keep the key, and not its promise: on workerd a promise never settles if the request that made it is cancelled.
 * @param {() => Promise<SigningKey>} load
 */
const once = (load) => {
  /** @type {SigningKey | undefined} */
  let loaded
  return async () => (loaded ??= await load())
}

/**
 * @param {string} binary
 * @param {string | undefined} slip
 */
const secret = (binary, slip) => {
  if (binary.length < SECRET_BYTES_MIN) {
    const advice = slip ? `it ${slip}` : "make one with: openssl rand -hex 32"
    throw new ConfigError(`key has ${binary.length} bytes, and must have at least ${SECRET_BYTES_MIN} bytes; ${advice}`)
  }
  const form = NO_SECRETS.find(([pattern]) => pattern.test(binary))?.[1]
  if (form) throw new ConfigError(`key is ${form}, and must be a secret; for a key pair use the private key in PEM`)
  const hmac = { name: "HMAC", hash: "SHA-256" }
  return async () => ({ alg: "HS256", material: await crypto.subtle.importKey("raw", bytesOf(binary), hmac, false, ["sign"]) })
}

/** @param {string} text */
const privateKey = (text) => {
  // An environment variable often has escapes in place of line breaks.
  const [pem, body] = /-----BEGIN PRIVATE KEY-----(.*?)-----END PRIVATE KEY-----/s.exec(text.replace(/\\+[rn]/g, "\n")) ?? []
  if (!pem) throw new ConfigError(`key ${NO_PKCS8.find(([form]) => form.test(text))?.[1] ?? "is not in PKCS #8; convert it with: openssl pkey -in FILE"}`)
  const damaged = () => {
    throw new ConfigError("key is damaged; copy it again")
  }
  return async () => {
    const der = fromBase64(body) ?? ""
    if (!der.startsWith(SEQUENCE)) damaged()
    // Trying each algorithm would not do: workerd imports any key as Ed25519.
    const alg = Object.entries(ALGORITHM_IDS).find(([, id]) => der.slice(0, 32).includes(id))?.[0]
    const material = alg && (await importPKCS8(pem, alg).catch(damaged))
    if (material && (/** @type {Partial<RsaKeyAlgorithm>} */ (material.algorithm).modulusLength ?? Infinity) >= 2048) return { alg, material }
    throw new ConfigError("key must be a private key of one of these kinds: RSA with 2048 bits or more, P-256 or Ed25519")
  }
}

/**
 * Return a verifier for each key of a webhook key file: lines of `whsec_` and base64, or one key of raw bytes.
 * @param {string | Uint8Array} key
 */
export const webhookVerifiers = (key) => {
  const text = plain(binaryOf(key, "webhookKey")).replace(/^whsec_/gim, "whsec_")
  const lines = text.startsWith("whsec_") ? linesOfKeys(text) : [text]
  const verifiers = lines.map((line) => new Webhook(bytesOf(webhookSecret(line)), { format: "raw" }))
  warnOfSlip("webhookKey", slipIn(text))
  return verifiers
}

/** @param {string} text */
const linesOfKeys = (text) => {
  const lines = text.split(/\r\n?|\n/).map(trimmed)
  // Most likely `openssl` has wrapped a long key, whose parts no other verifier would take.
  const stray = lines.findIndex((line) => line && !line.startsWith("whsec_"))
  if (stray < 0) return lines.filter(Boolean)
  const remedy = "if it continues the line before, join the two; see CHANGELOG.md#put-each-webhook-key-on-one-line"
  throw new ConfigError(`line ${stray + 1} of webhookKey does not begin with whsec_; ${remedy}`)
}

/** @param {string} line */
const webhookSecret = (line) => {
  const [binary, slip] = [line.startsWith("whsec_") ? fromBase64(line.slice("whsec_".length)) : line, slipIn(line)]
  if (binary === undefined) throw new ConfigError(`webhookKey ${slip ?? "begins with whsec_, and must end in valid base64"}`)
  if (binary.length < WEBHOOK_BYTES_MIN) {
    const advice = slip ? `it ${slip}` : 'make one with: echo "whsec_$(openssl rand -base64 32)"'
    throw new ConfigError(`webhookKey has ${binary.length} bytes, and must have at least ${WEBHOOK_BYTES_MIN} bytes; ${advice}`)
  }
  return binary
}

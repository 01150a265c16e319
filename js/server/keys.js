// Reads the content of key files as the service does, and refuses what is no key.
// An error tells only a key's length or format, because errors end up in logs.

import { importPKCS8 } from "jose"
import { Webhook } from "standardwebhooks"

import { ConfigError, UsageError } from "./errors.js"

/** RFC 7518, section 3.2: an HS256 key has at least as many bits as the hash. */
const SECRET_BYTES_MIN = 32
const WEBHOOK_BYTES_MIN = 24
const PUBLIC_FORM = /^[{[].*"(kty|keys|jwks_uri)"|^(ssh|ecdsa)-\S+ AAAA|^https?:\/\/\S+$/s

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
 * Return a function that imports the key of tokens, once. Web Crypto cannot do that synchronously,
 * so only the format is checked at once.
 * @param {string | Uint8Array} key
 * @returns {() => Promise<SigningKey>}
 */
export const signingKey = (key) => {
  const exact = binaryOf(key, "key")
  const text = plain(exact)
  const load = text.includes("-----BEGIN ") ? privateKey(text) : secret(text.length >= SECRET_BYTES_MIN ? text : exact)
  /** @type {Promise<SigningKey> | undefined} */
  let loading
  return () => (loading ??= load())
}

/** @param {string} binary */
const secret = (binary) => {
  if (binary.length < SECRET_BYTES_MIN) {
    throw new ConfigError(`key has ${binary.length} bytes, and must have at least ${SECRET_BYTES_MIN} bytes; make one with: openssl rand -hex 32`)
  }
  if (PUBLIC_FORM.test(binary)) throw new ConfigError("key is public, and must be a secret; for a key pair use the private key in PEM")
  const hmac = { name: "HMAC", hash: "SHA-256" }
  return async () => ({ alg: "HS256", material: await crypto.subtle.importKey("raw", bytesOf(binary), hmac, false, ["sign"]) })
}

/** @param {string} text */
const privateKey = (text) => {
  const rule = "key must be a private key without a password: RSA with 2048 bits or more, P-256 or Ed25519"
  const pem = /-----BEGIN PRIVATE KEY-----.*?-----END PRIVATE KEY-----/s.exec(text)?.[0]
  if (!pem) throw new ConfigError(`${rule}; if it is one, convert it to PKCS #8 with: openssl pkey -in FILE`)
  return async () => {
    for (const alg of ["EdDSA", "ES256", "RS256"]) {
      const material = await importPKCS8(pem, alg).catch(() => undefined)
      const bits = /** @type {Partial<RsaKeyAlgorithm> | undefined} */ (material?.algorithm)?.modulusLength
      if (material && (bits ?? Infinity) >= 2048) return { alg, material }
    }
    throw new ConfigError(rule)
  }
}

/**
 * Return a verifier for each key of a webhook key file: lines of `whsec_` and base64, or one key of raw bytes.
 * @param {string | Uint8Array} key
 */
export const webhookVerifiers = (key) => {
  const text = plain(binaryOf(key, "webhookKey")).replace(/^whsec_/gim, "whsec_")
  const lines = text.startsWith("whsec_") ? text.split(/[\r\n]/).map(trimmed).filter(Boolean) : [text]
  return lines.map((line) => new Webhook(bytesOf(webhookSecret(line)), { format: "raw" }))
}

/** @param {string} line */
const webhookSecret = (line) => {
  let binary = line
  try {
    if (line.startsWith("whsec_")) binary = atob(line.slice("whsec_".length))
  } catch {
    throw new ConfigError("webhookKey begins with whsec_, and must end in valid base64")
  }
  if (binary.length < WEBHOOK_BYTES_MIN) {
    const advice = 'make one with: echo "whsec_$(openssl rand -base64 32)"'
    throw new ConfigError(`webhookKey has ${binary.length} bytes, and must have at least ${WEBHOOK_BYTES_MIN} bytes; ${advice}`)
  }
  return binary
}

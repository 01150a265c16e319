// Verifies a webhook's request, and decodes its notification.

import { messageOf, UsageError, WebhookRefused } from "./errors.js"
import { withoutNulls } from "./results.js"

/**
 * @import { Webhook } from "standardwebhooks"
 * @import { WebhookEvent, WebhookHeaders } from "../server.js"
 */

const HEADERS = ["webhook-id", "webhook-timestamp", "webhook-signature"]
/** The fields that each type of notification must have. */
const FIELDS = new Map([
  ["presence.status", Object.entries({ namespace: "string", user: "string", status: "string", previous: "string", number: "number", at: "number" })],
  ["presence.gone", Object.entries({ namespace: "string", id: "string" })],
  ["presence.back", Object.entries({ namespace: "string", id: "string" })],
])
/** A notification is far shorter. Anybody can send a request, and so must not be able to fill the memory. */
const BODY_BYTES_MAX = 64 * 1024

/**
 * Return the notification of a request that one of the keys has signed.
 * @param {Webhook[]} verifiers
 * @param {Request | WebhookHeaders} request
 * @param {string | Uint8Array | ArrayBuffer} [body]
 * @returns {Promise<WebhookEvent>}
 */
export const read = async (verifiers, request, body) => {
  const headers = signatureHeaders(isRequest(request) ? request.headers : request)
  const bytes = body === undefined && isRequest(request) ? await bodyOf(request) : bytesOf(body)
  let reason = ""
  const isSigned = verifiers.some((verifier) => {
    try {
      verifier.verify(bytes, headers, { jsonParse: false })
      return true
    } catch (error) {
      reason = messageOf(error)
      return false
    }
  })
  if (!isSigned) {
    const remedy = /timestamp/i.test(reason) ? "check both clocks" : "check the key, and pass the body unparsed"
    throw new WebhookRefused(`${reason}; ${remedy}`)
  }
  return eventIn(new TextDecoder().decode(bytes))
}

/**
 * A framework may have its own class of requests, so `instanceof` would not do.
 * @param {Request | WebhookHeaders} given
 * @returns {given is Request}
 */
const isRequest = (given) => typeof Object(given).arrayBuffer === "function"

/** @param {WebhookHeaders} headers */
const signatureHeaders = (headers) => {
  if (typeof headers !== "object" || !headers || typeof Object(headers).headers === "object") {
    throw new UsageError("give a Request of fetch, or the headers and the body of another request")
  }
  const byName = new Map(Object.entries(headers).map(([name, value]) => [name.toLowerCase(), value]))
  return Object.fromEntries(
    HEADERS.map((name) => {
      const value = typeof headers.get === "function" ? headers.get(name) : byName.get(name)
      if (!value) throw new WebhookRefused(`the header ${name} is missing`)
      return [name, [value].flat().join(" ")]
    }),
  )
}

/** @param {unknown} body */
const bytesOf = (body) => {
  if (typeof body === "string") return new TextEncoder().encode(body)
  if (ArrayBuffer.isView(body)) return new Uint8Array(body.buffer, body.byteOffset, body.byteLength)
  if (body instanceof ArrayBuffer) return new Uint8Array(body)
  throw new UsageError("the body is neither text nor bytes; give it as it arrived, such as from express.raw({ type: '*/*' })")
}

/** @param {Request} request */
const bodyOf = async (request) => {
  if (request.bodyUsed) throw new UsageError("the request's body was already read; pass the request to the kit first, or give it the body too")
  const [reader, bytes] = [request.body?.getReader(), new Uint8Array(BODY_BYTES_MAX)]
  let length = 0
  for (let part = await reader?.read(); part?.value; part = await reader?.read()) {
    if (length + part.value.length > BODY_BYTES_MAX) throw new WebhookRefused(`the body has more than ${BODY_BYTES_MAX} bytes`)
    bytes.set(part.value, length)
    length += part.value.length
  }
  return bytes.subarray(0, length)
}

/**
 * @param {string} text
 * @returns {WebhookEvent}
 */
const eventIn = (text) => {
  try {
    const { type, data } = JSON.parse(text)
    const fields = FIELDS.get(type)
    if (!fields) throw new TypeError(`its type is ${type}`)
    for (const [name, kind] of fields) {
      if (typeof data[name] !== kind) throw new TypeError(`its ${name} is no ${kind}`)
    }
    return { ...withoutNulls(data), type }
  } catch (error) {
    throw new WebhookRefused(`the body is signed, but is no status change and no trigger: ${messageOf(error)}`)
  }
}

// The errors of the kit. They have the names of Python's.

export class UsageError extends Error {
  name = "UsageError"
}

export class ConfigError extends Error {
  name = "ConfigError"
}

export class RequestRefused extends UsageError {
  name = "RequestRefused"

  /**
   * @param {string} message
   * @param {number} status
   * @param {string} code
   */
  constructor(message, status, code) {
    super(message)
    this.status = status
    this.code = code
  }
}

export class Unavailable extends Error {
  name = "Unavailable"

  /**
   * @param {string} message
   * @param {number} [retryAfterMs]
   */
  constructor(message, retryAfterMs) {
    super(message)
    this.retryAfterMs = retryAfterMs
  }
}

export class RemoteProtocolError extends Error {
  name = "RemoteProtocolError"
}

export class WebhookRefused extends Error {
  name = "WebhookRefused"
}

/** A connection has failed. The kit tries another gateway, so no app gets this error. */
export class ConnectionLost extends Error {
  name = "ConnectionLost"

  /** @param {string} message */
  constructor(message, { isUnsent = false } = {}) {
    super(message)
    /** Whether the request has certainly not reached the server. */
    this.isUnsent = isUnsent
  }
}

/** @param {unknown} error */
export const messageOf = (error) => (error instanceof Error ? error.message : String(error))

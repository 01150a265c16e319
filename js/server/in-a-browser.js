// What a bundler takes in place of the kit when it builds for a browser or a phone.

/** @returns {never} */
const refuse = () => {
  throw new Error(
    "presence-actors/server was imported by code that runs in a browser, where anybody could read its keys; " +
      'import it only on your server, and "presence-actors" in a page',
  )
}

// Without these names the build would fail with a message that hides the cause.
export const Backend = refuse()
export const ConfigError = refuse()
export const RemoteProtocolError = refuse()
export const RequestRefused = refuse()
export const Unavailable = refuse()
export const UsageError = refuse()
export const WebhookRefused = refuse()
export const exact = refuse()
export const prefix = refuse()

// The kit for backends: tokens, reads, commands, and the check of webhooks.

export { Backend } from "./calls.js"
export { exact, prefix } from "./names.js"
export { ConfigError, RemoteProtocolError, RequestRefused, Unavailable, UsageError, WebhookRefused } from "./errors.js"

// Lines of JSON, as devices, watchers, servers and the harness exchange them.
import { connect } from "node:net"

export const DEVICE_PORT = 4000
export const WATCHER_PORT = 4001
/** A server writes to its watchers at least this often. */
export const PULSE_MS = 1_000

export const dial = (host, port) => connect({ host, port, noDelay: true }).on("error", () => {})

export const send = (stream, line) => stream.write(`${JSON.stringify(line)}\n`)

export const print = (line) => send(process.stdout, line)

export const onLines = (stream, take) => onText(stream, (line) => take(JSON.parse(line)))

export function onText(stream, take) {
  let rest = ""
  stream.setEncoding("utf8").on("data", (text) => {
    const lines = (rest + text).split("\n")
    rest = lines.pop()
    for (const line of lines) if (line) take(line)
  })
}

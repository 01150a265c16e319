// What the tests in tests/integration/node/ let the kit do, on any runtime. Arguments and results are JSON.

import { Backend } from "presence-actors/server"

import { playAll } from "../kit-cases.mjs"

/** One for all requests, as in an app. */
let shared
const backendAt = (url) => (shared ??= new Backend(url, { key: "a secret of thirty-two characters" }))

const JOBS = {
  cases: playAll,
  read: (url) => backendAt(url).blocked("x"),
  readAtOnce: (url, count) => Promise.all(Array.from({ length: count }, () => backendAt(url).blocked("x"))),
  send: (url) => backendAt(url).send("a", "e").then(() => "sent"),
  sendWithoutWaiting(url, count) {
    for (let sent = 0; sent < count; sent++) void backendAt(url).send("a", "e")
    return "begun"
  },
  async sendTwice(urls) {
    const backend = new Backend(urls)
    const send = () => backend.send("a", "e").then(() => "sent", String)
    return [await send(), await send()]
  },
}

export const run = async ([name, ...given]) => JSON.stringify(await JOBS[name](...given))

// The JavaScript side of tests/integration/client/test_reactions.py: prints how each case ends.

import { json } from "node:stream/consumers"

import { LoggedOut, connect } from "../presence.js"

const endOf = ([url, hasFunction, answer]) => {
  let calls = 0
  const token = () => {
    if (++calls !== 2) return `ann-${calls}`
    if (answer === "fail") throw new Error("down")
    if (answer === "log out") throw new LoggedOut()
    return answer === "hang" ? new Promise(() => {}) : answer
  }
  const client = connect(url, { token: hasFunction ? token : "ann", random: () => 0 })
  return new Promise((resolve) => {
    client.onLink(({ state, code }) => state === "ended" && resolve(code))
    setTimeout(resolve, 50_000, "no end")
  })
}

console.log(JSON.stringify(await Promise.all((await json(process.stdin)).map(endOf))))
process.exit()

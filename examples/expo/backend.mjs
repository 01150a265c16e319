// Starts a throwaway service and the route that signs tokens, and prints their URLs as JSON.
// Arguments: the ports of the two, where 0 takes a free one.

import { once } from "node:events"
import { createServer } from "node:http"

import { startServer } from "presence-actors/server/testing"

const PLAYERS = ["ann", "ben", "cho"]
const [gatewayPort = "4000", backendPort = "8000"] = process.argv.slice(2)

const service = await startServer({ flags: ["--port", gatewayPort] })

const backend = createServer(async (request, response) => {
  // This stands in for a login. Take the user from your own session instead.
  const user = PLAYERS.find((name) => request.url === `/token?as=${name}`)
  if (user) response.end(await service.backend.token(user, { users: PLAYERS, join: ["table"] }))
  else response.writeHead(401).end()
})
await once(backend.listen(Number(backendPort), "127.0.0.1"), "listening")

const { port } = /** @type {import("node:net").AddressInfo} */ (backend.address())
console.log(JSON.stringify({ gateway: service.url, backend: `http://127.0.0.1:${port}` }))

// An ordinary app, for tests/integration/browser/vite_app.py.

import { PresenceProvider, usePresence, useRoom, useStatuses } from "presence-actors/react"
import { StrictMode, useState } from "react"
import { createRoot } from "react-dom/client"

const permit = () => fetch("/permit")
const fetchSession = async () => (await fetch("/session")).json()

function Team() {
  const { users } = useRoom("team", { meta: { page: 1 }, permit })
  const { statuses } = useStatuses(["bob"], { permit })
  const { client } = usePresence()
  return (
    <main>
      {[...users.keys()].sort().join()}; bob is {statuses.get("bob").status}
      <button id="busy" onClick={() => client.setStatus("dnd")} />
    </main>
  )
}

function App({ first }) {
  const [{ url, token }, setSession] = useState(first)
  return (
    <PresenceProvider url={url} token={token}>
      <button id="renew" value={token} onClick={async () => setSession(await fetchSession())} />
      <Team />
    </PresenceProvider>
  )
}

const first = await fetchSession()
createRoot(document.getElementById("root")).render(
  <StrictMode>
    <App first={first} />
  </StrictMode>,
)

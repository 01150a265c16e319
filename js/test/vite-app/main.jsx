// An ordinary app, for tests/integration/browser/vite_app.py. `?page=` chooses what it shows.

import { PresenceProvider, usePresence, useRoom, useStatuses } from "presence-actors/react"
import { StrictMode, memo, useState } from "react"
import { createRoot } from "react-dom/client"

const IDS = Array.from({ length: 2_000 }, (_, index) => `u${index}`)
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

const Dot = memo(({ status }) => <li className={status}>{status}</li>)
const Row = ({ id }) => <Dot status={useStatuses([id], { permit }).statuses.get(id).status} />
const Rows = () => IDS.map((id) => <Row key={id} id={id} />)
const List = () => [...useStatuses(IDS, { permit }).statuses].map(([id, { status }]) => <Dot key={id} status={status} />)
const Page = { Team, Rows, List }[new URLSearchParams(location.search).get("page")]

function App({ first }) {
  const [{ url, token }, setSession] = useState(first)
  return (
    <PresenceProvider url={url} token={token}>
      <button id="renew" value={token} onClick={async () => setSession(await fetchSession())} />
      <Page />
    </PresenceProvider>
  )
}

const first = await fetchSession()
const root = document.getElementById("root")
const began = performance.now()
new MutationObserver(() => {
  if (!root.querySelector(".unknown")) window.loadedMs ??= performance.now() - began
}).observe(root, { subtree: true, attributeFilter: ["class"] })
createRoot(root).render(
  <StrictMode>
    <App first={first} />
  </StrictMode>,
)

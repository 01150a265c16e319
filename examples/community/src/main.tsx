import { PresenceProvider, usePresence } from "presence-actors/react"
import { StrictMode, useEffect, useRef, useState } from "react"
import { createRoot } from "react-dom/client"

import { type Community, GENERAL, token } from "./api"
import { Chat } from "./Chat"
import { Attempt, useChanges, useCommunity, useKept } from "./hooks"
import { Friends, Members } from "./People"
import { Roster } from "./Roster"
import { StatusMenu } from "./StatusMenu"

const TABS = ["Friends", "Chat", "Members"]
const isPhone = new URLSearchParams(location.search).has("phone") || matchMedia("(pointer: coarse)").matches
const device = isPhone ? ({ device: "mobile", background: "leave" } as const) : { device: "desktop" }

function App() {
  const { community, loadError, reload } = useCommunity()
  const [failure, setFailure] = useState("")
  async function attempt(change: Promise<unknown>) {
    const problem = await change.then(() => "", (error: Error) => error.message)
    setFailure(problem)
    await reload()
    return !problem
  }
  return (
    <PresenceProvider url={community?.gateway} token={token} {...device}>
      <Link loadError={loadError} />
      {failure && <p role="alert">{failure} <button onClick={() => setFailure("")}>Close</button></p>}
      <Attempt value={attempt}>{community && <Page community={community} reload={reload} />}</Attempt>
    </PresenceProvider>
  )
}

function Page({ community, reload }: { community: Community; reload: () => void }) {
  const { client } = usePresence()
  const [tab, setTab] = useState("Chat")
  const [isByRole, setByRole] = useKept("by role", true)
  const [chosen, setRoom] = useKept("room", GENERAL)
  const room = community.me.rooms.includes(chosen) ? chosen : GENERAL
  useChanges(GENERAL, reload)
  useChanges(room === GENERAL ? null : room, reload)

  // Others see a new name or role once this device shows a token and a permit that have it.
  const profile = `${community.me.role} ${community.me.name}`
  const signed = useRef(profile)
  useEffect(() => {
    if (profile !== signed.current) client?.refresh().catch(console.warn) // The next renewal does it too.
    signed.current = profile
  }, [client, profile])

  return (
    <div className="page" data-tab={tab}>
      <aside id="friends">
        <h1>Night Owls</h1>
        <Friends {...community} />
        <StatusMenu {...community} />
      </aside>
      <Chat {...community} room={room} onRoom={setRoom} />
      <aside id="members">
        <div className="switch">
          <button name="roles" aria-pressed={isByRole} onClick={() => setByRole(true)}>By role</button>
          <button name="roster" aria-pressed={!isByRole} onClick={() => setByRole(false)}># {room}</button>
        </div>
        {/* It stays mounted, since it keeps the user in the room of all members. */}
        <div hidden={!isByRole}><Members {...community} /></div>
        {!isByRole && <Roster key={room} {...community} room={room} />}
      </aside>
      <nav>
        {TABS.map((one) => (
          <button key={one} name={one} aria-pressed={one === tab} onClick={() => setTab(one)}>{one}</button>
        ))}
      </nav>
    </div>
  )
}

/** Shows that the session has ended, or that the service or the backend is out of reach. */
function Link({ loadError }: { loadError?: Error }) {
  const { error, connectionError } = usePresence()
  if (error) {
    return <p role="status">You are signed off: {error.message} <button onClick={() => location.reload()}>Sign in again</button></p>
  }
  const text = connectionError ? "Reconnecting…" : loadError && `Not loaded. ${loadError.message}`
  return text && <p role="status">{text}</p>
}

createRoot(document.getElementById("root")!).render(<StrictMode><App /></StrictMode>)

import { PresenceProvider, useMessage, usePresence, useRoom } from "presence-actors/react"
import { StrictMode, useCallback, useEffect, useRef, useState } from "react"
import { createRoot } from "react-dom/client"

import { type Community, ROOM, call, permit, token } from "./api"
import { Chat } from "./Chat"
import { Friends, Members } from "./People"
import { StatusMenu } from "./StatusMenu"

const TABS = ["Friends", "Chat", "Members"]
const isPhone = new URLSearchParams(location.search).has("phone") || matchMedia("(pointer: coarse)").matches
const device = isPhone ? ({ device: "mobile", background: "leave" } as const) : { device: "desktop" }

function App() {
  const [community, setCommunity] = useState<Community>()
  const loads = useRef(0)
  const reload = useCallback(async () => {
    const number = ++loads.current
    const loaded = await call<Community>("GET", "community")
    if (number === loads.current) setCommunity(loaded)
  }, [])
  useEffect(() => void reload(), [reload])
  return (
    <PresenceProvider url={community?.gateway} token={token} activity {...device}>
      {community && <Page community={community} reload={reload} />}
      <Trouble />
    </PresenceProvider>
  )
}

function Page({ community, reload }: { community: Community; reload: () => void }) {
  const { client, connected } = usePresence()
  const { quality } = useRoom(ROOM, { permit }).view
  const [tab, setTab] = useState("Chat")

  // The page misses this message while it is cut off from the room, so it also reloads afterwards.
  useMessage(ROOM, "changed", reload, { permit })
  useEffect(() => {
    if (connected) reload()
  }, [connected, quality, reload])

  // Others see a new name or role once this device shows a token and a permit that have it.
  const profile = `${community.me.role} ${community.me.name}`
  const signed = useRef(profile)
  useEffect(() => {
    if (profile !== signed.current) client?.refresh()
    signed.current = profile
  }, [client, profile])

  return (
    <div className="page" data-tab={tab}>
      <aside id="friends">
        <h1>Night Owls</h1>
        <Friends {...community} />
        <StatusMenu {...community} />
      </aside>
      <Chat {...community} />
      <Members {...community} />
      <nav>
        {TABS.map((one) => (
          <button key={one} name={one} aria-pressed={one === tab} onClick={() => setTab(one)}>{one}</button>
        ))}
      </nav>
    </div>
  )
}

/** Shows a lost connection, and any call that has failed. */
function Trouble() {
  const { error, connectionError } = usePresence()
  const [failure, setFailure] = useState("")
  useEffect(() => {
    const show = ({ reason }: PromiseRejectionEvent) => setFailure(reason.message)
    addEventListener("unhandledrejection", show)
    return () => removeEventListener("unhandledrejection", show)
  }, [])
  const text = error?.message ?? (connectionError ? "Reconnecting…" : failure)
  return text && (
    <p role="alert">
      {text} {text === failure && <button onClick={() => setFailure("")}>Close</button>}
    </p>
  )
}

createRoot(document.getElementById("root")!).render(<StrictMode><App /></StrictMode>)

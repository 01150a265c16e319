import { useMembers } from "presence-actors/react"
import { useState } from "react"

import { type Community, permit } from "./api"
import { WORDS } from "./People"

const PAGE = 50

/** The members of a room's group. The gateway counts and sorts them, and sends only one page. */
export function Roster({ members: all, room }: Community & { room: string }) {
  const [wanted, setWanted] = useState(0)
  const { members, start, counts, certain, error } = useMembers(room, { start: wanted, size: PAGE, permit })
  if (!counts) return <h2>{error ? "Not available" : "Loading…"}</h2>
  return (
    <section aria-label="Online first">
      <h2>{certain ? "" : "Perhaps "}{counts.present} of {counts.total} online</h2>
      <ul>
        {members.map(({ user, key, status, text }) => (
          <li key={user} className="person" data-user={user} data-status={certain ? status : "doubt"}>
            <span className="avatar"><img src={all.find(({ id }) => id === user)?.avatar} alt="" /></span>
            <div>
              <b>{key ?? user}</b>
              <small>{[WORDS[status], text].filter(Boolean).join(" · ")}</small>
            </div>
          </li>
        ))}
      </ul>
      <div className="switch">
        {start > 0 && <button onClick={() => setWanted(start - PAGE)}>Previous</button>}
        {start + PAGE < counts.total && <button onClick={() => setWanted(start + PAGE)}>Next</button>}
      </div>
    </section>
  )
}

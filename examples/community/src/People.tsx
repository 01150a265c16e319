import { type Status, profileOf } from "presence-actors"
import { useRoom, useStatuses } from "presence-actors/react"
import { type ReactNode, use } from "react"

import { type Community, GENERAL, type Member, call, permit } from "./api"
import { Attempt, once } from "./hooks"

const ROLES = { admin: "Admins", mod: "Moderators", member: "Members" }
export const WORDS = {
  online: "Online",
  away: "Away",
  dnd: "Do not disturb",
  invisible: "Invisible",
  offline: "Offline",
  unreachable: "Out of contact",
  unknown: "Unknown",
}

export const clock = (ms: number) => new Date(ms).toLocaleTimeString([], { timeStyle: "short" })

export function Friends({ me, members }: Community) {
  const friends = members.filter(({ id }) => me.friends.includes(id))
  const { statuses } = useStatuses(me.friends, { permit })
  return (
    <section>
      <h2>Friends</h2>
      <ul>
        {friends.map((friend) => (
          <Person key={friend.id} {...friend}>
            {doings(statuses.get(friend.id)).map(([name, text]) => <mark key={name} data-activity={name}>{text}</mark>)}
          </Person>
        ))}
      </ul>
    </section>
  )
}

/** Return the name and text of each activity. A device can write anything there, so check the type. */
function doings(status?: Status) {
  return Object.entries(status?.activities ?? {}).flatMap(([name, data]) => {
    const text = name === "push" ? status?.status === "offline" && "Reachable by push" : data?.text
    return typeof text === "string" ? [[name, text]] : []
  })
}

/** Present members come from the room, with their signed profiles. The others come from the database. */
export function Members({ me, members }: Community) {
  const { users, view } = useRoom(GENERAL, { meta: {}, permit })
  const attempt = use(Attempt)
  const turn = (path: string, on: boolean) => once(() => attempt(call("PUT", path, { on })))
  const present = [...users].flatMap(([id, devices]) => {
    const profile = profileOf(devices)
    return profile ? { ...profile, id } : []
  })
  const groups = Object.entries(ROLES).map(([role, title]) => ({ title, list: present.filter((one) => one.role === role) }))
  groups.push({
    title: view.quality === "complete" ? "Offline" : "Unconfirmed",
    list: members.filter(({ id }) => !users.has(id)),
  })
  return (
    <>
      {groups.map(({ title, list }) => list.length > 0 && (
        <section key={title} aria-label={title}>
          <h2>{title} · {list.length}</h2>
          <ul>
            {list.toSorted((a, b) => a.name.localeCompare(b.name)).map((one) => (
              <Person key={one.id} {...one}>
                <span className="actions">
                  {me.role === "admin" && one.role !== "admin" && (
                    <button name="mod" onClick={turn(`mods/${one.id}`, one.role !== "mod")}>
                      {one.role === "mod" ? "Demote" : "Promote"}
                    </button>
                  )}
                  {one.id !== me.id && (
                    <button name="block" onClick={turn(`blocks/${one.id}`, !me.blocked.includes(one.id))}>
                      {me.blocked.includes(one.id) ? "Unblock" : "Block"}
                    </button>
                  )}
                </span>
                {me.blocked.includes(one.id) && <mark>Blocked</mark>}
              </Person>
            ))}
          </ul>
        </section>
      ))}
    </>
  )
}

function Person({ id, name, avatar, role, children }: Member & { children: ReactNode }) {
  const status = useStatuses([id], { permit }).statuses.get(id)!
  return (
    <li className="person" data-user={id} data-status={status.certain ? status.status : "doubt"}>
      <span className="avatar"><img src={avatar} alt="" /></span>
      <div>
        <b className={role}>{name}</b>
        <small>{describe(status)}</small>
        {children}
      </div>
    </li>
  )
}

function describe({ status, certain, text, last_seen, devices = [], idle_devices = [] }: Status) {
  if (status === "unknown" || status === "unreachable") return WORDS[status]
  if (!certain) return `Perhaps ${status === "dnd" ? "busy" : status}`
  if (status === "offline" && last_seen) return `Last seen ${clock(last_seen)}`
  const isOnPhone = devices.filter((kind) => !idle_devices.includes(kind)).join() === "mobile"
  return [WORDS[status] + (isOnPhone ? " on mobile" : ""), text].filter(Boolean).join(" · ")
}

"use client"

import type { Status } from "presence-actors"
import { type RoomState, useStatuses } from "presence-actors/react"

import type { Desk } from "@/lib/desk"

export function Avatar({ agent, isDoubtful = false }: { agent: string; isDoubtful?: boolean }) {
  const background = `oklch(0.55 0.13 ${agent.charCodeAt(0) * 137})`
  return <span className="avatar" role="img" aria-label={agent} title={agent} data-doubtful={isDoubtful} style={{ background }}>{agent[0]}</span>
}

/** Who has a ticket open. Those on a server that is out of contact are faded. */
export function Viewers({ users, view }: Pick<RoomState, "users" | "view">) {
  return (
    <span className="viewers">
      {[...users].map(([agent, tabs]) => (
        <Avatar key={agent} agent={agent} isDoubtful={tabs.every(({ ref }) => view.unreachable?.includes(ref))} />
      ))}
    </span>
  )
}

const WORDS = { online: "At work", away: "Away", dnd: "Busy", offline: "Left", unreachable: "Unreachable", unknown: "Unknown" }
const DOUBTS = { ...WORDS, online: "May be at work", away: "May be away", dnd: "May be busy", offline: "May have left" }
const wordsFor = ({ status, certain }: Status) => (certain ? WORDS : DOUBTS)[status]

export function Team({ me, desk }: { me: string; desk: Desk }) {
  const { statuses } = useStatuses([...new Set([me, ...Object.keys(desk.agents).sort()])])
  return (
    <aside>
      <h2>Team</h2>
      {[...statuses].map(([agent, status]) => (
        <div key={agent} className="person" data-agent={agent} data-status={status.certain ? status.status : "doubt"}>
          <Avatar agent={agent} />
          <span><b>{agent}</b>{agent === me && " (you)"}<small>{wordsFor(status)}</small></span>
          <output title="Tickets">{desk.tickets.filter((ticket) => ticket.agent === agent).length || ""}</output>
        </div>
      ))}
    </aside>
  )
}

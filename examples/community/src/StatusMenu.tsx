import { useActivity, usePresence } from "presence-actors/react"
import { type SyntheticEvent, use, useState } from "react"

import { type Community, call } from "./api"
import { Attempt, useKept } from "./hooks"
import { WORDS } from "./People"

const CHOICES = ["online", "away", "dnd", "invisible"] as const

export function StatusMenu({ me }: Community) {
  // An invisible user is `offline` even to herself, so the menu shows her intent.
  const { client, intent, connectionError } = usePresence()
  const attempt = use(Attempt)
  const put = (path: string, body: object) => attempt(call("PUT", path, body))
  const [isPlaying, setPlaying] = useState(false)
  useActivity("game", isPlaying && { text: "Playing chess" })
  if (!client || !intent) return null
  const chosen = intent.status || "online"
  return (
    <details>
      <summary className="person" data-status={connectionError ? "doubt" : chosen}>
        <span className="avatar"><img src={me.avatar} alt="" /></span>
        <div>
          <b>{me.name}</b>
          <small>{connectionError ? "Not connected" : WORDS[chosen]}{intent.text && ` · ${intent.text}`}</small>
        </div>
      </summary>
      <div className="menu">
        <div className="choices">
          {CHOICES.map((status) => (
            <button
              key={status}
              data-status={status}
              aria-pressed={status === chosen}
              onClick={() => attempt(client.setIntent({ status, text: intent.text }))}
            >
              {WORDS[status]}
            </button>
          ))}
        </div>
        {/* Unlike `setIntent`, this keeps the status. */}
        <Field label="Status text" value={intent.text} save={(text) => attempt(client.updateIntent({ text }))} />
        <Field label="Name" value={me.name} save={(name) => put("name", { name })} />
        <label className="row">
          Play chess in this tab
          <input type="checkbox" name="game" checked={isPlaying} onChange={() => setPlaying(!isPlaying)} />
        </label>
        <label className="row">
          Push when I am absent
          <input type="checkbox" name="push" checked={me.has_push} onChange={() => put("push", { on: !me.has_push })} />
        </label>
        <div className="row">
          <span>Meeting, 30 min</span>
          <button name="meeting" onClick={() => put("meeting", { on: true })}>Start</button>
          <button onClick={() => put("meeting", { on: false })}>End</button>
        </div>
      </div>
    </details>
  )
}

function Field({ label, value, save }: { label: string; value: string; save: (value: string) => Promise<boolean> }) {
  const [typed, setTyped] = useKept<string | null>(label, null)
  async function submit(event: SyntheticEvent) {
    event.preventDefault()
    // What she types during the save stays.
    if (typed !== null && (await save(typed.trim()))) setTyped((now) => (now === typed ? null : now))
  }
  return (
    <form className="row" aria-label={label} onSubmit={submit}>
      <input aria-label={label} placeholder={label} maxLength={32} value={typed ?? value} onChange={({ target }) => setTyped(target.value)} />
      <button>Save</button>
    </form>
  )
}

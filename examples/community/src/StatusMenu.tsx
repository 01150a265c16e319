import { useActivity, usePresence } from "presence-actors/react"
import { useState } from "react"

import { type Community, call } from "./api"
import { WORDS } from "./People"

const CHOICES = ["online", "away", "dnd", "invisible"] as const

export function StatusMenu({ me }: Community) {
  // An invisible user is `offline` even to herself, so the menu shows her intent.
  const { client, intent } = usePresence()
  const [isPlaying, setPlaying] = useState(false)
  useActivity("game", isPlaying && { text: "Playing chess" })
  if (!client || !intent) return null
  const chosen = intent.status || "online"
  return (
    <details>
      <summary className="person" data-status={chosen}>
        <span className="avatar"><img src={me.avatar} alt="" /></span>
        <div>
          <b>{me.name}</b>
          <small>{WORDS[chosen]}{intent.text && ` · ${intent.text}`}</small>
        </div>
      </summary>
      <div className="menu">
        <div className="choices">
          {CHOICES.map((status) => (
            <button
              key={status}
              data-status={status}
              aria-pressed={status === chosen}
              onClick={() => client.setIntent({ status, text: intent.text })}
            >
              {WORDS[status]}
            </button>
          ))}
        </div>
        {/* Unlike `setIntent`, this keeps the status. */}
        <Field label="Status text" value={intent.text} save={(text) => client.updateIntent({ text })} />
        <Field label="Name" value={me.name} save={(name) => name && call("PUT", "name", { name })} />
        <label className="row">
          Play chess in this tab
          <input type="checkbox" name="game" checked={isPlaying} onChange={() => setPlaying(!isPlaying)} />
        </label>
        <label className="row">
          Push when I am absent
          <input type="checkbox" name="push" checked={me.has_push} onChange={() => call("PUT", "push", { on: !me.has_push })} />
        </label>
        <div className="row">
          <span>Meeting, 30 min</span>
          <button name="meeting" onClick={() => call("PUT", "meeting", { on: true })}>Start</button>
          <button onClick={() => call("PUT", "meeting", { on: false })}>End</button>
        </div>
      </div>
    </details>
  )
}

function Field({ label, value, save }: { label: string; value: string; save: (value: string) => void }) {
  return (
    <form className="row" aria-label={label} action={(form) => save(String(form.get("value")).trim())}>
      <input key={value} name="value" aria-label={label} placeholder={label} defaultValue={value} maxLength={32} />
      <button>Save</button>
    </form>
  )
}

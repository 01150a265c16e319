import { useTyping } from "presence-actors/react"
import { type SyntheticEvent, useState } from "react"

import { type Community, ROOM, call, permit } from "./api"
import { clock } from "./People"

const list = new Intl.ListFormat("en")

export function Chat({ me, members, messages }: Community) {
  const { typists, keystroke, stop } = useTyping(ROOM, { permit })
  const [text, setText] = useState("")
  const [pushed, setPushed] = useState<string[]>([])
  const byId = new Map(members.map((one) => [one.id, one]))
  const typing = typists.map((id) => byId.get(id)?.name ?? id)

  async function send(event: SyntheticEvent) {
    event.preventDefault()
    stop()
    setText("")
    try {
      setPushed(await call<string[]>("POST", "messages", { text }))
    } catch (error) {
      setText(text)
      throw error
    }
  }

  return (
    <main>
      <header># {ROOM}</header>
      <div className="history">
        <ol>
          <li className="welcome">
            <h3>Welcome, {me.name}</h3>
            <p>Open the community as somebody else, and watch this page change.</p>
            {members.map(({ id, name }) => id !== me.id && <a key={id} href={`?as=${id}`} target="_blank">{name}</a>)}
            <a href={`?as=${me.id}&phone`} target="_blank">Your phone</a>
          </li>
          {messages.map(({ id, author, text, at }) => (
            <li key={id} className="message">
              <img src={byId.get(author)?.avatar} alt="" />
              <div>
                <b className={byId.get(author)?.role}>{byId.get(author)?.name}</b> <time>{clock(at)}</time>
                <p dir="auto">{text}</p>
              </div>
            </li>
          ))}
        </ol>
      </div>
      <form onSubmit={send}>
        <input
          aria-label="Message"
          placeholder={`Message #${ROOM}`}
          maxLength={500}
          value={text}
          onChange={({ target }) => setText(target.value)}
          onInput={keystroke}
        />
        <button disabled={!text.trim()}>Send</button>
      </form>
      <footer aria-live="polite">
        <span>{typing.length > 0 && `${list.format(typing)} ${typing.length > 1 ? "are" : "is"} typing…`}</span>
        <span>{pushed.length > 0 && `Pushed to ${list.format(pushed)}`}</span>
      </footer>
    </main>
  )
}

import { useRoom, useTyping } from "presence-actors/react"
import { type SyntheticEvent, use, useEffect, useState } from "react"

import { type Community, GENERAL, type Post, call, permit } from "./api"
import { Attempt, useKept } from "./hooks"
import { clock } from "./People"

const list = new Intl.ListFormat("en")

/** Keeps each sent message until the backend lists it. Its id makes a second attempt harmless. */
function useOutbox(messages: Community["messages"]) {
  const attempt = use(Attempt)
  const [posts, setPosts] = useKept<Post[]>("outbox", [])
  const [sending, setSending] = useState<string[]>([])
  const isMissing = ({ id }: Post) => !messages.some((one) => one.id === id)
  useEffect(() => setPosts((all) => all.filter(isMissing)), [messages])

  async function send(post: Post) {
    setPosts((all) => (all.includes(post) ? all : [...all, post]))
    setSending((ids) => [...ids, post.id])
    if (!(await attempt(call("POST", "messages", post)))) setSending((ids) => ids.filter((id) => id !== post.id))
  }
  return { posts: posts.filter(isMissing), sending, send }
}

export function Chat({ me, members, messages, room, onRoom }: Community & { room: string; onRoom: (room: string) => void }) {
  const { users, view } = useRoom(room, { meta: {}, permit })
  const { typists, keystroke, stop } = useTyping(room, { permit })
  const [drafts, setDrafts] = useKept<Record<string, string>>("drafts", {})
  const { posts, sending, send } = useOutbox(messages)
  const text = drafts[room] ?? ""
  const byId = new Map(members.map((one) => [one.id, one]))
  const nameOf = (id: string) => byId.get(id)?.name ?? id
  const typing = typists.filter((id) => !me.blocked.includes(id)).map(nameOf)

  function submit(event: SyntheticEvent) {
    event.preventDefault()
    stop()
    setDrafts({ ...drafts, [room]: "" })
    send({ id: crypto.randomUUID(), room, text })
  }

  return (
    <main>
      <header>
        {me.rooms.map((one) => (
          <button key={one} value={one} aria-pressed={one === room} onClick={() => onRoom(one)}># {one}</button>
        ))}
        {room !== GENERAL && (
          <small>Private{users.size > 0 && ` · ${view.quality === "complete" ? "Here" : "Perhaps here"}: ${list.format([...users.keys()].map(nameOf).sort())}`}</small>
        )}
      </header>
      <div className="history">
        <ol>
          <li className="welcome">
            <h3>Welcome, {me.name}</h3>
            <p>Open the community as somebody else, and watch this page change.</p>
            {members.map(({ id, name }) => id !== me.id && <a key={id} href={`?as=${id}`} target="_blank">{name}</a>)}
            <a href={`?as=${me.id}&phone`} target="_blank">Your phone</a>
          </li>
          {messages.map((one) => one.room === room && (
            <li key={one.id} className="message">
              <img src={byId.get(one.author)?.avatar} alt="" />
              <div>
                <b className={byId.get(one.author)?.role}>{nameOf(one.author)}</b> <time>{clock(one.at)}</time>
                <p dir="auto">{one.text}</p>
              </div>
            </li>
          ))}
          {posts.map((one) => one.room === room && (
            <li key={one.id} className="unsent">
              <p dir="auto">{one.text}</p>
              {sending.includes(one.id) ? <small>Sending…</small> : <button onClick={() => send(one)}>Send again</button>}
            </li>
          ))}
        </ol>
      </div>
      <form onSubmit={submit}>
        <input
          aria-label="Message"
          placeholder={`Message #${room}`}
          maxLength={500}
          value={text}
          onChange={({ target }) => setDrafts({ ...drafts, [room]: target.value })}
          onInput={keystroke}
        />
        <button disabled={!text.trim()}>Send</button>
      </form>
      <footer aria-live="polite">
        {typing.length > 0 && `${list.format(typing)} ${typing.length > 1 ? "are" : "is"} typing…`}
      </footer>
    </main>
  )
}

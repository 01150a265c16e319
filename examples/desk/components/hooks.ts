// Loading the desk, changing it, and keeping what was typed.

import { useCallback, useEffect, useRef, useState } from "react"

import type { DeskView } from "@/lib/desk"

export const NO_ANSWER = "The desk does not answer."

/** Return the text of the answer, or throw why there is none. */
export async function request(method: string, path: string, body?: string) {
  const answer = await fetch(`/api/${path}`, { method, body, signal: AbortSignal.timeout(15_000) }).catch(() => undefined)
  if (!answer || answer.status >= 500) throw new Error(NO_ANSWER)
  if (!answer.ok) throw new Error(await answer.text())
  return answer.text()
}

export function useDesk(me: string, initial: DeskView) {
  const [loaded, setLoaded] = useState({ desk: initial, isStale: false })
  const loads = useRef({ begun: 0, shown: 0 }).current
  // Not `router.refresh`: while the app is down, that would replace the page with the browser's error.
  const load = useCallback(async () => {
    const number = ++loads.begun
    const desk = await request("GET", `desk?as=${me}`).then(JSON.parse).catch(() => undefined)
    if (number < loads.shown) return // overtaken
    loads.shown = number
    setLoaded((last) => ({ desk: desk ?? last.desk, isStale: !desk }))
  }, [me, loads])
  useEffect(() => {
    if (!loaded.isStale) return
    const timer = setTimeout(load, 2000)
    return () => clearTimeout(timer)
  }, [loaded, load])

  // Buttons are disabled while a change is on its way, so that none is made twice or overtaken.
  const [isBusy, setBusy] = useState(false)
  const [failure, setFailure] = useState("")
  async function change(method: string, route: string, id = "", body?: string) {
    setBusy(true)
    setFailure("")
    const answer = await request(method, `${route}?as=${me}&id=${id}`, body).catch((error) => setFailure(error.message))
    await load()
    setBusy(false)
    return answer
  }
  return { me, ...loaded, load, change, isBusy, failure, dismiss: () => setFailure("") }
}

export type DeskState = ReturnType<typeof useDesk>

/** The unsaved replies by ticket, which outlast a reload of the tab. Undefined until the page runs in a browser. */
export function useUnsaved({ me, desk, isBusy }: DeskState) {
  const [unsaved, setUnsaved] = useState<Partial<Record<string, string>>>()
  useEffect(() => {
    if (unsaved) sessionStorage.setItem(`unsaved ${me}`, JSON.stringify(unsaved))
    else setUnsaved(JSON.parse(sessionStorage.getItem(`unsaved ${me}`) ?? "{}"))
  }, [me, unsaved])
  const keep = (id: string, text?: string) => setUnsaved((all) => ({ ...all, [id]: text }))

  // A text is dropped only when the desk has exactly that text.
  const saved = desk.tickets.find(({ id, draft = "" }) => unsaved?.[id] === draft)
  if (saved && !isBusy) keep(saved.id, undefined)
  return { unsaved, keep }
}

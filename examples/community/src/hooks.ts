// Loading, saving, and keeping what was typed.

import { useMessage, usePresence, useRoom } from "presence-actors/react"
import { type MouseEvent, createContext, useCallback, useEffect, useRef, useState } from "react"

import { type Community, call, permit, user } from "./api"

/** The backend's data. A load that fails is repeated until one succeeds. */
export function useCommunity() {
  const [state, setState] = useState<{ community?: Community; loadError?: Error }>({})
  const loads = useRef({ begun: 0, shown: 0 }).current
  const reload = useCallback(async () => {
    const number = ++loads.begun
    const loaded = await call<Community>("GET", "community").catch((error: Error) => error)
    if (number < loads.shown) return // overtaken
    loads.shown = number
    setState(({ community }) => (loaded instanceof Error ? { community, loadError: loaded } : { community: loaded }))
  }, [loads])
  useEffect(() => void reload(), [reload])
  useEffect(() => {
    if (!state.loadError) return
    const timer = setTimeout(reload, 2000)
    return () => clearTimeout(timer)
  }, [state, reload])
  return { ...state, reload }
}

/** Reload when the backend tells a room of a change. A page misses that while it is cut off, so also afterwards. */
export function useChanges(room: string | null, reload: () => void) {
  const { connected } = usePresence()
  const { quality } = useRoom(room, { permit }).view
  useMessage(room, "changed", reload, { permit })
  useEffect(() => {
    if (room && connected) reload()
  }, [room, connected, quality, reload])
}

/** Waits for a change, shows its error or clears the last one, and returns whether it has succeeded. */
export const Attempt = createContext(async (_change: Promise<unknown>) => false)

/** State that outlasts a reload of the tab. */
export function useKept<Value>(name: string, initial: Value) {
  const key = `${user} ${name}`
  const [value, setValue] = useState<Value>(() => JSON.parse(sessionStorage.getItem(key) ?? "null") ?? initial)
  useEffect(() => sessionStorage.setItem(key, JSON.stringify(value)), [key, value])
  return [value, setValue] as const
}

/** Ignore the second half of a double click. By then the button may do the opposite, or be another member's. */
export const once = (handler: () => void) => (event: MouseEvent) => {
  if (event.detail < 2) handler()
}

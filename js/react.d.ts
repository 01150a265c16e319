import type { ReactElement, ReactNode } from "react"

import type {
  Client,
  Count,
  Entry,
  GivenMeta,
  Group,
  Json,
  MessageEvent,
  Meta,
  Options,
  PermitOption,
  PresenceError,
  Room,
  Status,
  View,
} from "./presence.js"

/** A room, group or user. A hook skips one that has not loaded. */
export type Name = string | null | undefined | false

/** The client's options. All but `url` and `token` are read only when it connects. */
export interface PresenceProviderProps extends Omit<Options, "token" | "home"> {
  /** The client's home. Another one does not replace the client, and holds from its next connection. */
  home?: string | null
  /** The gateways. Other URLs replace the client. Without one, it waits. */
  url: string | string[] | null | undefined
  /** Only another user's string replaces the client. Without one, it waits. */
  token: Options["token"] | null | undefined
  children?: ReactNode
}

/** Connect while mounted, and share the client with the hooks below. A server does not connect. */
export function PresenceProvider(props: PresenceProviderProps): ReactElement

export interface PresenceState {
  /** For `setStatus`, `updateIntent`, `refresh` and the like. Undefined before the provider has mounted. */
  readonly client: Client | undefined
  readonly connected: boolean
  /** The user's own intent. Undefined until it has loaded, which does not mean "none". */
  readonly intent: Client["intent"]
  /** Why there is no connection, while the client keeps trying. */
  readonly connectionError: PresenceError | undefined
  /** Why the session has ended for good. All hooks then have this error, and no data. */
  readonly error: PresenceError | undefined
}

export function usePresence(): PresenceState

export interface RoomOptions<M = Meta, G = M> extends PermitOption {
  /**
   * Join with this meta. Without one, the hook only watches. The metas of several hooks merge by
   * top-level key, and the hook that mounted last wins. Keep `Date.now()` out of it: a field that
   * changes in every render gets a warning, and is then sent only along with other changes.
   */
  meta?: GivenMeta<M, G>
}

export interface RoomState<M = Meta> {
  /** The users in the room, each with their devices, oldest first. */
  readonly users: ReadonlyMap<string, readonly Entry<M>[]>
  /** `starting` until the room has loaded. */
  readonly view: View
  /**
   * Why joining or watching was refused. The hook tries again when its `meta`, its permit string or
   * the token changes, and when another hook mounts for the room.
   */
  readonly error: PresenceError | undefined
  /** Change fields of this device's meta. They last until `meta` changes the same top-level key. */
  readonly patch: Room<M>["patch"]
  readonly send: Room["send"]
}

/** Join or watch a room. The device leaves shortly after the last hook with a meta has unmounted. */
export function useRoom<M = Meta, G = M>(room: Name, options?: RoomOptions<M, G>): RoomState<M>

export interface CountState<M = Meta> extends Omit<RoomState<M>, "users"> {
  /** The size of the room, as certain as `view`. Undefined until it has loaded. */
  readonly count: Count | undefined
}

/** Like `useRoom`, but with the room's size in place of its users, which it does not load. */
export function useCount<M = Meta, G = M>(room: Name, options?: RoomOptions<M, G>): CountState<M>

/** A room of `useRooms`. It stays the same object until that room changes. */
export type WatchedRoom<M = Meta> = Pick<RoomState<M>, "users" | "view" | "error">

export interface RoomsState<M = Meta> {
  /** Every given room, in the given order. A room that has not loaded is empty and `starting`. */
  readonly rooms: ReadonlyMap<string, WatchedRoom<M>>
  /** The end of the session, or else the first error of a room. The other rooms go on. */
  readonly error: PresenceError | undefined
}

/** Watch up to 1,000 rooms, without joining them. */
export function useRooms<M = Meta>(rooms: readonly Name[] | null | undefined, options?: PermitOption): RoomsState<M>

export interface StatusesState {
  /** Every given user, in the given order. A user that has not loaded is `unknown`. */
  readonly statuses: ReadonlyMap<string, Status>
  readonly error: PresenceError | undefined
}

/** Watch users. One hook for each row of a long list renders only the row that changes. */
export function useStatuses(users: readonly Name[] | null | undefined, options?: PermitOption): StatusesState

export interface GroupCountsState extends Pick<Group, "counts"> {
  /** Why watching the group was refused. The hook tries again as `useRoom` does. */
  readonly error: PresenceError | undefined
}

/** Watch how many members of a group have each status. One hook for each row of a long list is fine. */
export function useGroupCounts(group: Name, options?: PermitOption): GroupCountsState

export interface MembersState extends GroupCountsState, Pick<Group, "members" | "start" | "certain"> {}

/**
 * Watch a window of a group's members, online first: by default the first 50. While another window
 * loads, the hook returns the last one, with its `start`.
 */
export function useMembers(group: Name, options?: PermitOption & { start?: number; size?: number }): MembersState

export interface ActivityState {
  /** Why the activity was refused. */
  readonly error: PresenceError | undefined
}

/** Show an activity of this device while the component is mounted and has data for it. The last to mount wins. */
export function useActivity<G = Meta>(name: string, data: GivenMeta<Meta, G> | null | undefined | false): ActivityState

export interface TypingState {
  /** The other users that are typing, earliest first. */
  readonly typists: readonly string[]
  /** Why watching the room, or the last keystroke, was refused. */
  readonly error: PresenceError | undefined
  /** Show this user as typing. Call it for every key. */
  readonly keystroke: () => void
  readonly stop: () => void
}

/** Follow a room's typists, without loading its users. */
export function useTyping(room: Name, options?: PermitOption): TypingState

/** Call the latest `handler` for each message with this event name, without loading the room's users. */
export function useMessage<P = Json>(
  room: Name,
  event: string,
  handler: (message: MessageEvent<P>) => void,
  options?: PermitOption,
): void

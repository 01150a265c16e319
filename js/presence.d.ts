/** A JSON value, as used in a meta. */
export type Json = null | boolean | number | string | Json[] | { [key: string]: Json }
export type Meta = { [key: string]: Json }

/** The part of `T` that is JSON. Unlike `Json`, it admits interfaces, which have no index signature. */
export type AsJson<T> = T extends Json | undefined
  ? T
  : T extends Function | bigint | symbol
    ? never
    : { [K in keyof T]: AsJson<T[K]> }

/**
 * What a room with the meta type `M` accepts: an `M`, or for an untyped room any JSON object `G`.
 * `M` is never inferred, since other devices and later calls may have other fields.
 */
export type GivenMeta<M, G> = [M][M extends unknown ? 0 : never] | (string extends keyof M ? G & object & AsJson<G> : never)

/** A JSON merge patch of `M`. */
export type Patch<M> = string extends keyof M ? M : M extends readonly unknown[] ? M : { [K in keyof M]?: Patch<M[K]> | null }

/**
 * What your backend has signed about a user. To have its fields typed, declare them once:
 * `declare module "presence-actors" { interface Profile { name: string } }`.
 */
export interface Profile {
  [field: string]: unknown
}

/** One device of one user in one room. `ref` is the same at every gateway and across reconnects. */
export interface Entry<M = Meta> {
  ref: string
  key: string
  /** The status of the device. */
  status: "online" | "away" | "dnd"
  /** The status that the user chose for all devices. If set, it overrides `status`. */
  intent?: "away" | "dnd"
  device: string
  since: number
  meta: M
  /** From the token and the room's permit. Unlike `meta`, no client can forge it. */
  profile?: Profile
  /** When this device's profile was signed, if that is known. `profileOf` compares it. */
  profile_at?: number
}

/**
 * Return the newest profile among a user's devices, which differ for a while after a rename. A token
 * that repeats its device's profile is not newer, so it does not undo a rename on another device.
 */
export function profileOf(devices: readonly Entry<unknown>[] | undefined): Profile | undefined

/** The user ids in [`start`, `end`), in code point order. Either bound may be omitted. */
export interface KeyRange {
  start?: string
  end?: string
}

/**
 * What a token or permit function returns: the text, or a `Response` of `fetch` with it as body.
 *
 * The function has *failed*, and is called again, if it throws, takes over 10 s, returns the status
 * 408, 429 or 5xx, an expired permit, or text that is no credential: none, HTML, JSON, or no JWT
 * after a JWT. The waits grow from about a second to about a minute. For a permit, another 4xx
 * status or `LoggedOut` is a *refusal*, and final.
 */
export type Credential = string | { ok: boolean; status: number; text(): Promise<string> }

export interface PermitOption {
  /**
   * Opens the room, the group or the users, if the token does not. A function is called at first, before its
   * permit expires, and if a gateway refuses that permit after a reconnect. Calls with the same
   * function share one permit, which must open all their rooms and users.
   */
  permit?: string | (() => Credential | Promise<Credential>)
  /**
   * Keep the room or the users even if the function fails at first, and ask it once more after a
   * revocation, since another role may still let the user in. `ready` then waits for the permit,
   * and `add` resolves at once. Default: false.
   */
  retry?: boolean
}

/**
 * The completeness of a room's state. The entries in `unreachable` may be out of date. While no
 * gateway confirms the state, as after the session's end, it is `partial`, and `as_of` gives its time.
 */
export interface View {
  quality: "complete" | "partial" | "starting"
  silent?: string[]
  as_of?: number
  unreachable?: string[]
}

/** The status of a user, combined over all devices. */
export interface Status {
  user: string
  status: "online" | "away" | "dnd" | "offline" | "unreachable" | "unknown"
  devices?: string[]
  /** The kinds of device that are idle, while another kind is in use. */
  idle_devices?: string[]
  /** What the user is doing, by name. Devices can write any name and value. */
  activities?: { [name: string]: Meta | undefined }
  text?: string
  emoji?: string
  since?: number
  /** While the status is uncertain: the time up to which it is confirmed. */
  as_of?: number
  last_seen?: number
  reason?: string
  /**
   * False if the status is `unreachable` or `unknown`, or has `as_of`. A user whose `offline` is
   * not certain may be connected to a server that is out of contact.
   */
  certain: boolean
}

/** What a user has chosen to show on all devices. */
export interface Intent {
  /** Empty if the devices decide. */
  status: "" | "away" | "dnd" | "invisible"
  text: string
  emoji: string
  /** When it ends, in milliseconds since 1970. */
  until?: number
}

export interface JoinEvent<M = Meta> {
  user: string
  entry: Entry<M>
}
export interface UpdateEvent<M = Meta> extends JoinEvent<M> {
  previous: Entry<M>
}
/** `reason` is empty if the entry ended while this client was disconnected. */
export interface LeaveEvent<M = Meta> extends JoinEvent<M> {
  reason: "" | "left" | "timeout" | "replaced" | "kicked" | "gateway_lost" | "retired" | "erased" | "forbidden"
}
/** The status changed, or its `as_of` came or went. */
export interface StatusEvent {
  user: string
  status: Status
  previous?: Status
  /** The same as `status.certain`. */
  certain: boolean
}
export type LinkEvent =
  | { state: "live"; resumed: boolean }
  | { state: "lost"; reason: string; retryMs: number }
  | { state: "ended"; code: number; reason: string }

export interface MessageEvent<P = Json> {
  event: string
  payload?: P
  /** The sender, set by the gateway. Absent for HTTP senders and invisible Supabase clients. */
  user?: string
  /** The sender's device: the `ref` that its entry in this room has. */
  ref?: string
  /** Set if your backend has sent it. No user can set this. */
  from_backend?: true
}

export interface SendOptions {
  /** Send the first message of this event at once, and then the latest of each such period. */
  throttleMs?: number
  /** Whether this client's own handlers get the message too. */
  echo?: boolean
}

export interface Count {
  users: number
  devices: number
}

/** Removes the handler. */
export type Stop = () => void

/** A refusal. The request had no effect, unless it is `retrying`, or is an intent that is `unavailable`. */
export class PresenceError extends Error {
  readonly name: "PresenceError"
  /** As in docs/protocol.md; `left` if a room or group was given up before it was ready. */
  readonly code: string | number
  readonly retryAfterMs?: number
  /** For `forbidden`: the topic, `room:NAME`, `group:NAME` or `user:NAME`, and what is not allowed there. */
  readonly target?: string
  readonly action?: "join" | "watch" | "say"
  /** Whether the client keeps `target`, and asks for it again once its permit function answers. */
  readonly retrying: boolean
}

/** Throw this in a token function to end the client. After other errors it retries. */
export class LoggedOut extends Error {
  readonly name: "LoggedOut"
}

/** The typists of a room. `keystroke` and `stop` settle like `send`, and need no `this`. */
export interface Typing {
  /** The other users that are typing, earliest first. Needs a handler of typing or messages. */
  readonly users: readonly string[]
  onChange(handler: (users: readonly string[]) => void): Stop
  /** Show this user as typing for up to 5 s, and as active. Call it for every key; it sends once in 3 s. */
  keystroke(): Promise<boolean>
  /** Stop showing this user as typing, as when the text is submitted. */
  stop(): Promise<boolean>
}

/**
 * A room that this client has joined or only observes. Handlers receive only net changes, and run
 * after all changes that arrived together are applied.
 */
export interface Room<M = Meta> {
  readonly topic: string
  /** Every device in the room, by its `ref`. */
  readonly entries: ReadonlyMap<string, Entry<M>>
  readonly view: View
  /** The range of users that is watched; undefined for all users. */
  readonly keys: KeyRange | undefined
  /** Whether the room's state was confirmed on the current connection. */
  readonly synced: boolean
  /** This device's meta; undefined if it has not joined the room. */
  readonly meta: M | undefined
  /**
   * Resolves once the room is synced, and rejects if it never will be. Each `observe` with other
   * keys replaces the promise.
   */
  readonly ready: Promise<Room<M>>
  /**
   * The size of the room, as certain as `view`, or undefined until it is ready. A call with a range
   * counts only that. What `count` has loaded does not fall while the room is `starting`.
   */
  readonly count: Count | undefined
  readonly typing: Typing
  /** Return the users in the room, each with their devices: oldest first by `since`, and then by `ref`. */
  who(): Map<string, Entry<M>[]>
  onJoin(handler: (event: JoinEvent<M>) => void): Stop
  onUpdate(handler: (event: UpdateEvent<M>) => void): Stop
  onLeave(handler: (event: LeaveEvent<M>) => void): Stop
  /** Fires after the first sync and after each batch of changes. Use it to render the room. */
  onSync(handler: (room: Room<M>) => void): Stop
  /** Fires when `view` changes. After a lost connection it waits 5 s, and a quick reconnect fires nothing. */
  onView(handler: (view: View) => void): Stop
  onCount(handler: (count: Count) => void): Stop
  /** Like `Client.onRefused`, but only for joining and watching this room. */
  onRefused(handler: (error: PresenceError) => void): Stop
  /** Receive the messages with this event name, also after reconnects. */
  onMessage<P = Json>(event: string, handler: (message: MessageEvent<P>) => void): Stop
  /**
   * Send a message to the room's listeners, at most once. Resolves with true if the gateway accepted
   * it, and with false if the throttle replaced it or the connection was lost. A refusal rejects,
   * and also goes to `Client.onRefused`, so the promise may be ignored.
   */
  send<P = Json>(event: string, payload?: Json | (P & AsJson<P>), options?: SendOptions): Promise<boolean>
  /** Join the room with this meta, or replace the whole meta. */
  set<G = M>(meta?: GivenMeta<M, G>): Promise<void>
  /** Change some fields of the meta (a JSON merge patch). null removes a field. */
  patch<G = M>(fields: GivenMeta<Patch<M>, G>): Promise<void>
  /** Leave the room at once, but keep observing it. */
  unset(): Promise<void>
  /**
   * Take the device out of the room, whichever call has joined it, and stop observing it. A `Room`
   * of another call goes on if it has handlers. Also resolves if the client is closed first.
   */
  leave(): Promise<void>
  /** End only this use of the room. Other calls and hooks go on, and keep the device in it if they have joined. */
  close(): Promise<void>
}

/** The number of a group's members with each status. A hidden member counts as `offline`. */
export interface GroupCounts {
  online: number
  away: number
  dnd: number
  unreachable: number
  offline: number
  unknown: number
  /** `online`, `away` and `dnd` together. */
  present: number
  total: number
  /** False while a member's status is in doubt, or no gateway confirms the numbers. */
  certain: boolean
}

export interface Member {
  user: string
  status: Status["status"]
  /** What your backend has given to sort her by. */
  key?: string
  text?: string
  emoji?: string
}

/** A part of a group's list, which has the present members first, then the `unreachable` ones, then the rest. */
export interface GroupWindow {
  /** The first place. Default: 0. */
  start?: number
  /** From 1 to 200. */
  size: number
}

/** A group of members that your backend has declared: its counts, and one window of its list. */
export interface Group {
  /** Undefined until the group has loaded. */
  readonly counts: Readonly<GroupCounts> | undefined
  /** The window that has come last. Empty without one. */
  readonly members: readonly Member[]
  /** The place of the first of `members`. After `move` it changes together with them. */
  readonly start: number
  /** Whether both `counts` and `members` are certain. */
  readonly certain: boolean
  /** Resolves once the counts and the latest window have come, and rejects if they never will. */
  readonly ready: Promise<Group>
  /** Fires when a field changes, about once a second at most. A lost connection waits 5 s, as in `Room.onView`. */
  onChange(handler: (group: Group) => void): Stop
  /** Like `Client.onRefused`, but only for this group, which is then empty. */
  onRefused(handler: (error: PresenceError) => void): Stop
  /** Watch another window, or none. Throws a `PresenceError` for an invalid one, or the fifth on one group. */
  move(window?: GroupWindow | null): void
  /** Stop watching. Other calls and hooks for the group go on. */
  close(): void
}

/** A set of users, watched regardless of rooms. Users that the gateway refuses are removed. */
export interface Watch {
  readonly users: ReadonlySet<string>
  readonly statuses: Map<string, Status>
  onStatus(handler: (event: StatusEvent) => void): Stop
  /** Rejects if a user is refused. The others are watched all the same, unless their permit has failed. */
  add(users: string[], options?: PermitOption): Promise<unknown>
  /** Stop watching these users. Names that are not in this watch are ignored. */
  remove(users: string | string[]): void
  close(): void
}

/** What this device is doing. Watchers of the user see it until the session ends. */
export interface Activities {
  /**
   * Set an activity, or clear it with null. Resolves when a gateway has this value or a later one.
   * Beyond 5 changes in 20 s, the client waits and then sends the latest.
   */
  set<G = Meta>(name: string, data: GivenMeta<Meta, G> | null): Promise<void>
}

export interface Options {
  /**
   * Identifies the user. A function is called for each connection, and before a token expires. It
   * ends the client with `LoggedOut`, or with a `Response` that has the status 401. If it fails or
   * takes over 2 s at a reconnect, the client uses the last token, and shows a late one afterwards.
   */
  token: string | (() => Credential | Promise<Credential>)
  /** The kind of device. Default: `web`. */
  device?: string
  /** The initial status of the device. Default: `online`. */
  status?: "online" | "away" | "dnd"
  /**
   * A name such as the workspace's. Clients with the same home meet at one gateway, which saves a
   * cluster work. Default: the token's namespace, if it names one.
   */
  home?: string
  /** Whether the client follows its page through reloads, Back and closing. Default: true. */
  lifecycle?: boolean
  /**
   * How long rooms keep a page that has closed or reloads. Default, and at most: the grace period.
   * The user's status always keeps the whole grace period. A slower reload is a leave and a join.
   */
  roomLingerMs?: number
  /**
   * Whether the device keeps its session and rooms, as `away` and for up to 5 minutes, while its
   * socket answers but its timers stand still: behind a dialog, or in Android's background.
   * Default: true. With false, it times out like a silent device.
   */
  allowDormant?: boolean
  /**
   * By default, input in the page counts as use. With true, a page that is hidden for 60 s is also
   * `away`. With false, only calls count.
   */
  activity?: boolean
  /** React Native's `AppState`. With it, the device is `away` while the app is in the background. */
  appState?: {
    currentState: string | null | undefined
    addEventListener(type: "change", handler: (state: string) => void): { remove(): void }
  }
  /**
   * With `leave`, the client has no connection in the background, and the device leaves after the
   * grace period. Meanwhile `onLink` reports `lost`, and calls wait. An app that starts there
   * connects when it is first shown. Without `appState`, a hidden page is in the background.
   * Default: `away`.
   */
  background?: "away" | "leave"
  /** The WebSocket class. Default: the global one. */
  WebSocket?: unknown
  /** The source of jitter, for tests. */
  random?: () => number
}

export interface Client {
  readonly connected: boolean
  readonly user: string | undefined
  /** The last welcome from a gateway. */
  readonly welcome: { session: string; gateway: string; server_ms: number } | null
  /** Why the session ended; null until it ends. */
  readonly ended: { code: number; message: string } | null
  /** The user's own intent. Undefined until a gateway has told it, which does not mean "none". */
  readonly intent: Readonly<Intent> | undefined
  readonly activities: Activities
  /** Join a room and load all its entries: with `start` or `end` only that range of users, and with `counts` none. */
  join<M = Meta, G = M>(room: string, meta?: GivenMeta<M, G>, options?: KeyRange & PermitOption & { counts?: boolean }): Room<M>
  /**
   * Watch a room without joining it, or only a range of users. Call it again to change the
   * range: it returns the same `Room`, and users outside the range leave with an empty reason.
   */
  observe<M = Meta>(room: string, options?: KeyRange & PermitOption): Room<M>
  /**
   * Watch the `count` of a whole room, which changes at most once a second, and load no entries. It
   * can join, send, listen and type. It has entries only while another call needs them.
   */
  count(room: string, options?: PermitOption): Room
  /** Watch the counts of a group, and a window of its members if one is given. Throws like `Group.move`. */
  group(name: string, options?: PermitOption & { window?: GroupWindow | null }): Group
  watch(users: string | string[], options?: PermitOption): Watch
  /** Renew the token without reconnecting. A token of another user ends the client. */
  setToken(token: Options["token"]): void
  /**
   * Call the token function and all permit functions now, as after a change of the profile. Resolves
   * when a gateway has accepted their results. Otherwise the session goes on, and it rejects with
   * `unavailable` if a function fails, `unauthorized` or `token_expired` if the token is refused,
   * `forbidden` if a permit is, or `rate_limited`.
   */
  refresh(): Promise<void>
  /** Set the status of this device, in all rooms. */
  setStatus(status: "online" | "away" | "dnd"): Promise<void>
  /**
   * Report that the user is at this device, which postpones `away`. Sends once a minute at most.
   * Call it for input that the client cannot see: in an iframe, such as that of a
   * rich-text editor, or in React Native from the root view's `onTouchStart`.
   */
  noteActivity(): void
  /**
   * Report that the network is back or has changed, as React Native's NetInfo tells. The client then
   * dials at once, or checks its socket and is uncertain until the answer. It still keeps a pause
   * that a gateway has asked for. A page, and an app with `appState` that is opened, wake by themselves.
   */
  wake(): void
  /**
   * Replace the user's intent, or without an argument clear it. A text without a status leaves her
   * `invisible`, and `until` then ends only the text. An `undefined` that would show more is refused.
   * Resolves once it is saved. After `unavailable` it may be in force, so repeat the call.
   */
  setIntent(intent?: {
    status?: "" | "online" | "away" | "dnd" | "invisible"
    text?: string
    emoji?: string
    until?: number
  }): Promise<void>
  /** Change the text or the emoji, and keep the rest. An empty string clears a field. */
  updateIntent(fields: { text?: string; emoji?: string }): Promise<void>
  /** Fires when the user's own intent has loaded, changes on any device, or expires. */
  onIntent(handler: (intent: Readonly<Intent>) => void): Stop
  /** `lost` also fires for each failed attempt before the first connection. */
  onLink(handler: (event: LinkEvent) => void): Stop
  /**
   * Fires for refusals without a promise: of a `join`, a `watch`, or state resent on reconnect. Also
   * fires when a permission ends, after the client has stopped showing `target`, and for refused messages.
   */
  onRefused(handler: (error: PresenceError) => void): Stop
  /** End the session. Subscribers see this device leave at once. */
  close(): void
}

/**
 * Return a client of these gateways. It connects at once, and reconnects until it is closed.
 * A call whose frame would exceed 65,536 bytes fails with `too_big`, and is not sent.
 */
export function connect(urls: string | string[], options: Options): Client

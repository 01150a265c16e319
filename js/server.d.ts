// The kit for backends. These are its only declarations: `tsc` checks the code in `server/` against them.

import type { AsJson, Count, Entry, GivenMeta, Intent, JoinEvent, Json, LeaveEvent } from "./presence.js"
import type { Meta, Profile, Status, StatusEvent, UpdateEvent, View } from "./presence.js"

export type { Entry, Intent, Meta, Profile, Status, View }

/** Any list of names. One string is none, although it is iterable. */
export type Names = Iterable<string> & object

/** A literal name, or what `prefix` or `exact` returns. */
export type Name = string | { readonly kind: "prefix" | "exact"; readonly text: string }

/** Return what stands for all rooms or users whose names begin with `text`, in a token or a revocation. */
export function prefix(text: string): Name
/** Return what stands for one room or user, also where a plain name that ends in `*` is refused. */
export function exact(text: string): Name

/** A time, as a `Date` or in milliseconds since 1970. */
export type Time = Date | number

export interface BackendOptions {
  /** The secret that signs tokens, or a private key in PEM (PKCS #8). Leave it out in development mode; with `undefined`, each call fails. */
  key?: string | Uint8Array | undefined
  /** The content of the webhook key file, for `readWebhook`. */
  webhookKey?: string | Uint8Array | undefined
  /** The tenant of all tokens and calls. Default: `default`; `undefined` is refused. */
  namespace?: string | undefined
  /** How long each request is tried, over all gateways. Default: 10,000. */
  timeoutMs?: number | undefined
  /** Sends the requests, as through a proxy. Default: the global one. */
  fetch?: ((url: string, init: RequestInit) => Promise<Response>) | undefined
}

/** A list without a value counts as an empty one. */
export interface PermitOptions<List = Names> {
  /** The rooms to join, to watch, and to say something in. */
  join?: List
  watch?: List
  say?: List
  /** The users whose status may be watched. */
  users?: List
  /** The groups whose counts and members may be watched. */
  groups?: List
  /** Default: one hour. */
  ttlMs?: number
  /** The name by which `revokeToken` finds it. */
  tokenId?: string
  /** Appears in the user's entries in rooms, such as a name and an avatar. */
  profile?: Profile
  /** The rooms in which the user counts for triggers even while invisible. A permit must also `join` them. */
  keep?: List
  /** The rooms in which the user is an ordinary member even while invisible. A permit must also `join` them. */
  visibleIn?: List
}

export interface TokenOptions extends PermitOptions<Iterable<Name> & object> {
  /** Whether the user, such as a guest, leaves no record. */
  ephemeral?: boolean
}

/** A user has become `online`, `away`, `dnd` or `offline`. It may arrive late, or again. */
export interface StatusChange {
  namespace: string
  user: string
  status: "online" | "away" | "dnd" | "offline"
  previous: Status["status"]
  /** Of one user's changes, the one with the greatest number is the newest. */
  number: number
  /** The time of the change, in milliseconds since 1970. */
  at: number
  /** Set if an `offline` is uncertain. */
  as_of?: number
  /** False if the user may be connected to a server that is out of contact. */
  certain: boolean
  /** How an `offline` user has left, if the service knows. */
  reason?: LeaveReason
  /** The last contact with her, as in her status. After a broken connection it is before `at`. */
  last_seen?: number
}

/** Whether a user is using a device. No status that she has chosen changes that. */
export interface Attention {
  user: string
  /** `unknown` while she may be at a device that is out of contact. */
  state: "active" | "idle" | "offline" | "unknown"
  /** The kinds of device that she is using, and the other kinds that have a session. */
  devices: string[]
  idle_devices: string[]
  /** If `idle`, her last use; if `offline`, her last contact. Absent if that is not known. */
  since?: number
}

/** The users that are not known to be using a device. */
export interface Absent extends Array<string> {
  /** Those of them that are certainly idle or offline. */
  readonly away: string[]
  /** The others, who may be behind a silent server or on their way back after a restart. */
  readonly unknown: string[]
}

/** How a device has left. Later releases may add reasons. */
export type LeaveReason = Exclude<LeaveEvent["reason"], "">

/** A trigger of `whenGone` has fired. It may arrive late, or again. If its user was forgotten, it has only `id`, `namespace` and the reason `erased`. */
export interface Gone {
  type: "presence.gone"
  id: string
  namespace: string
  /** Absent if the trigger has waited for an empty room. */
  user?: string
  /** Without `room:`. Absent if the trigger has waited until the user is offline. */
  room?: string
  /** That of the last leave. Absent if nobody was seen there. */
  reason?: LeaveReason
  /** The time of that leave in milliseconds since 1970, if the service knows it. */
  left_at?: number
}

/** A trigger of `whenBack` has fired. It may arrive late, or again. */
export interface Back {
  type: "presence.back"
  id: string
  namespace: string
  /** Absent if the trigger has waited for anybody in a room. */
  user?: string
  /** Without `room:`. Absent if the trigger has waited until the user uses a device. */
  room?: string
}

/** What a webhook reports. */
export type WebhookEvent = (StatusChange & { type: "presence.status" }) | Gone | Back

/**
 * A genuine webhook about another tenant. Answer it with 2xx, or it comes again. The parameter only
 * shows in the compiler's error for a handler that takes this for another kind.
 */
export interface OtherNamespace<_Hint = "compare type for each kind; see CHANGELOG.md#say-whose-webhooks-you-read"> {
  type: "presence.other_namespace"
  namespace: string
}

/** With both names a trigger waits until the user has left the room. With one, until the user is offline or the room is empty. */
export type TriggerTarget = { user: string; room: string } | { user: string; room?: never } | { user?: never; room: string }

/** A trigger of `whenGone` or `whenBack` whose webhook the app has not yet accepted. */
export interface Trigger extends Pick<Gone, "id" | "user" | "room" | "reason" | "left_at"> {
  after_ms: number
  /** When it was set, in milliseconds since 1970, and in which zone. Only that zone posts it. */
  set_at: number
  zone: string
  /** `leave`, `arrival`, `after`, `contact`, `returns`, `shard`, `receiver`, `sender`, or `webhook` if its zone has none. */
  waits_for: string
  /** Whether it is one of `whenBack`. */
  is_back: boolean
}

/** The headers of a request, from `fetch` or from Node's `http`. */
export type WebhookHeaders = { get(name: string): string | null } | { [name: string]: string | string[] | undefined }

/** The devices in a room, and how far that list can be trusted. */
export interface RoomState<M = Meta> extends View {
  entries: Entry<M>[]
  /** The parts of the service that are out of contact. */
  silent: string[]
  /** Refs of the entries that can be confirmed neither as present nor as gone. */
  unreachable: string[]
  /** Return the users in the room by name, each with their devices, oldest first. */
  who(): Map<string, Entry<M>[]>
}

/** A list that is fetched page by page, anew for each iteration. */
export interface Listing<T> extends AsyncIterable<T> {
  /** Set at the end of an iteration, unless items may have been missing from it. */
  readonly complete: boolean
  /** Fetch all pages. */
  all(): Promise<{ items: T[]; complete: boolean }>
}

/** An occupied room, without its invisible users. */
export interface RoomCount extends Count {
  /** The name, without `room:`. */
  room: string
}

/** The number of users that have a session, without the invisible ones. */
export interface OnlineCount {
  count: number
  by_status: { [status in Status["status"]]?: number }
  /** False if users may be missing. */
  complete: boolean
}

/** The ids of members, or for each id the key to sort by, which watchers see. */
export type GroupMembers = Names | ReadonlyMap<string, string | null> | { readonly [user: string]: string | null }

/** A member in a window of a group. */
export interface GroupMember {
  user: string
  status: Status["status"]
  /** What she is sorted by, if that is not her id. */
  key: string
  text: string
  emoji: string
}

/** The counts of a group by status, and a window of its members. Invisible ones are `offline`. */
export interface GroupState extends Record<Status["status"], number> {
  /** The number of members that are `online`, `away` or `dnd`, and of all. */
  present: number
  total: number
  /** False if the counts and the order may be out of date. */
  certain: boolean
  /** The position of the first of `members`. */
  start: number
  /** The present by key, then the unreachable, then the rest. */
  members: GroupMember[]
}

export interface PublishOptions {
  /** Exactly the rooms that the device is in, each with its meta. */
  rooms?: { [room: string]: object }
  /** Default: `online`. */
  status?: "online" | "away" | "dnd"
  /** Default: `web`. */
  device?: string
  leaseMs?: number
  profile?: Profile
}

/** The session of a device without a socket. */
export interface HttpSession {
  since: number
  /** How long the session lasts without another `publish`, and how often to send one. */
  lease_ms: number
  beat_ms: number
}

export interface Privacy {
  /** The audience of the last-seen time. */
  last_seen: "everybody" | "nobody"
}

/** How far the erasure of a user has come. It goes on by itself. */
export interface Erasure {
  done: boolean
  /** The workers, gateways and shards that may still have data of the user. */
  awaited: string[]
}

export interface ChangesOptions {
  rooms?: Names
  users?: Names
  /** Ends the iteration, also while it waits for an event. */
  signal?: AbortSignal
}

/** An event of `changes`. A `topic` is `room:NAME`, or in a refusal also `user:NAME`. */
export type Change<M = Meta> =
  | { type: "connected"; gateway: string; resumed: boolean }
  | { type: "interrupted"; reason: string; retryMs: number }
  | ({ type: "join"; topic: string } & JoinEvent<M>)
  | ({ type: "update"; topic: string } & UpdateEvent<M>)
  | ({ type: "leave"; topic: string } & LeaveEvent<M>)
  | { type: "snapshot"; topic: string }
  | ({ type: "view"; topic: string } & View)
  | ({ type: "count"; topic: string } & Count)
  | ({ type: "status" } & StatusEvent)
  | { type: "lagging"; step: "snapshot" | "counts" | "whole"; behindMs: number }
  | { type: "refused"; topic: string; code: string; message: string; action: string }

/**
 * An app server's access to a cluster. Create one for the whole program.
 *
 * A call that sends a request may reject with `RequestRefused`, or with `Unavailable` if no gateway
 * answers. A command may then still take effect. `fetch` cannot put the names `.` and `..` into a
 * path, so most commands refuse them. An `undefined` or null that would widen a call is refused.
 */
export class Backend {
  /** `urls` are the HTTP or WebSocket URLs of one or more gateways, in order of preference. */
  constructor(urls: string | Names, options?: BackendOptions)
  /** The HTTP URLs of the gateways. */
  readonly urls: string[]
  /** The tenant of all tokens and calls. */
  readonly namespace: string

  /**
   * Return a login token for a user's clients. It opens the names and prefixes of `join`, `watch`,
   * `say`, `users` and `groups`. `keep` and `visibleIn` take a name that ends in `*` only as `exact`.
   */
  token(user: string, options?: TokenOptions): Promise<string>
  /** Return a permit that adds exactly these rooms, users and groups to a user's token. */
  permit(user: string, options: PermitOptions): Promise<string>
  /**
   * Return what a webhook reports about this namespace. Give a `Request` whose
   * body is unread, or the headers and the body as it arrived. Rejects with `WebhookRefused` if the
   * request is forged, altered, or more than 5 minutes old.
   */
  readWebhook(request: Request | WebhookHeaders, body?: string | Uint8Array | ArrayBuffer): Promise<WebhookEvent | OtherNamespace>
  /** As `readWebhook`, for a receiver that serves all namespaces. */
  readAnyWebhook(request: Request | WebhookHeaders, body?: string | Uint8Array | ArrayBuffer): Promise<WebhookEvent>

  /** Return the status of any number of users, in their order and by their given spelling. */
  statuses(users: Names): Promise<Map<string, Status>>
  /**
   * Return whether any number of users are using a device, whatever status they have chosen. An
   * invisible user is as if she had signed off, unless you `reveal` her.
   */
  attention(users: Names, options?: { reveal?: boolean }): Promise<Map<string, Attention>>
  /** Return the users whose `attention` is not `active`, and who may need a push or a mail. */
  absent(users: Names, options?: { reveal?: boolean }): Promise<Absent>
  /** Return `absent` of all members of a group. */
  absentIn(group: string, options?: { reveal?: boolean }): Promise<Absent>
  /** List the statuses of all users that have a session, except invisible ones, in no particular order. */
  online(): Listing<Status>
  /** Return the number of users that `online` would list. */
  countOnline(): Promise<OnlineCount>
  /** Return all entries of a room. The quality is that of its worst page. */
  room<M = Meta>(room: string): Promise<RoomState<M>>
  /** Return any number of rooms as `room` does, in few requests, in their order and by their given spelling. */
  readRooms<M = Meta>(names: Names): Promise<Map<string, RoomState<M>>>
  /** List the occupied rooms whose names begin with `prefix`, in no particular order. */
  rooms(options?: { prefix?: string }): Listing<RoomCount>
  /**
   * Yield the present state of rooms and users, and then their changes. The reader does not appear
   * online. After `interrupted` the stream resumes at any gateway, for as long as that takes.
   * After 2 s without a gateway, it reports its rooms as `partial` and its statuses as uncertain.
   *
   * It follows up to 2,000 names of 32 kB in all. They go into one URL, which a proxy must allow.
   */
  changes<M = Meta>(options: ChangesOptions): AsyncGenerator<Change<M>, void, undefined>
  /** Return why a user has a status, for operators. It reveals invisible users. */
  explain(user: string, options?: { watcher?: string }): Promise<Meta>
  /** Return what a user has chosen, also if that is `invisible`. */
  intent(user: string): Promise<Intent>

  /**
   * Replace a user's intent, or without one clear it. A text without a status leaves her `invisible`,
   * and `until` then ends only the text. The status `online` stands for none.
   */
  setIntent(user: string, intent?: { status?: Intent["status"] | "online"; text?: string; emoji?: string; until?: Time }): Promise<void>
  /** Change the text or the emoji of a user's intent, and keep its status and its expiry. */
  updateIntent(user: string, fields: { text?: string; emoji?: string }): Promise<void>
  /**
   * Give any number of users a status, or with `online` none. Invisible users stay as they are, and all
   * keep their texts: `until` ends only the status. After an error, some may have it: repeat the call.
   */
  updateIntents(users: Names, change: { status: "online" | "away" | "dnd"; until?: Time }): Promise<void>
  /**
   * Show what a user is doing, until a time that is at most 30 days ahead. The activity shows only
   * while the user is shown as present, or with `offline` always.
   */
  setActivity<G = Meta>(user: string, name: string, data: GivenMeta<Meta, G>, options: { until: Time; offline?: boolean }): Promise<void>
  /** End an activity of `setActivity` at once. */
  clearActivity(user: string, name: string): Promise<void>
  /**
   * Send a message without a user to a room's listeners, at most once. `timeoutMs` replaces the
   * backend's timeout, and includes the wait behind other messages.
   */
  send<P = Json>(room: string, event: string, payload?: Json | (P & AsJson<P>), options?: { timeoutMs?: number | undefined }): Promise<void>
  /** Keep a device without a socket online. `session` names it. Repeat the call before the lease ends. */
  publish(user: string, session: string, options?: PublishOptions): Promise<HttpSession>
  /** End a session of `publish` at once. */
  withdraw(user: string, session: string): Promise<void>
  /** End all sessions of a user, or the one that has the entry `ref`. With `revoke`, log the user out. */
  kick(user: string, options?: { reason?: string; revoke?: boolean; ref?: string }): Promise<void>
  /** Hide a user from watchers. To them the user has signed off. */
  block(user: string, watchers: string | Names): Promise<void>
  /** Show a user to these watchers again. */
  unblock(user: string, watchers: string | Names): Promise<void>
  /** Return the watchers from which a user is hidden. */
  blocked(user: string): Promise<string[]>
  /** Return what `setPrivacy` has set. */
  privacy(user: string): Promise<Privacy>
  /** Set the audience of a user's last-seen time. */
  setPrivacy(user: string, privacy: { lastSeen: Privacy["last_seen"] }): Promise<void>
  /**
   * Refuse a user's tokens and permits up to the end of this second. With `room`, `users` or `group`, they
   * stay valid for everything else. An empty list revokes nothing. Give a name that ends in `*` as
   * `exact`, which also revokes the names that begin with it.
   */
  revoke(user: string, options?: { room?: Name; users?: Iterable<Name> & object; group?: Name }): Promise<void>
  /** Refuse the token or permit with this `tokenId`, which expires by `until`. */
  revokeToken(tokenId: string, options: { until: Time }): Promise<void>
  /** Refuse all tokens and permits of the namespace so far. It takes a second. */
  revokeAll(): Promise<void>
  /** End a user's sessions, revoke the tokens, and erase all records. Repeat until `done`. */
  forget(user: string): Promise<Erasure>
  /** Return how far the erasure of a user has come, or null if none was ordered. */
  forgotten(user: string): Promise<Erasure | null>

  /**
   * Replace the up to 100,000 members of a group, and return their number once they are saved. Only the
   * difference is written, and an empty list ends the group. Each 2,000 members add a second to the timeout.
   */
  setGroup(name: string, members: GroupMembers): Promise<number>
  /** Add members or change their keys, remove others, and return the size. */
  updateGroup(name: string, changes: { add?: GroupMembers; remove?: Names }): Promise<number>
  /**
   * Return the counts of a group, and up to 1,000 members from a position on, online first. It applies
   * nobody's blocks, so let a user's own client watch what she is to see.
   */
  group(name: string, options?: { start?: number; size?: number }): Promise<GroupState>
  /** Return the key of each member of a group, without statuses. */
  groupMembers(name: string): Promise<Map<string, string>>

  /**
   * Ask for one webhook, `Gone`, once the target has certainly been gone for `afterMs`, by default
   * 15,000. Resolves once the trigger is saved. Never use an id twice: then a late or repeated webhook
   * cannot hit a newer grant.
   */
  whenGone(id: string, options: TriggerTarget & { afterMs?: number }): Promise<void>
  /**
   * End the trigger that has this id, user and room. Its webhook may be under way. Resolves with whether
   * one was armed. If not, it has fired, was cancelled before, or has other names.
   */
  cancelWhenGone(id: string, options: TriggerTarget): Promise<boolean>
  /**
   * Ask for one webhook, `Back`, as soon as the user is in the room, which may be at once. With one name,
   * it waits until the user is using a device, or anybody is in the room. An invisible user is not there.
   */
  whenBack(id: string, options: TriggerTarget): Promise<void>
  /** As `cancelWhenGone`, for a trigger of `whenBack`. */
  cancelWhenBack(id: string, options: TriggerTarget): Promise<boolean>
  /** List the armed triggers that match all given names, and what each waits for, in no particular order. */
  triggers(options?: { user?: string; room?: string; id?: string }): Listing<Trigger>
}

/** An argument is invalid. */
export class UsageError extends Error {}

/** A key is unusable. */
export class ConfigError extends Error {}

/** A gateway has refused a request, and would refuse it again. */
export class RequestRefused extends UsageError {
  constructor(message: string, status: number, code: string)
  /** The HTTP status. */
  readonly status: number
  /** One of the protocol's error codes, such as `unauthorized`; empty from a proxy. */
  readonly code: string
}

/** No gateway has answered in time, or no disk could save the command. It may still take effect. */
export class Unavailable extends Error {
  constructor(message: string, retryAfterMs?: number)
  /** The wait that the gateways have asked for. */
  readonly retryAfterMs: number | undefined
}

/** An answer is not that of a gateway. */
export class RemoteProtocolError extends Error {}

/** A request is not a recent notification of the cluster. Answer it with 401. */
export class WebhookRefused extends Error {}

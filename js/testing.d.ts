import type { Intent, Options, Profile, Status } from "./presence.js"

/**
 * A gateway in memory, for tests. It accepts every request, and shows only what the test sets:
 * until then users are `offline`, and rooms are empty. Changes arrive in a microtask.
 */
export class FakeGateway {
  /** `user` is the user of its clients. Default: `me`. */
  constructor(user?: string)
  /** The props for `PresenceProvider`, and the options for `connect`. */
  readonly options: Options & { url: string }
  /** The frames that its clients have sent, as in docs/protocol.md. */
  readonly received: { type: string; [field: string]: unknown }[]
  /** An `as_of` among the fields makes any status uncertain. */
  setStatus(user: string, status: Status["status"], fields?: Partial<Status>): void
  /** Declare the members of a group, as a list or with their keys. They have the statuses of `setStatus`. */
  setGroup(group: string, members: readonly string[] | Record<string, string>): void
  /** Replace the members of a room. Each has one device, whose `ref` is the user's name. */
  setRoom(
    room: string,
    metas: { [user: string]: object },
    options?: { unreachable?: string[]; profiles?: { [user: string]: Profile } },
  ): void
  /** Set the intent of the clients' own user, as another device does. */
  setIntent(intent?: Partial<Intent>): void
  /** Deliver a message from a user, or with null from the backend. */
  send(room: string, user: string | null, event: string, payload?: unknown): void
}

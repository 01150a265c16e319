import type { Backend, LeaveReason, Status } from "./server.js"

export interface ServerOptions {
  /** Each node has its own URL. A cut needs 2. Default: 1. */
  nodes?: number
  /** The secret of tokens. With null, the token `dev:NAME` is enough. Default: a random one. */
  key?: string | null
  /** Where status changes and triggers are sent. */
  webhook?: string
  /** The secret that signs them. Default: a random one. */
  webhookKey?: string
  /** The origins of pages that may connect. */
  origins?: string[]
  /** A preset of all times, which `knobs` overrides. */
  times?: "default" | "quick"
  /** Shorter times, such as `{ grace_connection: "200ms" }`. */
  knobs?: { [name: string]: string | number }
  /** Further flags of `presence serve`, such as `["--open"]`. */
  flags?: string[]
  /** The program and its first arguments, such as `["uv", "run", "presence"]`. Default: `["presence"]`. */
  command?: string[]
}

/** A throwaway `presence serve`, with free ports and no files. */
export interface Server {
  /** The addresses of node 0: for clients, and for HTTP and the web page. */
  readonly url: string
  readonly httpUrl: string
  /** The addresses of all nodes, for clients. */
  readonly urls: string[]
  /** The kit, which asks node 0 first, and the keys that it has. */
  readonly backend: Backend
  readonly key: string | undefined
  readonly webhookKey: string
  /** Return the kit of a tenant. `backend` is that of the namespace `default`. */
  backendFor(namespace: string): Backend
  /** Resolve when the kit reads that status, and reject if it does not in time. Default: 10 s. */
  waitFor(user: string, status: Status["status"], options?: { timeoutMs?: number; namespace?: string }): Promise<Status>
  /**
   * Post the webhook of an armed trigger now, whether or not its user is there, and end the trigger.
   * Resolves once the app has answered, and rejects unless that was with 2xx. Default `reason`: `left`.
   * The reason `erased` gives the webhook of a forgotten user.
   */
  fire(id: string, options?: { reason?: LeaveReason | null; namespace?: string }): Promise<void>
  /** Cut a node off from the others, by default the last one. */
  cut(node?: number): Promise<void>
  /** End all cuts. */
  heal(): Promise<void>
  /** Drop a node's clients and close its port for good, so that they must move. */
  killGateway(node: number): Promise<void>
  /** Resolve when the process has ended. Rejects if it has failed. */
  stop(): Promise<void>
}

/** Start a server, and resolve when it is ready. It ends with this process at the latest, also after a crash. */
export function startServer(options?: ServerOptions): Promise<Server>

// One session, which connects, resumes and retries like the bundled clients.
const { Beliefs } = require("./beliefs.cjs");
const { ReconnectPolicy } = require("./reconnect.cjs");
const { Connection } = require("./websocket.cjs");

const HEARTBEAT_MS = 25_000;
const NAMES_PER_REPEATED_SUB = 50;
const RETRY_MS_MIN = 1_000;

class Client {
  /** `crowd` has the settings, and keeps the tally; see `day.cjs`. */
  constructor({ user, server, friends, rooms }, token, crowd) {
    this.user = user;
    this.server = server;
    this.token = token;
    this.crowd = crowd;
    this.beliefs = new Beliefs(friends, rooms, crowd);
    this.policy = new ReconnectPolicy(server, crowd.ports.length);
    this.status = this.helloStatus = "online";
    this.connection = this.timer = this.session = this.since = undefined;
    this.isWelcomed = this.hasEnded = false;
    this.resume = this.startedAt = this.heardAt = this.changedAt = this.lastId = 0;
    /** The `sub` requests without an answer, by id. */
    this.requests = new Map();
    /** The fields of each `sub` of groups, and the last counts of each group. */
    this.groupSubs = [];
    this.counts = undefined;
  }

  watchGroups(subs) {
    this.groupSubs = subs;
    this.counts = new Map();
    if (this.isWelcomed) this.connection.send(...subs.map((fields) => this.sub(fields)));
  }

  start() {
    this.startedAt = performance.now();
    this.crowd.online.set(this.user, this);
    this.crowd.waiting.add(this);
    this.dial();
  }

  change() {
    this.status = this.status === "online" ? "away" : "online";
    this.changedAt = performance.now();
    if (this.isWelcomed) this.connection.send({ type: "set", status: this.status });
  }

  end({ withBye }) {
    if (withBye && this.isWelcomed) this.connection.send({ type: "bye" });
    else this.connection.close();
    clearTimeout(this.timer);
    this.hasEnded = true;
    this.isWelcomed = false;
    this.crowd.online.delete(this.user);
    this.crowd.waiting.delete(this);
  }

  beat(now) {
    if (!this.isWelcomed) return;
    const isQuiet = now - this.heardAt < HEARTBEAT_MS / 2;
    this.connection.send(isQuiet ? { type: "ping", quiet: true } : { type: "ping", t: now | 0 });
  }

  dial() {
    if (this.session) this.crowd.onAttempt(this);
    const greetingMs = this.policy.begin(performance.now());
    this.timer = setTimeout(() => this.onLost("no welcome in time"), greetingMs * this.crowd.slow);
    const server = this.crowd.slow > 1 ? this.server : this.policy.server;
    this.connection = new Connection(this.crowd.ports[server], this);
  }

  onOpen() {
    const hello = { type: "hello", token: this.token, status: this.status };
    if (this.crowd.caps.length > 0) hello.caps = this.crowd.caps;
    if (this.crowd.hasProfiles) hello.activities = { game: { text: `Playing match ${this.user}` } };
    if (this.session) Object.assign(hello, { session: this.session, resume: ++this.resume });
    this.helloStatus = this.status;
    this.connection.send(hello);
  }

  onLost(cause, retryAfterMs = 0) {
    if (this.hasEnded) return;
    this.crowd.onSetback(this.isWelcomed ? "lost connection" : cause);
    this.crowd.waiting.add(this);
    this.connection.close();
    this.isWelcomed = false;
    this.requests.clear();
    this.beliefs.noteDisconnected();
    clearTimeout(this.timer);
    const waitMs = this.policy.noteLost(performance.now(), retryAfterMs);
    this.timer = setTimeout(() => this.dial(), waitMs);
  }

  onMessage(message) {
    if (this.hasEnded) return;
    this.heardAt = this.crowd.tickedAt;
    if (message.type === "welcome") return this.onWelcome(message);
    if (message.type === "err") return this.onError(message);
    if (message.type === "ok") return this.requests.delete(message.id);
    if (message.type === "group") return this.counts.set(message.group, message);
    const wasIncomplete = this.beliefs.missing > 0;
    this.beliefs.take(message);
    if (wasIncomplete && this.beliefs.missing === 0) this.crowd.onListed(this);
    if (message.check && this.beliefs.failsCheck(message)) {
      this.connection.send(this.sub({ topics: [message.topic] }));
    }
  }

  onWelcome({ session, server_ms }) {
    clearTimeout(this.timer);
    const since = (this.since ??= server_ms);
    const sets = this.beliefs.rooms.map(({ topic }) => ({ type: "set", topic, meta: {}, since }));
    if (this.status !== this.helloStatus) sets.unshift({ type: "set", status: this.status });
    const subs = [...this.subscriptions(), ...this.groupSubs];
    this.connection.send(...sets, ...subs.map((fields) => this.sub(fields)));
    this.session = session;
    this.isWelcomed = true;
    this.policy.attempts = 0;
  }

  subscriptions() {
    const { rooms, friends } = this.beliefs;
    const topics = rooms.map(({ topic }) => topic);
    const users = Array.from(friends, (user) => `u${user}`);
    // The baseline has no cursors, and should not pay for the way in which our clients resume.
    if (rooms.every(({ cursor }) => !cursor)) return [{ topics, users }];
    const parts = rooms.every(({ cursor }) => cursor === rooms[0].cursor)
      ? [{ topics, cursor: rooms[0].cursor }]
      : rooms.map(({ topic, cursor }) => ({ topics: [topic], cursor }));
    while (users.length > 0) parts.push({ users: users.splice(0, NAMES_PER_REPEATED_SUB) });
    return parts;
  }

  sub(fields) {
    const request = { type: "sub", id: ++this.lastId, ...fields };
    this.requests.set(request.id, request);
    return request;
  }

  onError({ id, code, message, retry_after_ms = 0 }) {
    if (code !== "rate_limited" && code !== "unavailable") {
      throw new Error(`a client was refused with ${code}: ${message}`);
    }
    if (!this.isWelcomed) return this.onLost(code, retry_after_ms);
    this.crowd.onSetback(`request ${code}`);
    const repeat = () => {
      if (this.isWelcomed && this.requests.has(id)) this.connection.send(this.requests.get(id));
    };
    setTimeout(repeat, Math.max(retry_after_ms, RETRY_MS_MIN));
  }
}

module.exports = { Client, HEARTBEAT_MS };

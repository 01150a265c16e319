// The baseline of the day: friend lists and rooms on `ws` servers that share one Redis.
//
//   node node_redis_day.cjs REDIS_PORT KEY_FILE GRACE_MS
//
// Prints its port, and exits at the end of its input. An online user is a key that expires unless
// heartbeats renew it, and a room is a hash. Each has a channel of the same name. A user whose
// connection closes without `bye` stays for the grace period, and may return to any server.
const { createHmac, timingSafeEqual } = require("node:crypto");
const { once } = require("node:events");
const { readFileSync } = require("node:fs");
const Redis = require("ioredis");
const { WebSocketServer } = require("ws");

const TTL_S = 60;
const TOKEN_KEY = readFileSync(process.argv[3]);
const GRACE_MS = Number(process.argv[4]);

const redis = new Redis(Number(process.argv[2]), "127.0.0.1", { enableAutoPipelining: true });
const subscriber = redis.duplicate();
/** The local sessions: a set for each channel, and the latest one of each user. */
const watchers = new Map();
const sessions = new Map();
/** The latest SUBSCRIBE. Redis answers in order, so all earlier ones are done before it. */
let subscribed;

subscriber.on("message", (channel, frame) => {
  watchers.get(channel)?.forEach((session) => session.deliver(frame));
});

const keyOf = (user) => `u:${user}`;
const publish = (channel, frame) => redis.publish(channel, JSON.stringify(frame));

function userOf(token) {
  const [header, claims, signature] = token.split(".").map((part) => Buffer.from(part, "base64url"));
  const signer = createHmac("sha256", TOKEN_KEY).update(token.slice(0, token.lastIndexOf(".")));
  const { sub, exp } = JSON.parse(claims);
  const isSigned = JSON.parse(header).alg === "HS256" && timingSafeEqual(signature, signer.digest());
  if (!isSigned || exp * 1_000 < Date.now()) throw new Error("the token is invalid");
  return sub;
}

class Session {
  constructor(socket) {
    this.socket = socket;
    this.user = this.status = "";
    this.since = Date.now();
    this.saidBye = false;
    /** What this session has last stored in the user's key. */
    this.frame = "";
    this.rooms = [];
    this.channels = [];
    /** The reads in flight, and the changes that wait for them. An older read would undo one. */
    this.reads = 0;
    this.held = [];
  }

  handle(request) {
    switch (request.type) {
      case "hello":
        this.user = userOf(request.token);
        sessions.set(this.user, this);
        this.setStatus(request.status ?? "online");
        return this.reply({ type: "welcome", session: this.user, server_ms: this.since });
      case "ping":
        redis.expire(keyOf(this.user), TTL_S);
        return request.quiet || this.reply({ type: "pong", t: request.t });
      case "set":
        if (!request.topic) return this.setStatus(request.status);
        this.rooms.push(request.topic);
        return this.writeEntry(request.topic, "joins");
      case "sub":
        return this.subscribe(request);
      case "bye":
        this.saidBye = true;
        return this.socket.close(1000);
    }
  }

  reply(frame) {
    this.socket.send(JSON.stringify(frame));
  }

  deliver(frame) {
    if (this.reads > 0) this.held.push(frame);
    else this.socket.send(frame);
  }

  setStatus(status) {
    const { user, since } = this;
    this.status = status;
    this.frame = JSON.stringify({ type: "status", user, status, devices: ["desktop"], since });
    redis.setex(keyOf(user), TTL_S, this.frame);
    redis.publish(keyOf(user), this.frame);
    for (const topic of this.rooms) this.writeEntry(topic, "updates");
  }

  writeEntry(topic, kind) {
    const { user, status, since } = this;
    const entry = { ref: user, key: user, status, device: "desktop", since, meta: {} };
    redis.hset(topic, user, JSON.stringify(entry));
    publish(topic, { type: "diff", topic, [kind]: [entry] });
  }

  async subscribe({ id, topics = [], users = [] }) {
    const keys = users.map(keyOf);
    const channels = topics.concat(keys);
    const unwatched = channels.filter((channel) => !watchers.has(channel));
    for (const channel of unwatched) watchers.set(channel, new Set());
    for (const channel of channels) watchers.get(channel).add(this);
    this.channels = this.channels.concat(channels);
    if (unwatched.length > 0) subscribed = subscriber.subscribe(unwatched);
    this.reads++;
    await subscribed;
    const reads = topics.map((topic) => redis.hvals(topic));
    if (keys.length > 0) reads.push(redis.mget(keys));
    const results = await Promise.all(reads);

    this.reply({ type: "ok", id });
    for (const topic of topics) {
      const state = results.shift().join(",");
      this.socket.send(`{"type":"snap","topic":${JSON.stringify(topic)},"state":[${state}]}`);
    }
    for (const frames of results) {
      const offline = JSON.stringify(users.filter((_, at) => frames[at] === null));
      const online = frames.filter((frame) => frame !== null).join(",");
      this.socket.send(`{"type":"statuses","offline":${offline},"statuses":[${online}]}`);
    }
    if (--this.reads === 0) for (const frame of this.held.splice(0)) this.socket.send(frame);
  }

  end() {
    const unwatched = [];
    for (const channel of this.channels) {
      const others = watchers.get(channel);
      if (others.delete(this) && others.size === 0) unwatched.push(channel);
    }
    for (const channel of unwatched) watchers.delete(channel);
    if (unwatched.length > 0) subscriber.unsubscribe(unwatched);

    if (this.saidBye) this.signOff();
    else setTimeout(() => this.signOff(), GRACE_MS);
  }

  async signOff() {
    const { user } = this;
    // The user may have returned. If that was at another server, only the key shows it.
    const stored = this.saidBye ? null : await redis.get(keyOf(user));
    if (sessions.get(user) !== this) return;
    sessions.delete(user);
    if (stored !== null && stored !== this.frame) return;
    const last_seen = Date.now();
    redis.del(keyOf(user));
    redis.hset("last_seen", user, last_seen);
    publish(keyOf(user), { type: "status", user, status: "offline", last_seen });
    for (const topic of this.rooms) {
      redis.hdel(topic, user);
      publish(topic, { type: "diff", topic, leaves: [{ ref: user, key: user, reason: "left" }] });
    }
  }
}

function serve(socket) {
  const session = new Session(socket);
  socket.on("message", (data) => session.handle(JSON.parse(data)));
  socket.on("close", () => session.end());
  socket.on("error", () => socket.terminate());
}

process.stdin.on("end", () => process.exit(0)).resume();
Promise.all([redis, subscriber].map((client) => once(client, "ready"))).then(() => {
  const server = new WebSocketServer({ host: "127.0.0.1", port: 0, backlog: 4_096 });
  server.on("connection", serve).on("listening", () => console.log(server.address().port));
});

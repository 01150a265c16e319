// The commands of the day: sessions with friend lists start, change, end and resume.
const { createHmac } = require("node:crypto");
const { once } = require("node:events");
const { setTimeout: sleep } = require("node:timers/promises");
const { Worker } = require("node:worker_threads");
const { Client, HEARTBEAT_MS } = require("./client.cjs");

const TICK_MS = 2;
const CONNECTING_MAX = 100;
/** Times `crowd.slow`. A gateway admits the share that it gets in one burst. */
const CONNECTING_IF_SLOW = 30;

const newTally = () => ({
  beganAt: performance.now(),
  listedAt: performance.now(),
  listsMs: [],
  changesMs: [],
  setbacks: {},
  /** By client: how often it has tried to return. */
  attempts: new Map(),
  unmarked: new Set(),
  marked: new Set(),
  left: new Set(),
});

let tally = newTally();
let marks = 0;
const clients = [];
let tokenKey;
let probe;

const crowd = {
  ports: [],
  caps: [],
  /** Whether each user has a profile and an activity. */
  hasProfiles: false,
  /** By what factor the servers' timers are stretched. Above 1, a refused client keeps its server. */
  slow: 1,
  /** By user: the clients whose session has begun and not ended, connected or not. */
  online: new Map(),
  /** Those of them that lack a connection or a complete list. */
  waiting: new Set(),
  tickedAt: 0,

  onListed(client) {
    this.waiting.delete(client);
    tally.listedAt = performance.now();
    if (client.startedAt >= tally.beganAt) tally.listsMs.push(tally.listedAt - client.startedAt);
  },
  onMark() {
    marks += 1;
  },
  onStatus(user, status, isMarked, isUpdate) {
    const client = this.online.get(user);
    if (!client) return;
    if (status === "offline") (isMarked ? tally.marked : tally.unmarked).add(user);
    else if (isUpdate && status === client.status && client.changedAt >= tally.beganAt) {
      tally.changesMs.push(performance.now() - client.changedAt);
    }
  },
  onLeave(user) {
    if (this.online.has(user)) tally.left.add(user);
  },
  onAttempt(client) {
    tally.attempts.set(client, (tally.attempts.get(client) ?? 0) + 1);
  },
  onSetback(cause) {
    tally.setbacks[cause] = (tally.setbacks[cause] ?? 0) + 1;
  },
};

function tokenOf(sub) {
  const iat = Math.floor(Date.now() / 1_000);
  const claims = { sub, aud: "presence", iat, exp: iat + 3_600 };
  if (crowd.hasProfiles) {
    const avatar = `https://cdn.example/avatars/${sub}.png`;
    claims.presence_profile = { name: `User ${sub}`, avatar, role: "member" };
  }
  const signed = [{ alg: "HS256", typ: "JWT" }, claims]
    .map((part) => Buffer.from(JSON.stringify(part)).toString("base64url"))
    .join(".");
  return `${signed}.${createHmac("sha256", tokenKey).update(signed).digest("base64url")}`;
}

/** Gives each client one heartbeat per interval, evenly spread. */
function startHeartbeats() {
  crowd.tickedAt = performance.now();
  let [due, next] = [0, 0];
  setInterval(() => {
    const now = performance.now();
    due += ((now - crowd.tickedAt) / HEARTBEAT_MS) * clients.length;
    crowd.tickedAt = now;
    for (; due >= 1; due--) clients[(next = (next + 1) % clients.length)].beat(now);
  }, TICK_MS);
}

async function sleepUntil(at) {
  const waitMs = at - performance.now();
  if (waitMs > 0) await sleep(waitMs);
}

const COMMANDS = {
  prepare(ports, key, caps, sessions, hasProfiles, slow) {
    tokenKey = key;
    Object.assign(crowd, { ports, caps, hasProfiles, slow });
    COMMANDS.add(sessions);
    startHeartbeats();
  },

  add(sessions) {
    for (const one of sessions) clients.push(new Client(one, tokenOf(`u${one.user}`), crowd));
  },

  /** Starts `count` sessions. Returns how many have no list after `seconds`. */
  async connect(first, count, seconds) {
    const endAt = performance.now() + seconds * 1_000;
    const atOnce = Math.max(CONNECTING_MAX, CONNECTING_IF_SLOW * crowd.slow);
    let started = 0;
    while ((started < count || crowd.waiting.size > 0) && performance.now() < endAt) {
      while (started < count && crowd.waiting.size < atOnce) clients[first + started++].start();
      await sleep(TICK_MS);
    }
    return count - started + crowd.waiting.size;
  },

  /** Returns by how many ms the latest event was late. */
  async play({ seconds, events }) {
    const beganAt = performance.now();
    let lateMs = 0;
    for (const { at_s, action, session } of events) {
      await sleepUntil(beganAt + at_s * 1_000);
      lateMs = Math.max(lateMs, performance.now() - beganAt - at_s * 1_000);
      if (action === "start") clients[session].start();
      else if (action === "change") clients[session].change();
      else clients[session].end({ withBye: action === "bye" });
    }
    await sleepUntil(beganAt + seconds * 1_000);
    return lateMs;
  },

  async probe(doomedPort, port) {
    const workerData = { port, token: tokenOf("probe"), doomedPort, doomedToken: tokenOf("doomed") };
    probe = new Worker(require.resolve("./probe.cjs"), { workerData });
    await once(probe, "message");
  },

  reset() {
    tally = newTally();
  },

  /** Returns what has happened since `reset`; see `Tally` in `day.py`. */
  async tally() {
    probe?.postMessage(0);
    return {
      ...(probe && (await once(probe, "message"))[0]),
      waiting: crowd.waiting.size,
      listed_s: (tally.listedAt - tally.beganAt) / 1_000,
      lists_ms: tally.listsMs,
      changes_ms: tally.changesMs,
      setbacks: tally.setbacks,
      attempts: [...tally.attempts.values()],
      offline_unmarked: tally.unmarked.size,
      offline_marked: tally.marked.size,
      left: tally.left.size,
      marks,
    };
  },

  /** Gives each session its `sub`s of groups, and waits until the online ones have all counts. */
  async watchGroups(subs, seconds) {
    const endAt = performance.now() + seconds * 1_000;
    for (const [session, client] of clients.entries()) {
      client.watchGroups(subs[session]);
      if (session % 10 === 0) await sleep(TICK_MS);
    }
    for (const { counts, groupSubs } of crowd.online.values()) {
      while (counts.size < groupSubs[0].groups.length) {
        if (performance.now() > endAt) throw new Error(`a group had no counts after ${seconds} s`);
        await sleep(TICK_MS);
      }
    }
  },

  /** Returns the different numbers of present members that the online clients have for a group. */
  presentIn(group) {
    const counts = Array.from(crowd.online.values(), (client) => client.counts.get(group));
    return [...new Set(counts.map(({ online = 0, away = 0, dnd = 0 }) => online + away + dnd))];
  },

  waiting: () => crowd.waiting.size,
  checksums: () => Array.from(crowd.online.values(), (client) => client.beliefs.checksum()),
};

module.exports = COMMANDS;

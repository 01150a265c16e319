// The baseline presence service: `ws` servers that share their rooms through one Redis.
//
//   node node_redis.cjs REDIS_PORT LEASE_MS
//
// Prints its port, and exits at the end of its input. A room is a Redis hash of entries and a
// channel of the same name. The server speaks the part of the native protocol that the load
// generators use, so both services get the same requests and send the same entries.
const { randomBytes } = require("node:crypto");
const { once } = require("node:events");
const Redis = require("ioredis");
const { WebSocketServer } = require("ws");

const LEASE_MS = Number(process.argv[3]);

const redis = new Redis({ host: "127.0.0.1", port: Number(process.argv[2]) });
// A subscribed connection cannot send other commands.
const subscriber = redis.duplicate();
/**
 * By topic: the local sockets, the frames that arrived while each pending snapshot was read, and
 * the promise of the Redis subscription.
 */
const rooms = new Map();

subscriber.on("message", (topic, frame) => {
  const room = rooms.get(topic);
  if (!room) return;
  for (const socket of room.sockets) socket.send(frame);
  for (const frames of room.joining) frames.push(frame);
});

/** Stores an entry and publishes it, in one round trip. `kind` is "joins" or "updates". */
function write(topic, kind, entry) {
  const json = JSON.stringify(entry);
  const frame = `{"type":"diff","topic":${JSON.stringify(topic)},"${kind}":[${json}]}`;
  return redis.pipeline().hset(topic, entry.ref, json).publish(topic, frame).exec();
}

function remove(topic, { ref, key }) {
  const frame = JSON.stringify({ type: "diff", topic, leaves: [{ ref, key, reason: "left" }] });
  return redis.pipeline().hdel(topic, ref).publish(topic, frame).exec();
}

/**
 * Subscribes first and reads second. Otherwise a change in between would be missed. A change can
 * overtake an older snapshot on the other connection, so it is repeated after the snapshot.
 */
async function subscribe(socket, topic) {
  let room = rooms.get(topic);
  if (!room) {
    room = { sockets: new Set(), joining: new Set(), subscribed: subscriber.subscribe(topic) };
    rooms.set(topic, room);
  }
  room.sockets.add(socket);
  await room.subscribed;
  const frames = [];
  room.joining.add(frames);
  const state = await redis.hvals(topic).finally(() => room.joining.delete(frames));
  socket.send(`{"type":"snap","topic":${JSON.stringify(topic)},"state":[${state.join(",")}]}`);
  for (const frame of frames) socket.send(frame);
}

function unsubscribe(socket, topic) {
  const { sockets } = rooms.get(topic);
  sockets.delete(socket);
  if (sockets.size === 0) {
    rooms.delete(topic);
    subscriber.unsubscribe(topic);
  }
}

function serve(socket) {
  const ref = randomBytes(8).toString("hex");
  const entries = new Map();
  const topics = new Set();
  let key = "";

  async function handle(request) {
    const { topic, meta } = request;
    switch (request.type) {
      case "hello":
        key = request.token.replace(/^dev:/, "");
        break;
      case "ping":
        socket.send(JSON.stringify({ type: "pong", t: request.t, server_ms: Date.now() }));
        break;
      case "set": {
        const entry = { ref, key, status: "online", device: "desktop", since: Date.now(), meta };
        entries.set(topic, entry);
        await write(topic, "joins", entry);
        break;
      }
      case "patch": {
        const entry = entries.get(topic);
        Object.assign(entry.meta, meta);
        await write(topic, "updates", entry);
        break;
      }
      case "say": {
        const { event, payload } = request;
        const frame = JSON.stringify({ type: "message", topic, event, payload, user: key, ref });
        await redis.publish(topic, frame);
        break;
      }
      case "sub":
        for (const name of request.topics) topics.add(name);
        await Promise.all(request.topics.map((name) => subscribe(socket, name)));
        break;
    }
  }

  socket.isAlive = true;
  socket.on("error", () => socket.terminate());
  socket.on("message", async (data) => {
    socket.isAlive = true;
    try {
      await handle(JSON.parse(data));
    } catch (error) {
      socket.send(JSON.stringify({ type: "err", message: error.message }));
    }
  });
  socket.on("close", () => {
    for (const topic of topics) unsubscribe(socket, topic);
    for (const [topic, entry] of entries) remove(topic, entry);
  });
}

async function main() {
  await Promise.all([once(redis, "ready"), once(subscriber, "ready")]);
  const server = new WebSocketServer({ host: "127.0.0.1", port: 0, perMessageDeflate: false });
  server.on("connection", serve);
  server.on("listening", () => console.log(server.address().port));
  // Closes connections that have sent nothing for a whole lease.
  setInterval(() => {
    for (const socket of server.clients) {
      if (!socket.isAlive) socket.terminate();
      socket.isAlive = false;
    }
  }, LEASE_MS);
}

process.stdin.on("end", () => process.exit(0)).resume();
main();

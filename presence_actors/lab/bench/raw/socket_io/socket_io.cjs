// The Socket.IO baseline: servers that share their rooms through the sharded Redis adapter.
//
//   node socket_io.cjs REDIS_PORT PING_INTERVAL_MS
//
// Prints its port, and exits at the end of its input. Socket.IO has rooms but no presence, so a
// member's entries are in `socket.data`, and a join collects the room's with `fetchSockets`.
const { once } = require("node:events");
const { createServer } = require("node:http");
const { createShardedAdapter } = require("@socket.io/redis-adapter");
const Redis = require("ioredis");
const { Server } = require("socket.io");

const [redisPort, pingInterval] = process.argv.slice(2).map(Number);

function serve(io, socket) {
  const ref = socket.id;
  const key = socket.handshake.auth.token.replace(/^dev:/, "");
  /** By topic: this socket's entry. */
  const entries = socket.data;

  // Joins first and reads second. Otherwise a change in between would be missed.
  socket.on("join", async (topic, meta, acknowledge) => {
    entries[topic] = { ref, key, status: "online", device: "desktop", since: Date.now(), meta };
    socket.join(topic);
    io.to(topic).emit("put", topic, entries[topic]);
    const members = await io.in(topic).fetchSockets();
    acknowledge(members.map((member) => member.data[topic]));
  });

  socket.on("change", (topic, meta) => {
    entries[topic].meta = meta;
    io.to(topic).emit("put", topic, entries[topic]);
  });

  socket.on("disconnect", () => {
    for (const topic of Object.keys(entries)) io.to(topic).emit("remove", topic, ref);
  });
}

async function main() {
  const publisher = new Redis({ host: "127.0.0.1", port: redisPort });
  const subscriber = publisher.duplicate();
  await Promise.all([once(publisher, "ready"), once(subscriber, "ready")]);

  const server = createServer();
  const io = new Server(server, {
    adapter: createShardedAdapter(publisher, subscriber),
    transports: ["websocket"],
    serveClient: false,
    pingInterval,
  });
  // Saves memory: by default, each session keeps its first HTTP request.
  io.engine.on("connection", (session) => (session.request = null));
  io.on("connection", (socket) => serve(io, socket));
  // Answered after the adapter's subscriptions, through which the other server finds this one.
  await subscriber.ping();
  server.listen(0, "127.0.0.1", () => console.log(server.address().port));
}

process.stdin.on("end", () => process.exit(0)).resume();
main();

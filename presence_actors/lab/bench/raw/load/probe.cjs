// Pings one server, in a thread of its own, so that a busy load generator does not add to the wait.
// It also watches a user who is at the doomed server, and who never returns.
// Posts once when it sees her, and answers each message with its part of the tally.
const { parentPort, workerData } = require("node:worker_threads");
const { Connection } = require("./websocket.cjs");

const PAUSE_MS = 20;
let longestMs = 0;
let pingedAt = null;
let [isSeen, lostAt, offlineS] = [false, null, null];

const longest = () => Math.max(longestMs, pingedAt === null ? 0 : performance.now() - pingedAt);

function ping() {
  pingedAt = performance.now();
  connection.send({ type: "ping", t: 1 });
}

function onStatus({ status, as_of }) {
  if (status === "online" && !isSeen) parentPort.postMessage((isSeen = true));
  if (status === "offline" && !as_of && lostAt) offlineS ??= (performance.now() - lostAt) / 1_000;
}

const doomed = new Connection(workerData.doomedPort, {
  onOpen: () => doomed.send({ type: "hello", token: workerData.doomedToken }),
  onMessage() {},
  onLost: () => (lostAt = performance.now()),
});

const connection = new Connection(workerData.port, {
  onOpen: () => connection.send({ type: "hello", token: workerData.token }),
  onMessage(message) {
    const { type } = message;
    (type === "status" ? [message] : (message.statuses ?? [])).forEach(onStatus);
    if (type === "welcome") connection.send({ type: "sub", id: 1, users: ["doomed"] });
    else if (type !== "pong") return;
    longestMs = longest();
    pingedAt = null;
    setTimeout(ping, PAUSE_MS);
  },
  onLost(cause) {
    throw new Error(`the surviving server dropped the connection that pings it (${cause})`);
  },
});

parentPort.on("message", () => parentPort.postMessage({ pong_ms_max: longest(), lost_offline_s: offlineS }));

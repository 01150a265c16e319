// Pings one server, in a thread of its own, so that a busy load generator does not add to the wait.
// Posts once when it is connected, and answers each message with the longest wait in ms.
const { parentPort, workerData } = require("node:worker_threads");
const { Connection } = require("./websocket.cjs");

const PAUSE_MS = 20;
let longestMs = 0;
let pingedAt = null;

const longest = () => Math.max(longestMs, pingedAt === null ? 0 : performance.now() - pingedAt);

function ping() {
  pingedAt = performance.now();
  connection.send({ type: "ping", t: 1 });
}

const connection = new Connection(workerData.port, {
  onOpen: () => connection.send({ type: "hello", token: workerData.token }),
  onMessage({ type }) {
    if (type === "welcome") parentPort.postMessage(0);
    else if (type !== "pong") return;
    longestMs = longest();
    pingedAt = null;
    setTimeout(ping, PAUSE_MS);
  },
  onLost(cause) {
    throw new Error(`the surviving server dropped the connection that pings it (${cause})`);
  },
});

parentPort.on("message", () => parentPort.postMessage(longest()));

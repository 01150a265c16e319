// Calls a function at even intervals, to a fraction of a millisecond.
//
// Timers have a resolution of 1 ms, which is more than a delivery takes, and would send changes in
// bursts. So a thread sleeps until each tick is due, and wakes the main one with a message.
const { Worker, isMainThread, parentPort, workerData } = require("node:worker_threads");

/** Milliseconds on a clock that all threads share. */
const now = () => Number(process.hrtime.bigint()) / 1e6;

class Metronome {
  /** Calls `onTick(number, dueAt)` for each tick from 0. Late ones follow each other at once. */
  constructor(intervalMs, onTick) {
    let next = 0;
    this.isRunning = true;
    this.thread = new Worker(__filename, { workerData: intervalMs });
    this.thread.on("message", (startAt) => {
      const last = Math.floor((now() - startAt) / intervalMs);
      for (; next <= last && this.isRunning; next++) onTick(next, startAt + next * intervalMs);
    });
  }

  stop() {
    this.isRunning = false;
    this.thread.terminate();
  }
}

if (!isMainThread) {
  const [startAt, intervalMs, never] = [now(), workerData, new Int32Array(new SharedArrayBuffer(4))];
  for (;;) {
    parentPort.postMessage(startAt);
    Atomics.wait(never, 0, 0, intervalMs - ((now() - startAt) % intervalMs));
  }
}

module.exports = { Metronome, now };

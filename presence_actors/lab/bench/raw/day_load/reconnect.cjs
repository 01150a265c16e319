// The policy of `core/session/connection.py`, for two servers and the default settings.
const QUICK_MS = 1_000;
const GREETING_MS = 3_750;
const GREETING_MS_MAX = 20_000;
const JITTER_MS = 10_000;
const PERIOD_MS_MAX = 60_000;

class ReconnectPolicy {
  constructor(server, random = Math.random) {
    /** 0 or 1: the server that is in use, or is tried next. */
    this.server = server;
    this.random = random;
    this.attempts = this.firstAt = this.roundAt = 0;
  }

  /** Counts an attempt, and returns how long it may take until the welcome. */
  begin(now) {
    if (this.attempts === 0) this.firstAt = now;
    if (this.attempts % 2 === 0) this.roundAt = now;
    return Math.min(GREETING_MS * 2 ** (this.attempts++ >> 1), GREETING_MS_MAX);
  }

  /** Chooses the next server, and returns the wait before the next attempt. */
  noteLost(now, retryAfterMs) {
    const rounds = this.attempts >> 1;
    let waitMs = retryAfterMs;
    if (rounds === 0 || this.attempts % 2 === 0) {
      const periodMs = Math.min(JITTER_MS + 2 * (this.roundAt - this.firstAt), PERIOD_MS_MAX);
      const boundMs = Math.min(QUICK_MS * 2 ** rounds, periodMs - (now - this.roundAt));
      waitMs += Math.floor(this.random() * Math.max(boundMs, QUICK_MS));
    }
    this.server = this.attempts === 2 ? Math.floor(this.random() * 2) : 1 - this.server;
    return waitMs;
  }
}

module.exports = { ReconnectPolicy };

// The policy of `core/session/connection.py`, for two or more servers and the default settings.
const GRACE_MS = 15_000;
const QUICK_MS_MAX = 1_000;
const GREETING_MS_MAX = 20_000;
const JITTER_MS = 10_000;
const PERIOD_MS_MAX = 60_000;

class ReconnectPolicy {
  constructor(server, count, random = Math.random) {
    /** The index of the server that is in use, or is tried next. */
    this.server = server;
    this.count = count;
    this.greetingMs = Math.floor(GRACE_MS / (2 * count));
    this.random = random;
    this.attempts = this.firstAt = this.roundAt = 0;
  }

  /** Counts an attempt, and returns how long it may take until the welcome. */
  begin(now) {
    if (this.attempts === 0) this.firstAt = now;
    if (this.attempts % this.count === 0) this.roundAt = now;
    const rounds = Math.floor(this.attempts++ / this.count);
    return Math.min(this.greetingMs * 2 ** rounds, GREETING_MS_MAX);
  }

  /** Chooses the next server, and returns the wait before the next attempt. */
  noteLost(now, retryAfterMs) {
    const { count } = this;
    const quickMs = Math.min(QUICK_MS_MAX, this.greetingMs);
    const rounds = Math.floor(this.attempts / count);
    let waitMs = retryAfterMs;
    if (retryAfterMs) {
      waitMs += Math.floor(this.random() * quickMs);
      this.attempts = Math.min(this.attempts, count);
      this.firstAt = now;
    } else if (rounds === 0 || this.attempts % count === 0) {
      const periodMs = Math.min(JITTER_MS + 2 * (this.roundAt - this.firstAt), PERIOD_MS_MAX);
      const boundMs = Math.min(quickMs * 2 ** rounds, periodMs - (now - this.roundAt));
      waitMs += Math.floor(this.random() * Math.max(boundMs, quickMs));
    }
    const next = this.attempts === count ? Math.floor(this.random() * count) : this.server + 1;
    this.server = next % count;
    return waitMs;
  }
}

module.exports = { ReconnectPolicy };

// One client in a busy room, with its copy of that room. It never reconnects.
const { crc32 } = require("node:zlib");
const { Connection } = require("./websocket.cjs");

const MOOD = "measured";

class Member {
  /** `crowd` has the settings, and counts what arrives; see `rooms.cjs`. */
  constructor(user, port, crowd) {
    this.user = user;
    this.room = Math.floor(user / crowd.roomSize);
    this.topic = `room:bench-${this.room}`;
    this.crowd = crowd;
    this.hasJoined = this.hasSent = false;
    /** By ref. Changed in place, since pauses of the garbage collector would count as latency. */
    this.entries = new Map();
    this.connection = new Connection(port, this);
  }

  /** Sends a change of its meta, or a message. A listener keeps the last message of each member. */
  change(sequence) {
    const { topic } = this;
    this.hasSent = true;
    this.connection.send(
      this.crowd.sendsMessages
        ? { type: "say", topic, event: "cursor", echo: true, payload: { mood: MOOD, sequence } }
        : { type: "patch", topic, meta: { sequence } },
    );
  }

  /** Asks for a pong, as the bundled clients do in a silent room, unless it has sent a change. */
  beat() {
    if (this.hasJoined && !this.hasSent) this.connection.send({ type: "ping", t: 1 });
    this.hasSent = false;
  }

  /** Leaves the refs out, because each system chooses its own. `rooms_load.py` has the same sum. */
  checksum() {
    const lines = Array.from(this.entries.values(), (one) => `${one.user} ${one.mood} ${one.sequence}`);
    return crc32(lines.sort().join("\n"));
  }

  onOpen() {
    const { topic } = this;
    this.connection.send(
      { type: "hello", token: `dev:user-${this.user}` },
      { type: "set", topic, meta: { mood: MOOD, sequence: 0 } },
      { type: "sub", topics: [topic] },
      ...(this.crowd.sendsMessages ? [{ type: "listen", topic }] : []),
    );
  }

  onLost(cause) {
    throw new Error(`client ${this.user} lost its connection (${cause})`);
  }

  onMessage(frame) {
    if (frame.as_of && this.crowd.sendsMessages) throw new Error(`client ${this.user} got a mark of doubt`);
    switch (frame.type) {
      case "diff":
        frame.leaves?.forEach(({ ref }) => this.entries.delete(ref));
        frame.joins?.forEach(this.putEntry, this);
        return frame.updates?.forEach(this.putEntry, this);
      case "message":
        return this.put(frame.ref, frame.user, frame.payload);
      case "snap":
        if (!frame.part) this.entries.clear();
        frame.state.forEach(this.putEntry, this);
        this.crowd.joined += !this.hasJoined;
        return (this.hasJoined = true);
      case "pong":
        return (this.crowd.pongs += 1);
      case "err":
        throw new Error(`client ${this.user} was refused with ${frame.code}: ${frame.message}`);
    }
  }

  putEntry({ ref, key, meta }) {
    this.put(ref, key, meta);
  }

  put(ref, user, { mood, sequence }) {
    const entry = this.entries.get(ref);
    if (entry) [entry.user, entry.mood, entry.sequence] = [user, mood, sequence];
    else this.entries.set(ref, { user, mood, sequence });
    this.crowd.section?.record(this, sequence);
  }
}

module.exports = { Member };

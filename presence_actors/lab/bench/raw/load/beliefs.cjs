// What one client believes of its friends and rooms. `day_schedule.py` has the same checksum.
const CODES = { offline: 1, online: 2, away: 3 };
/** No status but `unknown` has arrived on this connection. */
const MISSING = 0;
/** A status that the schedule never has, such as `unreachable` or one with a mark. */
const OTHER = 4;

const numberOf = (name) => Number(name.slice(1));
const fact = (user, code) => user * 8 + code;

function hash(value) {
  for (const factor of [0x9e3779b1, 0x85ebca6b]) {
    value = Math.imul(value, factor);
    value ^= value >>> 15;
  }
  return value >>> 0;
}

/** Reports to `witness.onStatus(user, status, isMarked, isUpdate)`, `onMark()` and `onLeave(user)`. */
class Beliefs {
  constructor(friends, topics, witness) {
    // Typed arrays keep millions of friends away from the garbage collector.
    this.friends = Int32Array.from(friends);
    this.codes = new Uint8Array(friends.length);
    this.rooms = topics.map((topic) => ({ topic, entries: new Map(), parts: null, cursor: undefined }));
    this.witness = witness;
    this.noteDisconnected();
  }

  noteDisconnected() {
    this.codes.fill(MISSING);
    /** The friends that the list still lacks. */
    this.missing = this.friends.length;
    this.isInDoubt = false;
  }

  take(frame) {
    switch (frame.type) {
      case "status":
        return this.takeStatus(frame);
      case "statuses":
        for (const user of frame.offline ?? []) this.takeStatus({ user, status: "offline" });
        for (const status of frame.statuses ?? []) this.takeStatus(status);
        return;
      case "doubt":
        return this.takeDoubt(frame);
      case "snap":
        return this.takeSnap(frame);
      case "diff":
        return this.takeDiff(frame);
    }
  }

  takeStatus({ user: name, status, as_of, activities }) {
    const user = numberOf(name);
    const at = this.friends.indexOf(user);
    if (at < 0) throw new Error(`a client got the status of ${name}, which it does not watch`);
    const isUpdate = this.codes[at] !== MISSING;
    if (!isUpdate && status === "unknown") return;
    if (!isUpdate) this.missing--;
    if (this.witness.hasProfiles && status === "online" && !activities) {
      throw new Error(`the status of ${name} lacks its activity`);
    }
    const hasMark = as_of !== undefined;
    if (hasMark) this.witness.onMark();
    this.codes[at] = hasMark ? OTHER : (CODES[status] ?? OTHER);
    this.witness.onStatus(user, status, hasMark || this.isInDoubt, isUpdate);
  }

  /** An `offline` that outlasts the doubt loses its mark without a frame of its own. */
  takeDoubt({ as_of }) {
    this.isInDoubt = as_of !== undefined;
    if (this.isInDoubt) return this.witness.onMark();
    this.codes.forEach((code, at) => {
      if (code === CODES.offline) this.witness.onStatus(this.friends[at], "offline", false, true);
    });
  }

  takeSnap({ topic, state, part, last, cursor }) {
    const room = this.room(topic);
    if (this.witness.hasProfiles && !state.every(({ profile }) => profile)) {
      throw new Error(`an entry of ${topic} lacks its profile`);
    }
    if (!part) room.parts = new Map();
    upsert(room.parts, state);
    if (last === false) return;
    for (const ref of room.entries.keys()) if (!room.parts.has(ref)) this.remove(room, ref);
    room.entries = room.parts;
    room.cursor = cursor;
  }

  takeDiff({ topic, joins, updates, leaves = [], cursor }) {
    const room = this.room(topic);
    upsert(room.entries, joins);
    upsert(room.entries, updates);
    for (const { ref } of leaves) if (room.entries.has(ref)) this.remove(room, ref);
    room.cursor = cursor ?? room.cursor;
  }

  remove(room, ref) {
    this.witness.onLeave(room.entries.get(ref) >> 3);
    room.entries.delete(ref);
  }

  room(topic) {
    const room = this.rooms.find((one) => one.topic === topic);
    if (!room) throw new Error(`a client got a frame of ${topic}, which it does not watch`);
    return room;
  }

  /** Returns whether the `check` of a diff differs from the room's refs. */
  failsCheck({ topic, check }) {
    let rest = BigInt(`0x${check}`);
    for (const ref of this.room(topic).entries.keys()) rest ^= BigInt(`0x${ref}`);
    return rest !== 0n;
  }

  checksum() {
    let sum = Number(this.isInDoubt);
    this.friends.forEach((user, at) => (sum += hash(fact(user, this.codes[at]))));
    for (const { entries } of this.rooms) {
      sum = hash(sum);
      for (const entry of entries.values()) sum += hash(entry);
    }
    return sum >>> 0;
  }
}

function upsert(entries, received = []) {
  for (const { ref, key, status } of received) {
    entries.set(ref, fact(numberOf(key), CODES[status] ?? OTHER));
  }
}

module.exports = { Beliefs };

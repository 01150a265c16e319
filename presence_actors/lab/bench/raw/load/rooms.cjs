// The commands of busy rooms: members change their meta on a fixed schedule, and time each delivery.
const { setTimeout: sleep } = require("node:timers/promises");
const { Member } = require("./member.cjs");
const { Metronome, now } = require("./metronome.cjs");

/** A gateway allows an address 100 clients that have yet to say hello. */
const CONNECTING_MAX = 40;
const CONNECT_S_MAX = 120;
/** How long an overloaded service may go on delivering after the last change. */
const DELIVERY_S_MAX = 120;
const POLL_MS = 5;

const members = [];
const crowd = { roomSize: 0, sendsMessages: false, joined: 0, pongs: 0, section: null };
/** The number of changes so far. Joins have the sequence number 0. */
let changes = 0;
let [usualHeartbeatS, heartbeats] = [0, null];

/** One run of changes, with its times in ms since each change was due. */
class Section {
  constructor(senders) {
    this.senders = senders;
    this.firstSequence = changes + 1;
    changes += senders.length;
    this.sent = 0;
    this.dueAt = new Float64Array(senders.length);
    /** When each change was sent, and when each member of its room read it, or 0. */
    this.lagsMs = new Float64Array(senders.length);
    this.latenciesMs = new Float64Array(senders.length * crowd.roomSize);
    /** A service may merge a client's changes, so only the last one of each must arrive. */
    this.lastChanges = new Set(new Map(senders.map((sender, change) => [sender, change])).values());
    this.missing = this.lastChanges.size * crowd.roomSize;
    this.deliveredAt = 0;
  }

  sendAll(rate) {
    const { promise, resolve } = Promise.withResolvers();
    const metronome = new Metronome(1_000 / rate, (change, dueAt) => {
      // The tick after the last change ends the section, so that it lasts as long as its rate says.
      if (change === this.senders.length) return resolve(metronome.stop());
      this.dueAt[change] = dueAt;
      this.lagsMs[change] = now() - dueAt;
      this.senders[change].change(this.firstSequence + change);
      this.sent += 1;
    });
    return promise;
  }

  /** Records the first arrival of a change. A number that was never sent shows only in a checksum. */
  record(member, sequence) {
    const change = sequence - this.firstSequence;
    if (!(change >= 0 && change < this.sent)) return;
    if (this.senders[change].room !== member.room) {
      throw new Error(`client ${member.user} received a change of another room`);
    }
    const place = change * crowd.roomSize + (member.user % crowd.roomSize);
    if (this.latenciesMs[place]) return;
    this.deliveredAt = now();
    this.latenciesMs[place] = this.deliveredAt - this.dueAt[change];
    this.missing -= this.lastChanges.has(change);
  }

  async awaitDeliveries(patienceS) {
    const pausedAt = (this.deliveredAt = now());
    while (this.missing > 0 && now() < this.deliveredAt + patienceS * 1_000) {
      if (this.deliveredAt > pausedAt + DELIVERY_S_MAX * 1_000) {
        throw new Error(`the service is still behind ${DELIVERY_S_MAX} s after the last change`);
      }
      await sleep(POLL_MS);
    }
  }
}

/** The members take turns, so their heartbeats are evenly spaced. Resolves at the first. */
function beatEvery(intervalS, count = members.length) {
  const { promise, resolve } = Promise.withResolvers();
  heartbeats?.stop();
  heartbeats = new Metronome((intervalS * 1_000) / count, (tick) => resolve(members[tick % count]?.beat()));
  return promise;
}

/** Returns native 64-bit integers in Base64, which is far quicker to read than a list. */
const nanoseconds = (ms) => Buffer.from(BigInt64Array.from(ms, (one) => BigInt(Math.ceil(one * 1e6))).buffer).toString("base64");

module.exports = {
  /** Connects users from `first` round-robin to the ports, and waits until each has its room. */
  async joinRooms(ports, first, count, roomSize, heartbeatS, sendsMessages) {
    Object.assign(crowd, { roomSize, sendsMessages });
    beatEvery((usualHeartbeatS = heartbeatS), count);
    const endAt = now() + CONNECT_S_MAX * 1_000;
    while (crowd.joined < count) {
      if (now() > endAt) throw new Error(`only ${crowd.joined} of ${count} clients joined`);
      while (members.length < Math.min(count, crowd.joined + CONNECTING_MAX)) {
        members.push(new Member(first + members.length, ports[members.length % ports.length], crowd));
      }
      await sleep(POLL_MS);
    }
  },

  /** Sends a change from each sender in turn. Waits for them, until none has come for `patienceS`. */
  async changeRooms(rate, senders, patienceS) {
    crowd.section = new Section(senders.map((number) => members[number]));
    await crowd.section.sendAll(rate);
    await crowd.section.awaitDeliveries(patienceS);
  },

  /** Returns the times of the last `changeRooms`. */
  roomTimes: () => [crowd.section.lagsMs, crowd.section.latenciesMs].map(nanoseconds),

  /** Sends only heartbeats, each client one per interval. Returns how many were answered. */
  async beatRooms(intervalS, seconds) {
    for (const member of members) member.hasSent = false;
    await beatEvery(intervalS);
    crowd.pongs = 0;
    await sleep(seconds * 1_000);
    beatEvery(usualHeartbeatS);
    return crowd.pongs;
  },

  roomChecksums: () => members.map((member) => member.checksum()),
};

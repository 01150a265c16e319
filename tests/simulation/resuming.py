"""Random resume trials: a client loses its connection and reconnects to another gateway.

In each world a few watchers subscribe to two rooms and their users, through gateways attached to
different replicas. In each round they lose their connections: at both ends at once, with frames in
flight, or with their gateway. Some lose the next connection too, before they have resubscribed.
Meanwhile users join, change, turn invisible, leave and reconnect, replicas are partitioned, and
gateways die. Some watchers return with an unusable cursor, or with one that is older than their
local state. Each lost connection is one trial.

Only what the client reports to its application is checked. In each round the client must converge
to the real state (nothing missed). Every event must change the local state, and each version of an
entry must arrive at most once and in order (nothing duplicated).

Two cases are allowed, and only in a round with a partition:

- The entry of a user that reconnected during the partition and may have written on both sides. If
  the watcher also reconnected, only the checksum in a `diff` may repair its view.
- A status sent to a watcher that changed sides, because statuses have no cursor.
"""

from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass, field
from functools import partial
from random import Random
from typing import Final

from crdt import Origin, Row, Stamp, VersionVector
from presence_actors.core.entries import IntentStatus, entry_ref
from presence_actors.core.ids import NodeName, ShardId, Topic, name_of
from presence_actors.core.instants import Instant
from presence_actors.core.messages import DURABLE, PRESENCE
from presence_actors.core.session import Phase
from presence_actors.core.session.interface import (
    JoinHappened,
    LeaveHappened,
    Presence,
    StatusHappened,
    UpdateHappened,
)
from presence_actors.core.shared.cursors import read_cursor, write_cursor
from presence_actors.core.shared.placement import shard_of
from presence_actors.core.shared.user_status import intent_of
from presence_actors.core.values import decode_entry
from presence_actors.core.vocabulary import Intent, KeyRange, Patch, Set, Sub, Unset, UserStatus
from presence_actors.lab.sim.cluster.world import Client, World
from presence_actors.lab.sim.shape import SimConfig
from tests.simulation.event_order import LATE_MS, Departures, Watcher, number_of
from tests.simulation.short_knobs import HORIZON_KNOBS

__all__ = ["Trials", "renamed", "run"]

_SHARDS: Final = 2
_GATEWAYS: Final = 3
_WATCHERS: Final = 6
_NAMES: Final = ("alice", "bob", "carol", "dave")
_ROUNDS: Final = 24
#: The period of a round in which connections are lost and users act.
_SPAN_MS: Final = 300
#: The bound for delivering all changes once clients have reconnected and partitions have healed.
_SOON_MS: Final = 700
_STEP_MS: Final = 40
#: The key range of one of the watchers: bob and carol.
_PART: Final = KeyRange(start="b", end="d")
#: The kinds of unusable cursor. An "oldest" cursor is also unusable if it predates the horizon.
UNUSABLE: Final = ("garbage", "another zone", "another incarnation")


def _rooms() -> list[str]:
    """Return two rooms on different shards."""
    names = (f"room:{number}" for number in range(100))
    found: dict[int, str] = {}
    for name in names:
        found.setdefault(shard_of(Topic(f"default/{name}"), shards=_SHARDS), name)
    return [found[shard] for shard in range(_SHARDS)]


ROOMS: Final = _rooms()


@dataclass(slots=True)
class _Device:
    """A user's device and the changes that it has made."""

    name: str
    client: Client
    inside: set[str] = field(default_factory=set)
    #: The number of changes per room, which the device's entry carries as its version.
    counts: Counter[str] = field(default_factory=Counter)

    def ref(self, room: str) -> str:
        session = self.client.machine.inspect().session
        return entry_ref((f"default/{room}", self.name, str(session)))


class Trials:
    """Runs the trials of one world."""

    def __init__(self, seed: int) -> None:
        self.seed = seed
        self.random = Random(seed)
        workers = self.random.choice([2, 3])
        self.world = World(
            SimConfig(
                workers=workers,
                gateways=_GATEWAYS,
                shards=_SHARDS,
                replicas=workers,
                knobs=HORIZON_KNOBS,
            ),
            seed=seed,
            check_every=64,
            encode_every=16,
        )
        self.world.run(600)
        self.kind = ""
        #: The number of lost connections.
        self.count = 0
        self.log: list[str] = []
        self.devices = [self._device(name) for name in (*_NAMES, _NAMES[0])]
        self.invisible = dict.fromkeys(_NAMES, False)
        self.intents: Counter[str] = Counter()
        self.departures = Departures()
        #: Users that lost a connection in this partition, and may have written on both sides.
        self.crossed: set[str] = set()
        self.is_cut = False
        self.hid = False
        self.watchers = [self._watcher(number) for number in range(_WATCHERS)]
        self.world.run(400)

    def _gateways(self) -> list[int]:
        gateways = list(range(_GATEWAYS))
        self.random.shuffle(gateways)
        return gateways

    def _device(self, name: str) -> _Device:
        return _Device(name, self.world.client(name, gateways=self._gateways()))

    def _watcher(self, number: int) -> Watcher:
        client = self.world.client(f"watcher{number}", gateways=self._gateways())
        # One watcher subscribes to a key range only.
        keys = _PART if number == 0 else None
        client.ask(Sub(topics=list(ROOMS), keys=keys))
        client.ask(Sub(users=list(_NAMES)))
        return Watcher(client)

    # Actions.

    def round(self) -> None:
        """Drop connections while users act, let everything recover, and check the events."""
        random = self.random
        kind = random.choice(["calm", "calm", "cut", "cut", "kill"])
        self.hid = random.random() < 0.2
        if kind == "cut":
            self._cut()
        self.kind = kind
        self._log(f"round: {kind}")
        for _ in range(random.randrange(2, 9)):
            self._later(self._act)
        tampered = self._lose_connections() if kind != "kill" else []
        if kind == "kill":
            self._later(self._kill)
        self.world.run(random.randrange(_SPAN_MS, 2 * _SPAN_MS))
        self.world.heal()
        self.is_cut = False
        if tampered:
            self._resume_tampered(tampered)
        self._check_round()
        self.crossed.clear()

    def _later(self, action: Callable[[], None]) -> None:
        self.world.at(Instant(self.world.instant + self.random.randrange(_SPAN_MS)), action)

    def _cut(self) -> None:
        """Partition one worker and its attached gateways from all other processes."""
        self.is_cut = True
        names = sorted(self.world.processes)
        worker = self.random.choice([name for name in names if "/w" in name])
        left = [worker, *(name for name in names if self._home(name) == worker)]
        self.world.cut(left, [name for name in names if name not in left])

    def _home(self, name: NodeName) -> NodeName | None:
        if "/g" not in name:
            return None
        gateway = self.world.gateway(int(name.rpartition("g")[2]))
        return gateway.inspect().attachments[0].worker

    def _kill(self) -> None:
        name = NodeName(f"a/g{self.random.randrange(_GATEWAYS)}")
        self._log(f"{name} is killed")
        lost = sum(self._is_at(watcher.client, name) for watcher in self.watchers)
        self.count += lost
        self.world.kill(name, restart_after_ms=self.random.randrange(20, 400))

    @staticmethod
    def _is_at(client: Client, name: NodeName) -> bool:
        return client.link is not None and client.link[0] == name

    def _lose_connections(self) -> list[Watcher]:
        """Schedule random disconnects. Return the watchers that will get an altered cursor."""
        tampered: list[Watcher] = []
        for watcher in self.watchers:
            draw = self.random.random()
            if draw < 0.2:
                continue
            if draw < 0.35:
                tampered.append(watcher)
            self._later(partial(self._lose, watcher, asleep=draw < 0.35))
        return tampered

    def _lose(self, watcher: Watcher, *, asleep: bool = False) -> None:
        client = watcher.client
        if client.link is None:
            return
        self.count += 1
        if self.is_cut:
            self.crossed.add(client.name)
        self._break(client)
        if asleep:
            client.freeze()
        elif self.random.random() < 0.4:
            # Disconnect again, possibly before the client has resubscribed.
            soon = Instant(self.world.instant + self.random.randrange(1, 160))
            self.world.at(soon, partial(self._lose, watcher))

    def _break(self, client: Client) -> None:
        if self.random.random() < 0.4:
            self.world.drop(client)
            return
        noticed = self.random.choice([0, 3, 30, 300])
        self._log(f"{client.name} loses its connection to {client.link}, noticed after {noticed}")
        self.world.tear(client, noticed_after_ms=noticed)

    def _resume_tampered(self, tampered: list[Watcher]) -> None:
        """Reconnect the watchers with altered cursors once replicas and gateways have converged.

        Otherwise a lagging gateway could not detect its lag, because the cursor is unusable.
        """
        for _ in range(_SOON_MS // _STEP_MS):
            self.world.run(_STEP_MS)
            if not self._differing():
                break
        self.world.run(_STEP_MS)
        for watcher in tampered:
            self._tamper(watcher)
            watcher.client.thaw()

    def _tamper(self, watcher: Watcher) -> None:
        states = watcher.client.machine._presence._rooms
        kind = self.random.choice(["older", "oldest", *UNUSABLE])
        self._log(f"{watcher.client.name} returns with a cursor: {kind}")
        for room in ROOMS:
            own = states[room].cursor
            if own is None:
                continue
            match kind:
                case "older":
                    cursor = self.random.choice(watcher.cursors.get(room, [own]))
                case "oldest":
                    cursor = watcher.cursors.get(room, [own])[0]
                case "garbage":
                    cursor = self.random.choice(["", "!", own[:-3], own[::-1], "AAAA", "~"])
                case "another zone":
                    cursor = renamed(own, zone="b")
                case _:
                    cursor = renamed(own, incarnation="0000000000010000000000000002")
            states[room].cursor = cursor

    def _act(self) -> None:
        """Make a random device perform a random action."""
        device = self.random.choice(self.devices)
        room = self.random.choice(ROOMS)
        name, client = device.name, device.client
        draw = self.random.random()
        if draw < 0.12:
            if self.is_cut:
                self.crossed.add(name)
            self._log(f"{name} loses its connection")
            self._break(client)
        elif draw < 0.22 and not self.invisible[name] and device is self._first(name):
            self.intents[name] += 1
            client.ask(Intent(status="dnd", text=str(self.intents[name])))
        elif draw < 0.4 and self.hid:
            self._hide(self._first(name))
        elif room not in device.inside:
            device.inside.add(room)
            device.counts[room] += 1
            client.ask(Set(topic=room, meta={"n": device.counts[room]}))
        elif draw < 0.6:
            device.inside.discard(room)
            self.departures.gone_at[device.ref(room)] = self.world.elapsed_ms
            self._log(f"{name} leaves {room}: {device.ref(room)}")
            client.ask(Unset(topic=room))
        else:
            device.counts[room] += 1
            client.ask(Patch(topic=room, meta={"n": device.counts[room]}))
            self._log(f"{name} in {room} is {device.counts[room]}: {device.ref(room)}")

    def _first(self, name: str) -> _Device:
        """Return the device that sets a user's intents. Two at once would have no clear order."""
        return next(device for device in self.devices if device.name == name)

    def _hide(self, device: _Device) -> None:
        name = device.name
        invisible = self.invisible[name] = not self.invisible[name]
        self._log(f"{name} is invisible: {invisible}")
        device.client.ask(Intent(status="invisible" if invisible else ""))
        self.departures.hid_at[name] = self.world.elapsed_ms

    # Checks.

    def _check_round(self) -> None:
        for watcher in self.watchers:
            self._check_events(watcher)
        self._wait_for_all()
        mismatch = self._mismatch_after(LATE_MS if self.hid else _SOON_MS)
        for watcher in self.watchers:
            self._check_events(watcher)
            for room in ROOMS:
                cursor = watcher.client.machine._presence.cursor(room)
                if cursor is not None:
                    watcher.cursors.setdefault(room, []).append(cursor)
        if mismatch:
            self._fail(f"missed: {mismatch}")

    def _mismatch_after(self, within_ms: int) -> str:
        """Wait up to `within_ms` for convergence and return the remaining mismatch, if any."""
        mismatch = self._mismatch()
        while mismatch and within_ms > 0:
            self.world.run(_STEP_MS)
            within_ms -= _STEP_MS
            mismatch = self._mismatch()
        return mismatch

    def _wait_for_all(self) -> None:
        """Run until all clients are connected and all watchers are synced in every room."""
        for _ in range(100):
            if all(self._is_in(watcher.client) for watcher in self.watchers) and all(
                device.client.machine.inspect().phase is Phase.STANDING for device in self.devices
            ):
                return
            self.world.run(_STEP_MS)
        self._fail("a client never reconnected")

    @staticmethod
    def _is_in(client: Client) -> bool:
        machine = client.machine
        standing = machine.inspect().phase is Phase.STANDING
        # A starting room keeps an unusable cursor in place.
        return standing and all(
            machine._presence.is_synced(room) and machine.view(room).quality != "starting"
            for room in ROOMS
        )

    def _mismatch(self) -> str:
        """Return how a watcher's state differs from the real state, or an empty string."""
        differing = self._differing()
        if differing:
            return f"replicas differ in {differing}"
        invisible = self._invisible_users()
        for room in ROOMS:
            there = {
                entry_ref(row.key): (row.key[1], number_of(decode_entry(row.value).meta))
                for row in self._rows(0, room)
                if row.live and row.key[1] not in invisible
            }
            for watcher in self.watchers:
                entries = watcher.client.machine.entries(room)
                shown = {ref: (e.key, number_of(e.meta)) for ref, e in entries.items()}
                keys = watcher.client.machine._presence.keys(room) or KeyRange()
                wanted = {ref: value for ref, value in there.items() if value[0] in keys}
                if shown != wanted:
                    return f"{watcher.client.name} shows {shown} in {room} and not {wanted}"
        for watcher in self.watchers:
            for name in _NAMES:
                frame = watcher.client.machine.statuses.get(name)
                fits = (
                    (UserStatus.OFFLINE,)
                    if name in invisible
                    else (UserStatus.ONLINE, UserStatus.DND)
                )
                if frame is None or frame.status not in fits:
                    return f"{watcher.client.name} shows {frame} for {name}, invisible: {invisible}"
        return ""

    def _differing(self) -> list[str]:
        """Return the rooms for which the replicas store different rows."""
        workers = range(1, self.world.config.workers)
        return [
            room
            for room in ROOMS
            if any(self._rows(worker, room) != self._rows(0, room) for worker in workers)
        ]

    def _rows(self, worker: int, room: str) -> list[Row]:
        replica = self.world.worker(worker).replica(ShardId(ROOMS.index(room)))
        assert replica is not None
        rows = replica.maps()[PRESENCE].topic_rows(f"default/{room}")
        return sorted(rows, key=lambda row: row.key)

    def _invisible_users(self) -> set[str]:
        """Read the invisible users from a replica: across a partition the last intent may lose."""
        rows = [
            row
            for shard in range(_SHARDS)
            for row in self._durable(ShardId(shard))
            if intent_of([row], self.world.now.wall).status == IntentStatus.INVISIBLE
        ]
        found = {row.key[1] for row in rows}
        for name in _NAMES:
            self.invisible[name] = name in found
        return found

    def _durable(self, shard: ShardId) -> list[Row]:
        replica = self.world.worker(0).replica(shard)
        assert replica is not None
        return list(replica.maps()[DURABLE].live_rows())

    def _check_events(self, watcher: Watcher) -> None:
        """Check that each new event changes the local state, and arrives once and in order."""
        events = watcher.client.told
        for at, event in events[watcher.checked :]:
            message = watcher.check_event(event, at, self.departures)
            if message and not self._excused(watcher, event):
                self._fail(f"{watcher.client.name} at {at}: {message}: {event}")
        watcher.checked = len(events)

    def _excused(self, watcher: Watcher, event: Presence) -> bool:
        """Return whether a partition explains an unexpected event.

        A user that acts on both sides may appear in the version of either side. Also, a status has
        no cursor, so a watcher that changes sides receives the status stored there.
        """
        if self.kind != "cut":
            return False
        match event:
            case (
                JoinHappened(entry=entry) | UpdateHappened(entry=entry) | LeaveHappened(entry=entry)
            ):
                return entry.key in self.crossed
            case StatusHappened():
                return watcher.client.name in self.crossed
            case _:
                return False

    def _log(self, message: str) -> None:
        self.log.append(f"{self.world.elapsed_ms} {message}")

    def _fail(self, message: str) -> None:
        screen = "\n".join(self.log[-40:])
        raise AssertionError(f"seed {self.seed}\n{screen}\n{message}")


def renamed(cursor: str, *, zone: str = "a", incarnation: str = "") -> str:
    """Return the cursor with the zone or the incarnation of its origins replaced."""
    found: dict[ShardId, VersionVector] = {}
    for shard, vector in read_cursor(cursor).items():
        renamed: dict[Origin, Stamp] = {}
        for origin, stamp in vector.items():
            name = name_of(origin)
            own = origin[len(name) + 1 :]
            renamed[Origin(f"{zone}/{name.partition('/')[2]}/{incarnation or own}")] = stamp
        found[shard] = VersionVector(renamed)
    return write_cursor(found)


def run(seed: int) -> Trials:
    """Run one world. Fail at the first violation."""
    trials = Trials(seed)
    for _ in range(_ROUNDS):
        trials.round()
    return trials

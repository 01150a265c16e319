"""Plays a schedule on our production machines, in one thread and in virtual time.

Start with `play`, which sets up a `World` and runs it. `Links` connects its servers and injects the
faults between them, and `Devices` runs the live users and the watchers.

Equal input gives an equal history in every process. The tests are in
`tests/simulation/experiments`.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterable, Iterator
from functools import partial
from itertools import permutations
from random import Random
from typing import Final, assert_never

from presence_actors.core.entries import EntryStatus
from presence_actors.core.events import (
    ClientConnected,
    ClientSent,
    DeadlineReached,
    HeartbeatsReceived,
    MessagesReceived,
    PeerLinked,
    ServerSent,
    SessionEvent,
)
from presence_actors.core.gateway import GatewayMachine
from presence_actors.core.ids import (
    ConnectionId,
    Namespace,
    NodeName,
    ShardId,
    UserId,
    user_topic,
    zone_of,
)
from presence_actors.core.instants import Instant
from presence_actors.core.messages import PRESENCE, PeerMessage
from presence_actors.core.replica.worker import WorkerMachine
from presence_actors.core.session import SessionMachine
from presence_actors.core.values import entry_status
from presence_actors.core.vocabulary import Bye, Hello, Identity, Set, StatusFrame, Sub
from presence_actors.errors import UsageError
from presence_actors.lab.experiments.definition import Experiment
from presence_actors.lab.experiments.ours import (
    Recorder,
    cluster_config,
    gateway_of,
    impaired_pairs,
    processes_of,
    watcher_name,
    zones_of,
)
from presence_actors.lab.experiments.schedule import (
    PLAYING,
    TRAFFIC_STEP_MS,
    Action,
    History,
    Layout,
    Progress,
    Schedule,
    SiteFault,
    SiteFaultKind,
    Verb,
    user_name,
)
from presence_actors.lab.sim.cluster.network import Pair
from presence_actors.lab.sim.cluster.world import Client, World
from presence_actors.lab.sim.plan import is_worker
from presence_actors.links.handshake import NONCE_SIZE, LinkIdentity, Side
from presence_actors.links.link import (
    FrameArrived,
    LinkClosed,
    LinkEffect,
    LinkLimits,
    LinkMachine,
    LinkOpened,
    WriteBytes,
)
from presence_actors.wire.peer import decode_frame, encode_frame

__all__ = ["play"]

# Links between servers.

_LIMITS: Final = LinkLimits()
_LATENCY_MS: Final = 1
_RETRY_JITTER: Final = 0.2
_SECRET: Final = bytes(range(32))
_CUTS: Final = (SiteFaultKind.CUT, SiteFaultKind.GATEWAY_CUT)


class _End:
    """One end of one connection."""

    other: _End

    def __init__(self, pair: Pair, side: Side, machine: LinkMachine) -> None:
        #: (this end's process, the peer).
        self.pair = pair
        self.side = side
        self.machine = machine
        #: When the latest output reaches the other end. Later output cannot overtake it.
        self.arrival = Instant(0)


class Links:
    """Carries all frames between the processes of a world.

    Both ends of a connection run a `LinkMachine`, so a link closes after silence and needs a new
    handshake, as it does over TCP. Dialling follows `links.hub`, and faults follow `links.faults`:
    a fault acts on whole frames, a delay keeps their order, and a cut in either direction prevents
    new connections. Bandwidth is unlimited.
    """

    def __init__(self, world: World, layout: Layout, random: Random) -> None:
        self._world = world
        self._random = random
        self._sites = {
            name: site for site in range(layout.sites) for name in processes_of(layout, site)
        }
        self._faults: dict[Pair, SiteFault] = {}
        #: {(process, peer): the process's end of their open link}.
        self._open: dict[Pair, _End] = {}
        #: Bytes of the frames for other sites, including those that found no open link.
        self.bytes_between_sites = 0
        #: The frames and connection attempts that faults have dropped or delayed.
        self.hits = 0
        world.network.carrier = self._send
        for pair in permutations(self._sites, 2):
            if self._dials(*pair):
                self._dial(pair)

    def impair(self, pairs: Iterable[Pair], fault: SiteFault) -> None:
        """Apply a fault to (sender, receiver) pairs."""
        self._faults.update(dict.fromkeys(pairs, fault))

    def repair(self, pairs: Iterable[Pair]) -> None:
        """Remove the faults of (sender, receiver) pairs."""
        for pair in pairs:
            del self._faults[pair]

    def _send(self, sender: NodeName, to: NodeName, messages: list[PeerMessage]) -> None:
        payload = encode_frame(messages)
        if self._sites[sender] != self._sites[to]:
            self.bytes_between_sites += len(payload)
        if (end := self._open.get((sender, to))) is not None:
            self._carry_out(end, end.machine.send(payload))
        elif self._is_cut((sender, to)):
            self.hits += 1

    # Connections.

    def _dials(self, name: NodeName, peer: NodeName) -> bool:
        """Return whether a process keeps a link to a peer open."""
        if not is_worker(peer) or peer in self._world.seats(name):
            return False
        return name < peer if is_worker(name) else zone_of(name) == zone_of(peer)

    def _dial(self, pair: Pair) -> None:
        back = (pair[1], pair[0])
        if self._is_cut(pair) or self._is_cut(back):
            self.hits += 1
            self._world.after(_LIMITS.connect_ms, partial(self._redial, pair))
            return
        dialer, listener = self._new_end(pair, Side.DIALER), self._new_end(back, Side.LISTENER)
        dialer.other, listener.other = listener, dialer
        for end in (dialer, listener):
            self._carry_out(end, end.machine.start(self._world.instant))
            self._on_deadline(end)

    def _redial(self, pair: Pair) -> None:
        pause_ms = _LIMITS.retry_ms * self._random.uniform(1 - _RETRY_JITTER, 1 + _RETRY_JITTER)
        self._world.after(round(pause_ms), partial(self._dial, pair))

    def _new_end(self, pair: Pair, side: Side) -> _End:
        name, peer = pair
        identity = LinkIdentity(
            cluster="experiment",
            node=self._world.processes[name].node,
            role="worker" if is_worker(name) else "gateway",
            secret=_SECRET,
        )
        machine = LinkMachine(
            identity=identity,
            side=side,
            expected=peer if side is Side.DIALER else None,
            nonce=self._random.randbytes(NONCE_SIZE),
            limits=_LIMITS,
        )
        return _End(pair, side, machine)

    def _on_deadline(self, end: _End) -> None:
        # One timer is enough, because no input makes a link's deadline earlier.
        self._carry_out(end, end.machine.deadline_reached(self._world.instant))
        if (deadline := end.machine.deadline()) is not None:
            self._world.at(deadline, partial(self._on_deadline, end))

    def _carry_out(self, end: _End, effects: list[LinkEffect]) -> None:
        if data := b"".join(one.data for one in effects if isinstance(one, WriteBytes)):
            self._write(end, data)
        name, peer = end.pair
        for effect in effects:
            match effect:
                case FrameArrived(payload):
                    sender = self._world.processes[peer].node
                    self._world.tell(name, MessagesReceived(sender, decode_frame(payload)))
                case LinkOpened():
                    self._on_opened(end)
                case LinkClosed():
                    self._on_closed(end)
                case WriteBytes():
                    pass
                case _:
                    assert_never(effect)

    def _on_opened(self, end: _End) -> None:
        if (old := self._open.get(end.pair)) is not None:
            self._carry_out(old, old.machine.close("replaced", "the peer has reconnected"))
        self._open[end.pair] = end
        name, peer = end.pair
        if is_worker(name) and is_worker(peer):
            self._world.tell(name, PeerLinked(self._world.processes[peer].node))

    def _on_closed(self, end: _End) -> None:
        if self._open.get(end.pair) is end:
            del self._open[end.pair]
        self._world.after(_LATENCY_MS, partial(self._hang_up, end))
        if end.side is Side.DIALER:
            self._redial(end.pair)

    def _hang_up(self, end: _End) -> None:
        """Close the other end too. Behind a cut, that end must notice the silence instead."""
        if not self._is_cut(end.pair):
            self._carry_out(end.other, end.other.machine.connection_lost("closed by the peer"))

    # Faults.

    def _is_cut(self, pair: Pair) -> bool:
        return pair in self._faults and self._faults[pair].kind in _CUTS

    def _write(self, end: _End, data: bytes) -> None:
        latency_ms = _LATENCY_MS
        if (fault := self._faults.get(end.pair)) is not None:
            if fault.kind is SiteFaultKind.DELAY:
                self.hits += 1
                latency_ms += round(fault.amount)
            elif fault.kind in _CUTS or self._random.random() < fault.amount:
                self.hits += 1
                return
        end.arrival = max(end.arrival, Instant(self._world.instant + latency_ms))
        self._world.at(end.arrival, partial(self._arrive, end, data))

    def _arrive(self, end: _End, data: bytes) -> None:
        if self._is_cut(end.pair):
            self.hits += 1
        else:
            self._carry_out(end.other, end.other.machine.receive_bytes(data, self._world.instant))


# Live users and watchers.

_BALANCER_URL: Final = "ws://balancer/ws"


class _Jitter:
    """The randomness of the sessions. While it is off, every jittered wait is the shortest."""

    def __init__(self, random: Random) -> None:
        self._random = random
        self.is_off = False

    def random(self) -> float:
        return 0.0 if self.is_off else self._random.random()

    def getrandbits(self, k: int, /) -> int:
        return self._random.getrandbits(k)


class Devices:
    """Carries out the users' actions, and reports what the watchers show.

    A device reaches the servers through a load balancer that leads to the device's current site.
    """

    def __init__(self, world: World, layout: Layout, random: Random) -> None:
        self._world = world
        self._layout = layout
        self._jitter = _Jitter(random)
        #: {present user: the site and the client of the device}.
        self._devices: dict[int, tuple[int, Client]] = {}
        #: The connections that client cuts have hit.
        self.hits = 0

    def watch(self, site: int, recorder: Recorder, now_ms: Callable[[], int]) -> None:
        """Start the watcher of a site."""
        watcher = self._connect(watcher_name(site), gateway_of(self._layout, site))
        watcher.observer = partial(_observe, watcher, site, recorder, now_ms)
        watcher.ask(Sub(users=recorder.users))

    def sign_in(self, user: int, site: int) -> None:
        """Start a new session of a user."""
        gateway = gateway_of(self._layout, site, user)
        self._devices[user] = (site, self._connect(user_name(user), gateway))

    def act(self, action: Action) -> None:
        """Carry out one action."""
        user = action.user
        match action.verb:
            case Verb.SIGN_IN:
                self.sign_in(user, action.site)
            case Verb.SIGN_OFF:
                self._devices.pop(user)[1].ask(Bye())
            case Verb.CRASH:
                self._devices.pop(user)[1].vanish()
            case Verb.SET:
                self._devices[user][1].ask(Set(status=action.status.name.lower()))
            case Verb.MOVE:
                self._move(user, action.site)
            case _:
                assert_never(action.verb)

    def unplug(self, site: int) -> None:
        """Take down the network of the devices at a site."""
        for client in self._at(site):
            self.hits += 1
            client.unplug()

    def plug_in(self, site: int) -> None:
        """Restore the network of the devices at a site."""
        for client in self._at(site):
            client.plug_in()

    def _at(self, site: int) -> list[Client]:
        return [client for at, client in self._devices.values() if at == site]

    def _move(self, user: int, site: int) -> None:
        _, client = self._devices[user]
        self._devices[user] = (site, client)
        client.route = gateway_of(self._layout, site, user)
        # A move resumes at once. Otherwise the session would wait for up to a second.
        self._jitter.is_off = True
        self._world.tear(client, noticed_after_ms=1)
        self._jitter.is_off = False

    def _connect(self, name: str, gateway: NodeName) -> Client:
        machine = SessionMachine(
            [_BALANCER_URL],
            f"dev:{name}",
            device="desktop",
            knobs=self._world.config.knobs,
            rng=self._jitter,
        )
        client = Client(self._world, name, machine)
        client.route = gateway
        client.post(DeadlineReached())
        return client


def _observe(
    watcher: Client, site: int, recorder: Recorder, now_ms: Callable[[], int], event: SessionEvent
) -> None:
    if isinstance(event, ServerSent) and isinstance(event.message, StatusFrame):
        recorder.note(now_ms(), site, watcher.machine.status(event.message.user) or event.message)
    else:
        # A session that loses its gateway adds `as_of` to every status by itself.
        recorder.note_all(now_ms(), site, watcher.machine.statuses)


# Bulk users, who stay online without a session machine.
#
# A bulk user has an ordinary connection and session at a gateway, which writes, announces and
# expires its entry like any other. Only the device is left out: its `hello` and its heartbeats go
# straight to the gateway, in batches.

_NAMESPACE: Final = Namespace("default")
#: The id of user 0's connection, far beyond the ids that the world assigns.
_CONNECTIONS_START: Final = 1 << 40
#: This many users connect at once, and the cluster then runs for this long.
_BATCH_USERS: Final = 1_000
_BATCH_MS: Final = 50


def _load_bulk(world: World, schedule: Schedule) -> Iterator[float]:
    """Connect the bulk users. After each batch, yield the share that is connected."""
    users, layout = _bulk_users(schedule), schedule.layout
    for start in range(0, len(users), _BATCH_USERS):
        batch = users[start : start + _BATCH_USERS]
        connections: dict[NodeName, list[ConnectionId]] = {}
        for user in batch:
            gateway = gateway_of(layout, user % layout.sites, user)
            connection = ConnectionId(_CONNECTIONS_START + user)
            identity = Identity(_NAMESPACE, UserId(user_name(user)))
            world.tell(gateway, ClientConnected(connection, identity))
            world.tell(gateway, ClientSent(connection, Hello()))
            connections.setdefault(gateway, []).append(connection)
        for gateway, theirs in connections.items():
            _beat(world, gateway, theirs)
        world.run(_BATCH_MS)
        yield (start + len(batch)) / len(users)


def _count_lost_bulk(world: World, schedule: Schedule) -> int:
    """Return the number of bulk users that some worker does not store as online."""
    topics = {user_topic(_NAMESPACE, UserId(user_name(user))) for user in _bulk_users(schedule)}
    for process in world.processes.values():
        if topics and isinstance(process.machine, WorkerMachine):
            topics.intersection_update(_online_topics(process.machine, world.config.shards))
    return schedule.bulk_users - len(topics)


def _bulk_users(schedule: Schedule) -> range:
    return range(len(schedule.initial), len(schedule.initial) + schedule.bulk_users)


def _beat(world: World, gateway: NodeName, connections: list[ConnectionId]) -> None:
    world.tell(gateway, HeartbeatsReceived(connections))
    world.after(world.config.knobs.heartbeat_ms, partial(_beat, world, gateway, connections))


def _online_topics(worker: WorkerMachine, shards: int) -> Iterator[str]:
    for shard in range(shards):
        replica = worker.replica(ShardId(shard))
        for row in () if replica is None else replica.maps()[PRESENCE].all_rows():
            if row.live and entry_status(row.status) is EntryStatus.ONLINE:
                yield row.key[0]


# Playing a schedule.

#: The longest wait for one step of the set-up, and the interval at which it is checked.
_SET_UP_MS_MAX: Final = 600_000
_POLL_MS: Final = 100
#: The set-up ends with this pause, so that its traffic does not count as steady traffic.
_SETTLE_MS: Final = 1_000


def play(experiment: Experiment, schedule: Schedule, progress: Progress) -> History:
    """Play a schedule on the simulator, and return what the watchers showed.

    Raises:
        UsageError: With the experiment's settings, the cluster does not reach the initial state.
        InvariantBroken: A machine is inconsistent.
    """
    player = _Player(experiment, schedule)
    player.set_up(progress)
    return player.run(progress)


class _Player:
    """One run."""

    def __init__(self, experiment: Experiment, schedule: Schedule) -> None:
        layout, seed = schedule.layout, schedule.seed
        self._schedule = schedule
        # A check scans a machine's whole state, so the machines are checked only at the end.
        self._world = world = World(
            cluster_config(layout, experiment.knobs),
            seed=seed,
            zones=zones_of(layout),
            check_every=sys.maxsize,
        )
        for site, ahead_ms in enumerate(schedule.clocks_ms):
            for name in processes_of(layout, site):
                world.set_clock(name, ahead_ms=ahead_ms)
        self._links = Links(world, layout, Random(f"{seed}/links"))
        self._devices = Devices(world, layout, Random(f"{seed}/devices"))
        self._recorder = Recorder(schedule)
        #: The world's instant at the schedule's time 0.
        self._start = world.instant

    def set_up(self, progress: Progress) -> None:
        """Connect the initial users, and wait until every watcher shows them."""
        world, schedule = self._world, self._schedule
        progress("connecting", 0)
        self._wait_for(self._are_gateways_ready, "its gateways did not become ready")
        for user, site in enumerate(schedule.initial):
            if site is not None:
                self._devices.sign_in(user, site)
        for site in range(schedule.layout.sites):
            self._devices.watch(site, self._recorder, lambda: world.instant - self._start)
        self._wait_for(lambda: self._recorder.shows_initial, "its watchers missed some users")
        progress("connecting", 1)
        for share in _load_bulk(world, schedule):
            progress("loading in bulk", share)
        world.run(_SETTLE_MS)
        self._wait_for(self._has_initial_state, "its replicas missed some users")

    def run(self, progress: Progress) -> History:
        """Play the faults and the actions."""
        world, schedule, links = self._world, self._schedule, self._links
        self._start, bytes_before = world.instant, links.bytes_between_sites
        self._recorder.start()
        for fault in schedule.faults:
            self._at(fault.start_ms, partial(self._inject, fault))
            if fault.end_ms is not None:
                self._at(fault.end_ms, partial(self._heal, fault))
        for action in schedule.actions:
            self._at(action.at_ms, partial(self._devices.act, action))
        traffic, now_ms = [(0, 0)], 0
        while now_ms < schedule.end_ms:
            world.run(min(TRAFFIC_STEP_MS, schedule.end_ms - now_ms))
            now_ms = world.instant - self._start
            traffic.append((now_ms, links.bytes_between_sites - bytes_before))
            progress(PLAYING, now_ms / schedule.end_ms)
        world.check()
        return History(
            beliefs=self._recorder.beliefs,
            traffic=traffic,
            fault_hits=links.hits + self._devices.hits,
            bulk_lost=_count_lost_bulk(world, schedule),
        )

    def _at(self, at_ms: int, action: Callable[[], None]) -> None:
        self._world.at(Instant(self._start + at_ms), action)

    def _inject(self, fault: SiteFault) -> None:
        if fault.kind is SiteFaultKind.CLIENT_CUT and fault.site is not None:
            self._devices.unplug(fault.site)
        else:
            self._links.impair(impaired_pairs(self._schedule.layout, fault), fault)

    def _heal(self, fault: SiteFault) -> None:
        if fault.kind is SiteFaultKind.CLIENT_CUT and fault.site is not None:
            self._devices.plug_in(fault.site)
        else:
            self._links.repair(impaired_pairs(self._schedule.layout, fault))

    def _are_gateways_ready(self) -> bool:
        machines = (process.machine for process in self._world.processes.values())
        return all(one.inspect().is_whole for one in machines if isinstance(one, GatewayMachine))

    def _has_initial_state(self) -> bool:
        return self._recorder.shows_initial and not _count_lost_bulk(self._world, self._schedule)

    def _wait_for(self, condition: Callable[[], bool], failure: str) -> None:
        for _ in range(_SET_UP_MS_MAX // _POLL_MS):
            if condition():
                return
            self._world.run(_POLL_MS)
        raise UsageError(
            f"the simulated cluster did not start: {failure}",
            remedy="bring the settings closer to their defaults",
        )

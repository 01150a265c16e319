"""Plays a schedule on our production machines, in one thread and in virtual time.

Start with `play`, which runs `devices` on the simulator's machines, with their Ray and their TCP.

Equal input gives an equal history in every process. The tests are in
`tests/simulation/experiments`.
"""

import sys
from collections.abc import Callable, Iterator
from functools import partial
from typing import Final

from presence_actors.config import Knobs
from presence_actors.core.entries import EntryStatus
from presence_actors.core.events import (
    ClientConnected,
    ClientSent,
    HeartbeatsReceived,
)
from presence_actors.core.gateway import GatewayMachine
from presence_actors.core.ids import (
    ConnectionId,
    Namespace,
    NodeName,
    ShardId,
    UserId,
    user_topic,
)
from presence_actors.core.instants import Instant
from presence_actors.core.messages import PRESENCE, PeerMessage
from presence_actors.core.replica.worker import WorkerMachine
from presence_actors.core.shared.placement import shard_of
from presence_actors.core.values import entry_status
from presence_actors.core.vocabulary import Hello, Identity
from presence_actors.errors import UsageError
from presence_actors.lab.experiments.definition import Experiment, Strategy
from presence_actors.lab.experiments.losses import Strays
from presence_actors.lab.experiments.ours import (
    Recorder,
    cluster_config,
    gateway_of,
    impaired_pairs,
    zones_of,
)
from presence_actors.lab.experiments.schedule import (
    PLAYING,
    TRAFFIC_STEP_MS,
    Action,
    History,
    Progress,
    Schedule,
    SiteFault,
    SiteFaultKind,
    Status,
    Verb,
    user_name,
)
from presence_actors.lab.experiments.simulated.devices import Devices
from presence_actors.lab.sim.cluster.machines import Machines
from presence_actors.lab.sim.cluster.network import Cut
from presence_actors.lab.sim.cluster.process import Process
from presence_actors.lab.sim.cluster.tcp import LinkFault
from presence_actors.lab.sim.cluster.world import Client, World
from presence_actors.wire.peer import encode_frame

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
    """Return the number of bulk users that some replica of theirs does not store as online."""
    topics = {user_topic(_NAMESPACE, UserId(user_name(user))) for user in _bulk_users(schedule)}
    shards = world.config.shards
    for process in world.processes.values():
        if topics and process.alive and isinstance(worker := process.machine, WorkerMachine):
            lacking = topics.difference(_online_topics(worker, shards))
            topics -= {one for one in lacking if worker.replica(shard_of(one, shards=shards))}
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


def play(
    experiment: Experiment,
    schedule: Schedule,
    progress: Progress,
    strategy: Strategy = Strategy.OURS,
) -> History:
    """Play a schedule on the simulator, and return what the watchers showed.

    Raises:
        UsageError: With the experiment's settings, the cluster does not reach the initial state.
        InvariantBroken: A machine is inconsistent.
    """
    player = _Player(experiment, schedule, strategy)
    player.set_up(progress)
    return player.run(progress)


class _Sites(Machines):
    """The machines of a schedule. A site is one of them, or a zone of several."""

    def __init__(self, schedule: Schedule, knobs: Knobs) -> None:
        self._layout = layout = schedule.layout
        #: Bytes of the frames for other sites, including those that a fault drops.
        self.bytes_between_sites = 0
        super().__init__(cluster_config(layout, knobs), seed=schedule.seed, zones=zones_of(layout))
        # A check scans a machine's whole state, so the machines are checked only at the end.
        self.check_every = sys.maxsize
        for index, machine in enumerate(self.sites):
            self.set_clock(machine, ahead_ms=schedule.clocks_ms[index // layout.nodes])

    def gateway_for(self, client: Client, url: str) -> Process | None:  # noqa: ARG002
        """Return the gateway of a device's site, unless that has moved to another machine."""
        named = (one for one in self.running if one.name == client.route)
        return next((one for one in named if self.place_of(one) == self.home_of(one.name)), None)

    def _site_of(self, process: Process) -> int:
        return self.sites.index(self.place_of(process)) // self._layout.nodes

    def _send(self, sender: Process, to: NodeName, messages: list[PeerMessage]) -> None:
        if self._site_of(sender) != self._site_of(self.processes[to]):
            self.bytes_between_sites += len(encode_frame(messages))
        super()._send(sender, to, messages)


class _Player:
    """One run."""

    def __init__(self, experiment: Experiment, schedule: Schedule, strategy: Strategy) -> None:
        self._schedule = schedule
        self._world = world = _Sites(schedule, experiment.knobs_of(strategy))
        #: The cut of each site's gateway.
        self._cuts = [Cut() for _ in range(schedule.layout.sites)]
        self._recorder = Recorder(schedule, strategy)
        self._devices = Devices(
            world, schedule, self._recorder, lambda: world.instant - self._start
        )
        self._strays = Strays(schedule)
        self._stops = 0
        #: The world's instant at the schedule's time 0.
        self._start = world.instant

    def set_up(self, progress: Progress) -> None:
        """Connect the initial users, and wait until every watcher shows them."""
        world, schedule = self._world, self._schedule
        progress("connecting", 0)
        self._wait_for(self._are_gateways_ready, "its gateways did not become ready")
        for user, site in enumerate(schedule.initial):
            if site is not None:
                self._devices.act(Action(0, user, Verb.SIGN_IN, site, Status.ONLINE))
        for site in range(schedule.layout.sites):
            self._devices.watch(site)
        self._wait_for(lambda: self._recorder.shows_initial, "its watchers missed some users")
        progress("connecting", 1)
        for share in _load_bulk(world, schedule):
            progress("loading in bulk", share)
        world.run(_SETTLE_MS)
        self._wait_for(self._has_initial_state, "its replicas missed some users")

    def run(self, progress: Progress) -> History:
        """Play the faults and the actions."""
        world, schedule = self._world, self._schedule
        self._start, world.bytes_between_sites = world.instant, 0
        self._recorder.start()
        for fault in schedule.faults:
            self._at(fault.start_ms, partial(self._inject, fault))
            if fault.end_ms is not None:
                self._at(fault.end_ms, partial(self._heal, fault))
        for action in schedule.actions:
            self._at(action.at_ms, partial(self._act, action))
        traffic, now_ms = [(0, 0)], 0
        while now_ms < schedule.end_ms:
            world.run(min(TRAFFIC_STEP_MS, schedule.end_ms - now_ms))
            now_ms = world.instant - self._start
            for move in self._strays.take_moves(now_ms, self._recorder.serving):
                self._devices.act(move)
            traffic.append((now_ms, world.bytes_between_sites))
            progress(PLAYING, now_ms / schedule.end_ms)
        world.check()
        hits = world.tcp.hits + sum(one.hits for one in self._cuts)
        return History(
            beliefs=self._recorder.beliefs,
            traffic=traffic,
            fault_hits=hits + self._devices.hits + self._stops,
            bulk_lost=_count_lost_bulk(world, schedule),
            service=self._recorder.service,
            patience_ms=world.config.knobs.lost_grace_ms,
            stranded=tuple(self._strays.stranded),
        )

    def _act(self, action: Action) -> None:
        self._strays.note(action)
        self._devices.act(action)

    def _at(self, at_ms: int, action: Callable[[], None]) -> None:
        self._world.at(Instant(self._start + at_ms), action)

    def _inject(self, fault: SiteFault) -> None:
        world, site = self._world, fault.site or 0
        end_ms = fault.end_ms or self._schedule.end_ms + 1
        span_ms, machine = end_ms - fault.start_ms, world.sites[site]
        self._stops += fault.kind.stops_site
        if fault.site is None:
            pairs = impaired_pairs(self._schedule.layout, fault)
            links = [*dict.fromkeys((world.home_of(one), world.home_of(to)) for one, to in pairs)]
            times = world.elapsed_ms, world.elapsed_ms + span_ms
            world.tcp.begin(
                LinkFault(fault.kind, [*links], *times, fault.amount, fault.distribution)
            )
        elif fault.kind is SiteFaultKind.GATEWAY_CUT:
            world.network.impair(self._cuts[site], impaired_pairs(self._schedule.layout, fault))
        elif fault.kind is SiteFaultKind.CLIENT_CUT:
            self._devices.unplug(site)
        elif fault.kind is SiteFaultKind.PAUSE:
            world.stand_still(machine, span_ms)
        else:
            world.power_off(machine, is_silent=fault.kind is SiteFaultKind.POWER_OFF)
            self._devices.end_watcher(site)

    def _heal(self, fault: SiteFault) -> None:
        world, site = self._world, fault.site or 0
        if fault.kind is SiteFaultKind.GATEWAY_CUT:
            world.network.repair(self._cuts[site])
        elif fault.kind is SiteFaultKind.CLIENT_CUT:
            self._devices.plug_in(site)
        elif fault.kind.is_loss_of_site:
            world.power_on(world.sites[site])
            self._devices.watch(site)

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

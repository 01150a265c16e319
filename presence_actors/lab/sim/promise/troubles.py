"""Records for sentence 4 which gateways a fault keeps from which replicas, and checks readiness.

This follows from the faults, and from where the processes run. It never asks the service.

A machine is *sick* while a fault strikes it, while it reaches fewer than half of its zone's
machines that know of it, and while one of its links is broken with no healthy machine to go round
by that both ends know. A shard is *out* at a machine that reaches no healthy one of its zone with
the shard's data. Nothing is demanded of either. Nor is it in the moment after a fault strikes, in
which gateways change their replicas. After three outages in a row, a machine's fault lasts until it
has been steady a minute.

A shard that has lost all its replicas has its data again once it may open from the files. That
takes more than half of the machines that had nodes, and each one on which a replica has lately gone
on alone. One whose node has been replaced may have done so, unless its loss was certain by then.
"""

from collections.abc import Iterable, Sequence
from itertools import chain, product
from typing import Final

from presence_actors.config import Knobs
from presence_actors.core.ids import NodeId, NodeName, ShardId, Topic, ZoneId, user_topic, zone_of
from presence_actors.core.shared.doubt_lease import MACHINES_MIN
from presence_actors.core.shared.placement import members_of, shard_of
from presence_actors.lab.sim.cluster.machines import RETRY_MS_MAX, Fate, Machines
from presence_actors.lab.sim.cluster.process import Process
from presence_actors.lab.sim.plan import ROOMS, RunPlan, is_gateway, machines_of
from presence_actors.lab.sim.promise.judge import (
    ALL,
    CERTAIN_MS,
    FRESH_MS,
    NEVER,
    READY,
    RESTART,
    Cut,
    Record,
)

_ROUND_MS: Final = 1_000
#: The rounds that a new replica gets to take the data from its peers, or from the files.
_SYNC_ROUNDS: Final = 4
_OUTAGES: Final = 3
_STEADY_MS: Final = 60_000
#: A start awaits no file that the service has done without for this long.
_OUTLIVED_MS: Final = 10_000


class Troubles:
    """Fills `Record.troubles` and `Record.probes`."""

    def __init__(self, world: Machines, plan: RunPlan, record: Record) -> None:
        self._world, self._plan, self._record = world, plan, record
        self._all = machines_of(plan)
        #: {machine: until when a fault strikes it}.
        self._struck: dict[str, int] = {}
        #: {(worker, shard): for how many rounds in a row it has been able to get the data}.
        self._synced: dict[tuple[NodeId, ShardId], int] = {}
        #: The (worker, shard) whose data is in a file at that worker's home.
        self._filed: set[tuple[NodeName, ShardId]] = set()
        #: {(zone, shard): {machine: when a replica there last had the data, and reached no other}}.
        self._alone: dict[tuple[str, ShardId], dict[NodeName, int]] = {}
        #: {(zone, shard): the machines that a start would need, as of when it last served}.
        self._needed: dict[tuple[str, ShardId], set[NodeName]] = {}
        #: {(zone, shard): the machines without a node, while it is closed since those are half}.
        self._missed: dict[tuple[str, ShardId], set[NodeName]] = {}
        #: Until when clients may return after a zone's restart, or a machine is on probation.
        self.aftermath_until = 0
        #: {machine: its outages in a row, and when the last one ends}.
        self._outages: dict[str, tuple[int, int]] = {}
        #: The faults of single links within a zone. They are no cuts of the record.
        self.links: list[Cut] = []
        self._counted: list[Cut] = []
        self._seen_links = 0
        #: Until when some machine fails again and again.
        self._stutters_until = -1
        #: {zone: until when its overload lasts}, and {machine: until when it awaits a restart}.
        self._overloads: dict[str, int] = {}
        self._awaits_until: dict[str, int] = {}
        #: The zones that have at some time had no replica with data.
        self._emptied: set[str] = set()
        #: {machine that the head cannot reach: since when}. It knows of no later process.
        self._uninformed: dict[str, int] = {}
        users = [one.user for one in plan.people] + [one.user for one in record.screens]
        topics = {user: user_topic("default", user) for user in users}
        topics |= {room: Topic(f"default/{room}") for room in ROOMS}
        self._shards = {need: shard_of(one, shards=plan.shards) for need, one in topics.items()}
        world.after(_ROUND_MS, self._round)

    def strike(self, machine: str, span_ms: int, *, repeats: bool = False) -> None:
        """Record a fault of a machine, or of a process there."""
        self.note_outage(machine, span_ms, repeats=repeats)
        if repeats:
            self._stutters_until = max(self._stutters_until, self._world.elapsed_ms + span_ms)
        self._struck[machine] = max(self._struck.get(machine, 0), self._world.elapsed_ms + span_ms)
        self.note_failover()

    def note_outage(self, machine: str, span_ms: int, *, repeats: bool = False) -> None:
        """Record that the others do not hear a machine in time: once, or again and again."""
        now, (count, end) = self._world.elapsed_ms, self._outages.get(machine, (0, 0))
        count = (count if now < end + _STEADY_MS else 0) + (_OUTAGES if repeats else 1)
        self._outages[machine] = count, max(end, now + span_ms)
        if count >= _OUTAGES <= self._plan.workers:
            self.aftermath_until = max(self.aftermath_until, now + span_ms + _STEADY_MS)

    def is_awaited(self, machine: NodeName) -> bool:
        """Return whether a machine may alone have a write, so that its loss needs an operator."""
        return any(machine in alone for alone in self._alone.values())

    def note_overload(self, zone: str, span_ms: int) -> None:
        """Record that gateways of a zone keep clients out, by refusals or by stalls."""
        self._overloads[zone] = max(self._overloads.get(zone, 0), self._world.elapsed_ms + span_ms)

    def note_failover(self) -> None:
        """Record that a fault has just struck."""
        for machine in self._all:
            self._add(machine, ALL)
        self.survey()

    def _add(self, machine: str, need: str) -> None:
        spans, now = self._record.troubles.setdefault((machine, need), []), self._world.elapsed_ms
        begin = spans.pop()[0] if spans and spans[-1][1] >= now else now
        spans.append((begin, now + _ROUND_MS))

    def _round(self) -> None:
        world, record = self._world, self._record
        is_faulty = bool(record.faults) and record.faults[-1][1] + 2 * FRESH_MS > world.elapsed_ms
        self._follow_data(is_faulty=is_faulty)
        apart = (at for at in self._all if not world.is_supervised(at))
        self._uninformed = {
            at: self._uninformed.get(at, world.elapsed_ms - _ROUND_MS) for at in apart
        }
        if is_faulty:
            self.survey()
            self.note_restarts()
            self._count_broken_links()
        for machine, (count, end) in self._outages.items():
            # The judge allows each machine the other half.
            if count >= _OUTAGES <= self._plan.workers and world.elapsed_ms < end + _STEADY_MS // 2:
                self._add(machine, READY)
        for one in (one for one in world.running if is_gateway(one.name)):
            age_ms, why = world.elapsed_ms - world.started_ms[one.node], one.gateway.unready
            if age_ms <= _ROUND_MS:
                self._note_start(world.place_of(one))
            is_replaced = world.processes[one.name] is not one  # Its successor answers for it.
            if age_ms >= FRESH_MS and why != "draining" and not is_replaced:
                record.probes.append((world.elapsed_ms, world.place_of(one), why is None))
        world.after(_ROUND_MS, self._round)

    def _note_start(self, machine: str) -> None:
        """Count a restart, planned or not, against a machine that has yet to be steady a minute."""
        count, end = self._outages.get(machine, (0, 0))
        if count >= _OUTAGES and end <= self._world.elapsed_ms < end + _STEADY_MS:
            self.note_outage(machine, 0)

    def _count_broken_links(self) -> None:
        """Count the break of a link as an outage of its ends, which lasts while it has no detour.

        If the way round keeps failing and coming back, they have one outage after the other.
        """
        now, cuts = self._world.elapsed_ms, self._cuts()
        for link in (one for one in self.links[self._seen_links :] if one not in cuts):
            for machine in (*link.side, *link.other):
                self.note_outage(machine, FRESH_MS)
        self._seen_links = len(self.links)
        for link in (link for link in cuts if link in self.links):
            for machine in (*link.side, *link.other):
                if link not in self._counted:
                    self.note_outage(machine, link.end - now)
                if now <= self._stutters_until:
                    self.note_outage(machine, 0, repeats=True)
            self._counted += [link] * (link not in self._counted)

    def note_restarts(self) -> None:
        """Find the machines that reach no worker of their zone from before the clients' wait.

        That wait goes on while the zone keeps clients out, and then for their longest pause. The
        first workers of a cluster count as old, unless all their zone's shards have been lost.
        """
        world, knobs = self._world, self._plan.knobs
        recently = world.elapsed_ms - knobs.returns_ms(knobs.reconnect_ms_max)
        kept = {
            zone_of(node) for (node, _), rounds in self._synced.items() if rounds >= _SYNC_ROUNDS
        }
        if self._filed:
            self._emptied |= {*self._plan.zones} - kept
        old = [
            world.place_of(one)
            for zone in self._plan.zones
            for one in world.workers_of(zone)
            if one.alive
            and world.started_ms[one.node]
            <= (recently if zone in self._emptied else max(0, recently))
        ]
        now, running = world.elapsed_ms, [one for one in self._all if one not in world.off]
        for machine in running:
            zone, until = zone_of(machine), self._awaits_until.get(machine, -1)
            if not any(zone_of(at) == zone and self._reaches(machine, at) for at in old):
                until = max(until, now + _ROUND_MS)
            if now <= until and now <= self._overloads.get(zone, -1):
                until = now + RETRY_MS_MAX + knobs.reconnect_ms_max + knobs.grace_connection_ms
            if now < until:
                self._awaits_until[machine] = until
                self._add(machine, RESTART)
                self.aftermath_until = max(self.aftermath_until, now + _ROUND_MS)

    def _cuts(self) -> list[Cut]:
        now = self._world.elapsed_ms
        links = [one for one in self.links if now <= one.end]
        cuts = [one for one in self._record.cuts if now <= one.end]
        return cuts + [one for one in links if not self._has_detour(one, cuts + links)]

    def _has_detour(self, link: Cut, cuts: list[Cut]) -> bool:
        world, ends = self._world, (*link.side, *link.other)
        return any(
            world.is_awake(worker)
            and world.place_of(worker) == (third := worker.name)
            and not self._is_down(third)
            and not any(cut.separates(third, end) for cut in cuts for end in ends)
            and all(world.started_ms[worker.node] <= self._uninformed.get(e, NEVER) for e in ends)
            for worker in world.workers_of(zone_of(ends[0]))
            if worker.name not in ends
        )

    def _is_down(self, machine: str) -> bool:
        return machine in self._world.off or self._world.elapsed_ms <= self._struck.get(machine, -1)

    def _reaches(self, one: str, other: str) -> bool:
        return not (self._is_down(other) or any(cut.separates(one, other) for cut in self._cuts()))

    def _replicas(self, zone: str, shard: ShardId) -> list[Process]:
        names = members_of(shard, self._world.supervisors[ZoneId(zone)].layout)
        return [one for one in self._world.running if one.name in names]

    def _has_data(self, worker: Process, shard: ShardId) -> bool:
        return self._synced.get((worker.node, shard), 0) >= _SYNC_ROUNDS

    def _follow_data(self, *, is_faulty: bool) -> None:
        """Count a round for each new replica that reaches a peer with the data, or all workers."""
        world, synced = self._world, {}
        for zone, shard in product(self._plan.zones, map(ShardId, range(self._plan.shards))):
            replicas = self._replicas(zone, shard)
            workers = world.workers_of(zone)
            peers = [one for one in replicas if one in workers]
            at_home = [one for one in peers if world.place_of(one) == one.name]
            self._filed |= {(one.name, shard) for one in at_home if self._has_data(one, shard)}
            has_file = any((one.name, shard) in self._filed for one in at_home)
            has_file &= self._may_open(zone, shard, replicas)
            for one in replicas:
                rounds = self._synced.get((one.node, shard), 0) if is_faulty else _SYNC_ROUNDS
                if rounds < _SYNC_ROUNDS:
                    here = world.place_of(one)
                    reached = [
                        w for w in workers if w.alive and self._reaches(here, world.place_of(w))
                    ]
                    has_peer = any(w in reached and self._has_data(w, shard) for w in peers)
                    can_sync = one in reached and (has_peer or (has_file and reached == workers))
                    rounds = rounds + 1 if can_sync else 0
                synced[one.node, shard] = rounds
        self._synced = synced

    def _may_open(self, zone: str, shard: ShardId, replicas: list[Process]) -> bool:
        """Follow which machines may alone have a write. Return whether enough of them run."""
        world, now = self._world, self._world.elapsed_ms
        alone = self._alone.setdefault((zone, shard), {})
        holders = [world.place_of(one) for one in replicas if self._has_data(one, shard)]
        for here in holders:
            if any(there != here and self._reaches(here, there) for there in holders):
                alone.pop(here, None)
            else:
                alone[here] = now
        places = [*map(world.place_of, replicas)]
        for here in sorted({*places} - {*holders}):  # A closed replica confirms writes too.
            if not any(there != here and self._reaches(here, there) for there in places):
                alone[here] = now
        # A replaced node serves nobody, so nothing is done without the others on its word.
        serves = any(world.processes[w.name] is w and self._has_data(w, shard) for w in replicas)
        # Nor is it on that of a minority.
        hosts = {*map(world.place_of, world.workers_of(zone))}
        reached = (sum(self._reaches(here, at) for at in hosts) for here in holders)
        outlives = serves and 2 * max(reached) >= len(hosts)
        for there in [at for at, last in alone.items() if outlives and now - last > _OUTLIVED_MS]:
            del alone[there]
        removed = {at for at, fate in world.fates.items() if fate is Fate.REMOVED}
        machines = {*machines_of(self._plan, zone)} - removed - {*world.absent}
        workers = [one for one in world.workers_of(zone) if one.alive]
        running = {*map(world.place_of, workers)}
        certain_ms = CERTAIN_MS + max(0, self._plan.knobs.lease_ms - Knobs().lease_ms)
        seated = world.workers_of(zone)
        young = {one.name for one in seated if now - world.started_ms[one.node] < certain_ms}
        both = hosts if len(hosts) < MACHINES_MIN else set()
        if serves:
            self._needed[zone, shard] = both | (young & machines) - running
        else:  # The files cannot learn any more that a loss has become certain.
            alone |= dict.fromkeys(sorted(self._needed.pop((zone, shard), both)), now)
            self._call_back(alone)
        needed = alone.keys() | (young & machines & {one.name for one in workers})
        has_most = 2 * len(running & machines) > len(machines)
        self._missed[zone, shard] = set() if serves or has_most else machines - running
        return running >= needed and has_most

    def call_back_missed(self) -> bool:
        """Start a lost machine if a shard has too few to open. Return whether there was one."""
        return self._call_back(sorted(chain(*self._missed.values())))

    def _call_back(self, machines: Iterable[NodeName]) -> bool:
        """Start the first of these that was to stay off. Nobody opens closed shards here."""
        if (machine := next(filter(self._world.call_back, machines), None)) is None:
            return False
        record = self._record
        record.lost_disks = [one for one in record.lost_disks if one[1] != zone_of(machine)]
        return True

    def _voters(self, machines: Sequence[NodeName]) -> list[set[NodeName]]:
        """Return a zone's machines: all, those with its workers, and those that had them before.

        The smaller side of a cut stays so when it starts successors. The others run on, and have
        given its clients up.
        """
        world = self._world
        newest = {one.name: one for one in world.workers_of(zone_of(machines[0]))}
        running = sorted(world.running, key=lambda one: world.started_ms[one.node], reverse=True)
        oldest = newest | {one.name: one for one in running if one.name in machines}
        places = [{*map(world.place_of, workers.values())} for workers in (newest, oldest)]
        return [{*machines} - {*world.fates, *world.absent}, *places]

    def _has_vote(self, machine: NodeName, voter: NodeName) -> bool:
        """Return whether a machine reaches a voter that knows of its processes."""
        world, since = self._world, self._uninformed.get(voter, NEVER)
        here = (one for one in world.running if world.place_of(one) == machine != voter)
        is_known = all(world.started_ms[one.node] <= since for one in here)
        return is_known and self._reaches(machine, voter)

    def _sick(self) -> set[str]:
        world = self._world
        sick: set[str] = {*filter(self._is_down, self._all)}
        for cut in self._cuts():
            if len(cut.side) == len(cut.other) == 1 < len(self._all) - 1:
                sick.update(cut.side, cut.other)
        for zone in self._plan.zones:
            machines = machines_of(self._plan, zone)
            running = {world.place_of(one) for one in world.running if one.name in machines}
            for machine, voters in product(machines, self._voters(machines)):
                reached = sum(at in running and self._has_vote(machine, at) for at in voters)
                if 2 * reached < len(voters):
                    sick.add(machine)
        for one in world.running:
            # As their cut heals, a successor takes the links of a process that still runs.
            here, there = world.place_of(one), world.place_of(world.processes[one.name])
            ends = [cut.end for cut in self._cuts() if cut.separates(here, there)]
            if here != there and max(ends, default=0) <= world.elapsed_ms + FRESH_MS:
                sick.add(here)
        return sick

    def _knows_of(self, machine: str, worker: Process) -> bool:
        """Return whether a machine has a worker's address. It has one for each seat.

        That is the successor's once the head has told it. A replaced node gets no directory.
        """
        world, newest = self._world, self._world.processes[worker.name]
        here = [one for one in world.running if world.place_of(one) == machine]
        if here and all(world.processes[one.name] is not one for one in here):
            return next(one for one in world.running if one.name == worker.name) is worker
        is_told = world.started_ms[newest.node] <= self._uninformed.get(machine, NEVER)
        return newest is worker or not is_told

    def survey(self) -> None:
        """Record the troubles of this moment: in each round, and as a process starts or ends."""
        world, plan, sick = self._world, self._plan, self._sick()
        for machine, need in product(sorted(sick), (ALL, READY)):
            self._add(machine, need)
        for dead in (one for one in world.processes.values() if not one.alive):
            self._add(world.place_of(dead), READY)  # A crash lasts until Ray can restart it.
        for machine in (one for one in self._all if one not in sick):
            zone = zone_of(machine)
            places = [
                at
                for at in machines_of(plan, zone)
                if at not in sick and self._reaches(machine, at)
            ]
            well = [
                one
                for one in world.running
                if not is_gateway(one.name)
                and world.place_of(one) in places
                and self._knows_of(machine, one)
            ]
            out = [
                shard
                for shard in map(ShardId, range(plan.shards))
                if not any(self._has_data(one, shard) for one in well)
            ]
            needs = [need for need, shard in self._shards.items() if shard in out]
            if 2 * len(out) > plan.shards or (out and 2 * len(well) < len(world.workers_of(zone))):
                needs.append(READY)
            for need in needs:
                self._add(machine, need)

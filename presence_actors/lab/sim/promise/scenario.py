"""Plays the scenario `promise`, and has its record judged."""

from collections.abc import Callable, Iterator
from functools import partial
from itertools import chain
from random import Random
from typing import Final

from presence_actors.config import Knobs
from presence_actors.core.effects import Notify, NotifyGone
from presence_actors.core.events import NoticeAnswered
from presence_actors.core.ids import NodeId, NodeName, zone_of
from presence_actors.core.shared.doubt_lease import MACHINES_MIN
from presence_actors.lab.fault_language import Line
from presence_actors.lab.sim.cluster.machines import Fate
from presence_actors.lab.sim.cluster.tcp import REDIAL_MS_MAX
from presence_actors.lab.sim.plan import RunPlan, is_gateway, node_seats
from presence_actors.lab.sim.promise.grants import Grants
from presence_actors.lab.sim.promise.groups import MemberList
from presence_actors.lab.sim.promise.judge import (
    FRESH_MS,
    NEVER,
    SETTLED_MS,
    Breach,
    Cut,
    Device,
    Hiding,
    Judge,
    Loss,
    Record,
)
from presence_actors.lab.sim.promise.plans import ends_ms, world_of
from presence_actors.lab.sim.promise.troubles import Troubles
from presence_actors.lab.sim.promise.workload import (
    Backend,
    Native,
    Person,
    Poller,
    Receiver,
    Stock,
    Stream,
    Watcher,
    with_absent,
)
from presence_actors.lab.sim.promise.writes import Writes
from presence_actors.lab.sim.scenario import Scenario
from presence_actors.lab.sim.verdict import Violation

__all__ = ["Promise"]

#: A run ends this long after its faults, if all has settled by then.
_SOON_MS: Final = 25_000
_STEP_MS: Final = 250
#: Each interface with a connection is watched at this many gateways.
_WATCHED_GATEWAYS: Final = 3
#: Ray gives up no machine during a shorter cut.
_HARMLESS_MS: Final = 12_000
#: A machine counts as lost if its links lag by this much.
_LATE_MS: Final = 2_500
_REBOOT_MS: Final = 30_000
_BREACHES_SHOWN: Final = 5
#: `Loss.certain_ms` and `settled_ms` for a link, for a sick machine, and with the quick times.
_LINK_MS: Final = (6_000, 6_000)
_SICK_MS: Final = (120_000, 200_000)
_QUICK_MS: Final = (35_000, 35_000)
#: A machine is sick if it stalls or crashes at least this often.
_SICK_PERIOD_MS: Final = 30_000
#: So is one that loses this share of its packets. With less, its outages can be minutes apart.
_SICK_LOSS: Final = 0.4


class Promise(Scenario):
    """Connects the machines, the people and the watchers."""

    def __init__(self, plan: RunPlan) -> None:
        self._machines = world = world_of(plan, self.log)
        super().__init__(plan, world)
        self.record = Record(plan.knobs.client_lease_ms, plan.knobs.grace_connection_ms)
        self._all = world.sites
        #: The lines that have begun, and those that still count as faults.
        self._begun: list[Line] = []
        self._running: list[Line] = []
        self._judge = Judge(self.record)
        self._breaches: list[Breach] = []
        self._late: list[Breach] = []
        self._people = [
            Person(world, persona, self.record, may_unhide=self._may_unhide, log=self.log)
            for persona in plan.people
        ]
        self.record.shards = with_absent([one.user for one in plan.people], plan.shards)
        users = [*self.record.shards]
        watcher, random = (world, self.record, users), Random(f"{plan.seed}/watchers")
        gateways = [*filter(is_gateway, plan.hosts)]
        self._watchers: list[Watcher] = [
            kind(*watcher, gateway)
            for kind in (Native, Stream, Stock, MemberList)
            for gateway in random.sample(gateways, min(len(gateways), _WATCHED_GATEWAYS))
        ]
        self._watchers.append(Poller(*watcher, gateways[0]))
        self._receivers = {zone: Receiver(*watcher, NodeName(zone)) for zone in plan.zones}
        self._grants = Grants(world, plan, self.record)
        world.notified = self._receive
        world.on_change = self._note_change
        self.record.doubt_ms = plan.knobs.unreachable_ms_max
        self.record.backoff_ms = plan.knobs.reconnect_ms_max
        self._troubles = Troubles(world, plan, self.record)
        world.on_rejoin = lambda machine: self._troubles.strike(machine, 0)
        Backend(world, plan.people, self.record)
        self._writes = Writes(world, plan, self.record)

    def steps(self) -> Iterator[int]:
        """Play the faults and up to two more minutes."""
        world, record = self._machines, self.record
        for line in self.plan.schedule:
            world.after(line.at_ms, partial(self._begin, line))
        faults = [one for one in self.plan.schedule if one.verb != "clock"]
        last_ms = max((one.at_ms + self._span_ms(one) for one in faults), default=SETTLED_MS)
        whole_ms = 0
        while world.elapsed_ms <= last_ms or self._is_faulty:
            yield _STEP_MS
            is_over = not self._running and world.is_whole
            whole_ms = whole_ms + _STEP_MS if is_over else 0
            if self._is_faulty and self._is_past_lease(whole_ms) and self._has_restarted(whole_ms):
                self.log("! all machines are back, removed or past their lease")
                begin = record.faults[-1][0]
                record.faults[-1] = (begin, world.elapsed_ms)
                record.lost_files += [begin] * world.may_lack_a_file(begin)
        for person in self._people:
            person.rest()
        self._writes.rest()
        rested_ms = world.elapsed_ms
        for settled_ms in (_SOON_MS, SETTLED_MS):
            yield rested_ms + settled_ms - world.elapsed_ms
            self._writes.read_all()
            yield FRESH_MS
            yield from self._await_moves()
            record.end, self._judge = world.elapsed_ms, Judge(record, settled_ms=settled_ms)
            self._breaches = self._late + self._judge.breaches()
            if not self._breaches:
                return

    def _await_moves(self) -> Iterator[int]:
        """Let watchers arrive that levelling has sent on, since it needs no fault to do so."""
        for _ in range(FRESH_MS // _STEP_MS):
            if all(one.moves_until_ms <= self.world.elapsed_ms for one in self._watchers):
                return
            yield _STEP_MS

    def _is_past_lease(self, whole_ms: int) -> bool:
        """Return whether the other machines' nodes have had a lease to miss one that is gone."""
        world = self._machines
        if Fate.GONE not in world.fates.values():
            return whole_ms > 0
        at_home = (one for one in world.running if world.place_of(one) == one.name)
        started_ms = max((world.started_ms[one.node] for one in at_home), default=0)
        return min(whole_ms, world.elapsed_ms - started_ms) > self.plan.knobs.lease_ms

    def _has_restarted(self, whole_ms: int) -> bool:
        """Return whether processes have had time to start or steady, and clients to return."""
        is_up = whole_ms >= FRESH_MS or all(one.alive for one in self.world.processes.values())
        self._troubles.note_restarts()  # Its last round may be older than the starts.
        return is_up and self.world.elapsed_ms > self._troubles.aftermath_until

    def check_end(self) -> Violation | None:
        """Return the judge's first breaches."""
        judge, breaches = self._judge, self._breaches
        if not any(case.startswith("needless doubt") for case in judge.cases):
            breaches.append(Breach(self.record.end, "no use", "no watcher and user were connected"))
        if not breaches:
            return None
        what = [f"{one.at} ms, {one.rule}: {one.text}" for one in breaches[:_BREACHES_SHOWN]]
        return Violation(invariant=breaches[0].rule, at_ms=breaches[0].at, what=what)

    def effects(self) -> list[tuple[str, int]]:
        """Return the lines that have begun, each as its `FaultKind`."""
        names = {"power-off": "move", "kill": "restart-with-disk", "kill again": "crash"}
        verbs = (
            "kill" + " again" * (one.every_ms > 0) if one.verb.startswith("kill") else one.verb
            for one in self._begun
        )
        return [(names.get(verb, verb), 0) for verb in verbs]

    def cases(self) -> dict[str, int]:
        """Return the cases of the judge."""
        return dict(self._judge.cases)

    def shown_in_faults(self) -> tuple[int, int]:
        """Return the judge's measure of how useful the service was."""
        return self._judge.shown_in_faults()

    def log_violation(self, violation: Violation) -> None:
        """End the time line at the breach, since later lines do not explain it."""
        lines = [one for one in self.history.lines if int(one.split()[0]) <= violation.at_ms]
        self.history.lines.clear()
        self.history.lines.extend(lines)
        self.history.log(violation.at_ms, f"* {violation}")

    @property
    def _is_faulty(self) -> bool:
        return bool(self.record.faults) and self.record.faults[-1][1] == NEVER

    def _begin(self, line: Line) -> None:
        world, machines = self._machines, [self._all[site] for site in line.sites]
        self._begun.append(line)
        if line.verb != "clock":
            self._note_loss(line, machines[0] if machines else self._all[0])
            if not self._is_faulty:
                self.record.faults.append((world.elapsed_ms, NEVER))
            self._running.append(line)
            world.after(self._span_ms(line), partial(self._end, line))
        self.log(f"! begins: {line.text}")
        if line.verb in ("cut", "delay"):
            self._impair_links(line)
        elif line.verb == "drain":
            self._drain(line, machines)
        else:
            for machine in machines:
                self._impair_machine(line, machine)

    def _end(self, line: Line) -> None:
        self.log(f"! ends: {line.text}")
        self._running.remove(line)

    def _span_ms(self, line: Line) -> int:
        """Return for how long a line counts as a fault. A machine that returns needs no time."""
        is_back = line.verb == "join" and line.sites[0] < self.plan.workers
        return 0 if is_back else ends_ms(line) - line.at_ms

    def _note_loss(self, line: Line, place: NodeName) -> None:
        """End the loss of a single machine, or begin one if all earlier faults have settled."""
        record, now, knobs = self.record, self.world.elapsed_ms, self.plan.knobs
        for loss in record.losses:
            loss.end = min(loss.end, now)
        is_calm = all(end + SETTLED_MS <= now for _, end in record.faults)
        if not (is_calm and self._machines.is_spread(zone_of(place), FRESH_MS)):
            return
        end, has_short_lease = ends_ms(line), knobs.lease_ms <= Knobs().lease_ms
        is_lossy = line.verb == "loss" and line.amount >= _SICK_LOSS
        is_periodic = line.verb != "power-off" and 0 < line.every_ms <= _SICK_PERIOD_MS
        if self._is_of_link(line):
            record.losses.append(Loss("", now, end, *_LINK_MS))
        elif has_short_lease and (machine := self._lost_by(line)):
            # A late machine's last beats still arrive, so its lease ends that much later.
            is_quick = knobs == Knobs.quick() and line.verb != "delay"
            times = _QUICK_MS if is_quick else ()
            record.losses.append(Loss(machine, now, end, *times))
        elif has_short_lease and self.plan.nodes and (is_lossy or is_periodic):
            record.losses += [Loss(place, now, end, *_SICK_MS)] * (len(line.sites) == 1)

    def _sides(self, line: Line) -> list[list[NodeName]]:
        return [[self._all[site] for site in side] for side in line.sides(len(self._all))]

    def _lost_by(self, line: Line) -> NodeName | None:
        """Return the one machine that a line takes from all others for its whole length."""
        is_stop = line.verb in ("power-off", "pause") and not line.every_ms
        if is_stop or line.verb == "cut" or (line.verb == "delay" and line.amount >= _LATE_MS):
            side, other = self._sides(line) if is_stop else sorted(self._sides(line), key=len)
            if len(other) + 1 == len(self._all):
                return side[0]
        return None

    def _is_of_link(self, line: Line) -> bool:
        """Return whether a line strikes one link, in a zone that has a way round it."""
        ends = [*chain(*self._sides(line))] if line.verb in ("cut", "delay") else []
        is_link = len(ends) == 2 and zone_of(ends[0]) == zone_of(ends[1])  # noqa: PLR2004
        return is_link and self.plan.workers >= MACHINES_MIN

    def _is_between_zones(self, line: Line) -> bool:
        sides = self._sides(line) if line.verb in ("cut", "delay") else [[], []]
        zones = [{*map(zone_of, side)} for side in sides]
        return all(zones) and zones[0].isdisjoint(zones[1])

    def _impair_links(self, line: Line) -> None:
        span_ms, (side, other) = self._span_ms(line), self._sides(line)
        cut = Cut(side, other, line.at_ms, line.end_ms)
        if self._is_of_link(line):
            self._troubles.links.append(cut)
        else:
            self.record.cuts.append(cut)
            for machine in min(side, other, key=len):
                self._troubles.note_outage(machine, span_ms)
        self._troubles.note_failover()
        if self._machines.impair(line).is_cut:
            self.world.after(span_ms, partial(setattr, cut, "end", cut.end + REDIAL_MS_MAX))

    def _impair_machine(self, line: Line, machine: NodeName) -> None:
        world, span_ms = self._machines, self._span_ms(line)

        def each_time(impair: Callable[[int], None]) -> None:
            for begin, end in line.spans:
                world.after(begin - line.at_ms, partial(impair, min(end - begin, span_ms)))

        match line.verb:
            case "clock":
                world.set_clock(machine, ahead_ms=int(line.amount))
                world.after(span_ms, partial(world.set_clock, machine, ahead_ms=0))
            case "overload":
                world.overload(machine, span_ms)
                self._troubles.note_overload(zone_of(machine), span_ms)
            case "join":
                if machine in world.absent:
                    world.join(machine)
            case "power-off":
                each_time(partial(self._power_off, line, machine))
            case "pause":
                each_time(partial(world.stand_still, machine))
                self._troubles.strike(machine, span_ms, repeats=line.every_ms > 0)
            case "loss":
                world.impair(line)
                self._troubles.strike(machine, span_ms, repeats=True)
            case verb:
                gateway, worker = node_seats(machine)
                whole = [worker] if self.plan.nodes else [gateway, worker]
                for seat in {"kill-gateway": [gateway], "kill-worker": [worker]}.get(verb, whole):
                    each_time(partial(self._crash, seat, line.every_ms or span_ms))

    def _power_off(self, line: Line, machine: NodeName, span_ms: int) -> None:
        world, fate = self._machines, Fate.REMOVED if line.is_removed else Fate.RETURNS
        if machine in world.absent:
            return
        if line.loses_disk and not line.is_removed and world.is_spread(zone_of(machine), FRESH_MS):
            fate = Fate.GONE
        world.power_off(machine)
        world.after(span_ms, partial(self._power_on, machine, fate, world.elapsed_ms))
        self._troubles.strike(machine, span_ms)

    def _power_on(self, machine: NodeName, fate: Fate, off_ms: int) -> None:
        # Nobody opens closed shards here. The scenario of starts has that operator.
        is_awaited = self._troubles.is_awaited(machine)
        self._machines.power_on(machine, Fate.RETURNS if is_awaited else fate)
        self.record.lost_disks += [(off_ms, zone_of(machine))] * (machine in self._machines.fates)

    def _drain(self, line: Line, machines: list[NodeName]) -> None:
        """Demand that the machines are empty at their deadline, unless an outage is near."""
        world, span_ms = self._machines, self._span_ms(line)
        is_excused = any(
            one.at_ms < line.end_ms and line.at_ms < ends_ms(one) + SETTLED_MS
            for one in self.plan.schedule
            if one.verb not in ("drain", "join")
        )

        def end(machine: NodeName) -> None:
            if world.end_notice(machine):
                return
            if not is_excused:
                text = f"{machine} is switched off with a node or a file"
                self._late.append(Breach(world.elapsed_ms, "late handover", text))
            # It is lost like any other, and returns with its disk.
            self._troubles.strike(machine, _REBOOT_MS)
            world.after(_REBOOT_MS, partial(world.power_on, machine))

        for machine in (one for one in machines if one not in world.off):
            world.give_notice(machine, span_ms)
            world.after(span_ms, partial(end, machine))

    def _crash(self, seat: NodeName, period_ms: int, down_ms: int) -> None:
        """Kill a process on whichever machine it runs by now."""
        world = self._machines
        self._troubles.strike(world.place_of(world.processes[seat]), period_ms)
        world.crash(seat, down_ms)

    def _receive(
        self, node: NodeId, notify: Notify | NotifyGone, answer: Callable[[NoticeAnswered], None]
    ) -> None:
        if isinstance(notify, Notify):
            self._receivers[zone_of(node)].take(notify, answer, self._grants.answer_ms)
        else:
            self._grants.take(notify, answer)

    def _note_change(self) -> None:
        for person in self._people:
            person.note_connection()
        for watcher in self._watchers:
            watcher.refresh()

    def _may_unhide(self, hiding: Hiding, device: Device) -> bool:
        """Return whether the end of an `invisible` would be certain to count.

        It does not if it is concurrent with that choice, or dies with a node. The user then stays
        hidden, which no watcher can tell from a false `offline`.
        """
        now = self.world.elapsed_ms
        since_ms = self.record.faults[-1][0] if self._is_faulty else now
        stays = hiding.device.stays
        is_known = any(
            max(stay.begin, hiding.begin, calm) + FRESH_MS < min(stay.end, since_ms)
            for stay in stays
            for calm in [max((end for _, end in self.record.faults if end <= since_ms), default=0)]
        ) or (device is hiding.device and stays[-1].begin < hiding.begin and not self._is_faulty)
        coming = [one for one in self.plan.schedule if ends_ms(one) >= since_ms]
        until_ms, is_harmless = now + FRESH_MS, True
        for one in coming:
            if one.at_ms <= until_ms and one.verb != "clock":
                until_ms = max(until_ms, ends_ms(one) + 2 * FRESH_MS)
                is_short = one.verb == "cut" and self._span_ms(one) < _HARMLESS_MS
                is_harmless &= is_short or self._is_between_zones(one)
        return is_known and is_harmless

"""Plays the scenario `promise`, and has its record judged."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from functools import partial
from itertools import product
from random import Random
from typing import Final

from presence_actors.config import Knobs
from presence_actors.core.effects import Notify, NotifyGone
from presence_actors.core.events import NoticeAnswered
from presence_actors.core.ids import NodeId, NodeName, zone_of
from presence_actors.core.shared.doubt_lease import MACHINES_MIN
from presence_actors.lab.sim.nemesis import Injected
from presence_actors.lab.sim.plan import FaultKind, PlannedFault, RunPlan, is_gateway, node_seats
from presence_actors.lab.sim.promise.grants import Grants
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
from presence_actors.lab.sim.promise.machines import Machines
from presence_actors.lab.sim.promise.plans import BRIEFLY, Fate, lost_by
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
#: How long a stuttering machine runs between two stalls.
_RESPITE_MS: Final = 1_000
_BRIEF_STALL_MS: Final = 4_000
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
        self._machines = world = Machines(plan, self.log)
        super().__init__(plan, world)
        self.record = Record(plan.knobs.client_lease_ms, plan.knobs.grace_connection_ms)
        self._injected: list[Injected] = []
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
            for kind in (Native, Stream, Stock)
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

    def steps(self) -> Iterator[int]:
        """Play the faults and up to two more minutes."""
        world, record = self._machines, self.record
        for fault in self.plan.faults:
            world.after(fault.at_ms, partial(self._begin, fault))
        faults = [one for one in self.plan.faults if one.kind is not FaultKind.CLOCK]
        ends = (
            one.at_ms + one.span_ms + one.amount * (one.kind is FaultKind.NOTICE) for one in faults
        )
        last_ms = max(ends, default=SETTLED_MS)
        whole_ms = 0
        while world.elapsed_ms <= last_ms or self._is_faulty:
            yield _STEP_MS
            is_over = all(one.ended_ms is not None for one in self._injected) and world.is_whole
            whole_ms = whole_ms + _STEP_MS if is_over else 0
            if self._is_faulty and self._is_past_lease(whole_ms) and self._has_restarted(whole_ms):
                self.log("! all machines are back, removed or past their lease")
                begin = record.faults[-1][0]
                record.faults[-1] = (begin, world.elapsed_ms)
                record.lost_files += [begin] * world.may_lack_a_file(begin)
        for person in self._people:
            person.rest()
        rested_ms = world.elapsed_ms
        for settled_ms in (_SOON_MS, SETTLED_MS):
            yield rested_ms + settled_ms + FRESH_MS - world.elapsed_ms
            record.end, self._judge = world.elapsed_ms, Judge(record, settled_ms=settled_ms)
            self._breaches = self._late + self._judge.breaches()
            if not self._breaches:
                return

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

    def injected(self) -> list[Injected]:
        """Return the faults of the machines. Each counts as effective."""
        return self._injected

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

    def _begin(self, fault: PlannedFault) -> None:
        world, injected = self._machines, Injected(fault, self.world.elapsed_ms, hits=1)
        self._injected.append(injected)
        if fault.kind is FaultKind.CLOCK:
            injected.ended_ms = world.elapsed_ms + fault.span_ms
        else:
            self._note_loss(fault)
            if not self._is_faulty:
                self.record.faults.append((world.elapsed_ms, NEVER))

        def end() -> None:
            self.log(f"! ends: {fault}")
            injected.ended_ms = world.elapsed_ms

        self.log(f"! begins: {fault}")
        impair = self._impair_links if fault.pairs else self._impair_machine
        {FaultKind.JOIN: self._join, FaultKind.NOTICE: self._drain}.get(fault.kind, impair)(fault)
        world.after(fault.span_ms, end)

    def _note_loss(self, fault: PlannedFault) -> None:
        """End the loss of a single machine, or begin one if all earlier faults have settled."""
        record, now, knobs = self.record, self.world.elapsed_ms, self.plan.knobs
        for loss in record.losses:
            loss.end = min(loss.end, now)
        is_calm = all(end + SETTLED_MS <= now for _, end in record.faults)
        place = (fault.where or fault.pairs[0])[0]
        if not (is_calm and self._machines.is_spread(zone_of(place))):
            return
        end, has_short_lease = now + fault.span_ms, knobs.lease_ms <= Knobs().lease_ms
        is_periodic = fault.kind in (FaultKind.PAUSE, FaultKind.CRASH)
        is_lossy = fault.kind is FaultKind.LOSS and fault.amount >= _SICK_LOSS
        keeps_failing = is_lossy or (is_periodic and 0 < fault.amount <= _SICK_PERIOD_MS)
        if self._is_of_link(fault):
            record.losses.append(Loss("", now, end, *_LINK_MS))
        elif has_short_lease and (machine := lost_by(fault, self.plan)):
            # A late machine's last beats still arrive, so its lease ends that much later.
            is_quick = knobs == Knobs.quick() and fault.kind is not FaultKind.DELAY
            times = _QUICK_MS if is_quick else ()
            record.losses.append(Loss(machine, now, end, *times))
        elif has_short_lease and self.plan.nodes and keeps_failing:
            record.losses.append(Loss(place, now, end, *_SICK_MS))

    def _is_of_link(self, fault: PlannedFault) -> bool:
        """Return whether a fault strikes one link, in a zone that has a way round it."""
        zones = {zone_of(end) for pair in fault.pairs for end in pair}
        return len(fault.pairs) == len(zones) == 1 and self.plan.workers >= MACHINES_MIN

    def _impair_links(self, fault: PlannedFault) -> None:
        world, one_way = self._machines, bool(fault.amount)
        side, other = (dict.fromkeys(pair[end] for pair in fault.pairs) for end in (0, 1))
        cut = Cut(side, other, world.elapsed_ms, world.elapsed_ms + fault.span_ms)
        if self._is_of_link(fault):
            self._troubles.links.append(cut)
        else:
            self.record.cuts.append(cut)
            for machine in min(side, other, key=len):
                self._troubles.note_outage(machine, fault.span_ms)
        self._troubles.note_failover()

        def heal() -> None:
            cut.end += world.end_cut(cut, one_way=one_way)

        if fault.kind is FaultKind.DELAY:
            ramp_ms = 3 * int(fault.amount) if fault.at_ms % 2 else 1
            world.lag(cut, int(fault.amount), one_way=bool(fault.at_ms % 3), ramp_ms=ramp_ms)
        else:
            world.begin_cut(cut, one_way=one_way)
            world.after(fault.span_ms, heal)

    def _impair_machine(self, fault: PlannedFault) -> None:
        world, machine, span_ms = self._machines, fault.where[0], fault.span_ms
        period_ms = int(fault.amount) or span_ms
        if fault.kind is FaultKind.CLOCK:
            world.set_clock(machine, ahead_ms=int(fault.amount))
            world.after(span_ms, partial(world.set_clock, machine, ahead_ms=0))
            return
        if fault.kind is FaultKind.OVERLOAD:
            for one in fault.where:
                world.overload(one, span_ms)
            self._troubles.note_overload(zone_of(machine), span_ms)
            return
        if fault.kind is FaultKind.MOVE:
            fate = Fate(int(fault.amount))
            if fate is Fate.GONE and not world.is_spread(zone_of(machine)):
                fate = Fate.RETURNS
            world.power_off(machine)
            world.after(span_ms, partial(world.power_on, machine, fate))
        elif fault.kind is FaultKind.PAUSE:
            for at_ms in range(0, span_ms, period_ms):
                still_ms = period_ms - _RESPITE_MS * bool(fault.amount)
                still_ms = _BRIEF_STALL_MS if fault.topology == BRIEFLY else still_ms
                world.after(
                    at_ms, partial(world.stand_still, machine, min(span_ms - at_ms, still_ms))
                )
        elif fault.kind is FaultKind.LOSS:
            world.lose_packets(machine, fault.amount, span_ms)
        else:
            seats = [node_seats(machine)[fault.at_ms % 2]]
            if len(fault.where) > 1:
                seats = [seat for one in fault.where for seat in node_seats(one)]
            for seat, at_ms in product(seats, range(0, span_ms, period_ms)):
                down_ms = period_ms // 2 if fault.amount else span_ms
                world.after(at_ms, partial(self._crash, seat, down_ms, period_ms))
            return
        repeats = fault.kind is FaultKind.LOSS or (
            fault.kind is FaultKind.PAUSE and fault.amount > 0
        )
        self._troubles.strike(machine, span_ms, repeats=repeats)

    def _join(self, fault: PlannedFault) -> None:
        world, machine, period_ms = self._machines, fault.where[0], int(fault.amount)

        def flap() -> None:
            world.power_off(machine)
            world.after(period_ms, partial(world.power_on, machine))
            self._troubles.strike(machine, period_ms)

        world.join(machine)
        for at_ms in range(period_ms, fault.span_ms, 2 * period_ms) if period_ms else ():
            world.after(at_ms, flap)

    def _drain(self, fault: PlannedFault) -> None:
        """Demand that the machines are empty at their deadline, unless an outage is near."""
        world, begin, off_ms = self._machines, self.world.elapsed_ms, int(fault.amount)
        machines = [one for one in fault.where if one not in world.off]
        is_excused = any(
            one.at_ms < begin + fault.span_ms and begin < one.at_ms + one.span_ms + SETTLED_MS
            for one in self.plan.faults
            if one.kind is not FaultKind.NOTICE and (one.kind is not FaultKind.JOIN or one.amount)
        )

        def end(machine: NodeName) -> None:
            if world.end_notice(machine):
                if off_ms:
                    world.after(off_ms, partial(self._rejoin, machine))
                return
            if not is_excused:
                text = f"{machine} is switched off with a node or a file"
                self._late.append(Breach(world.elapsed_ms, "late handover", text))
            # It is lost like any other, and returns with its disk.
            self._troubles.strike(machine, _REBOOT_MS)
            world.after(_REBOOT_MS, partial(world.power_on, machine))

        for machine in machines:
            world.give_notice(machine, fault.span_ms)
            world.after(fault.span_ms, partial(end, machine))

    def _rejoin(self, machine: NodeName) -> None:
        """Bring a drained machine back. Its node moves home, which is a change like a join."""
        if not self._is_faulty:
            self.record.faults.append((self.world.elapsed_ms, NEVER))
        self._machines.join(machine)

    def _crash(self, seat: NodeName, down_ms: int, period_ms: int) -> None:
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
        coming = [one for one in self.plan.faults if one.at_ms + one.span_ms >= since_ms]
        until_ms, is_harmless = now + FRESH_MS, True
        for one in coming:
            if one.at_ms <= until_ms and one.kind is not FaultKind.CLOCK:
                until_ms = max(until_ms, one.at_ms + one.span_ms + 2 * FRESH_MS)
                is_between_zones = one.topology.startswith("zone")
                is_short = one.kind is FaultKind.CUT and one.span_ms < _HARMLESS_MS
                is_harmless &= is_between_zones or is_short
        return is_known and is_harmless

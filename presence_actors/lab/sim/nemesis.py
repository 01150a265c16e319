"""Plays the lines of a schedule on the machines, and records for the judge when faults last."""

from collections.abc import Callable, Sequence
from functools import partial
from itertools import chain
from random import Random
from typing import Final

from presence_actors.config import Knobs
from presence_actors.core.ids import NodeName, zone_of
from presence_actors.core.shared.doubt_lease import MACHINES_MIN
from presence_actors.lab.fault_language import Line
from presence_actors.lab.sim.cluster import network
from presence_actors.lab.sim.cluster.machines import Fate, Machines
from presence_actors.lab.sim.cluster.network import Disturbed, Faults, Impairment
from presence_actors.lab.sim.cluster.tcp import REDIAL_MS_MAX
from presence_actors.lab.sim.forgeries import send_garbage, send_poison
from presence_actors.lab.sim.plan import RunPlan, ends_ms, node_seats
from presence_actors.lab.sim.promise.judge import (
    FRESH_MS,
    NEVER,
    SETTLED_MS,
    Breach,
    Cut,
    Device,
    Hiding,
    Loss,
    Record,
)
from presence_actors.lab.sim.promise.troubles import Troubles

#: These are no faults of the promise, so they excuse nothing.
_UNEXCUSED: Final = ("clock", "upgrade", "garbage", "poison", "cut-devices")
#: The share of frames that `reorder` delays.
_REORDERED: Final = 0.4
#: How far in the future a poisoned stamp lies: a minute, ten years, or as far as it can.
_POISON_MS: Final = (60_000, 315_360_000_000, None)
#: Ray gives up no machine during a shorter cut.
_HARMLESS_MS: Final = 12_000
#: A machine counts as lost if its links lag by this much.
_LATE_MS: Final = 2_500
_REBOOT_MS: Final = 30_000
_FOLLOW_MS: Final = 1_000
#: `Loss.certain_ms` and `settled_ms` for a link, for a sick machine, and with the quick times.
_LINK_MS: Final = (6_000, 6_000)
_SICK_MS: Final = (120_000, 200_000)
_QUICK_MS: Final = (35_000, 35_000)
#: A machine is sick if it stalls or crashes at least this often.
_SICK_PERIOD_MS: Final = 30_000
#: So is one that loses this share of its packets. With less, its outages can be minutes apart.
_SICK_LOSS: Final = 0.4


class Nemesis:
    """Begins and ends the faults of one run."""

    def __init__(
        self, world: Machines, plan: RunPlan, record: Record, log: Callable[[str], None]
    ) -> None:
        self._world, self._plan, self._record, self._log = world, plan, record, log
        self._all = world.sites
        self.troubles = Troubles(world, plan, record)
        world.on_rejoin = lambda machine: self.troubles.strike(machine, 0)
        #: The lines that have begun, and those that still count as faults.
        self.begun: list[Line] = []
        self._running: list[Line] = []
        #: For how long all machines have been back, or gone for good.
        self._whole_ms = 0
        #: The drains that were too late.
        self.breaches: list[Breach] = []

    def schedule(self) -> int:
        """Have each line begin at its time. Return when the last one is over."""
        for line in self._plan.schedule:
            self._world.after(line.at_ms, partial(self._begin, line))
        lines = [line for line in self._plan.schedule if line.verb != "clock"]
        return max((line.at_ms + self._span_ms(line) for line in lines), default=SETTLED_MS)

    @property
    def is_faulty(self) -> bool:
        """Whether a fault lasts, in the sense of the promise."""
        return bool(self._record.faults) and self._record.faults[-1][1] == NEVER

    @property
    def is_upgrading(self) -> bool:
        """Whether a rolling restart is under way."""
        return any(supervisor.step is not None for supervisor in self._world.rollouts.values())

    def observe(self, step_ms: int) -> None:
        """End the record's fault and its upgrade, if they are over after a step."""
        world, record = self._world, self._record
        if not self.is_upgrading:
            record.upgrades = [(at, min(end, world.elapsed_ms)) for at, end in record.upgrades]
        is_over = not self._running and world.is_whole
        self._whole_ms = self._whole_ms + step_ms if is_over else 0
        if self.is_faulty and self._is_past_lease() and self._has_restarted():
            if self.troubles.call_back_missed():
                return
            self._log("! all machines are back, removed or past their lease")
            begin = record.faults[-1][0]
            record.faults[-1] = (begin, world.elapsed_ms)
            record.lost_files += [begin] * world.may_lack_a_file(begin)

    def _is_past_lease(self) -> bool:
        """Return whether the other machines' nodes have had a lease to miss one that is gone."""
        world = self._world
        if Fate.GONE not in world.fates.values():
            return self._whole_ms > 0
        at_home = (one for one in world.running if world.place_of(one) == one.name)
        started_ms = max((world.started_ms[one.node] for one in at_home), default=0)
        return min(self._whole_ms, world.elapsed_ms - started_ms) > self._plan.knobs.lease_ms

    def _has_restarted(self) -> bool:
        """Return whether processes have had time to start or steady, and clients to return."""
        is_up = self._whole_ms >= FRESH_MS or all(
            one.alive for one in self._world.processes.values()
        )
        self.troubles.note_restarts()  # Its last round may be older than the starts.
        return is_up and self._world.elapsed_ms > self.troubles.aftermath_until

    def may_unhide(self, hiding: Hiding, device: Device) -> bool:
        """Return whether the end of an `invisible` would be certain to count.

        It does not if it is concurrent with that choice, or dies with a node. The user then stays
        hidden, which no watcher can tell from a false `offline`.
        """
        now = self._world.elapsed_ms
        since_ms = self._record.faults[-1][0] if self.is_faulty else now
        stays = hiding.device.stays
        is_known = any(
            max(stay.begin, hiding.begin, calm) + FRESH_MS < min(stay.end, since_ms)
            for stay in stays
            for calm in [max((end for _, end in self._record.faults if end <= since_ms), default=0)]
        ) or (device is hiding.device and stays[-1].begin < hiding.begin and not self.is_faulty)
        coming = [one for one in self._plan.schedule if ends_ms(one) >= since_ms]
        until_ms, is_harmless = now + FRESH_MS, True
        for one in coming:
            if one.at_ms <= until_ms and one.verb not in ("clock", "garbage", "poison"):
                until_ms = max(until_ms, ends_ms(one) + 2 * FRESH_MS)
                is_short = one.verb == "cut" and self._span_ms(one) < _HARMLESS_MS
                is_harmless &= is_short or self._is_between_zones(one)
        return is_known and is_harmless

    def _begin(self, line: Line) -> None:
        world, machines = self._world, [self._all[site] for site in line.sites]
        self.begun.append(line)
        self._log(f"! begins: {line.text}")
        if line.verb in _UNEXCUSED:
            for machine in machines:
                self._harass(line, machine)
            return
        self._record_loss(line, machines[0] if machines else self._all[0])
        if not self.is_faulty:
            self._record.faults.append((world.elapsed_ms, NEVER))
        self._running.append(line)
        world.after(self._span_ms(line), partial(self._end, line))
        if line.verb in ("cut", "delay"):
            self._impair_links(line)
        elif line.verb == "drain":
            self._drain(line, machines)
        else:
            for machine in machines:
                self._impair_machine(line, machine)

    def _end(self, line: Line) -> None:
        self._log(f"! ends: {line.text}")
        self._running.remove(line)

    def _span_ms(self, line: Line) -> int:
        """Return for how long a line counts as a fault. A machine that returns needs no time."""
        is_back = line.verb == "join" and line.sites[0] < self._plan.workers
        return 0 if is_back else ends_ms(line) - line.at_ms

    def _record_loss(self, line: Line, place: NodeName) -> None:
        """End the loss of a single machine, or begin one if all earlier faults have settled."""
        record, now, knobs = self._record, self._world.elapsed_ms, self._plan.knobs
        for loss in record.losses:
            loss.end = min(loss.end, now)
        is_calm = all(end + SETTLED_MS <= now for _, end in record.faults)
        if not (is_calm and self._world.is_spread(zone_of(place), FRESH_MS)):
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
        elif has_short_lease and self._plan.nodes and (is_lossy or is_periodic):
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
        return is_link and self._plan.workers >= MACHINES_MIN

    def _is_between_zones(self, line: Line) -> bool:
        sides = self._sides(line) if line.verb in ("cut", "delay") else [[], []]
        zones = [{*map(zone_of, side)} for side in sides]
        return all(zones) and zones[0].isdisjoint(zones[1])

    def _impair_links(self, line: Line) -> None:
        span_ms, (side, other) = self._span_ms(line), self._sides(line)
        cut = Cut(side, other, line.at_ms, line.end_ms)
        if self._is_of_link(line):
            self.troubles.links.append(cut)
        else:
            self._record.cuts.append(cut)
            for zone in sorted({*map(zone_of, side)} & {*map(zone_of, other)}):
                parts = ([at for at in one if zone_of(at) == zone] for one in (side, other))
                fewer, more = sorted(parts, key=len)
                # Neither side has a majority in a tie, or if enough machines are off.
                is_few = 2 * len({*more} - {*self._world.off}) <= len(fewer) + len(more)
                for machine in fewer + more * is_few:
                    self.troubles.note_outage(machine, span_ms)
        self.troubles.note_failover()
        if self._world.impair(line).is_cut:
            self._world.after(span_ms, partial(setattr, cut, "end", cut.end + REDIAL_MS_MAX))

    def _impair_machine(self, line: Line, machine: NodeName) -> None:
        world, span_ms = self._world, self._span_ms(line)

        def each_time(impair: Callable[[int], None]) -> None:
            for begin, end in line.spans:
                world.after(begin - line.at_ms, partial(impair, min(end - begin, span_ms)))

        match line.verb:
            case "overload":
                world.overload(machine, span_ms)
                self.troubles.note_overload(zone_of(machine), span_ms)
            case "join":
                if machine in world.absent:
                    world.join(machine)
            case "power-off":
                each_time(partial(self._power_off, line, machine))
            case "pause":
                each_time(partial(world.stand_still, machine))
                self.troubles.strike(machine, span_ms, repeats=line.every_ms > 0)
                self.troubles.note_overload(zone_of(machine), span_ms)
            case "loss":
                world.impair(line)
                self.troubles.strike(machine, span_ms, repeats=True)
                self._record.flaky += [(line.at_ms, line.end_ms)] * (line.amount < _SICK_LOSS)
            case "corrupt" | "duplicate" | "reorder" | "cut-gateway":
                self._impair_frames(line, machine)
            case verb:
                gateway, worker = node_seats(machine)
                whole = [worker] if self._plan.nodes else [gateway, worker]
                for seat in {"kill-gateway": [gateway], "kill-worker": [worker]}.get(verb, whole):
                    each_time(partial(self._crash, seat, line.every_ms or span_ms))

    def _power_off(self, line: Line, machine: NodeName, span_ms: int) -> None:
        world, fate = self._world, Fate.REMOVED if line.is_removed else Fate.RETURNS
        if machine in world.absent:
            return
        if line.loses_disk and not line.is_removed and world.is_spread(zone_of(machine), FRESH_MS):
            fate = Fate.GONE
        world.power_off(machine)
        world.after(span_ms, partial(self._power_on, machine, fate, world.elapsed_ms))
        self.troubles.strike(machine, span_ms)

    def _power_on(self, machine: NodeName, fate: Fate, off_ms: int) -> None:
        # Nobody opens closed shards here. The scenario of starts has that operator.
        is_awaited = self.troubles.is_awaited(machine)
        self._world.power_on(machine, Fate.RETURNS if is_awaited else fate)
        self._record.lost_disks += [(off_ms, zone_of(machine))] * (machine in self._world.fates)

    def _drain(self, line: Line, machines: list[NodeName]) -> None:
        """Demand that the machines are empty at their deadline, unless an outage is near."""
        world, span_ms = self._world, self._span_ms(line)
        is_excused = any(
            one.at_ms < line.end_ms and line.at_ms < ends_ms(one) + SETTLED_MS
            for one in self._plan.schedule
            if one.verb not in ("drain", "join")
        )

        def end(machine: NodeName) -> None:
            if world.end_notice(machine):
                return
            if not is_excused:
                text = f"{machine} is switched off with a node or a file"
                self.breaches.append(Breach(world.elapsed_ms, "late handover", text))
            # It is lost like any other, and returns with its disk.
            self.troubles.strike(machine, _REBOOT_MS)
            world.after(_REBOOT_MS, partial(world.power_on, machine))

        for machine in (one for one in machines if one not in world.off):
            world.give_notice(machine, span_ms)
            world.after(span_ms, partial(end, machine))

    def _crash(self, seat: NodeName, period_ms: int, down_ms: int) -> None:
        """Kill a process on whichever machine it runs by now."""
        world = self._world
        self.troubles.strike(world.place_of(world.processes[seat]), period_ms)
        world.crash(seat, down_ms)

    def _impair_frames(self, line: Line, machine: NodeName) -> None:
        """Impair the frames to and from the seats that are at home on a machine."""
        world, amount, seats = self._world, line.amount, node_seats(machine)
        impairments: dict[str, Impairment] = {
            "corrupt": Disturbed(Faults(corruption=amount)),
            "duplicate": Disturbed(Faults(duplication=amount)),
            "reorder": Disturbed(Faults(delay=_REORDERED, delay_ms=int(amount))),
            "cut-gateway": network.Cut(),
        }
        impairment = impairments[line.verb]
        seats = seats[:1] if line.verb == "cut-gateway" else seats
        pairs = [(seat, peer) for seat in seats for peer in world.processes if peer not in seats]
        world.network.impair(impairment, [*pairs, *((peer, seat) for seat, peer in pairs)])
        world.after(self._span_ms(line), partial(world.network.repair, impairment))
        self._strike_hosts(seats, set(), line.end_ms)

    def _strike_hosts(self, seats: Sequence[NodeName], struck: set[str], end_ms: int) -> None:
        """Record a fault of seats on each machine that runs one, which need not be its home."""
        world = self._world
        if (span_ms := end_ms - world.elapsed_ms) > 0:
            hosts = {world.place_of(one) for one in world.running if one.name in seats}
            for host in sorted(hosts - struck):
                self.troubles.strike(host, span_ms, repeats=True)
            world.after(_FOLLOW_MS, partial(self._strike_hosts, seats, struck | hosts, end_ms))

    def _harass(self, line: Line, machine: NodeName) -> None:
        """Do what must cause no doubt at all."""
        world, (gateway, worker) = self._world, node_seats(machine)
        random = Random(f"{world.seed}/{line.text}/{machine}")
        match line.verb:
            case "clock":
                world.set_clock(machine, ahead_ms=int(line.amount))
                world.after(self._span_ms(line), partial(world.set_clock, machine, ahead_ms=0))
            case "upgrade":
                world.rollout(zone_of(machine)).restart()
                self._record.upgrades.append((world.elapsed_ms, NEVER))
            case "garbage":
                send_garbage(world, gateway, self._span_ms(line), random)
            case "poison" if worker in world.processes:
                for peer in world.workers_of(zone_of(machine)):
                    if peer.name != worker:
                        send_poison(world, worker, peer.name, random.choice(_POISON_MS))
            case "cut-devices":
                for begin, end in line.spans:
                    world.after(
                        begin - line.at_ms, partial(self._cut_devices, machine, end - begin)
                    )

    def _cut_devices(self, machine: NodeName, span_ms: int) -> None:
        world = self._world
        gateways = [seat for seat in world.running if world.place_of(seat) == machine]
        clients = [client for seat in gateways for client in seat.clients.values()]
        clients = [client for client in clients if client.reachable]
        for client in clients:
            client.reachable = False
            world.drop(client)

        def end() -> None:
            for client in clients:
                client.reachable = True

        world.after(span_ms, end)

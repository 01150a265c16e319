"""Plays a plan with its users, watchers and guests, under three checkers.

The judge of the promise sees the service from the outside, and reads the record at the end. The
oracle of permissions judges each frame that a guest is sent. The checks of replicas look inside.
"""

from collections.abc import Callable, Iterator
from random import Random
from typing import Final

from presence_actors.core.effects import Notify, NotifyGone
from presence_actors.core.events import NoticeAnswered
from presence_actors.core.ids import NodeId, NodeName, zone_of
from presence_actors.lab.sim.cluster.machines import Machines
from presence_actors.lab.sim.nemesis import Nemesis
from presence_actors.lab.sim.permissions.guests import Guests
from presence_actors.lab.sim.plan import RunPlan, ends_ms
from presence_actors.lab.sim.promise.events import wrong_events
from presence_actors.lab.sim.promise.grants import Grants
from presence_actors.lab.sim.promise.groups import MemberList
from presence_actors.lab.sim.promise.judge import (
    FRESH_MS,
    SETTLED_MS,
    Breach,
    Device,
    Hiding,
    Judge,
    Record,
)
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
from presence_actors.lab.sim.regulars import Regular
from presence_actors.lab.sim.replicas import ReplicaChecks
from presence_actors.lab.sim.run import Run
from presence_actors.lab.sim.verdict import Violation

#: A run ends this long after its faults, if all has settled by then.
_SOON_MS: Final = 25_000
_STEP_MS: Final = 250
#: Each interface with a connection is watched at this many gateways.
_WATCHED_GATEWAYS: Final = 3
#: A rolling restart takes no longer for each machine, once the faults are over.
_UPGRADE_MS: Final = 60_000


class Scenario(Run[Machines]):
    """Connects the machines, the people, the watchers and the checkers."""

    def __init__(self, plan: RunPlan) -> None:
        super().__init__(plan)
        self.world = world = Machines.of(plan, self.log)
        knobs = plan.knobs
        self.record = record = Record(knobs.client_lease_ms, knobs.grace_connection_ms)
        record.doubt_ms, record.backoff_ms = knobs.unreachable_ms_max, knobs.reconnect_ms_max
        self._judge = Judge(record)
        self._violation_at_end: Violation | None = None
        self._people = [
            Person(
                world,
                persona,
                record,
                may_unhide=self._may_unhide,
                log=self.log,
            )
            for persona in plan.people
        ]
        record.shards = with_absent([persona.user for persona in plan.people], plan.shards)
        watcher, random = (world, record, [*record.shards]), Random(f"{plan.seed}/watchers")
        gateways = plan.gateways
        self._watchers: list[Watcher] = [
            kind(*watcher, gateway)
            for kind in (Native, Stream, Stock, MemberList)
            for gateway in random.sample(gateways, min(len(gateways), _WATCHED_GATEWAYS))
        ]
        self._watchers.append(Poller(*watcher, gateways[0]))
        self._receivers = {zone: Receiver(*watcher, NodeName(zone)) for zone in plan.zones}
        self._grants = Grants(world, plan, record)
        world.notified, world.on_change = self._receive, self._refresh
        self._nemesis: Nemesis = Nemesis(world, plan, record, self.log)
        Backend(world, plan.people, record)
        self._writes = Writes(world, plan, record)
        self._guests = Guests(world, plan, self.log) if plan.guests else None
        self._regulars = [Regular(world, plan, record, index) for index in range(plan.regulars)]
        self.replicas = ReplicaChecks(world, plan)

    def steps(self) -> Iterator[int]:
        """Play the faults and up to two more minutes."""
        world, nemesis = self.world, self._nemesis
        last_ms = nemesis.schedule()
        world.after(max(map(ends_ms, self.plan.schedule), default=0), self.replicas.measure_traffic)
        while world.elapsed_ms <= last_ms or nemesis.is_faulty:
            yield _STEP_MS
            nemesis.observe(_STEP_MS)
        yield from self._await_upgrades()
        for person in self._people:
            person.rest()
        self._writes.rest()
        if self._guests is not None:
            self._guests.is_calm = True
        rested_ms = world.elapsed_ms
        for settled_ms in (_SOON_MS, SETTLED_MS):
            yield from self._pass(rested_ms + settled_ms - world.elapsed_ms)
            self._writes.read_all()
            for regular in self._regulars:
                regular.read_intent()
            self.replicas.look_at_files()
            yield from self._pass(FRESH_MS)
            yield from self._await_moves()
            self._violation_at_end = self._judge_all(settled_ms)
            if self._violation_at_end is None:
                return

    def check_step(self) -> Violation | None:
        """Run the checks that cannot wait for the end."""
        found = self.replicas.check_step()
        if found is None and self._guests is not None:
            return self._guests.check_step(is_faulty=self._nemesis.is_faulty)
        return found

    def check_end(self) -> Violation | None:
        """Return what the checkers have found after the calm."""
        return self._violation_at_end

    def effects(self) -> list[str]:
        """Return the verbs of the lines that have begun."""
        return [line.verb for line in self._nemesis.begun]

    def cases(self) -> dict[str, int]:
        """Return the cases of all three checkers."""
        guests = self._guests.oracle.coverage if self._guests else {}
        return {**self._judge.cases, **guests, **self.replicas.cases}

    def shown_in_faults(self) -> tuple[int, int]:
        """Return the judge's measure of how useful the service was."""
        return self._judge.shown_in_faults()

    def _pass(self, span_ms: int) -> Iterator[int]:
        for begin_ms in range(0, span_ms, _STEP_MS):
            yield min(_STEP_MS, span_ms - begin_ms)

    def _await_upgrades(self) -> Iterator[int]:
        """Let rolling restarts end. The checks of replicas report one that does not."""
        for step_ms in self._pass(self.plan.workers * _UPGRADE_MS):
            if not self._nemesis.is_upgrading:
                return
            yield step_ms
            self._nemesis.observe(step_ms)

    def _await_moves(self) -> Iterator[int]:
        """Let watchers arrive that levelling has sent on, since it needs no fault to do so."""
        for step_ms in self._pass(FRESH_MS):
            if all(watcher.moves_until_ms <= self.world.elapsed_ms for watcher in self._watchers):
                return
            yield step_ms

    def _judge_all(self, settled_ms: int) -> Violation | None:
        if self._guests is not None and (found := self._guests.check_calm()):
            return found
        self.record.end = self.world.elapsed_ms
        self._judge = judge = Judge(self.record, settled_ms=settled_ms)
        breaches = self._nemesis.breaches + judge.breaches()
        breaches += [breach for regular in self._regulars for breach in regular.breaches()]
        if not any(case.startswith("needless doubt") for case in judge.cases):
            breaches.append(Breach(self.record.end, "no use", "no watcher and user were connected"))
        if breaches:
            what = [f"{breach.at} ms, {breach.rule}: {breach.text}" for breach in breaches]
            return Violation(invariant=breaches[0].rule, at_ms=breaches[0].at, what=what)
        clients = [watcher.client for watcher in self._watchers if isinstance(watcher, Native)]
        if wrong := [what for client in clients for what in wrong_events(client)]:
            return Violation(invariant="events add up", at_ms=self.record.end, what=wrong)
        return self.replicas.check_calm(clients)

    def _receive(
        self, node: NodeId, notify: Notify | NotifyGone, answer: Callable[[NoticeAnswered], None]
    ) -> None:
        if isinstance(notify, Notify):
            self._receivers[zone_of(node)].take(notify, answer, self._grants.answer_ms)
        else:
            self._grants.take(notify, answer)

    def _may_unhide(self, hiding: Hiding, device: Device) -> bool:
        return self._nemesis.may_unhide(hiding, device)

    def _refresh(self) -> None:
        if self._nemesis.is_faulty:
            self._nemesis.troubles.survey()
        for person in self._people:
            person.note_connection()
        for watcher in self._watchers:
            watcher.refresh()

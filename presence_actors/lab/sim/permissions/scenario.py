"""Plays the scenario `permissions`: faults and changing rules, then a calm."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from presence_actors.core.grants import Action
from presence_actors.core.vocabulary import Count, UserStatus
from presence_actors.lab.sim.history import History
from presence_actors.lab.sim.nemesis import Nemesis
from presence_actors.lab.sim.permissions.oracle import (
    PROMISED_MS,
    ROOMS,
    USERS,
    Access,
    Oracle,
    StoredRules,
    block_key,
    intent_key,
)
from presence_actors.lab.sim.permissions.watchers import Subscriber, TappedWorld, Watcher
from presence_actors.lab.sim.permissions.workload import Workload
from presence_actors.lab.sim.plan import Plan
from presence_actors.lab.sim.swarm.scenario import Violation
from presence_actors.lab.sim.verdict import Verdict, first_violation, verdict_of

__all__ = ["PermissionsRun", "broadcasts_arrive", "watchers_see_what_they_may"]

# Checks after the calm that every watcher shows exactly what it may see.
#
# The rules have not changed for longer than `PROMISED_MS`, so all that the oracle allows is due.


def watchers_see_what_they_may(oracle: Oracle, watchers: list[Watcher]) -> Iterator[str]:
    """Compare the rooms, counts and statuses of every watcher with the truth."""
    for watcher in watchers:
        if isinstance(watcher, Subscriber) and watcher.link is None:
            yield f"{watcher.name} has no connection"
            return
    for watcher in watchers:
        access = _access(watcher)
        visible = [one for one in _sockets(watchers) if _is_visible(oracle, one, access.user)]
        for room in ROOMS:
            yield from _room(oracle, watcher, room, visible)
        for user in USERS:
            status = watcher.statuses.get(user)
            shown = None if status is None else status.status
            expected: tuple[UserStatus | None, ...] = (UserStatus.OFFLINE,)
            if oracle.objection(access, Action.WATCH, f"user:{user}"):
                expected = (None,)
            elif any(one.persona.user == user for one in visible):
                expected = (UserStatus.ONLINE, UserStatus.DND)
            if shown not in expected:
                yield f"{watcher.name} shows {user} as {shown}, not as {expected[0]}"
            if status is not None:
                oracle.judge_status(access, status)


def _room(oracle: Oracle, watcher: Watcher, name: str, visible: list[Subscriber]) -> Iterator[str]:
    room = watcher.rooms[name]
    members = {
        one.ref_in(name): one.persona.user
        for one in visible
        if name in one.joined
        and not oracle.objection(_access(one), Action.JOIN, name)
        and (room.keys is None or one.persona.user in room.keys)
    }
    shown: object = room.count
    expected: object = Count(topic=name, users=len(set(members.values())), devices=len(members))
    if not room.counts:
        entries = room.entries
        shown = None if entries is None else {ref: entry.key for ref, entry in entries.items()}
        expected = members
    if oracle.objection(_access(watcher), Action.WATCH, name):
        expected = None
    else:
        oracle.coverage["entries due at the end"] += len(members)
    if shown != expected:
        yield f"{watcher.name} shows {shown} in {name}, not {expected}"


def broadcasts_arrive(oracle: Oracle, watchers: list[Watcher]) -> Iterator[str]:
    """Let every socket speak in every room, and check that the allowed listeners get it."""
    sockets = _sockets(watchers)
    sent = [(one, room, one.broadcast(room)) for one in sockets for room in ROOMS]
    oracle.world.run(500)
    for sender, room, number in sent:
        for listener in () if oracle.objection(_access(sender), Action.SAY, room) else sockets:
            access = _access(listener)
            block = oracle.stored.versions(block_key(sender.persona.user, access.user))
            is_due = not (block or oracle.objection(access, Action.WATCH, room))
            if is_due and number not in listener.broadcasts:
                yield f"{listener.name} misses the broadcast of {sender.name} in {room}"


def _is_visible(oracle: Oracle, device: Subscriber, watcher: str) -> bool:
    """Go by what the replicas store. `Oracle.hiding` also counts a lift that a crash has lost."""
    keys = (block_key(device.persona.user, watcher), intent_key(device.persona.user))
    return not any(map(oracle.stored.versions, keys))


def _sockets(watchers: list[Watcher]) -> list[Subscriber]:
    return [one for one in watchers if isinstance(one, Subscriber) and one.is_socket]


def _access(watcher: Watcher) -> Access:
    if isinstance(watcher, Subscriber) and watcher.link is not None:
        return watcher.link.access
    persona = watcher.persona
    return Access(watcher.name, persona.user, persona.gateways[0], [watcher.token], watcher.permits)


# Executes a plan of the scenario `permissions`: faults and changing rules, then a calm.

#: Shorter than any fault, so that none goes unobserved.
_STEP_MS: Final = 200
_COMPLETE: Final = "P6"


class PermissionsRun:
    """Connects a world, the devices, a nemesis and the oracle."""

    def __init__(self, plan: Plan) -> None:
        self.plan = plan
        self.world = TappedWorld(plan)
        self.history = History()
        self.nemesis = Nemesis(self.world, self._log)
        self.oracle = Oracle(self.world, StoredRules(self.world))
        self.world.before_output = self.oracle.stored.read
        self.workload = Workload(plan, self.world, self.oracle, self._log)

    def execute(self) -> Verdict:
        """Run both phases, stopping at the first violation, and return the verdict."""
        violation = first_violation(self.world, self._phases)
        if violation is not None:
            self._log(f"* {violation}")
        return verdict_of(
            self.plan, self.world, self.nemesis.injected, violation, dict(self.oracle.coverage)
        )

    def _phases(self) -> Violation | None:
        oracle, watchers = self.oracle, self.workload.watchers
        self.workload.begin()
        self.nemesis.schedule(self.plan.faults)
        if self._run(self.plan.span_ms):
            self.nemesis.heal()
            self.workload.is_calm = True
            self._log("! the core heals")
        if self._run(self.plan.quiet_ms):
            for check in (watchers_see_what_they_may, broadcasts_arrive):
                for what in check(oracle, watchers):
                    oracle.report(_COMPLETE, what)
        return oracle.violation

    def _run(self, span_ms: int) -> bool:
        """Advance in steps, and return whether there is no violation so far."""
        for _ in range(span_ms // _STEP_MS):
            if self.oracle.violation is None:
                if self.workload.is_calm:
                    self.world.open_shards()
                self.world.run(_STEP_MS)
                self._step()
        return self.oracle.violation is None

    def _step(self) -> None:
        """Check for what a gateway has failed to send: a close, or the leave of a hidden user."""
        oracle = self.oracle
        oracle.stored.observe()
        self.workload.app.check_lifts()
        for watcher in self.workload.watchers:
            link = watcher.link if isinstance(watcher, Subscriber) else None
            if link is None or not link.gateway.alive:
                continue
            if self.world.elapsed_ms - link.since_ms > PROMISED_MS:
                oracle.judge_open(link.access)
            for name, room in watcher.rooms.items():
                if room.is_live and room.entries:
                    oracle.judge_shown(link.access, name, room.entries.values())

    def _log(self, what: str) -> None:
        self.history.log(self.world.elapsed_ms, what)

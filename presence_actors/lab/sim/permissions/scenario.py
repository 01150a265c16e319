"""Plays the scenario `permissions`: faults and changing rules, then a calm."""

from collections.abc import Iterator
from typing import Final

from presence_actors.core.grants import Action
from presence_actors.core.vocabulary import Count, UserStatus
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
from presence_actors.lab.sim.plan import RunPlan
from presence_actors.lab.sim.scenario import Scenario
from presence_actors.lab.sim.verdict import Violation

__all__ = ["Permissions"]


#: Shorter than any fault, so that none goes unobserved.
_STEP_MS: Final = 200
_COMPLETE: Final = "P6"


class Permissions(Scenario):
    """Devices whose rules change at random, and an oracle that judges what they are sent."""

    def __init__(self, plan: RunPlan) -> None:
        world = TappedWorld(plan)
        super().__init__(plan, world)
        self.nemesis = Nemesis(world, self.log)
        self.oracle = Oracle(world, StoredRules(world))
        world.before_output = self.oracle.stored.read
        self.workload = Workload(plan, world, self.oracle, self.log)

    def steps(self) -> Iterator[int]:
        """Play the faults, and then the calm, unless the heal itself causes a violation."""
        self.workload.begin()
        self.nemesis.schedule(self.plan.faults)
        for _ in range(self.plan.span_ms // _STEP_MS):
            yield _STEP_MS
        self.nemesis.heal()
        self.workload.is_calm = True
        self.log("! the core heals")
        if self.oracle.violation is None:
            for _ in range(self.plan.quiet_ms // _STEP_MS):
                self.world.open_shards()
                yield _STEP_MS

    def check_step(self) -> Violation | None:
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
        return oracle.violation

    def check_end(self) -> Violation | None:
        """Check that every watcher gets exactly what it may."""
        if self.oracle.violation is None:
            for check in (_watchers_see_what_they_may, _broadcasts_arrive):
                for what in check(self.oracle, self.workload.watchers):
                    self.oracle.report(_COMPLETE, what)
        return self.oracle.violation

    def effects(self) -> list[tuple[str, int]]:
        """Return those of the nemesis."""
        return self.nemesis.effects()

    def cases(self) -> dict[str, int]:
        """Return the cases of the oracle."""
        return dict(self.oracle.coverage)


def _watchers_see_what_they_may(oracle: Oracle, watchers: list[Watcher]) -> Iterator[str]:
    """Compare the rooms, counts and statuses of every watcher with the truth.

    The rules have not changed for longer than `PROMISED_MS`, so all that the oracle allows is due.
    """
    for watcher in watchers:
        if isinstance(watcher, Subscriber) and watcher.link is None:
            yield f"{watcher.name} has no connection"
            return
    for watcher in watchers:
        access = _access(watcher)
        visible = [one for one in _sockets(watchers) if _is_visible(oracle, one, access.user)]
        for room in ROOMS:
            there = [
                one for one in _sockets(watchers) if _is_visible(oracle, one, access.user, room)
            ]
            yield from _room(oracle, watcher, room, there)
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


def _broadcasts_arrive(oracle: Oracle, watchers: list[Watcher]) -> Iterator[str]:
    """Let every socket speak in every room, and check that the allowed listeners get it."""
    sockets = _sockets(watchers)
    sent = [(one, room, one.broadcast(room)) for one in sockets for room in ROOMS]
    oracle.world.run(500)
    for sender, room, number in sent:
        for listener in () if oracle.objection(_access(sender), Action.SAY, room) else sockets:
            access = _access(listener)
            block = oracle.stored.versions(block_key(sender.persona.user, access.user))
            is_due = not (block or oracle.objection(access, Action.WATCH, room))
            is_named = None if number is None else listener.broadcasts.get(number)
            if is_due and is_named is None:
                yield f"{listener.name} misses the broadcast of {sender.name} in {room}"
            elif is_due and is_named != _is_visible(oracle, sender, access.user, room):
                how = "with" if is_named else "without"
                yield f"{listener.name} hears {sender.name} in {room} {how} her name"


def _is_visible(oracle: Oracle, device: Subscriber, watcher: str, room: str = "") -> bool:
    """Go by what the replicas store. `Oracle.hiding` also counts a lift that a crash has lost."""
    user, versions = device.persona.user, oracle.stored.versions
    is_hidden = versions(intent_key(user)) and not oracle.stays_visible(_access(device), room)
    return not (is_hidden or versions(block_key(user, watcher)))


def _sockets(watchers: list[Watcher]) -> list[Subscriber]:
    return [one for one in watchers if isinstance(one, Subscriber) and one.is_socket]


def _access(watcher: Watcher) -> Access:
    if isinstance(watcher, Subscriber) and watcher.link is not None:
        return watcher.link.access
    persona = watcher.persona
    return Access(watcher.name, persona.user, persona.gateways[0], [watcher.token], watcher.permits)

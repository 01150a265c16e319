"""Checks after a calm that every guest sees and hears exactly what it may: the invariant P6."""

from collections.abc import Iterator

from presence_actors.core.grants import Action
from presence_actors.core.vocabulary import Count, UserStatus
from presence_actors.lab.sim.permissions.oracle import (
    ROOMS,
    USERS,
    Access,
    Oracle,
    block_key,
    intent_key,
)
from presence_actors.lab.sim.permissions.watchers import Subscriber, Watcher
from presence_actors.lab.sim.plan import is_gateway


def wrong_views(oracle: Oracle, watchers: list[Watcher]) -> Iterator[str]:
    """Compare the rooms, counts and statuses of every watcher with the truth.

    The rules have not changed for longer than `PROMISED_MS`, so all that the oracle allows is due.
    """
    for watcher in watchers:
        if isinstance(watcher, Subscriber) and watcher.link is None:
            yield f"{watcher.name} has no connection"
            return
    for watcher in watchers:
        access = _access(oracle, watcher)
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
        one.ref_in(name): (one.persona.user, one.metas.get(name))
        for one in visible
        if name in one.joined
        and not oracle.objection(_access(oracle, one), Action.JOIN, name)
        and (room.keys is None or one.persona.user in room.keys)
    }
    shown: object = room.count
    users = {user for user, _ in members.values()}
    expected: object = Count(topic=name, users=len(users), devices=len(members))
    if not room.counts:
        entries = room.entries
        shown = entries and {ref: (entry.key, entry.meta) for ref, entry in entries.items()}
        expected = members
    if oracle.objection(_access(oracle, watcher), Action.WATCH, name):
        expected = None
    else:
        oracle.coverage["entries due at the end"] += len(members)
    if shown != expected:
        yield f"{watcher.name} shows {shown} in {name}, not {expected}"


def missing_broadcasts(oracle: Oracle, watchers: list[Watcher]) -> Iterator[str]:
    """Let every socket speak in every room, and check that the allowed listeners get it."""
    sockets = _sockets(watchers)
    sent = [(one, room, one.broadcast(room)) for one in sockets for room in ROOMS]
    oracle.world.run(500)
    for sender, room, number in sent:
        for listener in (
            () if oracle.objection(_access(oracle, sender), Action.SAY, room) else sockets
        ):
            access = _access(oracle, listener)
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
    is_hidden = versions(intent_key(user)) and not oracle.stays_visible(
        _access(oracle, device), room
    )
    return not (is_hidden or versions(block_key(user, watcher)))


def _sockets(watchers: list[Watcher]) -> list[Subscriber]:
    return [one for one in watchers if isinstance(one, Subscriber) and one.is_socket]


def _access(oracle: Oracle, watcher: Watcher) -> Access:
    if isinstance(watcher, Subscriber) and watcher.link is not None:
        return watcher.link.access
    persona = watcher.persona
    gateway = next(seat for seat in oracle.world.running if is_gateway(seat.name))
    return Access(watcher.name, persona.user, gateway, [watcher.token], watcher.permits)

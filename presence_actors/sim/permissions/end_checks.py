"""Checks after the calm that every watcher shows exactly what it may see.

The rules have not changed for longer than `PROMISED_MS`, so all that the oracle allows is due.
"""

from __future__ import annotations

from collections.abc import Iterator

from presence_actors.core.grants import Action
from presence_actors.core.vocabulary import Count, UserStatus
from presence_actors.sim.permissions.credentials import ROOMS, USERS
from presence_actors.sim.permissions.oracle import Access, Oracle, block_key, intent_key
from presence_actors.sim.permissions.watchers import Subscriber, Watcher

__all__ = ["broadcasts_arrive", "watchers_see_what_they_may"]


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

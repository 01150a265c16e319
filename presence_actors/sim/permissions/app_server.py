"""Sends the commands that change rules, and checks that the replicas store what was asked for.

The oracle takes the rules from the replicas. These checks tie the replicas to the workload.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass
from functools import partial
from typing import Final

from crdt import Key
from presence_actors.core import rules
from presence_actors.core.commands import Command, Hide, Kick, Revoke, RevokeToken, ShareLastSeen
from presence_actors.core.effects import CommandResult
from presence_actors.core.events import ActRequested
from presence_actors.core.instants import WallMs
from presence_actors.sim.permissions.credentials import NAMESPACE
from presence_actors.sim.permissions.oracle import Oracle, block_key, privacy_key
from presence_actors.sim.permissions.world import Output, TappedWorld
from presence_actors.sim.process import Process

__all__ = ["AppServer"]

_STORED: Final = "P5"


@dataclass(slots=True)
class _Call:
    command: Command
    sent_ms: int
    sent_at: WallMs
    answered_ms: int | None = None


class AppServer:
    """Submits commands over HTTP."""

    def __init__(self, world: TappedWorld, oracle: Oracle) -> None:
        self._world = world
        self._oracle = oracle
        #: {switch: the calls that lift it}.
        self._lifts: dict[Key, list[_Call]] = {}

    def send(self, command: Command, gateway: Process) -> None:
        """Submit a command to a gateway."""
        world = self._world
        keys, is_on = _switches(command)
        call = _Call(command, world.elapsed_ms, world.now.wall)
        for key in () if is_on else keys:
            self._lifts.setdefault(key, []).append(call)
        request = world.new_request(partial(self._receive, call))
        world.submit(gateway, ActRequested(request, NAMESPACE, command))

    def check_lifts(self) -> None:
        """Report a switch that is off although no command has lifted it."""
        for key in self._oracle.stored.lifted:
            is_enforced = key[2].startswith((rules.HIDES, rules.LAST_SEEN_PRIVATE))
            if is_enforced and key not in self._lifts:
                self._oracle.report(_STORED, f"no command has lifted {key}")

    def _receive(self, call: _Call, result: Output) -> None:
        call.answered_ms = self._world.elapsed_ms
        if not isinstance(result, CommandResult) or result.refusal is not None:
            return
        self._oracle.coverage["commands acknowledged"] += 1
        stored = self._oracle.stored
        keys, is_on = _switches(call.command)
        missing = [key for key in keys if is_on and not self._is_switched_on(key, call)]
        for key, up_to in _revocations(call):
            if key not in stored.strictest or stored.strictest[key].epoch < up_to:
                missing.append(key)
        if missing:
            self._oracle.report(_STORED, f"{call.command} is acknowledged without {missing}")

    def _is_switched_on(self, key: Key, call: _Call) -> bool:
        """Return whether a replica has stored the switch, or a concurrent lift has replaced it."""
        return self._oracle.stored.restricted_ms.get(key, 0) >= call.sent_ms or any(
            lift.answered_ms is None or lift.answered_ms >= call.sent_ms
            for lift in self._lifts.get(key, ())
        )


def _switches(command: Command) -> tuple[list[Key], bool]:
    """Return the switches that a command sets, and whether it switches them on."""
    if isinstance(command, Hide):
        return [block_key(command.user, watcher) for watcher in command.watchers], command.hidden
    if isinstance(command, ShareLastSeen):
        return [privacy_key(command.user)], not command.shared
    return [], False


def _revocations(call: _Call) -> Iterator[tuple[Key, WallMs]]:
    """Yield the key of each revocation that a command asks for, and the least time it covers."""
    command = call.command
    if isinstance(command, RevokeToken) and command.expires > call.sent_at:
        key = rules.rule_key(NAMESPACE, rules.ALL, rules.REVOKED_ID + command.token_id)
        yield key, call.sent_at
    if isinstance(command, Kick) and command.revoke:
        yield rules.rule_key(NAMESPACE, command.user, rules.REVOKED), call.sent_at
    if isinstance(command, Revoke):
        topics = filter(None, [command.room, *(f"user:{user}" for user in command.watched)])
        for kind in [rules.REVOKED_ROOM + topic for topic in topics] or [rules.REVOKED]:
            key = rules.rule_key(NAMESPACE, command.user or rules.ALL, kind)
            yield key, command.before or call.sent_at

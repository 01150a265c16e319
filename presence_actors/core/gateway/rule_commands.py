"""Turns the commands for blocks, privacy and revocations into rules (`core.rules`).

A command that restricts is written even if its topics have not loaded. One that lifts a
restriction needs the current rule, and is refused without it.
"""

from __future__ import annotations

from typing import Final, NamedTuple

from crdt import Key, Row
from presence_actors.core.commands import (
    AccessCommand,
    CheckAccess,
    Hide,
    Privacy,
    ReadPrivacy,
    Revoke,
    RevokeToken,
    ShareLastSeen,
)
from presence_actors.core.gateway.subscriptions import Subscriptions
from presence_actors.core.gateway.upstreams import Upstreams
from presence_actors.core.ids import Topic, UserId, user_topic
from presence_actors.core.instants import WallMs
from presence_actors.core.limits import (
    BLOCKS_PER_COMMAND_MAX,
    BLOCKS_PER_USER_MAX,
    ISSUER_AHEAD_MS_MAX,
    PERMISSION_MS_MAX,
)
from presence_actors.core.messages import DURABLE, PRESENCE
from presence_actors.core.rules import (
    ALL,
    HIDDEN_FROM,
    HIDES,
    LAST_SEEN_PRIVATE,
    REVOKED,
    REVOKED_ID,
    REVOKED_ROOM,
    REVOKED_WATCH,
    is_on,
    is_revocation,
    revocation,
    rule_key,
    rule_over,
    switched_off,
    switched_on,
)
from presence_actors.core.shared.user_status import as_shared, goodbye_of
from presence_actors.core.values import Goodbye
from presence_actors.core.vocabulary import Err, ErrorCode

__all__ = ["Outcome", "RuleCommands"]

#: How long a revocation outlives its tokens, for gateways with a slow clock.
_MARGIN_MS: Final = 60_000
_NOT_LOADED: Final = Err(
    code=ErrorCode.UNAVAILABLE, message="this gateway has not loaded the user's rules; try again"
)


class Outcome(NamedTuple):
    """What a command has queued for replicas, and its answer once they have acknowledged that."""

    topics: list[Topic]
    at: WallMs | None = None
    privacy: Privacy | None = None


class RuleCommands:
    """Executes an `AccessCommand`."""

    def __init__(self, upstreams: Upstreams, subscriptions: Subscriptions) -> None:
        self._upstreams = upstreams
        self._subscriptions = subscriptions

    def required_topics(self, namespace: str, command: AccessCommand) -> list[Topic]:
        """Return the topics that a command waits for."""
        if not isinstance(command, Hide | ShareLastSeen | ReadPrivacy):
            return []
        watchers = command.watchers if isinstance(command, Hide) and not command.hidden else []
        users = [command.user, *watchers[:BLOCKS_PER_COMMAND_MAX]]
        return [user_topic(namespace, user) for user in users]

    def execute(
        self, namespace: str, command: AccessCommand, wall: WallMs, *, is_loaded: bool
    ) -> Outcome | Err:
        """Queue the rules of a command. `is_loaded` says whether its topics have loaded."""
        match command:
            case Hide():
                return self._hide(namespace, command, wall, is_loaded=is_loaded)
            case ShareLastSeen(user=user, shared=shared):
                if shared and not is_loaded:
                    return _NOT_LOADED
                key = rule_key(namespace, user, LAST_SEEN_PRIVATE)
                return self._write(self._off(key) if shared else [switched_on(key, wall)])
            case ReadPrivacy(user=user):
                privacy = self._privacy(namespace, user)
                return Outcome([], privacy=privacy) if is_loaded else _NOT_LOADED
            case Revoke():
                return self._revoke(namespace, command, wall)
            case RevokeToken(token_id=token_id, expires=expires):
                if not token_id:
                    return Err(code=ErrorCode.BAD_FRAME, message="the token's id is empty")
                key, end = rule_key(namespace, ALL, REVOKED_ID + token_id), expires + _MARGIN_MS
                return self._write([revocation(key, expires, ends=WallMs(end))], at=expires)
            case CheckAccess():
                return Outcome([])

    def _hide(self, namespace: str, hide: Hide, wall: WallMs, *, is_loaded: bool) -> Outcome | Err:
        if len(hide.watchers) > BLOCKS_PER_COMMAND_MAX:
            error = f"one request may name {BLOCKS_PER_COMMAND_MAX} watchers"
            return Err(code=ErrorCode.TOO_MANY, message=error)
        listed = [rule_key(namespace, hide.user, HIDDEN_FROM + one) for one in hide.watchers]
        applied = [rule_key(namespace, one, HIDES + hide.user) for one in hide.watchers]
        if not hide.hidden:
            lifted = [row for key in (*applied, *listed) for row in self._off(key)]
            return self._write(lifted) if is_loaded else _NOT_LOADED
        watchers = {*self._privacy(namespace, hide.user).hidden_from, *hide.watchers}
        if len(watchers) > BLOCKS_PER_USER_MAX:
            error = f"a user may be hidden from {BLOCKS_PER_USER_MAX} watchers"
            return Err(code=ErrorCode.TOO_MANY, message=error)
        rows = self._subscriptions.want(user_topic(namespace, hide.user)).rows
        entries, records = rows[PRESENCE].values(), rows[DURABLE].values()
        goodbye = as_shared(goodbye_of(entries, records, wall), records) if is_loaded else Goodbye()
        blocks = [switched_on(key, wall, goodbye) for key in applied]
        return self._write([*blocks, *(switched_on(key, wall) for key in listed)])

    def _revoke(self, namespace: str, command: Revoke, wall: WallMs) -> Outcome | Err:
        before = wall if command.before is None else command.before
        if not 0 <= before <= wall + ISSUER_AHEAD_MS_MAX:
            error = "the time is in the future; a revocation cannot be undone, so give a past one"
            return Err(code=ErrorCode.BAD_FRAME, message=error)
        for marker in (self._subscriptions.markers.find(namespace, one) for one in command.watched):
            if marker is not None:  # It would erase a revocation up to its own second.
                before = WallMs(max(before, marker.at + 1_000))
        up_to, user = WallMs(before // 1_000 * 1_000 + 999), command.user or ALL
        kinds = [REVOKED_WATCH + one for one in command.watched]
        if command.room is not None:
            kinds.append(REVOKED_ROOM + command.room)
        ends = WallMs(up_to + PERMISSION_MS_MAX + _MARGIN_MS) if kinds else None
        keys = (rule_key(namespace, user, kind) for kind in kinds or [REVOKED])
        return self._write([revocation(key, up_to, ends=ends) for key in keys], at=up_to)

    def _privacy(self, namespace: str, user: UserId) -> Privacy:
        records = self._subscriptions.want(user_topic(namespace, user)).rows[DURABLE]
        kinds = [key[2] for key, row in records.items() if is_on(row)]
        return Privacy(
            hidden_from=sorted(
                UserId(kind[len(HIDDEN_FROM) :]) for kind in kinds if kind.startswith(HIDDEN_FROM)
            ),
            shares_last_seen=LAST_SEEN_PRIVATE not in kinds,
        )

    def _off(self, key: Key) -> list[Row]:
        current = self._current(key)
        return [] if current is None else [switched_off(current)]

    def _current(self, key: Key) -> Row | None:
        """Return the greater of the stored rule and the one in flight to a replica."""
        view = self._subscriptions.get(Topic(key[0]))
        stored = None if view is None else view.rows[DURABLE].get(key)
        pending = self._upstreams.of(Topic(key[0])).unacknowledged(key)
        return max(filter(None, (stored, pending)), key=lambda row: row.epoch, default=None)

    def _after_markers(self, rule: Row) -> Row:
        """Return a rule, as a later one if it switches on and a marker's clock was ahead."""
        forgotten_at = self._subscriptions.markers.latest_of(rule.key)
        if forgotten_at is None or is_revocation(rule) or not is_on(rule):
            return rule
        return rule._replace(epoch=max(rule.epoch, 2 * (forgotten_at + 1)))

    def _write(self, rules: list[Row], *, at: WallMs | None = None) -> Outcome:
        for rule in map(self._after_markers, rules):
            row = rule_over(rule, self._current(rule.key))
            if row is not None:
                self._upstreams.of(Topic(row.key[0])).write_durable(row)
        return Outcome([Topic(rule.key[0]) for rule in rules], at)

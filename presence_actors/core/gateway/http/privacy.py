"""Executes the commands that hide, revoke and forget, and those for activities."""

from collections.abc import Callable, Iterable
from typing import Final, NamedTuple

import msgspec

from crdt import Key, Row
from presence_actors.core.commands import (
    AccessCommand,
    CheckAccess,
    ClearActivity,
    Forget,
    Hide,
    Privacy,
    ReadPrivacy,
    Revoke,
    RevokeToken,
    SetActivity,
    ShareLastSeen,
)
from presence_actors.core.effects import CommandResult
from presence_actors.core.gateway.state import GatewayState
from presence_actors.core.gateway.topics.views import UserView
from presence_actors.core.ids import RequestId, ShardId, Topic, UserId, user_topic
from presence_actors.core.instants import WallMs
from presence_actors.core.limits import (
    ACTIVITIES_PER_USER_MAX,
    ACTIVITY_MS_MAX,
    BLOCKS_PER_COMMAND_MAX,
    BLOCKS_PER_USER_MAX,
    ISSUER_AHEAD_MS_MAX,
    PERMISSION_MS_MAX,
)
from presence_actors.core.messages import DURABLE, PRESENCE, ErasureReport
from presence_actors.core.shared.lease import LeaseTable, Timer
from presence_actors.core.shared.rules import (
    ACTIVITY,
    ALL,
    HIDDEN_FROM,
    HIDES,
    LAST_SEEN_PRIVATE,
    REVOKED,
    REVOKED_ID,
    REVOKED_ROOM,
    REVOKED_WATCH,
    Marker,
    activities_in,
    activity_row,
    changed_at,
    is_activity,
    is_on,
    is_revocation,
    made_by,
    marker_row,
    revocation,
    rule_key,
    rule_over,
    switched_off,
    switched_on,
    with_earlier_versions,
)
from presence_actors.core.shared.user_status import as_shared, goodbye_of
from presence_actors.core.values import Goodbye, TimedActivity, decode_entry
from presence_actors.core.vocabulary import Err, ErrorCode

#: How long a revocation outlives its tokens, for gateways with a slow clock.
_MARGIN_MS: Final = 60_000
_DAY_MS: Final = 24 * 3_600_000
_RULES_NOT_LOADED: Final = Err(
    code=ErrorCode.UNAVAILABLE, message="this gateway has not loaded the user's rules; try again"
)
_RECORDS_NOT_LOADED: Final = Err(
    code=ErrorCode.UNAVAILABLE, message="this gateway has not loaded the user's records; try again"
)
_IN_THE_FUTURE: Final = Err(
    code=ErrorCode.BAD_FRAME,
    message="the time is in the future; a revocation cannot be undone, so give a past one",
)


class Outcome(NamedTuple):
    """What a command has queued for replicas, and its answer once they have saved that."""

    topics: list[Topic]
    at: WallMs | None = None
    privacy: Privacy | None = None


class RuleCommands:
    """Turns commands for blocks, privacy, revocations and activities into `core.shared.rules`.

    A command that restricts is written even if its topics have not loaded. One that lifts a
    restriction needs the current rule, and is refused without it. So is one for an activity.

    A repeat has the time at which it was `made`, and leaves each rule that has changed since.
    """

    def __init__(self, gateway: GatewayState) -> None:
        self._gateway = gateway

    def required_topics(
        self, namespace: str, command: AccessCommand, *, is_repeat: bool
    ) -> list[Topic]:
        """Return the topics that a command waits for."""
        if not isinstance(
            command, Hide | ShareLastSeen | ReadPrivacy | SetActivity | ClearActivity
        ):
            return []
        watchers: list[UserId] = []
        if isinstance(command, Hide) and (is_repeat or not command.hidden):
            watchers = command.watchers
        users = [command.user, *watchers[:BLOCKS_PER_COMMAND_MAX]]
        return [user_topic(namespace, user) for user in users]

    def execute(  # noqa: PLR0911  # one per command
        self, namespace: str, command: AccessCommand, made: WallMs | None, *, is_loaded: bool
    ) -> Outcome | Err:
        """Queue the rules of a command. `is_loaded` says whether its topics have loaded."""
        match command:
            case Hide():
                return self._hide(namespace, command, made, is_loaded=is_loaded)
            case ShareLastSeen(user=user, shared=shared):
                if shared and not is_loaded:
                    return _RULES_NOT_LOADED
                key = rule_key(namespace, user, LAST_SEEN_PRIVATE)
                wall = made or self._gateway.now.wall
                rule = self._off(key, wall) if shared else switched_on(key, wall)
                return self._write([rule], made)
            case ReadPrivacy(user=user):
                privacy = self._privacy(namespace, user)
                return Outcome([], privacy=privacy) if is_loaded else _RULES_NOT_LOADED
            case Revoke():
                return self._revoke(namespace, command, made)
            case RevokeToken(token_id=token_id, expires=expires):
                if not token_id:
                    return Err(code=ErrorCode.BAD_FRAME, message="the token's id is empty")
                key, end = rule_key(namespace, ALL, REVOKED_ID + token_id), expires + _MARGIN_MS
                return self._write([revocation(key, expires, ends=WallMs(end))], at=expires)
            case CheckAccess():
                return Outcome([])
            case SetActivity() | ClearActivity():
                return (
                    self._activity(namespace, command, made) if is_loaded else _RECORDS_NOT_LOADED
                )

    def _activity(
        self, namespace: str, command: SetActivity | ClearActivity, made: WallMs | None
    ) -> Outcome | Err:
        subscriptions, wall = self._gateway.subscriptions, self._gateway.now.wall
        key = rule_key(namespace, command.user, ACTIVITY + command.name)
        # Other gateways have dated the record and the marker, by clocks that may be ahead.
        current, forgotten_at = self._current(key), subscriptions.markers.latest_of(key) or 0
        at = WallMs(max(made or wall, forgotten_at + 1, made_by(current) + 1 if current else 0))
        if isinstance(command, ClearActivity):
            # Even without a record here, since the other side of a partition may have one.
            return self._write_activity(activity_row(key, at), current, made)
        if command.until > wall + ACTIVITY_MS_MAX + ISSUER_AHEAD_MS_MAX:
            error = f"an activity may last {ACTIVITY_MS_MAX // _DAY_MS} days; give an earlier end"
            return Err(code=ErrorCode.TOO_LONG, message=error)
        names = [one.name for one in self._running(namespace, command.user)]
        if command.name not in names and len(names) >= ACTIVITIES_PER_USER_MAX:
            error = f"a backend may set {ACTIVITIES_PER_USER_MAX} activities per user; clear one"
            return Err(code=ErrorCode.TOO_MANY, message=error)
        row = activity_row(key, at, command.data, command.until, offline=command.offline)
        return self._write_activity(row, current, made)

    def _write_activity(self, row: Row, current: Row | None, made: WallMs | None) -> Outcome:
        subscriptions = self._gateway.subscriptions
        if current is not None and not subscriptions.markers.erases(current):
            blocks = subscriptions.want_user(Topic(row.key[0])).hidden_from
            row = with_earlier_versions(row, current, blocks.values())
        return self._write([row], made)

    def _running(self, namespace: str, user: UserId) -> list[TimedActivity]:
        """Return a user's activities, without erased ones that the sweep has yet to reach."""
        subscriptions = self._gateway.subscriptions
        records = subscriptions.want_user(user_topic(namespace, user)).status_records
        kept = (
            row for row in records if is_activity(row) and not subscriptions.markers.erases(row)
        )
        return activities_in(kept, self._gateway.now.wall)

    def _hide(
        self, namespace: str, hide: Hide, made: WallMs | None, *, is_loaded: bool
    ) -> Outcome | Err:
        if len(hide.watchers) > BLOCKS_PER_COMMAND_MAX:
            error = f"one request may name {BLOCKS_PER_COMMAND_MAX} watchers"
            return Err(code=ErrorCode.TOO_MANY, message=error)
        listed = [rule_key(namespace, hide.user, HIDDEN_FROM + one) for one in hide.watchers]
        applied = [rule_key(namespace, one, HIDES + hide.user) for one in hide.watchers]
        at = made or self._gateway.now.wall
        if not hide.hidden:
            lifted = [self._off(key, at) for key in (*applied, *listed)]
            return self._write(lifted, made) if is_loaded else _RULES_NOT_LOADED
        view = self._gateway.subscriptions.want_user(user_topic(namespace, hide.user))
        added = {one for one in hide.watchers if one not in view.hidden_from}
        if len(view.hidden_from) + len(added) > BLOCKS_PER_USER_MAX:
            error = f"a user may be hidden from {BLOCKS_PER_USER_MAX} watchers"
            return Err(code=ErrorCode.TOO_MANY, message=error)
        entries, records = view.rows[PRESENCE].values(), view.status_records
        if is_loaded:
            goodbye = as_shared(goodbye_of(entries, records, self._gateway.now.wall), records)
        else:
            goodbye = Goodbye(incomplete_at=at)
        frozen = tuple(one for one in self._running(namespace, hide.user) if one.offline)
        goodbye = msgspec.structs.replace(goodbye, activities=frozen)
        blocks = [switched_on(key, at, goodbye) for key in applied]
        return self._write([*blocks, *(switched_on(key, at) for key in listed)], made)

    def _revoke(self, namespace: str, command: Revoke, made: WallMs | None) -> Outcome | Err:
        wall = self._gateway.now.wall
        before = (made or wall) if command.before is None else command.before
        if not 0 <= before <= wall + ISSUER_AHEAD_MS_MAX:
            return _IN_THE_FUTURE
        markers = self._gateway.subscriptions.markers
        own = markers.find(namespace, command.user or ALL)
        if own is not None and before // 1_000 > own.revokes_until // 1_000:
            before = WallMs(max(before, own.at + 1_000))  # Or the marker would erase it.
        for marker in (markers.find(namespace, one) for one in command.watched):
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
        view = self._gateway.subscriptions.want_user(user_topic(namespace, user))
        private = view.rows[DURABLE].get(rule_key(namespace, user, LAST_SEEN_PRIVATE))
        return Privacy(
            hidden_from=sorted(UserId(one) for one in view.hidden_from),
            shares_last_seen=not is_on(private),
        )

    def _off(self, key: Key, at: WallMs) -> Row:
        return switched_off(key, at, self._current(key))

    def _has_changed(self, key: Key, since: WallMs) -> bool:
        """Return whether a rule was written, or one of its users forgotten, after a time."""
        current = self._current(key)
        forgotten_at = self._gateway.subscriptions.markers.latest_of(key) or 0
        return max(forgotten_at, changed_at(current) if current else 0) > since

    def _current(self, key: Key) -> Row | None:
        """Return the greater of the stored rule and the one in flight to a replica."""
        view = self._gateway.subscriptions.get(Topic(key[0]))
        stored = None if view is None else view.rows[DURABLE].get(key)
        pending = self._gateway.upstreams.of(Topic(key[0])).queue.unacknowledged(key)
        return max(filter(None, (pending, stored)), key=lambda row: row.epoch, default=None)

    def _after_markers(self, rule: Row) -> Row:
        """Return a rule, as a later one if it switches on and a marker's clock was ahead."""
        forgotten_at = self._gateway.subscriptions.markers.latest_of(rule.key)
        if forgotten_at is None or is_revocation(rule) or not is_on(rule):
            return rule
        return rule._replace(epoch=max(rule.epoch, 2 * (forgotten_at + 1)))

    def _write(
        self, rules: list[Row], made: WallMs | None = None, *, at: WallMs | None = None
    ) -> Outcome:
        for rule in map(self._after_markers, rules):
            if made is not None and self._has_changed(rule.key, made):
                continue
            row = rule_over(rule, self._current(rule.key))
            if row is not None:
                self._gateway.upstreams.of(Topic(row.key[0])).queue.write_durable(row)
        return Outcome([Topic(rule.key[0]) for rule in rules], at)


_SECRET_BYTES: Final = 16
#: How long a command waits for the reports. A shard without one is awaited.
_REPORTS_MS: Final = 500

#: The key of a marker, and its time as text.
_Version = tuple[str, ...]


class _Round:
    """The commands that wait for the reports on one marker."""

    __slots__ = ("at", "reports", "requests")

    def __init__(self, at: WallMs) -> None:
        self.at = at
        self.requests: list[RequestId] = []
        #: {shard that has reported: the nodes that it awaits}.
        self.reports: dict[ShardId, Iterable[str]] = {}


class ForgetCommands:
    """Executes `Forget`: sends a marker to every shard, and collects the replicas' reports."""

    def __init__(self, gateway: GatewayState, answer: Callable[[CommandResult], None]) -> None:
        self._gateway = gateway
        self._answer = answer
        self._markers = gateway.subscriptions.markers
        #: The secret for namespaces without markers, once one was needed.
        self._secret = b""
        self._rounds: dict[_Version, _Round] = {}
        self.timer = Timer()
        self._deadlines: LeaseTable[_Version] = LeaseTable(self.timer)

    def execute(
        self,
        request: RequestId,
        namespace: str,
        command: Forget,
        made: WallMs | None,
        *,
        is_loaded: bool,
    ) -> list[CommandResult]:
        """Send the user's marker, which is written where it is missing. Return an early answer."""
        gateway = self._gateway
        if not is_loaded:
            return [CommandResult(request, refusal=_RECORDS_NOT_LOADED)]
        if (command.issued_before or 0) > gateway.now.wall + ISSUER_AHEAD_MS_MAX:
            return [CommandResult(request, refusal=_IN_THE_FUTURE)]
        marker = self._markers.find(namespace, command.user)
        # Once the first copy has run, the user's records are those of a new sign-up.
        has_run = made is not None and marker is not None and marker.at >= made
        if not (command.only_reports or has_run):
            view = gateway.subscriptions.want_user(user_topic(namespace, command.user))
            marker = self._next_marker(namespace, view, marker, command.issued_before or made)
        if marker is None:
            return [CommandResult(request)]
        row = marker_row(namespace, command.user, marker, kept_ms=gateway.knobs.forgotten_ms)
        version = (*row.key, str(marker.at))
        if version not in self._rounds:
            self._rounds[version] = _Round(marker.at)
            self._deadlines.renew(version, gateway.after(_REPORTS_MS))
            for upstream in gateway.upstreams.by_shard:
                upstream.queue.write_durable(row)
        elif not command.only_reports:  # Only what a command has queued is kept until it is saved.
            gateway.upstreams.of(user_topic(namespace, command.user)).queue.write_durable(row)
        self._rounds[version].requests.append(request)
        return []

    def _next_marker(
        self, namespace: str, view: UserView, current: Marker | None, issued_before: WallMs | None
    ) -> Marker:
        """Return the current marker if it erases all of the user's topic, or else a later one."""
        markers = self._markers
        records, entries = view.rows[DURABLE].values(), view.rows[PRESENCE].values()
        times = [made_by(row) for row in records if not markers.erases(row)]
        times += [decode_entry(r.value).since for r in entries if r.live and not markers.ends(r)]
        if current is not None and not times:
            return current
        # Other gateways have dated these rows, by clocks that may be ahead.
        at = max([self._gateway.now.wall, self._gateway.upstreams.beats.clock.wall(), *times])
        # The marker replaces the user's revocations and the current marker, so it covers theirs.
        revoked = [made_by(row) for row in records if is_revocation(row)]
        if current is None:
            secret = markers.secret_of(namespace) or self._own_secret()
        else:
            at, secret = WallMs(max(at, current.at + 1)), current.secret
            revoked.append(current.revokes_until)
        until = WallMs(max(issued_before or at, at - ISSUER_AHEAD_MS_MAX, *revoked))
        return Marker(at, secret, None if until // 1_000 == at // 1_000 else until)

    def _own_secret(self) -> bytes:
        if not self._secret:
            self._secret = self._gateway.rng.getrandbits(8 * _SECRET_BYTES).to_bytes(_SECRET_BYTES)
        return self._secret

    def note_reports(self, shard: ShardId, reports: Iterable[ErasureReport]) -> None:
        """Record the reports of a shard's replica."""
        for report in reports:
            version = (*report.marker, str(report.at))
            if (waiting := self._rounds.get(version)) is not None:
                waiting.reports[shard] = report.awaited
                if len(waiting.reports) == len(self._gateway.upstreams.by_shard):
                    self._deadlines.renew(version, self._gateway.now.instant)

    def run_due(self) -> None:
        """Send the answers that are due."""
        for version in self._deadlines.take_expired(self._gateway.now.instant):
            ended, awaited = self._rounds.pop(version), list[str]()
            for upstream in self._gateway.upstreams.by_shard:
                awaited += ended.reports.get(upstream.shard, [f"shard {upstream.shard}"])
            awaited = sorted(dict.fromkeys(awaited))
            for request in ended.requests:
                self._answer(CommandResult(request, ended.at, awaited=awaited))

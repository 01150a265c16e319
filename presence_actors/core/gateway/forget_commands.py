"""Executes `Forget`: sends a marker to every shard, and collects the replicas' reports on it."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from presence_actors.core.commands import Forget
from presence_actors.core.effects import CommandResult
from presence_actors.core.gateway.subscriptions import Subscriptions
from presence_actors.core.gateway.topic_view import UserView
from presence_actors.core.gateway.upstreams import Upstreams
from presence_actors.core.ids import RequestId, ShardId, user_topic
from presence_actors.core.instants import Instant, Now, WallMs
from presence_actors.core.markers import Marker, made_by, marker_row
from presence_actors.core.messages import DURABLE, PRESENCE, ErasureReport
from presence_actors.core.randomness import Rng
from presence_actors.core.shared.lease import LeaseTable
from presence_actors.core.values import decode_entry
from presence_actors.core.vocabulary import Err, ErrorCode

__all__ = ["ForgetCommands"]

_SECRET_BYTES: Final = 16
#: How long a command waits for the reports. A shard without one is awaited.
_REPORTS_MS: Final = 500
_NOT_LOADED: Final = Err(
    code=ErrorCode.UNAVAILABLE, message="this gateway has not loaded the user's records; try again"
)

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
    """Tracks the `Forget` commands that wait for reports."""

    def __init__(
        self, upstreams: Upstreams, subscriptions: Subscriptions, rng: Rng, *, kept_ms: int
    ) -> None:
        self._upstreams = upstreams
        self._subscriptions = subscriptions
        self._markers = subscriptions.markers
        self._rng = rng
        self._kept_ms = kept_ms
        #: The secret for namespaces without markers, once one was needed.
        self._secret = b""
        self._rounds: dict[_Version, _Round] = {}
        self._deadlines: LeaseTable[_Version] = LeaseTable()

    def execute(
        self, request: RequestId, namespace: str, command: Forget, now: Now, *, is_loaded: bool
    ) -> list[CommandResult]:
        """Send the user's marker, which is written where it is missing. Return an early answer."""
        if not is_loaded:
            return [CommandResult(request, refusal=_NOT_LOADED)]
        marker = self._markers.find(namespace, command.user)
        if not command.only_reports:
            view = self._subscriptions.want_user(user_topic(namespace, command.user))
            marker = self._next_marker(namespace, view, marker, now)
        if marker is None:
            return [CommandResult(request)]
        row = marker_row(namespace, command.user, marker, kept_ms=self._kept_ms)
        version = (*row.key, str(marker.at))
        if version not in self._rounds:
            self._rounds[version] = _Round(marker.at)
            self._deadlines.renew(version, Instant(now.instant + _REPORTS_MS))
            for upstream in self._upstreams.by_shard:
                upstream.write_durable(row)
        self._rounds[version].requests.append(request)
        return []

    def _next_marker(
        self, namespace: str, view: UserView, current: Marker | None, now: Now
    ) -> Marker:
        """Return the current marker if it erases all of the user's topic, or else a later one."""
        markers = self._markers
        records, entries = view.rows[DURABLE].values(), view.rows[PRESENCE].values()
        times = [made_by(row) for row in records if not markers.erases(row)]
        times += [decode_entry(r.value).since for r in entries if r.live and not markers.ends(r)]
        if current is not None and not times:
            return current
        # Other gateways have dated these rows, by clocks that may be ahead.
        at = max([now.wall, self._upstreams.clock.wall(now), *times])
        if current is not None:
            return Marker(WallMs(max(at, current.at + 1)), current.secret)
        return Marker(WallMs(at), markers.secret_of(namespace) or self._own_secret())

    def _own_secret(self) -> bytes:
        if not self._secret:
            self._secret = self._rng.getrandbits(8 * _SECRET_BYTES).to_bytes(_SECRET_BYTES)
        return self._secret

    def note_reports(self, shard: ShardId, reports: Iterable[ErasureReport], now: Now) -> None:
        """Record the reports of a shard's replica."""
        for report in reports:
            version = (*report.marker, str(report.at))
            if (waiting := self._rounds.get(version)) is not None:
                waiting.reports[shard] = report.awaited
                if len(waiting.reports) == len(self._upstreams.by_shard):
                    self._deadlines.renew(version, now.instant)

    def deadline(self) -> Instant | None:
        """Return when the next answer is due."""
        return self._deadlines.deadline()

    def take_results(self, now: Now) -> list[CommandResult]:
        """Return the answers that are due."""
        results: list[CommandResult] = []
        for version in self._deadlines.take_expired(now.instant):
            ended, awaited = self._rounds.pop(version), list[str]()
            for upstream in self._upstreams.by_shard:
                awaited += ended.reports.get(upstream.shard, [f"shard {upstream.shard}"])
            awaited = sorted(dict.fromkeys(awaited))
            results += [CommandResult(one, ended.at, awaited=awaited) for one in ended.requests]
        return results

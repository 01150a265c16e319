"""Answers HTTP queries, after waiting up to `snapshot_wait_ms` for their topics to load.

A query with a cursor may also wait for changes (long polling). It is evaluated again on each tick
of one of its topics, and costs nothing in between.
"""

from __future__ import annotations

import heapq
from typing import TypeVar

import msgspec

from presence_actors.config import Knobs
from presence_actors.core.client_entries import checksum_of
from presence_actors.core.effects import Answer, TopicAnswer
from presence_actors.core.events import QueryReceived
from presence_actors.core.gateway.subscriptions import Subscriptions
from presence_actors.core.gateway.topic_view import TopicView
from presence_actors.core.gateway.upstreams import Upstreams
from presence_actors.core.ids import RequestId, Topic, user_topic
from presence_actors.core.instants import Instant, Now, WallMs
from presence_actors.core.shared.cursors import mark_of, read_cursor, read_mark, write_cursor
from presence_actors.core.shared.lease import LeaseTable
from presence_actors.core.vocabulary import Err, ErrorCode, Quality, StatusFrame, UserStatus

__all__ = ["Queries"]

Part = TypeVar("Part", TopicAnswer, StatusFrame)


class _Query:
    __slots__ = ("event", "load_by", "rooms", "until", "users")

    def __init__(self, event: QueryReceived, *, load_by: Instant, until: Instant) -> None:
        self.event = event
        self.rooms = [Topic(f"{event.namespace}/{name}") for name in event.topics]
        self.users = [user_topic(event.namespace, user) for user in event.users]
        #: The deadlines for loading the topics, and for waiting for changes.
        self.load_by = load_by
        self.until = until


class Queries:
    """Tracks waiting queries. The connections of the HTTP server bound their number."""

    def __init__(self, subscriptions: Subscriptions, upstreams: Upstreams, knobs: Knobs) -> None:
        self._subscriptions = subscriptions
        self._upstreams = upstreams
        self._knobs = knobs
        #: How long a worker or a zone can be silent before answers report it.
        self._detection_ms = knobs.unreachable_after_ms + knobs.gossip_idle_ms + knobs.flush_ms
        self._waiting: dict[RequestId, _Query] = {}
        #: The waiting queries of each topic.
        self._by_topic: dict[Topic, dict[RequestId, None]] = {}
        self._deadlines: LeaseTable[RequestId] = LeaseTable()
        #: Queries that have not been evaluated yet, and when they became due.
        self._fresh: dict[RequestId, None] = {}

    def note_query(self, event: QueryReceived, now: Now) -> None:
        """Queue a query, and request the topics that are not loaded."""
        query = _Query(
            event,
            load_by=Instant(now.instant + self._knobs.snapshot_wait_ms),
            until=Instant(now.instant + event.wait_ms),
        )
        for topic in (*query.rooms, *query.users):
            if event.request not in self._by_topic.setdefault(topic, {}):
                self._by_topic[topic][event.request] = None
                self._subscriptions.want(topic).pins += 1
        self._waiting[event.request] = query
        self._fresh[event.request] = None

    def drop_query(self, request: RequestId, now: Now) -> None:
        """Forget a query that needs no answer any more, if it still waits."""
        query = self._waiting.get(request)
        if query is not None:
            self._drop(query, now)

    def deadline(self) -> Instant | None:
        """Return when the next query must be evaluated."""
        return self._deadlines.deadline()

    def run_due(self, now: Now) -> list[Answer]:
        """Answer the queries that have loaded topics with changes, or have waited long enough."""
        ticked, expired = (
            self._subscriptions.take_ticked(),
            self._deadlines.take_expired(now.instant),
        )
        if not (self._fresh or self._by_topic or expired):
            return []
        due, self._fresh = self._fresh, {}
        for topic in ticked:
            due.update(self._by_topic.get(topic, {}))
        due.update(dict.fromkeys(expired))
        answers: list[Answer] = []
        for request in due:
            query = self._waiting[request]
            answer = self._answer(query, now)
            if answer is None:
                continue
            answers.append(answer)
            self._drop(query, now)
        return answers

    def _answer(self, query: _Query, now: Now) -> Answer | None:
        """Return the answer, or set a deadline and return None if the query must wait."""
        event = query.event
        if event.max_staleness_ms is not None and event.max_staleness_ms < self._detection_ms:
            return Answer(
                event.request, [], [], refusal=self._staleness_error(event.max_staleness_ms)
            )
        rooms = [self._subscriptions.want(topic) for topic in query.rooms]
        users = [self._subscriptions.want(topic) for topic in query.users]
        settled = all(self._subscriptions.is_settled(view) for view in (*rooms, *users))
        if not settled and now.instant < query.load_by:
            self._deadlines.renew(event.request, query.load_by)
            return None
        topics = [self._answer_topic(view, event, now) for view in rooms]
        statuses = [self._subscriptions.status(view, now) for view in users]
        cursor = f"~{mark_of(*statuses)}" if statuses else None
        oldest = None if event.max_staleness_ms is None else now.wall - event.max_staleness_ms
        statuses = [
            self._with_silence(status, view) for status, view in zip(statuses, users, strict=True)
        ]
        if oldest is not None:
            aged = [
                self._with_last_contact(answer, view)
                for answer, view in zip(topics, rooms, strict=True)
            ]
            dated = [
                self._with_last_contact(status, view)
                for status, view in zip(statuses, users, strict=True)
            ]
            if _is_stale(aged, dated, WallMs(oldest)):
                return Answer(event.request, aged, dated, cursor, stale=True)
        if now.instant < query.until and not _has_changes(event, topics, cursor):
            self._deadlines.renew(event.request, query.until)
            return None
        return Answer(event.request, topics, statuses, cursor)

    def _staleness_error(self, requested_ms: int) -> Err:
        return Err(
            code=ErrorCode.BAD_FRAME,
            message=f"max_staleness is {requested_ms} ms, but a silent server is only detected "
            f"after {self._detection_ms} ms; give at least that",
        )

    def _with_last_contact(self, part: Part, view: TopicView) -> Part:
        """Limit `as_of` to the last contact with a replica, while the shard has none."""
        upstream = self._upstreams.of(view.topic)
        if upstream.lost_at is None:
            return part
        return msgspec.structs.replace(
            part, as_of=min(upstream.last_contact_wall, part.as_of or upstream.last_contact_wall)
        )

    def _with_silence(self, status: StatusFrame, view: TopicView) -> StatusFrame:
        """Set `as_of` on an offline status, since the user may be online behind a silent worker.

        Subscribers get this only for silent zones. Otherwise every restart of a worker would resend
        the status of every offline user.
        """
        since = self._upstreams.of(view.topic).silent_since
        if status.status != UserStatus.OFFLINE or since is None:
            return status
        return msgspec.structs.replace(status, as_of=min(since, status.as_of or since))

    def _answer_topic(self, view: TopicView, event: QueryReceived, now: Now) -> TopicAnswer:
        """Return a room's changes since the cursor, or else one page of the room."""
        upstream = self._upstreams.of(view.topic)
        frame = self._subscriptions.view_frame(view)
        invisible, ours = view.invisible_leaves(), self._subscriptions.published_vector(view)
        mark = mark_of(frame, *invisible)
        # An unsynced view gets an empty cursor. Otherwise the client would never get the rest.
        is_synced = self._subscriptions.is_authoritative(view)
        theirs = read_cursor(event.cursor).get(upstream.shard)
        resumed = self._subscriptions.resumption(view, theirs, now, checked=False)
        answer = TopicAnswer(
            topic=view.name,
            quality=frame.quality,
            silent=frame.silent,
            as_of=frame.as_of,
            entries=[],
            unreachable=frame.unreachable,
            cursor=write_cursor({upstream.shard: ours} if is_synced else {}, mark=mark),
        )
        diff, advanced = resumed or (None, ours)
        if diff is not None and read_mark(event.cursor) != mark:
            diff = msgspec.structs.replace(diff, leaves=[*diff.leaves, *invisible])
        if diff is not None and len(diff.updates) + len(diff.leaves) <= event.limit:
            return msgspec.structs.replace(
                answer,
                entries=diff.updates,
                leaves=diff.leaves,
                resumed=True,
                check=checksum_of(entry.ref for entry in view.published.entries.values()),
                cursor=write_cursor(
                    {upstream.shard: ours.merge(advanced)} if is_synced else {}, mark=mark
                ),
            )
        # Sort by ref, because any gateway may serve the next page.
        remaining = (entry for entry in view.published.entries.values() if entry.ref > event.after)
        entries = heapq.nsmallest(event.limit + 1, remaining, key=lambda entry: entry.ref)
        refs = {entry.ref for entry in entries[: event.limit]}
        return msgspec.structs.replace(
            answer,
            entries=entries[: event.limit],
            unreachable=[ref for ref in frame.unreachable if ref in refs],
            next=entries[event.limit - 1].ref if len(entries) > event.limit else None,
        )

    def _drop(self, query: _Query, now: Now) -> None:
        request = query.event.request
        del self._waiting[request]
        self._deadlines.release(request)
        for topic in (*query.rooms, *query.users):
            others = self._by_topic.get(topic)
            if others is None or request not in others:
                continue  # Named twice.
            del others[request]
            if not others:
                del self._by_topic[topic]
            view = self._subscriptions.want(topic)
            view.pins -= 1
            self._subscriptions.settle(view, now)


def _has_changes(event: QueryReceived, topics: list[TopicAnswer], cursor: str | None) -> bool:
    """Return whether the answer has anything new for the query's cursor.

    A view that is still starting cannot be resumed, which does not count as a change.
    """
    mark = read_mark(event.cursor)
    if cursor is not None and read_mark(cursor) != mark:
        return True
    return any(
        answer.leaves
        or (answer.entries and answer.resumed)
        or not (answer.resumed or answer.quality == Quality.STARTING)
        or read_mark(answer.cursor) != mark
        for answer in topics
    )


def _is_stale(topics: list[TopicAnswer], statuses: list[StatusFrame], oldest: WallMs) -> bool:
    """Return whether any part of the answer is unknown or older than `oldest`."""
    if any(answer.quality == Quality.STARTING for answer in topics):
        return True
    if any(status.status == UserStatus.UNKNOWN for status in statuses):
        return True
    times = [answer.as_of for answer in topics] + [status.as_of for status in statuses]
    return any(at is not None and at < oldest for at in times)

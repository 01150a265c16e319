"""Those who poll: a query waits until its topics are known, but not for long.

Whoever comes with a cursor may wait for news instead: its query is looked at again on each tick of
one of its topics, and costs nothing in between.
"""

from __future__ import annotations

import heapq
from typing import TypeVar

import msgspec

from presence_actors.config import Knobs
from presence_actors.core.effects import Answer, TopicAnswer
from presence_actors.core.events import QueryReceived
from presence_actors.core.gateway.subscriptions import Subscriptions
from presence_actors.core.gateway.topic_view import TopicView
from presence_actors.core.gateway.upstreams import Upstreams
from presence_actors.core.ids import RequestId, Topic, user_topic
from presence_actors.core.instants import Instant, Now, WallMs
from presence_actors.core.refs import check_of
from presence_actors.core.shared.cursors import mark_of, read_cursor, read_mark, write_cursor
from presence_actors.core.shared.lease import LeaseTable
from presence_actors.core.vocabulary import Err, ErrorCode, Quality, StatusFrame, UserStatus

__all__ = ["Queries"]

Part = TypeVar("Part", TopicAnswer, StatusFrame)


class _Query:
    __slots__ = ("asked", "known_by", "rooms", "until", "users")

    def __init__(self, asked: QueryReceived, *, known_by: Instant, until: Instant) -> None:
        self.asked = asked
        self.rooms = [Topic(f"{asked.namespace}/{name}") for name in asked.topics]
        self.users = [user_topic(asked.namespace, user) for user in asked.users]
        #: When it is answered with what is known by then; and until when it waits for news.
        self.known_by = known_by
        self.until = until


class Queries:
    """The queries that wait. Their number is bounded by the connections of the HTTP server."""

    def __init__(self, watching: Subscriptions, attachments: Upstreams, knobs: Knobs) -> None:
        self._subscriptions = watching
        self._upstreams = attachments
        self._knobs = knobs
        #: How long a worker or a zone can be silent before answers say so.
        self._shows_ms = knobs.unreachable_after_ms + knobs.gossip_idle_ms + knobs.flush_ms
        self._waiting: dict[RequestId, _Query] = {}
        #: {topic: queries that it may answer}.
        self._by_topic: dict[Topic, dict[RequestId, None]] = {}
        self._ends: LeaseTable[RequestId] = LeaseTable()
        #: Queries that have not been looked at yet, and when the first of them came.
        self._fresh: dict[RequestId, None] = {}
        self._fresh_at: Instant | None = None

    def note_query(self, event: QueryReceived, now: Now) -> None:
        """Somebody asks; topics that are not known are asked for."""
        query = _Query(
            event,
            known_by=Instant(now.instant + self._knobs.snapshot_wait_ms),
            until=Instant(now.instant + event.wait_ms),
        )
        for topic in (*query.rooms, *query.users):
            if event.request not in self._by_topic.setdefault(topic, {}):
                self._by_topic[topic][event.request] = None
                self._subscriptions.want(topic, now).pins += 1
        self._waiting[event.request] = query
        self._fresh[event.request] = None
        self._fresh_at = now.instant

    def drop_query(self, request: RequestId, now: Now) -> None:
        """Forget a query that needs no answer any more, if it still waits."""
        query = self._waiting.get(request)
        if query is not None:
            self._drop(query, now)

    def deadline(self) -> Instant | None:
        """When the first query is to be looked at, or waits no longer."""
        return self._ends.deadline() if self._fresh_at is None else self._fresh_at

    def run_due(self, now: Now) -> list[Answer]:
        """Answers to those whose topics are known and have news, or who have waited long enough."""
        ticked, ended = self._subscriptions.take_ticked(), self._ends.take_expired(now.instant)
        if not (self._fresh or self._by_topic or ended):
            return []
        due, self._fresh, self._fresh_at = self._fresh, {}, None
        for topic in ticked:
            due.update(self._by_topic.get(topic, {}))
        due.update(dict.fromkeys(ended))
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
        """The answer; None, with a time to look again, as long as it waits."""
        asked = query.asked
        if asked.max_staleness_ms is not None and asked.max_staleness_ms < self._shows_ms:
            return Answer(asked.request, [], [], refusal=self._too_new(asked.max_staleness_ms))
        rooms = [self._subscriptions.want(topic, now) for topic in query.rooms]
        users = [self._subscriptions.want(topic, now) for topic in query.users]
        known = all(self._subscriptions.is_settled(view) for view in (*rooms, *users))
        if not known and now.instant < query.known_by:
            self._ends.renew(asked.request, query.known_by)
            return None
        topics = [self._answer_topic(view, asked, now) for view in rooms]
        statuses = [self._subscriptions.status(view, now) for view in users]
        cursor = f"~{mark_of(*statuses)}" if statuses else None
        oldest = None if asked.max_staleness_ms is None else now.wall - asked.max_staleness_ms
        statuses = [self._dated(status, view) for status, view in zip(statuses, users, strict=True)]
        if oldest is not None:
            aged = [self._aged(answer, view) for answer, view in zip(topics, rooms, strict=True)]
            dated = [self._aged(status, view) for status, view in zip(statuses, users, strict=True)]
            if _is_stale(aged, dated, WallMs(oldest)):
                return Answer(asked.request, aged, dated, cursor, stale=True)
        if now.instant < query.until and not _is_news(asked, topics, cursor):
            self._ends.renew(asked.request, query.until)
            return None
        return Answer(asked.request, topics, statuses, cursor)

    def _too_new(self, asked_ms: int) -> Err:
        return Err(
            code=ErrorCode.BAD_FRAME,
            message=f"max_staleness is {asked_ms} ms, but a server that falls silent is noticed "
            f"after {self._shows_ms} ms; give at least that",
        )

    def _aged(self, part: Part, view: TopicView) -> Part:
        """The same; while no replica of it can be heard, as of when the last one was."""
        link = self._upstreams.of(view.topic)
        if link.lost_at is None:
            return part
        return msgspec.structs.replace(
            part, as_of=min(link.last_contact_wall, part.as_of or link.last_contact_wall)
        )

    def _dated(self, status: StatusFrame, view: TopicView) -> StatusFrame:
        """Who is offline may have come where a worker cannot be heard: since then, at most.

        Subscribers are told so only of whole zones, or each restart of a worker would tell them
        again of all who are offline.
        """
        since = self._upstreams.of(view.topic).silent_since
        if status.status != UserStatus.OFFLINE or since is None:
            return status
        return msgspec.structs.replace(status, as_of=min(since, status.as_of or since))

    def _answer_topic(self, view: TopicView, asked: QueryReceived, now: Now) -> TopicAnswer:
        """A room: what changed since the cursor, or else a page of it."""
        link = self._upstreams.of(view.topic)
        frame = self._subscriptions.view_frame(view)
        hidden, ours = view.invisible_leaves(), self._subscriptions.published_vector(view)
        mark = mark_of(frame, *hidden)
        # Who was not shown all there is goes on from nothing, or would never hear of the rest.
        is_known = self._subscriptions.is_synced(view)
        seen = read_cursor(asked.cursor).get(link.shard)
        resumed = self._subscriptions.resumption(view, seen, now, checked=False)
        answer = TopicAnswer(
            topic=view.name,
            quality=frame.quality,
            silent=frame.silent,
            as_of=frame.as_of,
            entries=[],
            unreachable=frame.unreachable,
            cursor=write_cursor({link.shard: ours} if is_known else {}, mark=mark),
        )
        since, left = resumed or (None, ours)
        if since is not None and read_mark(asked.cursor) != mark:
            since = msgspec.structs.replace(since, leaves=[*since.leaves, *hidden])
        if since is not None and len(since.updates) + len(since.leaves) <= asked.limit:
            return msgspec.structs.replace(
                answer,
                entries=since.updates,
                leaves=since.leaves,
                resumed=True,
                check=check_of(entry.ref for entry in view.published.entries.values()),
                cursor=write_cursor({link.shard: ours.merge(left)} if is_known else {}, mark=mark),
            )
        # In the order of their refs: the next page may come from any gateway.
        behind = (entry for entry in view.published.entries.values() if entry.ref > asked.after)
        entries = heapq.nsmallest(asked.limit + 1, behind, key=lambda entry: entry.ref)
        refs = {entry.ref for entry in entries[: asked.limit]}
        return msgspec.structs.replace(
            answer,
            entries=entries[: asked.limit],
            unreachable=[ref for ref in frame.unreachable if ref in refs],
            next=entries[asked.limit - 1].ref if len(entries) > asked.limit else None,
        )

    def _drop(self, query: _Query, now: Now) -> None:
        request = query.asked.request
        del self._waiting[request]
        self._ends.release(request)
        for topic in (*query.rooms, *query.users):
            others = self._by_topic.get(topic)
            if others is None or request not in others:
                continue  # Named twice.
            del others[request]
            if not others:
                del self._by_topic[topic]
            view = self._subscriptions.want(topic, now)
            view.pins -= 1
            self._subscriptions.settle(view, now)


def _is_news(asked: QueryReceived, topics: list[TopicAnswer], cursor: str | None) -> bool:
    """Whether somebody with this cursor learns anything.

    While a view is starting nothing can be resumed, and that it still is so is no news.
    """
    mark = read_mark(asked.cursor)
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
    """Whether any part was known last before that time, or is not known at all."""
    if any(answer.quality == Quality.STARTING for answer in topics):
        return True
    if any(status.status == UserStatus.UNKNOWN for status in statuses):
        return True
    times = [answer.as_of for answer in topics] + [status.as_of for status in statuses]
    return any(at is not None and at < oldest for at in times)

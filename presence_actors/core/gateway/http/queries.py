"""Answers HTTP queries, after waiting up to `snapshot_wait_ms` for their topics to load.

A query with a cursor may also wait for changes (long polling). It is evaluated again on each tick
of one of its topics, and costs nothing in between.
"""

import heapq
from collections.abc import Iterable

import msgspec

from crdt import VersionVector
from presence_actors.core.attention import Attention
from presence_actors.core.effects import Answer, TopicAnswer
from presence_actors.core.entries import checksum_of
from presence_actors.core.events import QueryReceived
from presence_actors.core.gateway.access.credentials import Credentials
from presence_actors.core.gateway.access.quotas import account_of
from presence_actors.core.gateway.clients.watchers import Watchers
from presence_actors.core.gateway.http.attention import attention_of
from presence_actors.core.gateway.state import GatewayState
from presence_actors.core.gateway.topics.lifted_blocks import redated_entries
from presence_actors.core.gateway.topics.rooms import RoomView
from presence_actors.core.gateway.topics.schedule import TOPIC_WORK
from presence_actors.core.gateway.topics.views import NO_BLOCKS, Blocks, TopicView
from presence_actors.core.grants import Action
from presence_actors.core.ids import RequestId, Topic, user_topic
from presence_actors.core.instants import Instant, WallMs
from presence_actors.core.limits import NAMES_PER_REQUEST
from presence_actors.core.shared.cursors import mark_of, read_cursor, read_mark, write_cursor
from presence_actors.core.shared.lease import LeaseTable, Timer
from presence_actors.core.shared.round_robin import RoundRobin
from presence_actors.core.vocabulary import (
    Doubt,
    Err,
    ErrorCode,
    Quality,
    StatusFrame,
    UserStatus,
    ViewFrame,
)


class _BlocksMark(msgspec.Struct):
    version: int


class _Query:
    __slots__ = (
        "account",
        "credentials",
        "event",
        "load_by",
        "over_limit",
        "pinned",
        "rooms",
        "until",
        "users",
    )

    def __init__(
        self, event: QueryReceived, wall: WallMs, *, load_by: Instant, until: Instant
    ) -> None:
        self.event = event
        self.rooms = [Topic(f"{event.namespace}/{name}") for name in event.topics]
        self.users = [user_topic(event.namespace, user) for user in event.users]
        identity = event.identity
        self.credentials = None if identity is None else Credentials(identity, wall, event.permits)
        self.account = account_of(identity)
        #: The error, if the query exceeded a limit of its user when it arrived.
        self.over_limit: Err | None = None
        #: The topics to load: those asked for, and the one with the client's blocks.
        own = [user_topic(identity.namespace, identity.user)] if identity and identity.user else []
        self.pinned = list(dict.fromkeys([*self.rooms, *self.users, *own]))
        #: The deadlines for loading the topics, and for waiting for changes.
        self.load_by = load_by
        self.until = until


class Queries:
    """Tracks waiting queries. The connections of the HTTP server bound their number."""

    def __init__(self, gateway: GatewayState, watchers: Watchers) -> None:
        self._gateway = gateway
        self._watchers = watchers
        knobs = gateway.knobs
        #: How long a worker or a zone can be silent before answers report it.
        self._detection_ms = knobs.unreachable_after_ms + knobs.gossip_idle_ms + knobs.flush_ms
        self._waiting: dict[RequestId, _Query] = {}
        #: The waiting queries of each topic.
        self._by_topic: dict[Topic, dict[RequestId, None]] = {}
        #: The queries to evaluate, by tenant.
        self._due: RoundRobin[RequestId] = RoundRobin()
        self.timer = Timer(waiters=self._due)
        self._deadlines: LeaseTable[RequestId] = LeaseTable(self.timer)

    def on_query(self, event: QueryReceived) -> None:
        """Answer a query at once if its topics are loaded. Otherwise request them."""
        gateway, now = self._gateway, self._gateway.now
        query = _Query(
            event,
            now.wall,
            load_by=gateway.after(gateway.knobs.snapshot_wait_ms),
            until=gateway.after(event.wait_ms),
        )
        quotas, account = gateway.quotas, query.account
        query.over_limit = quotas.read(
            account, max(1, len(event.topics) + len(event.users) // NAMES_PER_REQUEST)
        )
        is_refused = query.over_limit is not None or self._refusal(query) is not None
        if not is_refused:
            query.over_limit = quotas.watch(account, event.users, query.credentials)
        if is_refused or query.over_limit is not None:
            query.pinned = []
        quotas.opened(account)
        for topic in query.pinned:
            self._by_topic.setdefault(topic, {})[event.request] = None
            gateway.subscriptions.pin(topic)
        self._waiting[event.request] = query
        self._evaluate(query)

    def on_dropped(self, request: RequestId) -> None:
        """Forget a query that needs no answer any more, if it still waits."""
        query = self._waiting.get(request)
        if query is not None:
            self._drop(query)

    def review_statuses(self) -> None:
        """Evaluate the waiting queries again, after the mark of doubt has come or gone."""
        self._make_due(self._waiting)

    def note_ticked(self, topics: Iterable[Topic]) -> None:
        """Evaluate the queries of these topics again."""
        requests: dict[RequestId, None] = {}
        for topic in topics if self._waiting else ():
            requests.update(self._by_topic.get(topic, {}))
        self._make_due(requests)

    def _make_due(self, requests: Iterable[RequestId]) -> None:
        for request in requests:
            self._due.add(self._waiting[request].event.namespace, request)

    def run_due(self) -> None:
        """Answer the queries that have loaded topics with changes, or have waited long enough."""
        scheduler, due = self._gateway.scheduler, self._due
        self._make_due(self._deadlines.take_expired(self._gateway.now.instant))
        while due and scheduler.work > 0:
            query = self._waiting[due.take()]
            scheduler.work -= TOPIC_WORK * (2 + len(query.pinned))
            self._evaluate(query)
        if due:
            self.timer.wake()

    def _evaluate(self, query: _Query) -> None:
        if (answer := self._answer(query)) is not None:
            self._gateway.effects.append(answer)
            self._drop(query)

    def _answer(self, query: _Query) -> Answer | None:
        """Return the answer, or set a deadline and return None if the query must wait."""
        subscriptions = self._gateway.subscriptions
        event = query.event
        refusal = query.over_limit or self._refusal(query)
        if refusal is not None:
            return Answer(event.request, [], [], refusal=refusal)
        blocks = NO_BLOCKS if event.identity is None else self._watchers.blocks_of(event.identity)
        rooms = [subscriptions.want_room(topic) for topic in query.rooms]
        users = subscriptions.want_users(query.users)
        settled = all(subscriptions.is_settled(view) for view in (*rooms, *users))
        now = self._gateway.now
        # After a stall, a query may be read before the news that has waited with it.
        if self._gateway.stall_guard.is_waking(now.instant, after_ms=self._detection_ms):
            blocks = None
        if not (settled and blocks is not None) and now.instant < query.load_by:
            self._deadlines.renew(event.request, query.load_by)
            return None
        if blocks is None:
            topics = [_starting(view) for view in rooms]
            statuses = [StatusFrame(user=user, status=UserStatus.UNKNOWN) for user in event.users]
        else:
            topics = [self._answer_topic(view, event, blocks) for view in rooms]
            statuses = [subscriptions.reporter.status(view, blocks) for view in users]
        if event.attention:
            return Answer(event.request, [], [], attention=self._attention(query, statuses, blocks))
        marked = [*map(subscriptions.reporter.marked, statuses)]
        # Gateways differ in the time of a mark, so the cursor has only its presence.
        doubt = [Doubt()] if marked != statuses else []
        cursor = f"~{mark_of(*map(_undated, statuses), *doubt)}" if statuses else None
        oldest = None if event.max_staleness_ms is None else now.wall - event.max_staleness_ms
        statuses = marked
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

    def _attention(
        self, query: _Query, statuses: list[StatusFrame], blocks: Blocks | None
    ) -> list[Attention]:
        views = self._gateway.subscriptions.want_users(query.users)
        reveals = query.event.reveals_invisible
        return [
            attention_of(
                self._gateway,
                view,
                status,
                reveals=reveals and blocks is not None and view.user not in blocks.hidden,
            )
            for view, status in zip(views, statuses, strict=True)
        ]

    def _refusal(self, query: _Query) -> Err | None:
        """Return why a query is refused. A permission may end while the query waits."""
        event, credentials = query.event, query.credentials
        if event.max_staleness_ms is not None and event.max_staleness_ms < self._detection_ms:
            return self._staleness_error(event.max_staleness_ms)
        if credentials is None:
            return None
        expires = credentials.identity.expires
        if expires is not None and expires <= self._gateway.now.wall:
            return Err(code=ErrorCode.TOKEN_EXPIRED, message="the token has expired; get a new one")
        topics = [*event.topics, *(f"user:{user}" for user in event.users)]
        return self._gateway.revocations.refusal(credentials, Action.WATCH, topics)

    def _staleness_error(self, requested_ms: int) -> Err:
        return Err(
            code=ErrorCode.BAD_FRAME,
            message=f"max_staleness is {requested_ms} ms, but a silent server is only detected "
            f"after {self._detection_ms} ms; give at least that",
        )

    def _with_last_contact[Part: (TopicAnswer, StatusFrame)](
        self, part: Part, view: TopicView
    ) -> Part:
        """Limit `as_of` to the last contact with a replica, while the shard has none."""
        upstream = self._gateway.upstreams.of(view.topic)
        if upstream.health.is_current:
            return part
        contact = upstream.health.last_contact_wall
        return msgspec.structs.replace(part, as_of=min(contact, part.as_of or contact))

    def _answer_topic(self, view: RoomView, event: QueryReceived, blocks: Blocks) -> TopicAnswer:
        """Return a room's changes since the cursor, or else one page of the room."""
        subscriptions = self._gateway.subscriptions
        upstream = self._gateway.upstreams.of(view.topic)
        hidden, ours = blocks.hidden, subscriptions.published_vector(view)
        frame = subscriptions.reporter.view_frame(view, hidden)
        # The entries are those of the room's last tick, at which it may not have been loaded.
        was_starting = (
            view.published.view is None or view.published.view.quality == Quality.STARTING
        )
        if was_starting and not subscriptions.is_settled(view):
            frame = msgspec.structs.replace(frame, quality=Quality.STARTING)
        invisible = [leave for leave in view.invisible_leaves() if leave.key not in hidden]
        mark = mark_of(frame, *invisible, *([_BlocksMark(blocks.version)] if hidden else ()))
        # An unsynced view gets an empty cursor. Otherwise the client would never get the rest.
        is_synced = subscriptions.is_authoritative(view)
        theirs = read_cursor(event.cursor).get(upstream.shard)
        resumed = subscriptions.resumption(view, theirs, hidden, checked=False)

        def cursor_at(vector: VersionVector) -> str:
            own = view.masked(vector, hidden, subscriptions.cursor_floor())
            return write_cursor({upstream.shard: own} if is_synced else {}, mark=mark)

        answer = TopicAnswer(
            topic=view.name,
            quality=frame.quality,
            silent=frame.silent,
            as_of=frame.as_of,
            entries=[],
            unreachable=frame.unreachable,
            cursor=cursor_at(ours),
        )
        diff, advanced = resumed or (None, ours)
        if diff is not None and read_mark(event.cursor) != mark:
            diff = msgspec.structs.replace(diff, leaves=[*diff.leaves, *invisible])
            if blocks.changed_at:
                diff = None  # The blocks may have changed; see `Blocks.may_resume`.
        if diff is not None and len(diff.updates) + len(diff.leaves) <= event.limit:
            return msgspec.structs.replace(
                answer,
                entries=redated_entries(diff.updates, blocks.lifted),
                leaves=diff.leaves,
                resumed=True,
                check=checksum_of(entry.ref for entry in view.visible_entries(hidden)),
                cursor=cursor_at(ours.merge(advanced)),
            )
        # Sort by ref, because any gateway may serve the next page.
        remaining = (entry for entry in view.visible_entries(hidden) if entry.ref > event.after)
        entries = heapq.nsmallest(event.limit + 1, remaining, key=lambda entry: entry.ref)
        refs = {entry.ref for entry in entries[: event.limit]}
        return msgspec.structs.replace(
            answer,
            entries=redated_entries(entries[: event.limit], blocks.lifted),
            unreachable=[ref for ref in frame.unreachable if ref in refs],
            next=entries[event.limit - 1].ref if len(entries) > event.limit else None,
        )

    def _drop(self, query: _Query) -> None:
        request = query.event.request
        del self._waiting[request]
        self._due.discard(query.event.namespace, request)
        self._gateway.quotas.closed(query.account)
        self._deadlines.release(request)
        for topic in query.pinned:
            others = self._by_topic[topic]
            del others[request]
            if not others:
                del self._by_topic[topic]
            self._gateway.subscriptions.unpin(topic)


def _starting(view: RoomView) -> TopicAnswer:
    """Return the answer for a client with blocks that have not loaded."""
    frame = ViewFrame(scope=view.name, quality=Quality.STARTING)
    cursor = write_cursor({}, mark=mark_of(frame))
    return TopicAnswer(view.name, frame.quality, [], None, [], [], cursor)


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


def _undated(status: StatusFrame) -> StatusFrame:
    is_marked = status.as_of and status.status == UserStatus.OFFLINE
    return msgspec.structs.replace(status, as_of=WallMs(1)) if is_marked else status


def _is_stale(topics: list[TopicAnswer], statuses: list[StatusFrame], oldest: WallMs) -> bool:
    """Return whether any part of the answer is unknown or older than `oldest`."""
    if any(answer.quality == Quality.STARTING for answer in topics):
        return True
    if any(status.status == UserStatus.UNKNOWN for status in statuses):
        return True
    times = [answer.as_of for answer in topics] + [status.as_of for status in statuses]
    return any(at is not None and at < oldest for at in times)

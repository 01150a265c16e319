"""Posts one webhook for each trigger whose user has certainly been gone for its `after`.

`progress` says which triggers are armed, and since when their users are gone. Every synced replica
takes them through the `State`s, so that any can take over, but only the sender posts. Each request
is decided in the moment in which it starts, and its acceptance ends the trigger.
"""

import enum
import hashlib
import heapq
from collections.abc import Callable, Iterable, Iterator
from itertools import chain, islice
from typing import Final, NamedTuple

from msgspec.structs import asdict, replace

from crdt import Key, Row
from presence_actors.core.effects import NotifyGone
from presence_actors.core.events import ClusterChanged, NoticeAnswered
from presence_actors.core.ids import Topic, room_name
from presence_actors.core.instants import Instant, WallMs
from presence_actors.core.limits import (
    SCANNED_ROWS_MAX,
    TRIGGER_STUCK_MS,
    TRIGGERS_EXPLAINED_MAX,
)
from presence_actors.core.replica.context import Context
from presence_actors.core.replica.webhooks.absences import Leave, is_of_status
from presence_actors.core.replica.webhooks.delivery import Deliveries, Delivery, Stage
from presence_actors.core.replica.webhooks.lanes import Kind, Lanes
from presence_actors.core.replica.webhooks.progress import Armed, Progress, namespace_of
from presence_actors.core.shared.lease import LeaseTable
from presence_actors.core.shared.placement import shard_of
from presence_actors.core.shared.returns import Hold, News, Trace
from presence_actors.core.shared.rules import ALL, Markers, is_trigger
from presence_actors.core.shared.trigger_records import (
    Absence,
    TriggerValue,
    ended,
    is_back,
    is_owed,
    names_in,
    trigger_in,
    trigger_key,
)
from presence_actors.core.trigger_views import (
    ExplainedTrigger,
    ListedTrigger,
    Outcome,
    TriggerQuestion,
    TriggerSlice,
    Wait,
)
from presence_actors.core.values import LeaveReason
from presence_actors.core.views import StuckTrigger, TriggersView

#: The triggers that one tick takes through each step. All shards of a worker share that tick.
_STEP: Final = 16
_STUCK_NAMED: Final = 3
#: After these, she was not seen to leave: her session has moved, or has vanished with a server.
_UNTRACED: Final = (None, LeaveReason.REPLACED, LeaveReason.GATEWAY_LOST)
_ERASED: Final = Leave(reason=LeaveReason.ERASED)


class State(enum.Enum):
    """How far an armed trigger has come. A return or a new leave puts it back to the first two."""

    #: She is there, or the trigger is another zone's to post. Only a change wakes it.
    RESTING = enum.auto()
    #: She is gone, and its `after` is running.
    COUNTING = enum.auto()
    #: That is over. It waits for her chance to return, or until this replica is the sender.
    RIPE = enum.auto()
    #: It waits for a place among the requests. It ignores changes, since its turn checks all again.
    IN_LINE = enum.auto()
    #: Its request is under way, or has failed and waits for a retry, which checks all again too.
    POSTED = enum.auto()


class _Posted(NamedTuple):
    notify: NotifyGone
    epoch: int


class Triggers:
    """Posts the armed triggers of one replica.

    Args:
        context: The replica's state.
        progress: The armed triggers, and since when their users are gone.
        markers: The forgotten users.
        news: Returns what is known of the gateways. During any doubt, none counts as heard.
        has_webhook: Whether the zone can post at all. Otherwise this only answers questions.
    """

    def __init__(
        self,
        context: Context,
        lanes: Lanes,
        progress: Progress,
        markers: Markers,
        news: Callable[[], News],
        *,
        has_webhook: bool = True,
    ) -> None:
        self._context = context
        self._progress, self._armed = progress, progress.armed
        self._markers = markers
        self._news = news
        self._has_webhook = has_webhook
        self._nameless, self._arrivals = progress.nameless, progress.arrivals
        self._started = context.now.instant
        #: The state of each trigger that does not rest. Only `_enter` changes it, and these tables.
        self._states: dict[Key, State] = {}
        #: When to look at the counting triggers again, and the `heard_at` that the ripe ones need.
        self._counting: LeaseTable[Key] = LeaseTable()
        self._ripe: LeaseTable[Key] = LeaseTable()
        self.deliveries = Deliveries[Key, _Posted](lanes, context.shard, Kind.TRIGGER)
        #: The other zones, each of which posts its own triggers.
        self._others: frozenset[str] = frozenset()
        self._is_sender = self._has_more = False
        self._unwritten: list[Row] = []
        progress.listener = self if has_webhook else None

    def _enter(self, key: Key, state: State, *, until: int | None = None) -> None:
        """Move a trigger to a state. A timed one lasts `until` then, or to the end of the count."""
        match self._states.pop(key, State.RESTING):
            case State.COUNTING:
                self._counting.release(key)
            case State.RIPE:
                self._ripe.release(key)
            case State.IN_LINE | State.POSTED if state is not State.POSTED:
                self.deliveries.drop(key)
        if state is not State.RESTING:
            self._states[key] = state
        if state in (State.COUNTING, State.RIPE):
            table = self._counting if state is State.COUNTING else self._ripe
            table.renew(key, self._armed[key].due if until is None else Instant(until))

    def _start_over(self, key: Key) -> None:
        is_gone = self._armed[key].watch.absence is not None
        self._enter(key, State.COUNTING if is_gone else State.RESTING)

    # Changes.

    def note_cluster(self, event: ClusterChanged) -> None:
        """Set the other zones. The triggers of one that is retired become ours."""
        before, self._others = self._others, frozenset(event.zones)
        self._nameless.note_zones(self._others)
        self._arrivals.note_zones(self._others)
        for key, armed in (
            self._armed.items() if self._has_webhook and before - self._others else ()
        ):
            if armed.value.zone in before:
                self.note_changed(key, is_new_event=False)

    def note_changed(self, key: Key, *, is_new_event: bool) -> None:
        """Take a trigger that was set, or whose count has changed."""
        if (delivery := self.deliveries.get(key)) is not None:
            # The next leave must not wait for the backoff of this one.
            if is_new_event and delivery.stage is not Stage.SENT:
                self._start_over(key)
        elif self._states.get(key) is not State.IN_LINE:
            self._start_over(key)

    def note_disarmed(self, key: Key) -> None:
        """Take a trigger that has ended or was erased."""
        self._enter(key, State.RESTING)

    def note_answer(self, answer: NoticeAnswered) -> None:
        """Record a receiver's answer, if it is to one of our webhooks."""
        delivery = self.deliveries.note_answer(answer, self._context.now.instant)
        if delivery is not None and delivery.stage is Stage.DONE:
            self._note_accepted(delivery)

    # Ticks.

    def deadline(self) -> Instant | None:
        """Return when the next count or backoff ends. Idle rounds drive the ripe triggers."""
        if self._has_more:
            return self._context.now.instant
        due = (self._counting.deadline(), self.deliveries.deadline())
        return min((at for at in due if at is not None), default=None)

    def run_due(self, *, is_sender: bool) -> None:
        """Post the triggers that are due."""
        self._is_sender, self._has_more = is_sender, False
        if not self._states:
            return
        now = self._context.now.instant
        for key in self._counting.take_expired(now, at_most=_STEP):
            is_ours = self._armed[key].value.zone not in self._others
            self._enter(key, State.RIPE if is_ours else State.RESTING)
        self.deliveries.run_due(now)
        if is_sender and self._ripe:
            self._post_ripe()

    def take_turn(self, key: Key) -> None:
        """Post a trigger for which there is a place now, if it is still true."""
        is_waiting = self.deliveries.is_in_line(key)
        if self.deliveries.take_turn(key) is None and not is_waiting:
            return
        self._progress.refresh(self._armed[key])
        if self._wait(key, self._news()) is Wait.RECEIVER:
            self._post(key)
        else:
            self._start_over(key)

    def take_records(self) -> list[Row]:
        """Remove and return the ended triggers that are waiting to be written."""
        records, self._unwritten = self._unwritten, []
        return records

    def _post_ripe(self) -> None:
        """Post them in the order of their times, up to the first that the whole zone holds up."""
        now, news = self._context.now.instant, self._news()
        for _ in range(_STEP):
            if (due := self._ripe.deadline()) is None or due > news.heard_at:
                return
            for key in self._ripe.take_expired(due, at_most=1):
                self._progress.refresh(self._armed[key])
                if not self._is_gone(key):
                    self._enter(key, State.RESTING)
                elif now < self._armed[key].due:
                    self._enter(key, State.COUNTING)
                elif (hold := self._hold(key, news)) is not None:
                    self._enter(key, State.RIPE, until=due if hold.until is None else hold.until)
                    if hold.until is None:
                        return
                elif self.deliveries.claim(key):
                    self._post(key)
                else:
                    self._enter(key, State.IN_LINE)
        self._has_more = True

    def _post(self, key: Key) -> None:
        armed, context, (name, user, room) = self._armed[key], self._context, names_in(key)
        absence, leave = armed.watch.absence or Absence(armed.value.set_at), _leave_of(armed)
        event = (str(leave.ended_at),) if leave.ended_at else ()
        identity = "\x00".join((*key, str(armed.epoch), *event)).encode()
        notify = NotifyGone(
            shard=context.shard,
            id=hashlib.blake2b(identity, digest_size=16).hexdigest(),
            namespace=namespace_of(key),
            trigger=name,
            user=user,
            room=room and room_name(room),
            reason=leave.reason,
            left_at=leave.left_at,
            at=WallMs(max(absence.since, armed.value.set_at) + armed.value.after_ms),
            is_unseen=self._is_unseen(armed),
        )
        self._enter(key, State.POSTED)
        self.deliveries.send(key, _Posted(notify, armed.epoch), notify, context.now.instant)

    def _note_accepted(self, delivery: Delivery[Key, _Posted]) -> None:
        """End the trigger of an accepted webhook."""
        key, (notify, epoch), now = delivery.key, delivery.payload, self._context.now
        record = self._context.store.durable.get(key)
        if record is not None and record.epoch == epoch:
            end = ended(record, Outcome.ACCEPTED, now.wall, notify.reason, notify.left_at)
            self._unwritten.append(end)
            self._progress.disarm(key)
        else:  # It was set again, perhaps by the handler.
            self._armed[key].set_at = now.instant
            self._start_over(key)

    # One trigger.

    def _is_gone(self, key: Key) -> bool:
        """Return whether its user is gone, and is not being forgotten."""
        armed = self._armed[key]
        is_erased = (self._markers.latest_of(key) or -1) >= armed.epoch >> 1
        return armed.watch.absence is not None and not is_erased

    def _is_unseen(self, armed: Armed) -> bool:
        """Return whether no leave from a trigger's room is known, even from before it was set."""
        absence = armed.watch.absence
        if absence is None or absence.ended_at or is_of_status(armed.watch.target):
            return False
        return self._progress.is_certain()

    def _is_notable(self, armed: Armed) -> bool:
        return self._is_unseen(armed) or self._lacks_webhook(armed.value)

    def _hold(self, key: Key, news: News) -> Hold | None:
        """Return what holds up a trigger whose `after` is over."""
        armed, context = self._armed[key], self._context
        trace = Trace.NONE if _leave_of(armed).reason in _UNTRACED else Trace.LEFT
        own = None if key[1] == ALL else shard_of(Topic(key[0]), shards=context.shards)
        memory = context.reach.memory
        return context.returns.hold_of(armed.due, trace, own, news, memory, context.now)

    def _wait(self, key: Key, news: News) -> Wait:
        """Return what a trigger waits for. This is the whole check before a request."""
        armed = self._armed[key]
        if self._lacks_webhook(armed.value):
            return Wait.WEBHOOK
        if not self._is_gone(key):
            return Wait.LEAVE
        if self._context.now.instant < armed.due:
            return Wait.AFTER
        if (hold := self._hold(key, news)) is not None:
            return hold.cause
        return self._last_wait(armed.value)

    def _lacks_webhook(self, value: TriggerValue) -> bool:
        return not self._has_webhook and value.zone not in self._others

    def _last_wait(self, value: TriggerValue) -> Wait:
        """Return what a trigger waits for that is due, and that no doubt holds up."""
        if self._lacks_webhook(value):
            return Wait.WEBHOOK
        return Wait.RECEIVER if self._is_sender and value.zone not in self._others else Wait.SENDER

    # Questions.

    def count_of(self, key: Key) -> tuple[int, int]:
        """Return how many other triggers are armed with a key's target, and in its namespace."""
        watch, own = self._progress.watch_of(key), key in self._armed or key in self._arrivals.armed
        alike = (0 if watch is None else len(watch.triggers)) + self._arrivals.count_alike(key)
        counts = (self._progress.by_namespace, self._arrivals.by_namespace)
        return alike - own, sum(one[namespace_of(key)] for one in counts) - own

    def scan(self, question: TriggerQuestion) -> TriggerSlice:
        """Return a slice of the armed triggers."""
        reach, after = self._context.reach, question.after or question.start
        if not (reach.ready and self._progress.is_read):
            return TriggerSlice(is_synced=False)
        wanted, start = (question.id, question.user, question.room), f"{question.namespace}/"
        keys: Iterable[Key] = self._armed
        if question.only_notable:
            keys = (key for key, armed in self._armed.items() if self._is_notable(armed))
        if question.knows_back:
            keys = chain(keys, self._arrivals_for(question))
        keys = (k for k in keys if k[1:] > after and k[0].startswith(start))
        if any(wanted):
            keys = (k for k in keys if all(map(_matches, wanted, names_in(k), strict=False)))
        nameless = self._nameless_for(question)
        keys = chain(keys, (key for key in nameless if key[1:] > after))
        taken, news = heapq.nsmallest(SCANNED_ROWS_MAX, keys), self._news()
        return TriggerSlice(
            is_synced=True,
            triggers=[nameless.get(key) or self._listed(key, news) for key in taken],
            next=taken[-1][1:] if len(taken) == SCANNED_ROWS_MAX else None,
            silences=reach.silences(),
        )

    def _arrivals_for(self, question: TriggerQuestion) -> Iterator[Key]:
        for key, record in self._arrivals.armed.items():
            if not question.only_notable or self._lacks_webhook(trigger_in(record)):
                yield key

    def _nameless_for(self, question: TriggerQuestion) -> dict[Key, ListedTrigger]:
        """Return the nameless triggers, each under the key of one without user and room."""
        values = self._nameless.of_namespace(question.namespace)
        found: dict[Key, ListedTrigger] = {}
        for value in () if question.user or question.room else values:
            is_wanted = self._lacks_webhook(value) or not question.only_notable
            if is_wanted and _matches(question.id, value.id):
                key = trigger_key(question.namespace, value.id, None, None)
                found[key] = _listed(key, value, self._last_wait(value), _ERASED)
        return found

    def count_unposted(self) -> int:
        """Return how many triggers cannot be posted, because their zone has no webhook."""
        if self._has_webhook:
            return 0
        values = (one.value for one in self._armed.values())
        nameless = (one.value for one in self._nameless.armed.values())
        arrivals = map(trigger_in, self._arrivals.armed.values())
        return sum(map(self._lacks_webhook, chain(values, nameless, arrivals)))

    def explain(self, own: Topic) -> Iterator[ExplainedTrigger]:
        """Yield the newest triggers of the user with this topic, also those that have ended."""
        records = [*filter(is_trigger, self._context.store.durable.topic_rows(own))]
        for row in heapq.nlargest(TRIGGERS_EXPLAINED_MAX + 1, records, key=lambda one: one.epoch):
            if self._markers.erases(row):
                continue
            if row.key in self._armed or row.key in self._arrivals.armed:
                yield ExplainedTrigger(**asdict(self._listed(row.key, self._news())))
            elif not is_owed(row):
                value = trigger_in(row)
                listed = _listed(row.key, value, "", Leave(WallMs(0), value.reason, value.left_at))
                yield ExplainedTrigger(
                    **asdict(listed), outcome=value.outcome, ended_at=value.ended_at
                )

    def _listed(self, key: Key, news: News) -> ListedTrigger:
        if is_back(key):
            value = trigger_in(self._arrivals.armed[key])
            is_due = self._lacks_webhook(value) or self._arrivals.is_there(key)
            return _listed(key, value, self._last_wait(value) if is_due else Wait.ARRIVAL, Leave())
        armed, wait, now = self._armed[key], self._wait(key, news), self._context.now
        return replace(
            _listed(key, armed.value, wait, _leave_of(armed)),
            due_at=WallMs(now.wall + armed.due - now.instant) if self._is_gone(key) else None,
            is_unseen=self._is_unseen(armed),
        )

    def inspect(self) -> TriggersView:
        """Return a view for operators. Only the sender counts, so that the replicas add up."""
        fired = sum(one.deliveries.accepted for one in (self, self._nameless, self._arrivals))
        if not self._is_sender:
            return TriggersView(fired=fired)
        waiting = (key for key, state in self._states.items() if state is not State.COUNTING)
        due = [key for key in waiting if self._armed[key].watch.absence is not None]
        nameless = [o for o in self._nameless.armed.values() if o.value.zone not in self._others]
        # The time in which the service was down is no wait that an operator could shorten.
        long_ago = self._context.now.instant - TRIGGER_STUCK_MS
        stuck = [key for key in due if max(self._armed[key].due, self._started) <= long_ago]
        stuck_nameless = [one for one in nameless if one.since <= long_ago]
        named = chain(
            (
                StuckTrigger(namespace_of(k), names_in(k)[0], self._wait(k, self._news()))
                for k in stuck
            ),
            (StuckTrigger(one.namespace, one.value.id, Wait.RECEIVER) for one in stuck_nameless),
        )
        return TriggersView(
            fired=fired,
            armed=len(self._armed) + len(self._nameless.armed) + len(self._arrivals.armed),
            due=len(due) + len(nameless) + len([*self._arrivals.deliveries]),
            stuck=len(stuck) + len(stuck_nameless),
            named=[*islice(named, _STUCK_NAMED)],
        )


def _leave_of(armed: Armed) -> Leave:
    """Return the last leave of a trigger's user, if one is known since it was set."""
    absence = armed.watch.absence
    if absence is None or absence.ended_at < armed.value.set_at:
        return Leave()
    return Leave(absence.ended_at, absence.reason, absence.left_at)


def _matches(wanted: str | None, name: str | None) -> bool:
    return wanted in (None, name)


def _listed(key: Key, value: TriggerValue, wait: str, leave: Leave) -> ListedTrigger:
    name, user, room = names_in(key)
    return ListedTrigger(
        id=name,
        user=user,
        room=room and room_name(room),
        after_ms=value.after_ms,
        set_at=value.set_at,
        zone=value.zone,
        waits_for=wait,
        reason=leave.reason,
        left_at=leave.left_at,
        is_back=is_back(key),
    )

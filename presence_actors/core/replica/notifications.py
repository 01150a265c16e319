"""Notices: what app servers are told of users without asking, by webhooks.

A notice says that a user shows another status (online, away, dnd, offline), once that has lasted
for `webhook_debounce_ms`. A reconnect or a flicker causes none.

Each user has one record in the durable map: the last notice, and how far it got. A notice is the
difference between what the user shows and that record, so every replica can take over at any time.

* One replica speaks: the smallest name of those that live, of our zone. It writes the record as it
  sends a notice (`ANNOUNCED`), and again when an app server has taken it (`TAKEN`).
* A replica that takes over finds an announced notice and sends the same one again: the same id and
  number, so that the receiver can drop it. If the user shows something else by then, the next
  number says so.
* Numbers grow with each notice of a user, and are at least the time of the user's newest row in
  seconds: they grow even if all replicas have lost the record.
* Two replicas that cannot hear each other may both speak. If they used one number for two statuses,
  the record becomes `DISPUTED`, and what is so is told under the next number.
* A notice that fails is sent again, later and later; what the user shows by then is told in its
  place. After `NOTICE_SPAN_MS_MAX` it is dead: it counts as told, and is kept for people to see.
* While nothing certain is known of a user (unreachable, not synchronised), nothing is told.
"""

from __future__ import annotations

import hashlib
from collections import deque
from collections.abc import Callable, Iterable
from functools import partial
from itertools import islice

import msgspec

from crdt import Origin, Row, Stamp, VersionVector, epoch_resume, pack_epoch
from crdt.hlc import stamp_wall
from presence_actors.config import Knobs
from presence_actors.core.effects import Notify
from presence_actors.core.events import NoticeAnswered
from presence_actors.core.ids import NodeId, ShardId, Topic, UserId
from presence_actors.core.instants import Instant, Now, WallClock, WallMs
from presence_actors.core.limits import (
    DEAD_NOTICES_MAX,
    NOTICE_ANSWER_MS_MAX,
    NOTICE_RETRY_MS_MAX,
    NOTICE_RETRY_MS_MIN,
    NOTICE_SPAN_MS_MAX,
    NOTICES_FLYING_MAX,
)
from presence_actors.core.messages import DURABLE, Reach
from presence_actors.core.replica.store import ShardStore
from presence_actors.core.shared.lease import LeaseTable
from presence_actors.core.shared.user_status import fold_user
from presence_actors.core.values import INTENT_KEY, decode_intent
from presence_actors.core.views import DeadNotice, NoticesView
from presence_actors.core.vocabulary import UserStatus

__all__ = ["DISPUTED", "TOLD_KEY", "Notifications", "NotifiedValue", "decode_notified"]

#: A user: its topic, and its name.
_UserKey = tuple[str, str]

#: The `session` part of the key of what was told.
TOLD_KEY = "told"
_NOTHING = VersionVector()
_MS_PER_SECOND = 1_000
#: Who never shows the same for `webhook_debounce_ms` is told of after so many of them.
_RESTLESS_TIMES = 10
#: Enough for the longest wait.
_DOUBLINGS_MAX = NOTICE_RETRY_MS_MAX.bit_length()
_CERTAIN = (UserStatus.ONLINE, UserStatus.AWAY, UserStatus.DND, UserStatus.OFFLINE)


#: How far a notice got. Of two records under one number the greater state stays.
ANNOUNCED, TAKEN, DISPUTED = range(3)


class NotifiedValue(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The last notice of a user."""

    status: str
    state: int = TAKEN
    #: What the notice says beside that, so that another replica can send the same one.
    previous: str = UserStatus.OFFLINE
    at: WallMs = WallMs(0)


_ENCODER = msgspec.msgpack.Encoder()
_DECODER = msgspec.msgpack.Decoder(NotifiedValue)


def decode_notified(row: Row) -> NotifiedValue:
    """What a record says that app servers were told."""
    return _DECODER.decode(row.value)


class _Flight:
    """A notice on its way, or waiting to be sent again."""

    __slots__ = ("attempts", "began", "is_waiting", "notify")

    def __init__(self, notify: Notify, began: Instant) -> None:
        self.notify = notify
        self.began = began
        self.attempts = 0
        #: Set by a failed attempt, cleared by the next one.
        self.is_waiting = False


class Notifications:
    """What one replica has to tell, or would have."""

    def __init__(self, shard: ShardId, store: ShardStore, knobs: Knobs) -> None:
        self._shard = shard
        self._store = store
        self._debounce_ms = knobs.webhook_debounce_ms
        #: When to look what a user shows: it changed, or nothing certain is known.
        self._looks: LeaseTable[_UserKey] = LeaseTable()
        #: When a choice ends by itself.
        self._ends: LeaseTable[_UserKey] = LeaseTable()
        self._clock = WallClock()
        #: Who has changed again and again: since when there is something to tell.
        self._restless: dict[_UserKey, Instant] = {}
        #: Users who differ from their record, for when this replica speaks and has room.
        self._backlog: dict[_UserKey, None] = {}
        #: The number and status of the last notice that this replica itself sent of each user.
        self._spoken: dict[_UserKey, tuple[int, str]] = {}
        self._flights: dict[_UserKey, _Flight] = {}
        #: When a flight is sent again, or given up waiting for.
        self._retries: LeaseTable[_UserKey] = LeaseTable()
        #: The receiver asked for silence until then, or for ever.
        self._silent_until = Instant(0)
        self._is_over = False
        self._told: dict[_UserKey, Row] = {}
        self._dead: deque[DeadNotice] = deque(maxlen=DEAD_NOTICES_MAX)
        self._sent = self._failed = self._dead_total = 0

    def inspect(self) -> NoticesView:
        """For people and metrics."""
        return NoticesView(
            waiting=len({*self._looks.keys(), *self._backlog, *self._flights}),
            sent=self._sent,
            failed=self._failed,
            dead_total=self._dead_total,
            dead=list(self._dead),
        )

    # What happens.

    def note(self, which: int, rows: Iterable[Row], now: Now) -> None:
        """Rows changed."""
        for row in rows:
            key = _user_of(row)
            if key is None:
                continue
            if which == DURABLE and row.key[2] == TOLD_KEY:
                self._note_told(key, row, now)
                continue
            if which == DURABLE and row.key[2] == INTENT_KEY:
                self._note_end(key, row, now)
            self._look(key, now)

    def note_all(self, now: Now) -> None:
        """This replica has just learnt all there is: what happened meanwhile is to be looked at."""
        for source in self._store.maps:
            for row in source.live_rows():
                key = _user_of(row)
                if key is not None:
                    self._look(key, now)
                    if row.key[2] == INTENT_KEY:
                        self._note_end(key, row, now)

    def note_answer(self, answer: NoticeAnswered, now: Now) -> None:
        """A receiver took a notice, or did not; or it says something about all notices."""
        self._is_over |= answer.is_gone
        if answer.retry_after_ms:
            span_ms = min(answer.retry_after_ms, NOTICE_SPAN_MS_MAX)
            self._silent_until = max(self._silent_until, Instant(now.instant + span_ms))
        key = next((k for k, f in self._flights.items() if f.notify.id == answer.id), None)
        if key is None:
            return
        flight = self._flights[key]
        if answer.taken:
            # However late: a receiver may be slow, and have many to answer.
            self._sent += 1
            self._settle(key, flight)
        elif not flight.is_waiting:
            self._fail(key, flight, answer.reason, now)

    def _note_told(self, key: _UserKey, row: Row, now: Now) -> None:
        number, status = self._spoken.get(key, (0, ""))
        told = decode_notified(row)
        if number == epoch_resume(row.epoch) and status != told.status and told.state != DISPUTED:
            # Two spoke at once, each behind a cut: which of them was heard last is not known.
            self._record(key, number, msgspec.structs.replace(told, state=DISPUTED))
        self._look(key, now)

    def _note_end(self, key: _UserKey, row: Row, now: Now) -> None:
        until = decode_intent(row.value).until
        if until is not None and until > now.wall:
            self._ends.renew(key, Instant(now.instant + (until - now.wall)))
        else:
            self._ends.release(key)

    def _look(self, key: _UserKey, now: Now) -> None:
        if key not in self._looks:
            self._looks.renew(key, Instant(now.instant + self._debounce_ms))

    # What falls due.

    def deadline(self) -> Instant | None:
        """When to look, or to try again."""
        ends = (self._looks.deadline(), self._ends.deadline(), self._retries.deadline())
        return min((end for end in ends if end is not None), default=None)

    def run_due(self, now: Now, *, reach: Reach, is_synced: bool, speaks: bool) -> list[Notify]:
        """What to tell now.

        Args:
            now: The time.
            reach: Who cannot be heard.
            is_synced: Whether absence means absence here.
            speaks: Whether it is on us to tell.
        """
        for key in self._take_ended(now):
            self._look(key, now)
        speaks = speaks and not self._is_over
        out: list[Notify] = []
        shown = partial(self._shown, reach=reach, now=now, is_synced=is_synced)
        for key in self._retries.take_expired(now.instant):
            out += self._run_retry(key, shown, now, speaks=speaks)
        room = NOTICES_FLYING_MAX - len(self._flights)
        may_send = speaks and now.instant >= self._silent_until
        waiting = list(islice(self._backlog, room)) if may_send else []
        for key in dict.fromkeys([*self._looks.take_expired(now.instant), *waiting]):
            self._backlog.pop(key, None)
            if key in self._flights:
                continue  # Looked at when that has ended.
            status = shown(key)
            if status is None:
                self._look(key, now)
            elif self._is_told(key, status):
                self._restless.pop(key, None)
            elif (left_ms := self._unripe_ms(key, now)) > 0:
                self._looks.renew(key, Instant(now.instant + left_ms))
            elif not may_send or len(self._flights) >= NOTICES_FLYING_MAX:
                self._backlog[key] = None
            else:
                del self._restless[key]
                flight = self._flights[key] = _Flight(self._notice(key, status), now.instant)
                out.append(self._send(key, flight, now))
        return out

    def _run_retry(
        self,
        key: _UserKey,
        shown: Callable[[_UserKey], UserStatus | None],
        now: Now,
        *,
        speaks: bool,
    ) -> list[Notify]:
        """A flight has had no answer, or has waited for long enough."""
        flight = self._flights[key]
        if not flight.is_waiting:
            self._fail(key, flight, "no answer", now)
        elif not speaks:
            del self._flights[key]
            self._backlog[key] = None
        elif now.instant < self._silent_until:
            self._wait(key, flight, now)
        else:
            status = shown(key)
            if status is not None and status != flight.notify.status:
                flight.notify = self._notice(key, status)
            return [self._send(key, flight, now)]
        return []

    def _is_told(self, key: _UserKey, status: UserStatus) -> bool:
        told, _ = self._last_told(key)
        return told.status == status and told.state == TAKEN

    def _unripe_ms(self, key: _UserKey, now: Now) -> int:
        """How long a difference has still to last; 0 if it has, or has flickered for long."""
        since = self._restless.setdefault(key, now.instant)
        if now.instant - since >= _RESTLESS_TIMES * self._debounce_ms:
            return 0
        return min(self._debounce_ms, self._changed_at(key) + self._debounce_ms - now.wall)

    def _take_ended(self, now: Now) -> list[_UserKey]:
        """Whose choice has ended; if the clock was set, the others are waited for anew."""
        ended = self._ends.take_expired(now.instant)
        for key in [*ended, *self._ends.keys()] if self._clock.was_set(now) else ended:
            row = self._store.durable.get((*key, INTENT_KEY))
            if row is not None:
                self._note_end(key, row, now)
        return ended

    def take_records(self) -> list[Row]:
        """Records of what was told, to be written."""
        told, self._told = self._told, {}
        return list(told.values())

    def _shown(
        self, key: _UserKey, *, reach: Reach, now: Now, is_synced: bool
    ) -> UserStatus | None:
        """What the user shows, if that is certain."""

        def doubt(row: Row) -> WallMs | None:
            return reach.origins.get(NodeId(row.origin)) or reach.holders.get(NodeId(row.holder))

        topic, user = key
        frame = fold_user(
            UserId(user),
            self._store.presence.topic_rows(topic),
            self._store.durable.topic_rows(topic),
            doubt=doubt,
            is_synced=is_synced,
            wall=now.wall,
        )
        return frame.status if is_synced and frame.status in _CERTAIN else None

    def _last_told(self, key: _UserKey) -> tuple[NotifiedValue, int]:
        row = self._store.durable.get((*key, TOLD_KEY))
        if row is None:
            return NotifiedValue(UserStatus.OFFLINE), 0
        return decode_notified(row), epoch_resume(row.epoch)

    def _changed_at(self, key: _UserKey) -> WallMs:
        """The time of the newest thing that is known of a user."""
        newest = [
            stamp_wall(row.stamp)
            for source in self._store.maps
            for row in source.topic_rows(key[0], beyond=_NOTHING)
            if row.key[2] != TOLD_KEY
        ]
        return WallMs(max(newest, default=0))

    def _notice(self, key: _UserKey, status: UserStatus) -> Notify:
        """The notice that says this: the announced one, or the next."""
        topic, user = key
        told, number = self._last_told(key)
        if told.state != ANNOUNCED or told.status != status:
            at = self._changed_at(key)
            number = max(number, self._spoken.get(key, (0, ""))[0]) + 1
            number = max(number, at // _MS_PER_SECOND)
            told = NotifiedValue(status, ANNOUNCED, told.status, at)
        self._spoken[key] = (number, status)
        self._record(key, number, told)
        said = "\x00".join((topic, user, str(number), status))
        return Notify(
            shard=self._shard,
            id=hashlib.blake2b(said.encode(), digest_size=16).hexdigest(),
            namespace=topic.partition("/")[0],
            user=UserId(user),
            status=status,
            previous=UserStatus(told.previous),
            number=number,
            at=told.at,
        )

    def _send(self, key: _UserKey, flight: _Flight, now: Now) -> Notify:
        flight.attempts += 1
        flight.is_waiting = False
        self._retries.renew(key, Instant(now.instant + NOTICE_ANSWER_MS_MAX))
        return flight.notify

    def _fail(self, key: _UserKey, flight: _Flight, reason: str, now: Now) -> None:
        self._failed += 1
        if now.instant - flight.began < NOTICE_SPAN_MS_MAX and not self._is_over:
            self._wait(key, flight, now)
            return
        self._dead_total += 1
        notify = flight.notify
        self._dead.append(
            DeadNotice(
                id=notify.id,
                namespace=notify.namespace,
                user=notify.user,
                status=notify.status,
                at=notify.at,
                reason=reason,
            )
        )
        if self._is_over:
            # It stays announced: for a receiver that another life of this worker may find.
            del self._flights[key]
            self._retries.release(key)
        else:
            self._settle(key, flight)

    def _wait(self, key: _UserKey, flight: _Flight, now: Now) -> None:
        """Send it again later, and not in the same moment as others."""
        flight.is_waiting = True
        doublings = min(flight.attempts - 1, _DOUBLINGS_MAX)
        wait_ms = min(NOTICE_RETRY_MS_MIN << doublings, NOTICE_RETRY_MS_MAX)
        # By chance, but the same in each run.
        wait_ms += wait_ms * int(flight.notify.id[:2], 16) // 1_024
        self._retries.renew(key, Instant(max(now.instant, self._silent_until) + wait_ms))

    def _settle(self, key: _UserKey, flight: _Flight) -> None:
        """It counts as told."""
        del self._flights[key]
        self._retries.release(key)
        notify = flight.notify
        told = NotifiedValue(notify.status, TAKEN, notify.previous, notify.at)
        self._record(key, notify.number, told)

    def _record(self, key: _UserKey, number: int, told: NotifiedValue) -> None:
        row = Row(
            key=(*key, TOLD_KEY),
            stamp=Stamp(0),
            origin=Origin(""),
            epoch=pack_epoch(number, told.state),
            status=1,
            holder="",
            value=_ENCODER.encode(told),
        )
        waiting = self._told.get(key)
        if waiting is None or waiting.epoch < row.epoch:
            self._told[key] = row


def _user_of(row: Row) -> _UserKey | None:
    """The user whose topic the row is in, if it is in a user's."""
    topic, user, _ = row.key
    return (topic, user) if Topic(topic).endswith(f"/user:{user}") else None

"""Decides when app servers are notified of a user's status.

A notification reports a new status (online, away, dnd, offline) once it has lasted for
`webhook_debounce_ms`. A reconnect or a brief change causes none.

* The sender is the live replica with the smallest name in our zone. The others check the same
  users, so that they can take over.
* Nothing is sent while a user is unreachable, or the replica is not synced or has old news.
* No `offline` is sent while the user may yet return (`core.shared.returns`).
* During a silence an `offline` has a mark, and is confirmed when the silence ends.
* An attempt has the status of the moment in which its request starts.
* A forgotten user gets one last `offline`, and no more until signing up again.
"""

from collections.abc import Iterable
from itertools import islice
from typing import Final, NamedTuple

from msgspec.structs import replace

from crdt import Row
from presence_actors.core.effects import Notify
from presence_actors.core.events import ClusterChanged, NoticeAnswered
from presence_actors.core.ids import zone_of
from presence_actors.core.instants import Instant, Now, WallClock, WallMs
from presence_actors.core.messages import DURABLE, PRESENCE
from presence_actors.core.replica.context import Context
from presence_actors.core.replica.webhooks.delivery import Deliveries, Delivery, Stage
from presence_actors.core.replica.webhooks.farewells import Farewell
from presence_actors.core.replica.webhooks.lanes import Kind, Lanes
from presence_actors.core.replica.webhooks.ledger import (
    Ledger,
    is_known_offline,
    notification,
    with_mark,
)
from presence_actors.core.replica.webhooks.log_reader import LogReader
from presence_actors.core.replica.webhooks.user_rows import UserKey, UserRows, user_of
from presence_actors.core.shared.lease import LeaseTable
from presence_actors.core.shared.returns import LONG_AGO, Awaited
from presence_actors.core.shared.rules import Markers, is_rule
from presence_actors.core.shared.silence import Silence
from presence_actors.core.values import (
    INTENT_KEY,
    LAST_SEEN_KEY,
    NOTIFIED_KEY,
    LeaveReason,
    decode_intent,
    decode_notified,
)
from presence_actors.core.views import NoticesView
from presence_actors.core.vocabulary import UserStatus

#: The rows, and the users, that one tick looks at.
_STEP: Final = 100
#: The confirmations of one tick. A silence ends for all shards of a worker in the same tick.
_CONFIRMATIONS_STEP: Final = 10
#: A status that keeps changing is sent after this many debounce intervals.
_DEBOUNCES_MAX: Final = 10


class _Notice(NamedTuple):
    """A notification as in its record, without a mark."""

    notify: Notify
    #: Whether its user is forgotten, so that it never changes and leaves no record.
    is_farewell: bool = False


class Notifications:
    """Tracks the notifications that a replica sends, or would send if it were the sender."""

    def __init__(self, context: Context, lanes: Lanes, markers: Markers) -> None:
        self._context = context
        self._rows = UserRows(context.store, markers)
        self._ledger = Ledger(context, self._rows, markers)
        self._deliveries = Deliveries[UserKey, _Notice](lanes, context.shard, Kind.STATUS)
        #: As of the last tick. See `run_due`.
        self._is_synced = self._is_sender = False
        self._silence = Silence(context.knobs)
        #: When the latest silence was noticed.
        self._silent_from = LONG_AGO
        #: When to check each user's status, after a change or while it is uncertain.
        self._checks: LeaseTable[UserKey] = LeaseTable()
        #: When each user's intent expires.
        self._intent_expiries: LeaseTable[UserKey] = LeaseTable()
        self._clock = WallClock()
        #: Since when each user's status has differed from the record. Bounds the debounce.
        self._differs_since: dict[UserKey, Instant] = {}
        #: The users whose `offline` waits until `_awaited` changes, and those for whom it has.
        self._awaited = Awaited.NOBODY
        self._held: dict[UserKey, None] = {}
        self._released: list[UserKey] = []
        #: Users with a notification due, waiting until this replica is the sender.
        self._backlog: dict[UserKey, None] = {}
        #: The users whose `offline` was accepted with a mark, each with the number of its record.
        #: They wait for the end of the silence.
        self._unconfirmed: dict[UserKey, int] = {}
        self._unread = [LogReader(one, step=_STEP) for one in context.store.maps]

    @property
    def is_in_silence(self) -> bool:
        """Whether an `offline` has a mark, as of the last tick."""
        return self._silence.since is not None

    def inspect(self) -> NoticesView:
        """Return a view of the state for operators and metrics."""
        deliveries = self._deliveries
        waiting = (*self._checks.keys(), *self._held, *self._released, *self._backlog, *deliveries)
        return NoticesView(
            waiting=len({*waiting}),
            sent=deliveries.accepted,
            failed=deliveries.failed,
            failure=deliveries.failure(self._context.now.instant),
        )

    # Events.

    def note(self, which: int, rows: Iterable[Row], now: Now) -> None:
        """Schedule a status check for the users of these changed rows."""
        for row in rows:
            key = user_of(row)
            if key is None or (which == DURABLE and is_rule(row)):
                continue
            if which == DURABLE and row.key[2] == NOTIFIED_KEY:
                self._ledger.note_record(key, row)
            elif which == DURABLE and row.key[2] == INTENT_KEY:
                self._note_intent(key, row.value, now)
            self._schedule_check(key, now)

    def note_all(self, now: Now) -> None:
        """Schedule a status check for every user that may need one, after this replica has synced.

        Those are the users with an entry, and the users that app servers do not know as offline.
        """
        for reader in self._unread:
            reader.begin()
        self._read_on(now)

    def _read_on(self, now: Now) -> None:
        """Take the next rows for `note_all`. Those that change meanwhile come through `note`."""
        for row in self._unread[PRESENCE].take():
            if row.live and (key := user_of(row)) is not None:
                self._schedule_check(key, now)
        for row in self._unread[DURABLE].take():
            self._note_stored(row, now)

    def _note_stored(self, record: Row, now: Now) -> None:
        key, kind, value = record.key[:2], record.key[2], record.value
        zone = zone_of(self._context.node)
        if kind in (LAST_SEEN_KEY, NOTIFIED_KEY) and self._ledger.may_be_passed(key):
            self._schedule_check(key, now)
        elif kind == INTENT_KEY:
            self._note_intent(key, value, now)
        elif kind == NOTIFIED_KEY and not is_known_offline(decode_notified(value), zone):
            self._schedule_check(key, now)

    def note_dropped(self, records: list[Row], now: Now) -> None:
        """Take the records that the durable map has dropped."""
        for row in records:
            if row.key[2] == NOTIFIED_KEY and self._ledger.note_dropped(row, now):
                self._checks.renew(row.key[:2], now.instant)

    def note_file(self, records: Iterable[Row]) -> None:
        """Take the records of a file."""
        self._ledger.note_file(records)

    def note_cluster(self, event: ClusterChanged, now: Now) -> None:
        """Set the other zones. Once a machine is removed, notify again of all recent users."""
        if self._ledger.note_cluster(event):
            self.note_all(now)

    def note_lost(self, since: WallMs, now: Now) -> None:
        """Notify again of the present users about whom a lost peer may have had the last word."""
        if self._ledger.note_lost(since):
            self.note_all(now)

    def note_answer(self, answer: NoticeAnswered, now: Now) -> None:
        """Record a receiver's answer."""
        if (delivery := self._deliveries.note_answer(answer, now.instant)) is not None:
            self._note_stage(delivery, now)

    def _note_intent(self, key: UserKey, intent: bytes, now: Now) -> None:
        value = decode_intent(intent)
        until = next((at for at in (value.status_until, value.until) if at and at > now.wall), None)
        if until is not None:
            self._intent_expiries.renew(key, Instant(now.instant + (until - now.wall)))
        else:
            self._intent_expiries.release(key)

    def _schedule_check(self, key: UserKey, now: Now) -> None:
        if key not in self._checks:
            self._checks.renew(key, Instant(now.instant + self._context.knobs.webhook_debounce_ms))

    # Timers.

    def deadline(self) -> Instant | None:
        """Return when the next status check, intent expiry or retry is due."""
        is_reading = not (self._unread[PRESENCE].is_done and self._unread[DURABLE].is_done)
        may_confirm = self._unconfirmed and self._silence.since is None
        if is_reading or self._released or may_confirm or (self._backlog and self._is_sender):
            return self._context.now.instant
        tables = (self._checks, self._intent_expiries, self._deliveries)
        return min((end for one in tables if (end := one.deadline()) is not None), default=None)

    def run_due(self, now: Now, *, is_synced: bool, is_sender: bool, found_dead_at: int) -> None:
        """Send the notifications that are due.

        Args:
            now: The current time.
            is_synced: Whether the replica has caught up, and its `Reach` is fresh.
            is_sender: Whether this replica is responsible for sending.
            found_dead_at: When a silent gateway was last found dead.
        """
        deliveries, farewells = self._deliveries, self._ledger.farewells
        if is_synced:
            self._ledger.dispute_filed()
        self._read_on(now)
        self._note_reach(now, found_dead_at)
        self._is_synced, self._is_sender = is_synced, is_sender
        for key in (*self._take_expired_intents(now), *farewells.note_role(is_sender=is_sender)):
            self._schedule_check(key, now)
        farewells.drop_ended(now.instant, is_waiting=self._is_waiting)
        deliveries.run_due(now.instant)
        waiting = list(islice(self._backlog, _STEP)) if is_sender else []
        due = self._checks.take_expired(now.instant, at_most=_STEP)
        released = [self._released.pop() for _ in range(min(len(self._released), _STEP - len(due)))]
        for key in dict.fromkeys([*due, *released, *waiting, *self._take_confirmable()]):
            self._check(key, now)

    def take_turn(self, key: UserKey, now: Now) -> None:
        """Send what is true of a user for whom there is a place now, if that is still due."""
        if (delivery := self._deliveries.take_turn(key)) is None:
            self._check(key, now)
        elif self._note_stage(delivery, now):
            self._retry(delivery, now)

    def take_records(self) -> list[Row]:
        """Remove and return the notification records that are waiting to be written."""
        return self._ledger.take_records()

    def _is_waiting(self, key: UserKey) -> bool:
        return key in self._checks or key in self._unconfirmed or self._deliveries.is_in_line(key)

    def _take_expired_intents(self, now: Now) -> list[UserKey]:
        """Return the users with an expired intent. Reschedule the others if the clock was set."""
        ended = self._intent_expiries.take_expired(now.instant)
        for key in [*ended, *self._intent_expiries.keys()] if self._clock.was_set(now) else ended:
            row = self._context.store.durable.get((*key, INTENT_KEY))
            if row is not None:
                self._note_intent(key, row.value, now)
        return ended

    def _note_reach(self, now: Now, found_dead_at: int) -> None:
        """Update the mark, and release the held users if others are awaited from now on."""
        context, before = self._context, self._silence.since
        self._silence.note(context.reach.silences(), now)
        since, memory = self._silence.since, context.reach.memory
        if before is None and since is not None:
            self._silent_from = now.instant
        awaited = context.returns.awaited(self._silent_from, since, found_dead_at, memory, now)
        if awaited is not self._awaited:
            self._released += self._held
            self._awaited, self._held = awaited, {}

    def _take_confirmable(self) -> list[UserKey]:
        """Remove and return the next users who got a mark, once the silence has ended."""
        if self._silence.since is not None:
            return []
        count = min(_CONFIRMATIONS_STEP, len(self._unconfirmed))
        return [self._unconfirmed.popitem()[0] for _ in range(count)]

    # One user.

    def _check(self, key: UserKey, now: Now) -> None:
        """Send a user's notification if one is due, or else put her where she has to wait."""
        self._backlog.pop(key, None)
        self._held.pop(key, None)
        ledger, deliveries = self._ledger, self._deliveries
        delivery = deliveries.get(key)
        is_forgotten = not (delivery and delivery.payload.is_farewell) and self._erase_forgotten(
            key
        )
        if delivery and not is_forgotten:
            return  # Checked again when that delivery ends.
        status = UserStatus.OFFLINE if is_forgotten else self._status(key, now)
        farewell = ledger.farewells.owed(key)
        if farewell and status == UserStatus.OFFLINE and not self._rows.last_notified(key)[1]:
            self._send_farewell(key, farewell, now)
        elif is_forgotten:
            return
        elif status is None:
            self._schedule_check(key, now)
        elif ledger.is_delivered(key, status) or self._awaits_certainty(key, status):
            self._differs_since.pop(key, None)
        elif self._may_return(key, status, now):
            self._held[key] = None
        elif (left_ms := self._debounce_left_ms(key, status, now)) > 0:
            self._checks.renew(key, Instant(now.instant + left_ms))
        elif not self._is_sender:
            self._backlog[key] = None
        elif deliveries.claim(key):
            self._differs_since.pop(key, None)
            self._send(key, _Notice(ledger.announce(key, status, now)), now)

    def _status(self, key: UserKey, now: Now) -> UserStatus | None:
        """Return the user's status, or None if it is uncertain."""
        if not self._is_synced:
            return None
        status = self._rows.status(key, self._context.reach, now.wall).status
        return None if status == UserStatus.UNREACHABLE else status

    def _may_return(self, key: UserKey, status: UserStatus, now: Now) -> bool:
        """Return whether the user seems `offline`, but has not had her chance to return."""
        if status != UserStatus.OFFLINE or self._awaited is Awaited.NOBODY:
            return False
        rows = self._rows
        # Once that is announced, only a hidden user has rows that change, so they must not decide.
        return (
            self._awaited is Awaited.EVERYBODY
            or not (self._ledger.is_announced(key, status) or rows.has_rows(key))
            or rows.has_moved(key, rows.status(key, self._context.reach, now.wall))
        )

    def _awaits_certainty(self, key: UserKey, status: UserStatus) -> bool:
        """Return whether the receiver has this status with a mark, and the silence goes on."""
        if self._silence.since is None or key not in self._unconfirmed:
            return False
        is_same = self._unconfirmed[key] == self._rows.last_notified(key)[1]
        return is_same and self._ledger.is_announced(key, status)

    def _debounce_left_ms(self, key: UserKey, status: UserStatus, now: Now) -> int:
        """Return how much longer a new status must last. Zero or less means that it is due."""
        if status == UserStatus.OFFLINE and self._ledger.is_announced(key, status):
            return 0  # A hidden user must be confirmed when an absent one is.
        debounce_ms = self._context.knobs.webhook_debounce_ms
        since = self._differs_since.setdefault(key, now.instant)
        if now.instant - since >= _DEBOUNCES_MAX * debounce_ms:
            return 0
        return min(debounce_ms, self._rows.changed_at(key) + debounce_ms - now.wall)

    def _erase_forgotten(self, key: UserKey) -> bool:
        """Drop all state of a user who is forgotten and has not returned. Return whether so."""
        if not self._rows.is_forgotten(key):
            return False
        self._ledger.erase(key)
        self._deliveries.drop(key)
        self._differs_since.pop(key, None)
        self._intent_expiries.release(key)
        return True

    # Attempts.

    def _send(self, key: UserKey, notice: _Notice, now: Now) -> None:
        sent = with_mark(key, notice.notify, self._silence.since)
        if notice.is_farewell:
            sent = replace(sent, reason=LeaveReason.ERASED)
        elif sent.status == UserStatus.OFFLINE:
            reason, last_seen = self._rows.goodbye(key, now.wall)
            sent = replace(sent, reason=reason, last_seen=self._rows.if_shared(key, last_seen))
        self._deliveries.send(key, notice, sent, now.instant)

    def _send_farewell(self, key: UserKey, farewell: Farewell, now: Now) -> None:
        if self._silence.since is not None and self._unconfirmed.get(key) == farewell.number:
            return
        if not self._deliveries.claim(key):
            return
        farewell.is_sent = True
        notify = notification(self._context.shard, key, farewell.number, farewell.notified)
        self._send(key, _Notice(notify, is_farewell=True), now)

    def _note_stage(self, delivery: Delivery[UserKey, _Notice], now: Now) -> bool:
        """Record what has become of a delivery, and return whether it is due for a retry."""
        key, (notify, is_farewell) = delivery.key, delivery.payload
        if not is_farewell and self._erase_forgotten(key):
            return False
        if delivery.stage is Stage.DONE:
            self._schedule_check(key, now)
            if delivery.sent_id != notify.id:
                self._unconfirmed[key] = notify.number
                if is_farewell:
                    self._ledger.farewells.note_unconfirmed(key)
            elif not is_farewell:
                self._ledger.note_delivered(key, notify)
        return delivery.stage is Stage.DUE

    def _retry(self, delivery: Delivery[UserKey, _Notice], now: Now) -> None:
        key, notice = delivery.key, delivery.payload
        if notice.is_farewell:
            self._send(key, notice, now)
            return
        status = self._status(key, now)
        is_uncertain = status is None or self._may_return(key, status, now)
        if not self._is_sender:
            self._deliveries.drop(key)
            self._backlog[key] = None
        elif status is not None and self._ledger.is_delivered(key, status):
            self._deliveries.drop(key)
        elif status is not None and not is_uncertain:
            # Another replica may have used greater numbers since the last attempt.
            self._send(key, _Notice(self._ledger.announce(key, status, now)), now)
        elif notice.notify.status == UserStatus.OFFLINE:
            self._deliveries.drop(key)  # The user has returned since, and may still be there.
            self._schedule_check(key, now)
        else:
            self._send(key, notice, now)

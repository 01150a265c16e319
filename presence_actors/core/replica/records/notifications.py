"""Decides which webhook notifications to send to app servers.

A notification reports a user's new status (online, away, dnd, offline) once it has lasted for
`webhook_debounce_ms`. A reconnect or a brief change causes none.

The durable map has one record per user, with the last notification and its delivery state. A
notification is due when the status differs from that record, so any replica can take over at any
time.

* The sender is the live replica with the smallest name in our zone. It writes the record when it
  sends a notification (`ANNOUNCED`), and again when an app server accepts it (`ACCEPTED`).
* Every zone sends each notification to its own receiver. The record lists the zones that have.
* A replica that takes over resends an announced notification with the same id and number, so that
  the receiver can deduplicate. If the status has changed by then, it uses the next number.
* Numbers increase per user, and are at least the time of the user's newest row in seconds. They
  therefore increase even if all replicas have lost the record.
* During a partition two replicas may both send. If they used one number for two statuses, the
  record becomes `DISPUTED`, and the current status is sent under the next number. If a sender has
  died, the replica that gets its file finds this out.
* A failed notification is retried with backoff, always with the current status. After
  `NOTIFICATION_SPAN_MS_MAX` it is dead: it counts as delivered, and is kept for operators to
  inspect.
* Nothing is sent while a user's status is uncertain (unreachable, resumed behind a silence, or the
  replica is not synced or has old news).
* Each `offline` has two numbers. During a silence it is sent with a mark, under the lower one, and
  its record stays `ANNOUNCED`. So whichever replica is the sender when the silence ends sends it
  again without the mark, under the record's own number, which outranks every marked copy.
* After a restart of all replicas, `offline` waits until each device has had time to reconnect.
* A forgotten user gets one last `offline` (`Farewells`), and no more until signing up again.
"""

from __future__ import annotations

import hashlib
from collections import deque
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from functools import partial
from itertools import filterfalse, islice

from msgspec.structs import replace

from crdt import Origin, Row, Stamp, VersionVector, epoch_resume, pack_epoch
from crdt.hlc import stamp_wall
from presence_actors.config import Knobs
from presence_actors.core.effects import Notify
from presence_actors.core.events import ClusterChanged, NoticeAnswered
from presence_actors.core.ids import (
    NodeId,
    ShardId,
    Topic,
    UserId,
    ZoneId,
    started_wall,
    user_topic,
    zone_of,
)
from presence_actors.core.instants import Instant, Now, WallClock, WallMs
from presence_actors.core.limits import (
    DEAD_NOTIFICATIONS_MAX,
    NOTIFICATION_ANSWER_MS_MAX,
    NOTIFICATION_RETRY_MS_MAX,
    NOTIFICATION_RETRY_MS_MIN,
    NOTIFICATION_SPAN_MS_MAX,
    NOTIFICATIONS_IN_FLIGHT_MAX,
)
from presence_actors.core.messages import DURABLE, PRESENCE, Reach
from presence_actors.core.replica.store import ShardStore
from presence_actors.core.shared.end_requests import is_end_request
from presence_actors.core.shared.lease import LeaseTable
from presence_actors.core.shared.rules import STATE_BITS, Markers, generation_of, is_rule
from presence_actors.core.shared.silence import Silence
from presence_actors.core.shared.user_status import fold_user
from presence_actors.core.values import (
    INTENT_KEY,
    LAST_SEEN_KEY,
    NOTIFIED_KEY,
    LeaveReason,
    NotifiedValue,
    decode_end,
    decode_intent,
    decode_last_seen,
    decode_notified,
    encode_value,
    is_ephemeral,
)
from presence_actors.core.views import DeadNotice, NoticesView
from presence_actors.core.vocabulary import UserStatus

__all__ = ["ACCEPTED", "DISPUTED", "Notifications", "is_known_offline"]


#: Enough to reach the longest backoff.
_DOUBLINGS_MAX = NOTIFICATION_RETRY_MS_MAX.bit_length()


#: A user's topic and name.
_UserKey = tuple[str, str]


def _id_of(key: _UserKey, number: int, status: str) -> str:
    identity = "\x00".join((*key, str(number), status))
    return hashlib.blake2b(identity.encode(), digest_size=16).hexdigest()


def _number_after(number: int, status: str) -> int:
    """Return the least number for a record. An `offline` leaves one free for its marked copy."""
    return number + (2 if status == UserStatus.OFFLINE else 1)


def _with_mark(key: _UserKey, notify: Notify, as_of: WallMs | None) -> Notify:
    """Return the marked copy of an `offline` if there is a silence, or else the notification."""
    if as_of is None or notify.status != UserStatus.OFFLINE:
        return notify
    number = notify.number - 1
    return replace(notify, id=_id_of(key, number, notify.status), number=number, as_of=as_of)


def notification(shard: ShardId, key: _UserKey, number: int, value: NotifiedValue) -> Notify:
    """Return the notification for a user's topic and name. Its id is equal at all replicas."""
    topic, user = key
    return Notify(
        shard=shard,
        id=_id_of(key, number, value.status),
        namespace=topic.partition("/")[0],
        user=UserId(user),
        status=UserStatus(value.status),
        previous=UserStatus(value.previous),
        number=number,
        at=value.at,
    )


@dataclass(slots=True)
class Delivery:
    """A notification that is in flight or waiting for a retry."""

    #: As in its record, without a mark.
    notify: Notify
    began: Instant
    #: Whether its user is forgotten, so that it never changes and leaves no record.
    is_farewell: bool = False
    attempts: int = 0
    #: The id of the last attempt, which is that of the marked copy during a silence.
    sent_id: str = ""
    #: Set by a failed attempt, cleared by the next one.
    is_waiting: bool = False
    #: Why the last failed attempt failed.
    failure: str | None = None

    def back_off(self, start: Instant) -> Instant:
        """Begin to wait, and return when to retry: with exponential backoff and jitter."""
        self.is_waiting = True
        doublings = min(self.attempts - 1, _DOUBLINGS_MAX)
        wait_ms = min(NOTIFICATION_RETRY_MS_MIN << doublings, NOTIFICATION_RETRY_MS_MAX)
        # The jitter derives from the id, so that runs are deterministic.
        return Instant(start + wait_ms + wait_ms * int(self.notify.id[:2], 16) // 1_024)

    def as_dead(self, reason: str) -> DeadNotice:
        """Return what operators see of an abandoned delivery."""
        notify = self.notify
        return DeadNotice(
            id=self.sent_id,
            namespace=notify.namespace,
            user=notify.user,
            status=notify.status,
            at=notify.at,
            reason=reason,
        )


@dataclass(slots=True)
class Farewell:
    """The notification that follows an erased record."""

    number: int
    notified: NotifiedValue
    #: Whether this replica sent the erased notification, of which the sender may never hear.
    is_own: bool
    is_sent: bool = False

    @classmethod
    def after(cls, number: int, last: NotifiedValue, at: WallMs, *, is_own: bool) -> Farewell:
        """Return what follows the last notification about a user who was forgotten `at`."""
        previous = last.previous if last.status == UserStatus.OFFLINE else last.status
        notified = replace(last, status=UserStatus.OFFLINE, previous=previous, at=at)
        return cls(max(_number_after(number, notified.status), at // 1_000), notified, is_own)


class Farewells:
    """Remembers the last `offline` that app servers are owed for a forgotten user.

    No record may name that user, so each replica derives the *farewell* from the erased webhook
    record, and keeps it in memory for the horizon. Replicas cannot tell each other of its delivery.
    One that becomes the sender in that time sends it again, under the same id.
    """

    def __init__(self, kept_ms: int) -> None:
        self._kept_ms = kept_ms
        self._by_user: dict[_UserKey, Farewell] = {}
        self._ends: LeaseTable[_UserKey] = LeaseTable()
        self._is_sender = False

    def add(self, key: _UserKey, farewell: Farewell, now: Instant) -> None:
        """Keep a farewell, unless the user has one with at least its number."""
        if farewell.number > self.number_of(key):
            self._by_user[key] = farewell
            self._ends.renew(key, Instant(now + self._kept_ms))

    def number_of(self, key: _UserKey) -> int:
        """Return the number that must be passed if the user signs up again."""
        return self._by_user[key].number if key in self._by_user else 0

    def owed(self, key: _UserKey) -> Farewell | None:
        """Return a user's farewell, if this replica has to send it."""
        found = self._by_user.get(key)
        return found if found and not found.is_sent and (self._is_sender or found.is_own) else None

    def note_role(self, *, is_sender: bool) -> list[_UserKey]:
        """Return the users with a farewell, if this replica has just become the sender."""
        is_new, self._is_sender = is_sender and not self._is_sender, is_sender
        return list(self._by_user) if is_new else []

    def note_unconfirmed(self, key: _UserKey) -> None:
        """Owe a farewell again, because it was delivered with a mark."""
        if key in self._by_user:
            self._by_user[key].is_sent = False

    def drop_ended(self, now: Instant, *, is_waiting: Callable[[_UserKey], bool]) -> None:
        """Drop the farewells that have been kept long enough, unless they wait to be sent."""
        for key in self._ends.take_expired(now):
            if is_waiting(key) and self.owed(key):
                self._ends.renew(key, Instant(now + self._kept_ms))
            else:
                del self._by_user[key]


#: The rows, and the users, that one tick looks at.
_STEP = 100
#: The confirmations of one tick. A silence ends for all shards of a worker in the same tick.
_CONFIRMATIONS_STEP = 10
_NOTHING = VersionVector()
_MS_PER_SECOND = 1_000
#: A status that keeps changing is sent after this many debounce intervals.
_DEBOUNCES_MAX = 10
#: A notification that fails for less than this is no trouble yet.
_FAILING_MS_MIN = 5_000
_CERTAIN = (UserStatus.ONLINE, UserStatus.AWAY, UserStatus.DND, UserStatus.OFFLINE)


#: Delivery states. Of two records with the same number, the greater state wins.
ANNOUNCED, ACCEPTED, DISPUTED = range(3)
_NEVER_NOTIFIED = NotifiedValue(UserStatus.OFFLINE, ACCEPTED, UserStatus.OFFLINE, WallMs(0))
_NOTHING_SENT = (0, "", False)


class Notifications:
    """Tracks the notifications that a replica sends, or would send if it were the sender."""

    def __init__(
        self, zone: ZoneId, shard: ShardId, store: ShardStore, knobs: Knobs, markers: Markers
    ) -> None:
        self._zone: str = zone
        #: The other zones, which may have receivers of their own.
        self._others: list[str] = []
        #: Lower numbers may have been passed by a worker whose file is lost.
        self._least = 0
        self._silence = Silence(knobs)
        self._shard = shard
        self._store = store
        self._markers = markers
        self._knobs = knobs
        self._debounce_ms = knobs.webhook_debounce_ms
        self._returns_ms = knobs.returns_ms(knobs.reconnect_ms_max)
        #: Until then, a user without any row may be reconnecting, or behind a silent server.
        self._returns_until = Instant(0)
        #: When the oldest replica started, and until when the clients from before may reconnect.
        self._began, self._restart_ends = 0, Instant(0)
        self._restart_ends_max = Instant(0)
        #: The users of those clients, even if their records have changed since.
        self._from_before: set[_UserKey] = set()
        #: When to check each user's status, after a change or while it is uncertain.
        self._checks: LeaseTable[_UserKey] = LeaseTable()
        #: When each user's intent expires.
        self._intent_expiries: LeaseTable[_UserKey] = LeaseTable()
        self._clock = WallClock()
        #: Since when each user's status has differed from the record. Bounds the debounce.
        self._differs_since: dict[_UserKey, Instant] = {}
        #: Users with a notification due, waiting until this replica is the sender and has room.
        self._backlog: dict[_UserKey, None] = {}
        #: Per user, the last notification that this replica sent: its number, its status, and
        #: whether it was accepted.
        self._last_sent: dict[_UserKey, tuple[int, str, bool]] = {}
        self._deliveries: dict[_UserKey, Delivery] = {}
        #: The users whose `offline` was accepted with a mark, each with the number of its record.
        #: They wait for the end of the silence.
        self._unconfirmed: dict[_UserKey, int] = {}
        self._farewells = Farewells(knobs.horizon_ms)
        #: When each delivery is retried or times out.
        self._retries: LeaseTable[_UserKey] = LeaseTable()
        #: The end of a pause that the receiver requested.
        self._paused_until = Instant(0)
        #: Whether the receiver is permanently gone, and the answer with which it has said so.
        self._is_receiver_gone, self._why_gone = False, ""
        self._unwritten: dict[_UserKey, Row] = {}
        #: Records from files, which wait to be compared with those of the synced replica.
        self._filed: list[Row] = []
        #: Per map, the range of its log that `note_all` has yet to read, and when it last read.
        self._unread: dict[int, tuple[int, int]] = {}
        self._read_at = Instant(0)
        self._dead: deque[DeadNotice] = deque(maxlen=DEAD_NOTIFICATIONS_MAX)
        self._sent = self._failed = self._dead_total = 0

    def inspect(self) -> NoticesView:
        """Return a view of the state for operators and metrics."""
        since = self._read_at - _FAILING_MS_MIN
        failures = (one.failure for one in self._deliveries.values() if one.began <= since)
        return NoticesView(
            waiting=len({*self._checks.keys(), *self._backlog, *self._deliveries}),
            sent=self._sent,
            failed=self._failed,
            dead_total=self._dead_total,
            dead=list(self._dead),
            failure=self._why_gone or next(filter(None, failures), None),
        )

    # Events.

    def note(self, which: int, rows: Iterable[Row], now: Now) -> None:
        """Schedule a status check for the users of these changed rows."""
        for row in rows:
            key = _user_of(row)
            if key is None or (which == DURABLE and is_rule(row)):
                continue
            if which == DURABLE and row.key[2] == NOTIFIED_KEY:
                self._note_record(key, row, now)
                continue
            if which == DURABLE and row.key[2] == INTENT_KEY:
                self._note_intent(key, row.value, now)
            self._schedule_check(key, now)

    def note_all(self, now: Now) -> None:
        """Schedule a status check for every user that may need one, after this replica has synced.

        Those are the users with an entry, and the users that app servers do not know as offline.
        """
        presence, durable = self._store.maps
        self._began = min(map(started_wall, presence.vector.origins()), default=now.wall)
        left_ms = self._returns_ms - max(0, now.wall - self._began)
        self._returns_until = self._restart_ends = Instant(now.instant + left_ms)
        self._restart_ends_max = Instant(self._restart_ends + self._returns_ms)
        self._unread = {PRESENCE: (0, presence.log_position), DURABLE: (0, durable.log_position)}
        self._read_on(now)

    def prolong_restart(self, until: Instant) -> None:
        """Wait for clients that an overload delays, at most twice as long, as the gateways do."""
        self._restart_ends = max(self._restart_ends, min(until, self._restart_ends_max))
        self._returns_until = max(self._returns_until, self._restart_ends)

    def _read_on(self, now: Now) -> None:
        """Take the next rows for `note_all`. Those that change meanwhile come through `note`."""
        self._read_at = now.instant
        for which, (after, last) in list(self._unread.items()):
            rows, reached, _ = self._store.maps[which].missing(_NOTHING, after=after, limit=_STEP)
            self._unread[which] = reached, last
            if reached >= last:
                del self._unread[which]
            for row in rows:
                if which == DURABLE:
                    self._note_stored(row, now)
                elif row.live and (key := _user_of(row)) is not None:
                    self._schedule_check(key, now)

    def _note_stored(self, record: Row, now: Now) -> None:
        key, kind, value = record.key[:2], record.key[2], record.value
        if kind in (LAST_SEEN_KEY, NOTIFIED_KEY) and self._may_be_passed(key):
            self._schedule_check(key, now)
        elif kind == INTENT_KEY:
            self._note_intent(key, value, now)
        elif kind == NOTIFIED_KEY and not is_known_offline(decode_notified(value), self._zone):
            self._schedule_check(key, now)

    def note_dropped(self, records: list[Row], now: Now, *, is_synced: bool) -> None:
        """Take the records that the durable map has dropped."""
        for row in records:
            if row.key[2] == NOTIFIED_KEY and self._markers.erases(row):
                self._note_erased(row, now)
            elif row.key[2] == NOTIFIED_KEY:
                self._last_sent.pop(row.key[:2], None)
        if is_synced:
            self.note(DURABLE, records, now)

    def _note_erased(self, record: Row, now: Now) -> None:
        """Owe app servers a last `offline`, unless they know the forgotten user as offline."""
        key, last = record.key[:2], decode_notified(record.value)
        if not is_known_offline(last, self._zone):
            at, number = self._markers.forgotten_at(*key) or now.wall, epoch_resume(record.epoch)
            is_own = self._last_sent.get(key, _NOTHING_SENT)[0] == number
            self._farewells.add(key, Farewell.after(number, last, at, is_own=is_own), now.instant)
            self._checks.renew(key, now.instant)

    def note_file(self, records: Iterable[Row]) -> None:
        """Take a file's records. Their senders are gone, and cannot dispute a number themselves."""
        self._filed += [row for row in records if row.key[2] == NOTIFIED_KEY]

    def note_cluster(self, event: ClusterChanged, now: Now) -> None:
        """Set the other zones. Once a machine is removed, notify again of all recent users."""
        self._others = sorted(event.zones)
        removed_at = 0 if event.roster is None else event.roster.removed_at
        if removed_at and (least := removed_at // _MS_PER_SECOND + 1) > self._least:
            self._least = least
            self.note_all(now)

    def note_answer(self, answer: NoticeAnswered, now: Now) -> None:
        """Record a receiver's answer, which may also pause or stop all notifications."""
        if answer.is_gone:
            self._is_receiver_gone, self._why_gone = True, answer.reason
        if answer.retry_after_ms:
            span_ms = min(answer.retry_after_ms, NOTIFICATION_SPAN_MS_MAX)
            self._paused_until = max(self._paused_until, Instant(now.instant + span_ms))
        key = next((k for k, f in self._deliveries.items() if f.sent_id == answer.id), None)
        if key is None or self._drop_if_forgotten(key):
            return
        delivery = self._deliveries[key]
        if answer.taken:
            # A late acceptance counts, because the receiver may be slow or busy.
            self._sent += 1
            self._settle(key, delivery, now)
        elif not delivery.is_waiting:
            self._fail(key, delivery, answer.reason, now)

    def _note_record(self, key: _UserKey, row: Row, now: Now) -> None:
        number, status, is_accepted = self._last_sent.get(key, _NOTHING_SENT)
        notified = decode_notified(row.value)
        is_rival = number == epoch_resume(row.epoch) and notified.state != DISPUTED
        if is_rival and not self._markers.erases(row):
            if status != notified.status:
                # Two replicas sent during a partition, and the order of arrival is unknown.
                self._record(key, number, replace(notified, state=DISPUTED))
            elif is_accepted and notified.zones.get(self._zone) is False:
                self._record_accepted(key, number, notified)  # Another zone overwrote that.
        self._schedule_check(key, now)

    def _dispute_filed(self, *, is_synced: bool) -> None:
        if not (is_synced and self._filed):
            return
        filed = self._filed[-_STEP:]
        del self._filed[-_STEP:]
        for row in filterfalse(self._markers.erases, filed):
            notified, number = self._last_notified(key := row.key[:2])
            is_rival = number == epoch_resume(row.epoch) and notified.state != DISPUTED
            if is_rival and notified.status != decode_notified(row.value).status:
                self._record(key, number, replace(notified, state=DISPUTED))

    def _note_intent(self, key: _UserKey, intent: bytes, now: Now) -> None:
        until = decode_intent(intent).until
        if until is not None and until > now.wall:
            self._intent_expiries.renew(key, Instant(now.instant + (until - now.wall)))
        else:
            self._intent_expiries.release(key)

    def _schedule_check(self, key: _UserKey, now: Now) -> None:
        if key not in self._checks or now.instant < self._returns_until:
            due = Instant(now.instant + self._debounce_ms)
            self._checks.renew(key, min(due, self._checks.expiry_of(key) or due))

    # Timers.

    def deadline(self) -> Instant | None:
        """Return when the next status check, intent expiry or retry is due."""
        if self._unread or (self._unconfirmed and self._silence.since is None):
            return self._read_at
        ends = (self._checks.deadline(), self._intent_expiries.deadline(), self._retries.deadline())
        return min((end for end in ends if end is not None), default=None)

    def run_due(self, now: Now, *, reach: Reach, is_synced: bool, is_sender: bool) -> list[Notify]:
        """Return the notifications that are due.

        Args:
            now: The current time.
            reach: The unreachable origins and holders.
            is_synced: Whether a missing entry means that the user is absent.
            is_sender: Whether this replica is responsible for sending.
        """
        self._dispute_filed(is_synced=is_synced)
        self._read_on(now)
        self._note_reach(reach, now)
        is_sender = is_sender and not self._is_receiver_gone
        taken_over = self._farewells.note_role(is_sender=is_sender)
        for key in (*self._take_expired_intents(now), *taken_over):
            self._schedule_check(key, now)
        self._farewells.drop_ended(
            now.instant, is_waiting=lambda key: key in self._checks or key in self._unconfirmed
        )
        out: list[Notify] = []
        status_of = partial(self._status_of, reach=reach, now=now, is_synced=is_synced)
        for key in self._retries.take_expired(now.instant):
            out += self._run_retry(key, status_of, now, is_sender=is_sender)
        room = NOTIFICATIONS_IN_FLIGHT_MAX - len(self._deliveries)
        may_send = is_sender and now.instant >= self._paused_until
        waiting = list(islice(self._backlog, room)) if may_send else []
        due = self._checks.take_expired(now.instant, at_most=_STEP)
        for key in dict.fromkeys([*due, *waiting, *self._take_confirmable()]):
            self._backlog.pop(key, None)
            is_forgotten = self._drop_if_forgotten(key)
            if key in self._deliveries:
                continue  # Checked again when that delivery ends.
            status = UserStatus.OFFLINE if is_forgotten else status_of(key)
            farewell = None if self._is_receiver_gone else self._farewells.owed(key)
            if farewell and status == UserStatus.OFFLINE and not self._last_notified(key)[1]:
                out += self._send_farewell(key, farewell, now)
            elif is_forgotten:
                continue
            elif status is None:
                self._schedule_check(key, now)
            elif self._is_delivered(key, status) or self._awaits_certainty(key, status):
                self._differs_since.pop(key, None)
            elif (due_at := self._due_at(key, status, now)) > now.instant:
                self._checks.renew(key, due_at)
            elif not may_send or len(self._deliveries) >= NOTIFICATIONS_IN_FLIGHT_MAX:
                self._backlog[key] = None
            else:
                self._differs_since.pop(key, None)
                delivery = Delivery(self._announce(key, status, now), now.instant)
                out.append(self._send(key, delivery, now))
        return out

    def _note_reach(self, reach: Reach, now: Now) -> None:
        self._silence.note(reach.silences(), now)
        since, knobs = self._silence.since, self._knobs
        if since is not None and now.wall - since < knobs.unreachable_ms_max:
            until = Instant(now.instant + knobs.lost_grace_ms)
            self._returns_until = max(self._returns_until, until)

    def _take_confirmable(self) -> list[_UserKey]:
        """Remove and return the next users who got a mark, once the silence has ended."""
        if self._silence.since is not None:
            return []
        count = min(_CONFIRMATIONS_STEP, len(self._unconfirmed))
        return [self._unconfirmed.popitem()[0] for _ in range(count)]

    def _awaits_certainty(self, key: _UserKey, status: UserStatus) -> bool:
        """Return whether the receiver has this status with a mark, and the silence goes on."""
        if self._silence.since is None or key not in self._unconfirmed:
            return False
        is_same = self._unconfirmed[key] == self._last_notified(key)[1]
        return is_same and self._is_announced(key, status)

    def _due_at(self, key: _UserKey, status: UserStatus, now: Now) -> Instant:
        """Return when a status that the receiver lacks may be sent."""
        if status == UserStatus.OFFLINE and self._is_announced(key, status):
            # Only a hidden user has rows that change now, so rows must not decide this time.
            is_from_before = self._last_notified(key)[0].at < self._began
            return self._restart_ends if is_from_before else now.instant
        if now.instant < self._returns_until and not self._has_rows(key):
            return self._returns_until
        if self._may_have_lost_sessions(key, now) and status == UserStatus.OFFLINE:
            return self._restart_ends
        return Instant(now.instant + self._debounce_left_ms(key, now))

    def _may_have_lost_sessions(self, key: _UserKey, now: Now) -> bool:
        """Return whether a user was present before a restart, and other devices may yet return."""
        if now.instant >= self._restart_ends:
            self._from_before.clear()
            return False
        notified, _ = self._last_notified(key)
        if notified.status != UserStatus.OFFLINE and notified.at < self._began:
            self._from_before.add(key)
        return key in self._from_before

    def _send_farewell(self, key: _UserKey, farewell: Farewell, now: Now) -> list[Notify]:
        if self._silence.since is not None and self._unconfirmed.get(key) == farewell.number:
            return []
        if now.instant < self._paused_until or len(self._deliveries) >= NOTIFICATIONS_IN_FLIGHT_MAX:
            self._checks.renew(key, Instant(now.instant + NOTIFICATION_RETRY_MS_MIN))
            return []
        farewell.is_sent = True
        notify = notification(self._shard, key, farewell.number, farewell.notified)
        return [self._send(key, Delivery(notify, now.instant, is_farewell=True), now)]

    def _run_retry(
        self,
        key: _UserKey,
        status_of: Callable[[_UserKey], UserStatus | None],
        now: Now,
        *,
        is_sender: bool,
    ) -> list[Notify]:
        """Handle a delivery that has timed out or finished its backoff."""
        if self._drop_if_forgotten(key):
            return []
        delivery = self._deliveries[key]
        if not delivery.is_waiting:
            self._fail(key, delivery, "no answer", now)
        elif not is_sender and (self._is_receiver_gone or not delivery.is_farewell):
            del self._deliveries[key]
            self._backlog[key] = None
        elif now.instant < self._paused_until:
            self._retries.renew(key, delivery.back_off(max(now.instant, self._paused_until)))
        elif delivery.is_farewell:
            return [self._send(key, delivery, now)]
        elif (status := status_of(key)) is not None and self._is_delivered(key, status):
            del self._deliveries[key]
        elif status is None and delivery.notify.status == UserStatus.OFFLINE:
            del self._deliveries[key]  # The user has returned since, and may still be there.
            self._schedule_check(key, now)
        else:
            # Another replica may have used greater numbers since the last attempt.
            if status is not None:
                delivery.notify = self._announce(key, status, now)
            return [self._send(key, delivery, now)]
        return []

    def _drop_if_forgotten(self, key: _UserKey) -> bool:
        """Drop all state of a user who is forgotten and has not returned. Return whether so."""
        markers = self._markers
        if markers.forgotten_at(*key) is None or self._last_notified(key)[1]:
            return False
        if key in self._deliveries and self._deliveries[key].is_farewell:
            return False
        if not all(map(markers.ends, self._store.presence.topic_rows(key[0]))):
            return False
        if (*key, NOTIFIED_KEY) not in self._store.durable:  # `_note_erased` needs it until then.
            self._last_sent.pop(key, None)
        for table in (self._differs_since, self._deliveries, self._unwritten):
            table.pop(key, None)
        self._retries.release(key)
        self._intent_expiries.release(key)
        self._from_before.discard(key)
        dead = [one for one in self._dead if user_topic(one.namespace, one.user) != key[0]]
        self._dead = deque(dead, maxlen=DEAD_NOTIFICATIONS_MAX)
        return True

    def _is_delivered(self, key: _UserKey, status: UserStatus) -> bool:
        notified, _ = self._last_notified(key)
        if notified.status != status or notified.state == DISPUTED or self._may_be_passed(key):
            return False
        if self._zone in notified.zones:
            return notified.zones[self._zone]
        row = self._store.durable.get((*key, NOTIFIED_KEY))
        if row is None or (zone_of(row.origin) == self._zone and not notified.zones):
            return notified.state == ACCEPTED
        # The sender did not know of this zone, whose receiver takes users as offline until told.
        _, sent, is_accepted = self._last_sent.get(key, (0, status, True))
        return status == sent == UserStatus.OFFLINE and is_accepted

    def _may_be_passed(self, key: _UserKey) -> bool:
        """Return whether a removed machine may have sent more about a user of the last horizon."""
        if not self._least:
            return False
        notified, number = self._last_notified(key)
        last_seen = self._store.durable.get((*key, LAST_SEEN_KEY))
        at = max(notified.at, 0 if last_seen is None else decode_last_seen(last_seen.value).at)
        is_recent = self._least * _MS_PER_SECOND - at < self._knobs.horizon_ms
        return number < self._least and (is_recent or notified.status != UserStatus.OFFLINE)

    def _debounce_left_ms(self, key: _UserKey, now: Now) -> int:
        """Return how much longer a new status must last. Zero or less means that it is due."""
        since = self._differs_since.setdefault(key, now.instant)
        if now.instant - since >= _DEBOUNCES_MAX * self._debounce_ms:
            return 0
        return min(self._debounce_ms, self._changed_at(key) + self._debounce_ms - now.wall)

    def _take_expired_intents(self, now: Now) -> list[_UserKey]:
        """Return the users with an expired intent. Reschedule the others if the clock was set."""
        ended = self._intent_expiries.take_expired(now.instant)
        for key in [*ended, *self._intent_expiries.keys()] if self._clock.was_set(now) else ended:
            row = self._store.durable.get((*key, INTENT_KEY))
            if row is not None:
                self._note_intent(key, row.value, now)
        return ended

    def take_records(self) -> list[Row]:
        """Remove and return the notification records that are waiting to be written."""
        records, self._unwritten = self._unwritten, {}
        return list(records.values())

    def _status_of(
        self, key: _UserKey, *, reach: Reach, now: Now, is_synced: bool
    ) -> UserStatus | None:
        """Return the user's status, or None if it is uncertain."""

        def doubt(row: Row) -> WallMs | None:
            return reach.origins.get(NodeId(row.origin)) or reach.holders.get(NodeId(row.holder))

        topic, user = key
        frame = fold_user(
            UserId(user),
            filterfalse(self._markers.ends, self._store.presence.topic_rows(topic)),
            filterfalse(self._markers.erases, self._store.durable.topic_rows(topic)),
            doubt=doubt,
            is_synced=is_synced,
            wall=now.wall,
        )
        may_return = frame.status == UserStatus.OFFLINE and now.instant < self._returns_until
        has_moved = may_return and LeaveReason.REPLACED in (frame.reason, self._ephemeral_end(key))
        return frame.status if is_synced and not has_moved and frame.status in _CERTAIN else None

    def _session_rows(self, key: _UserKey) -> list[Row]:
        rows = self._store.presence.topic_rows(key[0], beyond=_NOTHING)
        return [*filterfalse(is_end_request, rows)]

    def _ephemeral_end(self, key: _UserKey) -> str | None:
        """Return why the user's last session ended, if no last-seen record says so."""
        last = max(self._session_rows(key), key=lambda row: row.stamp, default=None)
        if last is None or last.live or not is_ephemeral(last):
            return None
        return decode_end(last.value).reason

    def _is_ephemeral(self, key: _UserKey) -> bool:
        rows = self._session_rows(key)
        return all(map(is_ephemeral, rows)) if rows else self._last_notified(key)[0].ephemeral

    def _last_notified(self, key: _UserKey) -> tuple[NotifiedValue, int]:
        row = self._store.durable.get((*key, NOTIFIED_KEY))
        if row is None or self._markers.erases(row):
            return _NEVER_NOTIFIED, 0
        return decode_notified(row.value), epoch_resume(row.epoch)

    def _has_rows(self, key: _UserKey) -> bool:
        """Return whether the user has an entry, or a tombstone since the last notification.

        An older tombstone does not show that the session of that notification has ended.
        """
        rows, since = (
            self._store.presence.topic_rows(key[0], beyond=_NOTHING),
            self._last_notified(key)[0].at,
        )
        return any(row.live or stamp_wall(row.stamp) >= since for row in rows)

    def _changed_at(self, key: _UserKey) -> WallMs:
        """Return the wall time of the user's newest row, ignoring rules and notifications.

        A user that did not return after a restart has no entry, and left when last seen.
        """
        last_seen = self._store.durable.get((*key, LAST_SEEN_KEY))
        if last_seen is not None and not self._has_rows(key):
            return decode_last_seen(last_seen.value).at
        newest = [
            stamp_wall(row.stamp)
            for source in self._store.maps
            for row in source.topic_rows(key[0], beyond=_NOTHING)
            if source is self._store.presence or row.key[2] in (INTENT_KEY, LAST_SEEN_KEY)
        ]
        return WallMs(max(newest, default=0))

    def _greatest_sent(self, key: _UserKey) -> int:
        return max(self._last_sent.get(key, _NOTHING_SENT)[0], self._farewells.number_of(key))

    def _is_announced(self, key: _UserKey, status: UserStatus) -> bool:
        """Return whether the record has this status, under a number that nothing has passed."""
        notified, number = self._last_notified(key)
        is_newest = number >= max(self._greatest_sent(key), self._least, 1)
        return notified.status == status and is_newest and notified.state != DISPUTED

    def _announce(self, key: _UserKey, status: UserStatus, now: Now) -> Notify:
        """Record and return the notification for `status`: the announced one, or a new one."""
        notified, number = self._last_notified(key)
        if not self._is_announced(key, status):
            at = self._changed_at(key) or now.wall
            used = max(number, self._greatest_sent(key), self._least - 1)
            number = max(_number_after(used, status), at // _MS_PER_SECOND)
            zones = dict.fromkeys([self._zone, *self._others] if self._others else (), False)
            notified = NotifiedValue(status, ANNOUNCED, notified.status, at, zones)
            self._record(key, number, notified)
        self._last_sent[key] = (number, status, False)
        return notification(self._shard, key, number, notified)

    def _send(self, key: _UserKey, delivery: Delivery, now: Now) -> Notify:
        self._deliveries[key] = delivery
        delivery.attempts += 1
        delivery.is_waiting = False
        self._retries.renew(key, Instant(now.instant + NOTIFICATION_ANSWER_MS_MAX))
        sent = _with_mark(key, delivery.notify, self._silence.since)
        delivery.sent_id = sent.id
        return sent

    def _fail(self, key: _UserKey, delivery: Delivery, reason: str, now: Now) -> None:
        self._failed += 1
        delivery.failure = reason
        if now.instant - delivery.began < NOTIFICATION_SPAN_MS_MAX and not self._is_receiver_gone:
            self._retries.renew(key, delivery.back_off(max(now.instant, self._paused_until)))
            return
        self._dead_total += 1
        self._dead.append(delivery.as_dead(reason))
        if self._is_receiver_gone:
            # The record stays `ANNOUNCED`: a later incarnation may have a working receiver.
            del self._deliveries[key]
            self._retries.release(key)
            self._drop_if_forgotten(key)
        else:
            self._settle(key, delivery, now)

    def _settle(self, key: _UserKey, delivery: Delivery, now: Now) -> None:
        """End a delivery, and record it as delivered unless it had a mark or is outdated."""
        del self._deliveries[key]
        self._retries.release(key)
        self._schedule_check(key, now)
        if delivery.sent_id != delivery.notify.id:
            self._unconfirmed[key] = delivery.notify.number
            if delivery.is_farewell:
                self._farewells.note_unconfirmed(key)
            return
        if delivery.is_farewell:
            return
        notify, (stored, number) = delivery.notify, self._last_notified(key)
        self._last_sent[key] = (notify.number, notify.status, True)
        zones = stored.zones if number == notify.number else {}
        notified = NotifiedValue(notify.status, ACCEPTED, notify.previous, notify.at, zones)
        self._record_accepted(key, notify.number, notified)

    def _record_accepted(self, key: _UserKey, number: int, notified: NotifiedValue) -> None:
        zones = {**notified.zones, self._zone: True} if self._others or notified.zones else {}
        self._record(key, number, replace(notified, state=ACCEPTED, zones=zones))

    def _record(self, key: _UserKey, number: int, notified: NotifiedValue) -> None:
        generation = generation_of(self._markers.forgotten_at(*key))
        row = Row(
            key=(*key, NOTIFIED_KEY),
            stamp=Stamp(0),
            origin=Origin(""),
            epoch=pack_epoch(number, generation << STATE_BITS | notified.state),
            status=1,
            holder="",
            value=encode_value(replace(notified, ephemeral=self._is_ephemeral(key))),
        )
        waiting = self._unwritten.get(key)
        if waiting is None or waiting.epoch <= row.epoch:
            self._unwritten[key] = row


def is_known_offline(notified: NotifiedValue, zone: str | None) -> bool:
    """Return whether a zone's receiver has accepted `offline`. None is a zone without receiver."""
    is_accepted = zone is None or notified.zones.get(zone, notified.state == ACCEPTED)
    return notified.status == UserStatus.OFFLINE and is_accepted and notified.state != DISPUTED


def _user_of(row: Row) -> _UserKey | None:
    """Return the user of a row in that user's own topic, or None for any other row."""
    topic, user, _ = row.key
    return (topic, user) if Topic(topic).endswith(f"/user:{user}") else None

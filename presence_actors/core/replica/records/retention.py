"""Finds the *expired* records: last-seen times, webhook records, and ended intents and triggers.

They are dropped without a tombstone (`erasure`). For last seen that is always safe, because every
older version has expired too. Any other record may supersede a version that never
expires, so no copy of that version may be left:

* The record is dropped only after all replicas and gateways have been in contact for a while.
* A file or a backup that is older than `ended_intent_ms` gives no intents (`outdated_intents`), and
  a client cannot restate an intent of that age (`core.gateway.sessions.intents`).
* An intent with a turn is emptied instead. Otherwise the turn would start again, and a new
  `invisible` could lose to an old copy. The rule above therefore spares these intents.
"""

from collections.abc import Iterable
from typing import Final

from crdt import Key, LWWMap, Row, Stamp, VersionVector, epoch_resume
from crdt.hlc import stamp_wall
from presence_actors.config import FOREVER_MS, Knobs
from presence_actors.core.epochs import hidden_until, made_at, turn_of
from presence_actors.core.ids import ZoneId
from presence_actors.core.instants import Instant, Now, WallMs
from presence_actors.core.limits import REPEAT_MS_MAX
from presence_actors.core.replica.records.adoption import last_seen_records
from presence_actors.core.replica.webhooks.ledger import is_known_offline
from presence_actors.core.shared.rules import changed_at, is_nameless, is_trigger
from presence_actors.core.shared.trigger_records import is_owed, without_progress
from presence_actors.core.stored import StoredShard
from presence_actors.core.values import (
    INTENT_KEY,
    NOTIFIED_KEY,
    IntentValue,
    decode_intent,
    decode_notified,
    encode_value,
)

#: The records that one step visits. Steps are spread evenly, at most one in each idle round.
_STEP_ROWS: Final = 100
_PASSES_PER_HORIZON: Final = 4
_SLOW_PASS_MS: Final = 6 * 3_600_000
_NOTHING_SEEN: Final = VersionVector()


class Retention:
    """Visits the records of one replica in turn, and decides which have expired.

    Args:
        durable: The records.
        knobs: The timing settings.
        notifying_zone: This replica's zone, if it sends webhooks.
    """

    def __init__(self, durable: LWWMap, knobs: Knobs, notifying_zone: ZoneId | None) -> None:
        self._durable = durable
        self._knobs = knobs
        self._notifying_zone = notifying_zone
        self.has_limits = min(knobs.last_seen_ms, knobs.ended_intent_ms) < FOREVER_MS
        #: Since when all servers have been in contact; None while they are not.
        self._contact_since: Instant | None = None
        #: The last time at which that had lasted long enough to send and save all records.
        self._settled_at = WallMs(0)
        #: The log position that the current pass has reached, and the last one that it visits.
        self._reached = self._last = 0
        self._stepped_at: Instant | None = None

    def note_contact(self, now: Now, *, is_whole: bool) -> None:
        """Record whether all replicas and gateways are in contact."""
        if not is_whole:
            self._contact_since = None
        elif self._contact_since is None:
            self._contact_since = now.instant
        elif now.instant - self._contact_since >= self._knobs.lost_grace_ms:
            self._settled_at = now.wall

    def take_step(self, now: Now, *, is_slow: bool = False) -> list[Row]:
        """Return the next records to visit, if a step is due."""
        pass_ms = _SLOW_PASS_MS if is_slow else self._knobs.horizon_ms // _PASSES_PER_HORIZON
        step_ms = pass_ms // (1 + len(self._durable) // _STEP_ROWS)
        if self._stepped_at is not None and now.instant - self._stepped_at < step_ms:
            return []
        if self._reached >= self._last:
            self._reached, self._last = 0, self._durable.log_position
        self._stepped_at = now.instant
        rows, self._reached, _ = self._durable.missing(
            _NOTHING_SEEN, after=self._reached, limit=_STEP_ROWS
        )
        return list(rows)

    def may_drop(self, record: Row) -> bool:
        """Return whether a stored intent, trigger or webhook record is to be dropped."""
        return self._has_expired(record, self._settled_at) and not _has_turn(record)

    def emptied(self, records: Iterable[Row]) -> list[Row]:
        """Return what to write over the expired intents that have a turn."""
        return [
            row._replace(value=empty)
            for row in filter(_has_turn, records)
            if self._has_expired(row, self._settled_at)
            and (empty := _emptied(row, self._settled_at)) != row.value
        ]

    def admit(self, records: Iterable[Row], now: Now) -> list[Row]:
        """Return records from outside, without the expired ones that supersede nothing."""
        return [
            row
            for row in records
            if not self._has_expired(row, now.wall) or _has_turn(row) or row.key in self._durable
        ]

    def _has_expired(self, record: Row, wall: WallMs) -> bool:
        knobs = self._knobs
        if record.key[2] == INTENT_KEY and self.has_limits:
            end = _end_of_intent(record)
            # A worker that is cut off goes on writing its file, which then looks newer than it is.
            return (
                end is not None and wall - end >= knobs.ended_intent_ms + knobs.unreachable_ms_max
            )
        if record.key[2] != NOTIFIED_KEY:
            is_ended = (is_trigger(record) or is_nameless(record)) and not is_owed(record)
            return is_ended and wall - changed_at(record) >= REPEAT_MS_MAX
        notified = decode_notified(record.value)
        kept_ms = knobs.horizon_ms if notified.ephemeral else knobs.last_seen_ms
        # Without the record, the next number is the time in seconds, which must be greater.
        written = max(stamp_wall(record.stamp), 1_000 * epoch_resume(record.epoch))
        return wall - written >= kept_ms and is_known_offline(notified, self._notifying_zone)


def outdated_intents(stored: StoredShard, wall: WallMs, *, ended_intent_ms: int) -> list[Key]:
    """Return the intents of a file that may have lost to one that has been dropped since."""
    newest = Stamp(max([int(stored.records.stamps.max(initial=0)), *stored.vector.stamps()]))
    if wall - stamp_wall(newest) < ended_intent_ms:
        return []
    return [row.key for row in stored.records if row.key[2] == INTENT_KEY and not turn_of(row)]


def records_to_restore(
    backup: Iterable[StoredShard], wall: WallMs, *, ended_intent_ms: int
) -> tuple[list[Row], int]:
    """Return the greatest version of each record, and how many outdated intents are left out."""
    rows: list[Row] = []
    left_out = 0
    for stored in backup:
        outdated = set(outdated_intents(stored, wall, ended_intent_ms=ended_intent_ms))
        rows += (row for row in without_progress(stored.records) if row.key not in outdated)
        rows += last_seen_records(stored)
        left_out += len(outdated)
    greatest = {row.key: row for row in sorted(rows, key=lambda row: row.epoch)}
    return list(greatest.values()), left_out


def _emptied(intent: Row, wall: WallMs) -> bytes:
    """Return an intent with only the end of the last hiding, which a session may outlast."""
    shown_from = hidden_until(intent, wall)
    return encode_value(IntentValue("", "", "", None, shown_from=shown_from))


def _has_turn(record: Row) -> bool:
    return record.key[2] == INTENT_KEY and turn_of(record) > 0


def _end_of_intent(record: Row) -> WallMs | None:
    """Return from when an intent has no effect, or None if it has one for ever."""
    intent = decode_intent(record.value)
    if intent.until is not None:
        return max(intent.until, made_at(record))
    return None if intent.status or intent.text or intent.emoji else made_at(record)

"""Numbers the notifications about each user, and keeps the record of the last one.

The durable map has one record per user, with the last notification and its delivery state. A
notification is due when the status differs from that record, so any replica can take over at any
time.

* The sender writes the record when it sends a notification (`ANNOUNCED`), and again when an app
  server accepts it (`ACCEPTED`).
* Every zone sends each notification to its own receiver. The record lists the zones that have.
* A replica that takes over resends an announced notification with the same id and number, so that
  the receiver can deduplicate. If the status has changed by then, it uses the next number.
* Numbers increase per user, and are at least the time of the user's newest row in seconds. They
  therefore increase even if all replicas have lost the record.
* During a partition two replicas may both send. If they used one number for two statuses, the
  record becomes `DISPUTED`, and the current status is sent under the next number. If a sender has
  died, the replica that gets its file finds this out.
* A replica that is cut off sends until it notices, and may never be heard again. Once its machine
  has lost its lease, each user who has signed in since the cut is therefore sent again. An
  absent one is not, since that would tell a hidden user from the others.
* Each `offline` has two numbers. During a silence it is sent with a mark, under the lower one, and
  its record stays `ANNOUNCED`. So whichever replica is the sender when the silence ends sends it
  again without the mark, under the record's own number, which outranks every marked copy.
"""

import hashlib
from collections.abc import Iterable
from itertools import filterfalse
from typing import Final

from msgspec.structs import replace

from crdt import Origin, Row, Stamp, epoch_resume, pack_epoch
from presence_actors.core.effects import Notify
from presence_actors.core.events import ClusterChanged
from presence_actors.core.ids import ShardId, UserId, zone_of
from presence_actors.core.instants import Now, WallMs
from presence_actors.core.replica.context import Context
from presence_actors.core.replica.webhooks.farewells import Farewell, Farewells
from presence_actors.core.replica.webhooks.user_rows import (
    ACCEPTED,
    ANNOUNCED,
    DISPUTED,
    UserKey,
    UserRows,
)
from presence_actors.core.shared.rules import STATE_BITS, Markers, generation_of
from presence_actors.core.values import NOTIFIED_KEY, NotifiedValue, decode_notified, encode_value
from presence_actors.core.vocabulary import UserStatus

#: The records from files that one tick looks at.
_STEP: Final = 100
_MS_PER_SECOND: Final = 1_000
_NOTHING_SENT: Final = (0, "", False)


def _id_of(key: UserKey, number: int, status: str) -> str:
    identity = "\x00".join((*key, str(number), status))
    return hashlib.blake2b(identity.encode(), digest_size=16).hexdigest()


def _number_after(number: int, status: str) -> int:
    """Return the least number for a record. An `offline` leaves one free for its marked copy."""
    return number + (2 if status == UserStatus.OFFLINE else 1)


def with_mark(key: UserKey, notify: Notify, as_of: WallMs | None) -> Notify:
    """Return the marked copy of an `offline` if there is a silence, or else the notification."""
    if as_of is None or notify.status != UserStatus.OFFLINE:
        return notify
    number = notify.number - 1
    return replace(notify, id=_id_of(key, number, notify.status), number=number, as_of=as_of)


def notification(shard: ShardId, key: UserKey, number: int, value: NotifiedValue) -> Notify:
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


def is_known_offline(notified: NotifiedValue, zone: str | None) -> bool:
    """Return whether a zone's receiver has accepted `offline`. None is a zone without receiver."""
    return notified.status == UserStatus.OFFLINE and (
        zone is None
        or (notified.zones.get(zone, notified.state == ACCEPTED) and notified.state != DISPUTED)
    )


class Ledger:
    """The webhook records of one replica, and what it has sent itself."""

    def __init__(self, context: Context, rows: UserRows, markers: Markers) -> None:
        self._shard, self._store, self._knobs = context.shard, context.store, context.knobs
        self._zone: str = zone_of(context.node)
        self._rows = rows
        self._markers = markers
        self.farewells = Farewells(context.knobs.horizon_ms)
        #: The other zones, which may have receivers of their own.
        self._others: list[str] = []
        #: Lower numbers may have been passed by a worker whose file is lost.
        self._least = 0
        #: The last contact with a peer whose machine has lost its lease.
        self._lost_since = WallMs(0)
        #: Per user, the last notification that this replica sent: its number, its status, and
        #: whether it was accepted.
        self._last_sent: dict[UserKey, tuple[int, str, bool]] = {}
        self._unwritten: dict[UserKey, Row] = {}
        #: Records from files, which wait to be compared with those of the synced replica.
        self._filed: list[Row] = []

    # Input.

    def note_cluster(self, event: ClusterChanged) -> bool:
        """Set the other zones. Return whether a machine was removed, so that numbers are lost."""
        self._others, before = sorted(event.zones), self._least
        if event.roster is not None and event.roster.removed_at:
            self._least = max(before, event.roster.removed_at // _MS_PER_SECOND + 1)
        return self._least > before

    def note_lost(self, since: WallMs) -> bool:
        """Take the last contact with a lost peer. Return whether it is a later loss."""
        before, self._lost_since = self._lost_since, max(self._lost_since, since)
        return since > before

    def note_file(self, records: Iterable[Row]) -> None:
        """Take a file's records. Their senders are gone, and cannot dispute a number themselves."""
        self._filed += [row for row in records if row.key[2] == NOTIFIED_KEY]

    def note_record(self, key: UserKey, row: Row) -> None:
        """Compare a changed record with what this replica has sent under its number."""
        number, status, is_accepted = self._last_sent.get(key, _NOTHING_SENT)
        notified = decode_notified(row.value)
        is_rival = number == epoch_resume(row.epoch) and notified.state != DISPUTED
        if is_rival and not self._markers.erases(row):
            if status != notified.status:
                # Two replicas sent during a partition, and the order of arrival is unknown.
                self._record(key, number, replace(notified, state=DISPUTED))
            elif is_accepted and notified.zones.get(self._zone) is False:
                self._record_accepted(key, number, notified)  # Another zone overwrote that.

    def dispute_filed(self) -> None:
        """Compare the next records from files with those of the synced replica."""
        if not self._filed:
            return
        filed = self._filed[-_STEP:]
        del self._filed[-_STEP:]
        for row in filterfalse(self._markers.erases, filed):
            notified, number = self._rows.last_notified(key := row.key[:2])
            is_rival = number == epoch_resume(row.epoch) and notified.state != DISPUTED
            if is_rival and notified.status != decode_notified(row.value).status:
                self._record(key, number, replace(notified, state=DISPUTED))

    def note_dropped(self, record: Row, now: Now) -> bool:
        """Take a record that the map has dropped, and return whether it leaves a farewell.

        That is owed for a forgotten user, unless app servers know her as offline.
        """
        key = record.key[:2]
        if not self._markers.erases(record):
            self._last_sent.pop(key, None)
            return False
        last, number = decode_notified(record.value), epoch_resume(record.epoch)
        if is_known_offline(last, self._zone):
            return False
        at = self._markers.forgotten_at(*key) or now.wall
        previous = last.previous if last.status == UserStatus.OFFLINE else last.status
        farewell = Farewell(
            max(_number_after(number, UserStatus.OFFLINE), at // _MS_PER_SECOND),
            replace(last, status=UserStatus.OFFLINE, previous=previous, at=at),
            is_own=self._last_sent.get(key, _NOTHING_SENT)[0] == number,
        )
        self.farewells.add(key, farewell, now.instant)
        return True

    def erase(self, key: UserKey) -> None:
        """Drop all that names a forgotten user, except her farewell."""
        if (*key, NOTIFIED_KEY) not in self._store.durable:  # `note_dropped` needs it until then.
            self._last_sent.pop(key, None)
        self._unwritten.pop(key, None)

    # Questions.

    def is_delivered(self, key: UserKey, status: UserStatus) -> bool:
        """Return whether our zone's receiver has accepted this status as the user's last."""
        notified, _ = self._rows.last_notified(key)
        if notified.status != status or notified.state == DISPUTED or self.may_be_passed(key):
            return False
        if self._may_be_outdated(key, status):
            return False
        if self._zone in notified.zones:
            return notified.zones[self._zone]
        row = self._store.durable.get((*key, NOTIFIED_KEY))
        if row is None or (zone_of(row.origin) == self._zone and not notified.zones):
            return notified.state == ACCEPTED
        # The sender did not know of this zone, whose receiver takes users as offline until told.
        _, sent, is_accepted = self._last_sent.get(key, (0, status, True))
        return status == sent == UserStatus.OFFLINE and is_accepted

    def may_be_passed(self, key: UserKey) -> bool:
        """Return whether a removed machine may have sent more about a user of the last horizon."""
        if not self._least:
            return False
        notified, number = self._rows.last_notified(key)
        at = max(notified.at, self._rows.last_seen(key) or 0)
        is_recent = self._least * _MS_PER_SECOND - at < self._knobs.horizon_ms
        return number < self._least and (is_recent or notified.status != UserStatus.OFFLINE)

    def _may_be_outdated(self, key: UserKey, status: UserStatus) -> bool:
        """Return whether a lost peer may have reported the end of a present user's last session."""
        since, knobs = self._lost_since, self._knobs
        if not since or status == UserStatus.OFFLINE:
            return False
        # It has stopped long before its lease ended, and our new numbers are from after that.
        passed = (since + knobs.lease_ms // 2) // _MS_PER_SECOND
        is_old = self._rows.last_notified(key)[1] <= passed
        return is_old and self._rows.signed_in_at(key) >= since - knobs.webhook_debounce_ms

    def _greatest_sent(self, key: UserKey) -> int:
        return max(self._last_sent.get(key, _NOTHING_SENT)[0], self.farewells.number_of(key))

    def is_announced(self, key: UserKey, status: UserStatus) -> bool:
        """Return whether the record has this status, under a number that nothing has passed."""
        notified, number = self._rows.last_notified(key)
        is_newest = number >= max(self._greatest_sent(key), self._least, 1)
        return notified.status == status and is_newest and notified.state != DISPUTED

    # Writing.

    def announce(self, key: UserKey, status: UserStatus, now: Now) -> Notify:
        """Record and return the notification for `status`: the announced one, or a new one."""
        notified, number = self._rows.last_notified(key)
        is_outdated = self._may_be_outdated(key, status)
        if is_outdated or not self.is_announced(key, status):
            at = self._rows.changed_at(key) or now.wall
            used = max(number, self._greatest_sent(key), self._least - 1)
            if is_outdated:
                used = max(used, (self._lost_since + self._knobs.lease_ms) // _MS_PER_SECOND)
            number = max(_number_after(used, status), at // _MS_PER_SECOND)
            zones = dict.fromkeys([self._zone, *self._others] if self._others else (), False)
            notified = NotifiedValue(status, ANNOUNCED, notified.status, at, zones)
            self._record(key, number, notified)
        self._last_sent[key] = (number, status, False)
        return notification(self._shard, key, number, notified)

    def note_delivered(self, key: UserKey, notify: Notify) -> None:
        """Record that the receiver has a notification without a mark."""
        stored, number = self._rows.last_notified(key)
        self._last_sent[key] = (notify.number, notify.status, True)
        zones = stored.zones if number == notify.number else {}
        notified = NotifiedValue(notify.status, ACCEPTED, notify.previous, notify.at, zones)
        self._record_accepted(key, notify.number, notified)

    def _record_accepted(self, key: UserKey, number: int, notified: NotifiedValue) -> None:
        zones = {**notified.zones, self._zone: True} if self._others or notified.zones else {}
        self._record(key, number, replace(notified, state=ACCEPTED, zones=zones))

    def _record(self, key: UserKey, number: int, notified: NotifiedValue) -> None:
        generation = generation_of(self._markers.forgotten_at(*key))
        row = Row(
            key=(*key, NOTIFIED_KEY),
            stamp=Stamp(0),
            origin=Origin(""),
            epoch=pack_epoch(number, generation << STATE_BITS | notified.state),
            status=1,
            holder="",
            value=encode_value(replace(notified, ephemeral=self._rows.is_ephemeral(key))),
        )
        waiting = self._unwritten.get(key)
        if waiting is None or waiting.epoch <= row.epoch:
            self._unwritten[key] = row

    def take_records(self) -> list[Row]:
        """Remove and return the notification records that are waiting to be written."""
        records, self._unwritten = self._unwritten, {}
        return list(records.values())

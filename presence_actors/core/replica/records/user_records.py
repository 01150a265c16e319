"""Builds the records of the durable map: users' intents, last-seen times and rules."""

from collections.abc import Iterable
from itertools import filterfalse

import msgspec

from crdt import Key, LWWMap, Origin, Row, Stamp, VersionVector
from crdt.hlc import stamp_wall
from presence_actors.core.entries import IntentStatus
from presence_actors.core.epochs import hidden_until, intent_epoch, made_at, ordered_after, turn_of
from presence_actors.core.instants import WallMs
from presence_actors.core.limits import HANDOVER_ROWS_MAX
from presence_actors.core.shared.rules import Markers, is_rule, rule_over
from presence_actors.core.shared.user_status import goodbye_of, intent_of
from presence_actors.core.values import (
    FOR_ALL,
    INTENT_KEY,
    LAST_SEEN_KEY,
    LastSeenValue,
    decode_end,
    decode_intent,
    decode_last_seen,
    encode_value,
    is_ephemeral,
)


def intent_records(
    maps: tuple[LWWMap, LWWMap], intents: Iterable[Row], *, wall: WallMs, drift_ms_max: int
) -> list[Row]:
    """Return the unstamped records for those of a gateway's intents that supersede stored ones.

    The record of `invisible` includes what subscribers see instead: a goodbye at this moment.
    """
    presence, durable = maps
    records: list[Row] = []
    for received in filterfalse(is_rule, intents):
        # Only a gateway that has reached no worker yet can date an intent in the future.
        made = made_at(received) if made_at(received) <= wall + 2 * drift_ms_max else wall
        dated = received._replace(epoch=intent_epoch(turn_of(received), made))
        row = ordered_after(dated, durable.get(dated.key), drift_ms_max=drift_ms_max)
        if row is None:
            continue
        topic, user, _ = row.key
        intent, value = decode_intent(row.value), row.value
        if intent.status == IntentStatus.INVISIBLE:
            entries = presence.topic_rows(topic, beyond=VersionVector())
            instead = goodbye_of(entries, _status_records(durable, topic, user), wall)
            value = encode_value(msgspec.structs.replace(intent, instead=instead))
            if instead.last_seen == wall:
                last = durable.get((topic, user, LAST_SEEN_KEY))
                records.append(last_seen_record(topic, user, wall, instead.reason, after=last))
        records.append(row._replace(holder=FOR_ALL if turn_of(row) else "", value=value))
    return records


def rule_records(durable: LWWMap, records: Iterable[Row]) -> list[Row]:
    """Return the unstamped records for those of a gateway's rules that supersede stored ones."""
    ordered = (rule_over(row, durable.get(row.key)) for row in records if is_rule(row))
    return [row for row in ordered if row is not None]


def records_to_relay(
    durable: LWWMap, seen: VersionVector, after: int
) -> tuple[int, int, list[Row]]:
    """Return the next range of the log, with its records that restrict what watchers see."""
    numbers, reached, _ = durable.columns.missing_rows(seen, after=after, limit=HANDOVER_ROWS_MAX)
    if (ids := durable.columns.entries.table.ids) is not None and len(numbers):
        # Most records are last-seen times, so filter before building rows.
        numbers = numbers[[key[2] != LAST_SEEN_KEY for key in ids.take(numbers).tolist()]]
    rows = durable.rows_at(numbers)
    return after, reached, [row for row in rows if is_rule(row) or row.holder == FOR_ALL]


def unsettled_intents(
    maps: tuple[LWWMap, LWWMap], saved: VersionVector, *, before: WallMs, wall: WallMs
) -> list[Row]:
    """Return the intents for all gateways that are unsaved, from `before` on, or may hide entries.

    The last are those of invisible users with an entry or a tombstone, whose holder may have
    learned of the intent only just now, or not at all.
    """
    presence, durable = maps

    def is_needed(row: Row) -> bool:
        if stamp_wall(row.stamp) >= before or not saved.covers(row.origin, row.stamp):
            return True
        is_invisible = intent_of([row], wall).status == IntentStatus.INVISIBLE
        return is_invisible and bool(presence.topic_rows(row.key[0], beyond=VersionVector()))

    rows = durable.holder_rows(FOR_ALL)
    return [row for row in rows if row.key[2] == INTENT_KEY and is_needed(row)]


def intents_to_repeat(durable: LWWMap, records: Iterable[Row], wall: WallMs) -> list[Row]:
    """Return the intents among `records`, except those of invisible users, who must stay so."""
    return [
        row
        for row in records
        if row.key[2] == INTENT_KEY and not _is_invisible(durable, row.key[0], row.key[1], wall)
    ]


def _status_records(durable: LWWMap, topic: str, user: str) -> list[Row]:
    """Return a user's intent and last-seen time, without a look at her thousands of blocks."""
    stored = (durable.get((topic, user, kind)) for kind in (INTENT_KEY, LAST_SEEN_KEY))
    return [row for row in stored if row is not None]


def _is_invisible(durable: LWWMap, topic: str, user: str, wall: WallMs) -> bool:
    return intent_of(_status_records(durable, topic, user), wall).status == IntentStatus.INVISIBLE


def hides_time(intent: Row | None, at: WallMs, wall: WallMs) -> bool:
    """Return whether a user with this intent is invisible at `wall`, or was so after `at`."""
    if intent is None or not turn_of(intent):
        return False
    is_invisible = intent_of([intent], wall).status == IntentStatus.INVISIBLE
    return is_invisible or at < hidden_until(intent, wall)


def records_of_last_seen(
    durable: LWWMap,
    ended: Iterable[tuple[Row, WallMs]],
    wall: WallMs,
) -> list[Row]:
    """Return the unstamped last-seen records for devices that left.

    Every device counts, because another replica may be ending the user's other devices
    concurrently. A user who has been invisible since the last contact is skipped. Otherwise the
    record would reveal her presence once the intent ends. Ephemeral sessions are skipped too.

    Args:
        durable: The durable map.
        ended: Tombstones, each with the last contact of its device. Those in rooms are ignored.
        wall: The current wall time.
    """
    times: dict[tuple[str, str], tuple[WallMs, str]] = {}
    for row, at in ended:
        topic, user, _ = row.key
        if topic.endswith(f"/user:{user}") and not is_ephemeral(row):
            last = (at, decode_end(row.value).reason)
            times[topic, user] = max(last, times.get((topic, user), last))
    records: list[Row] = []
    for (topic, user), (at, reason) in times.items():
        if hides_time(durable.get((topic, user, INTENT_KEY)), at, wall):
            continue
        stored = durable.get((topic, user, LAST_SEEN_KEY))
        if stored is None or decode_last_seen(stored.value).at < at:
            records.append(last_seen_record(topic, user, at, reason, after=stored))
    return records


def last_seen_record(
    topic: str, user: str, at: WallMs, reason: str | None, *, after: Row | None = None
) -> Row:
    """Return an unstamped last-seen record that supersedes `after`, and has its generation."""
    epoch = at if after is None else max(intent_epoch(turn_of(after), at), after.epoch + 1)
    value = encode_value(LastSeenValue(at, reason))
    return Row((topic, user, LAST_SEEN_KEY), Stamp(0), Origin(""), epoch, 1, "", value)


# An `invisible` intent must not lose to an older intent that would reveal the user.
#
# The turn comes first in an intent's epoch. An older intent can have a greater turn if it comes
# from the other side of a partition, or from a file that the cluster had lost. A replica that has
# both writes the `invisible` again, with a greater turn still.


def reasserted(loser: Row, winner: Row) -> Row | None:
    """Return the record to write if `loser` is an `invisible` that must hold against `winner`."""
    if made_at(loser) <= made_at(winner) or loser.epoch >= winner.epoch or not _hides(loser):
        return None
    return loser._replace(epoch=intent_epoch(turn_of(winner) + 1, made_at(loser)))


def _hides(intent: Row) -> bool:
    """Return whether an intent is `invisible`, with a time that can be trusted."""
    value = decode_intent(intent.value)
    return value.status == IntentStatus.INVISIBLE and not value.restated


class InvisibleIntents:
    """Remembers a replica's `invisible` intents, since a merge does not say what it replaced."""

    def __init__(self, markers: Markers) -> None:
        self._markers = markers
        self._intents: dict[Key, Row] = {}

    def note(self, records: Iterable[Row]) -> list[Row]:
        """Take the changed records of the durable map, and return the records to write."""
        again: list[Row] = []
        for row in records:
            if row.holder != FOR_ALL or row.key[2] != INTENT_KEY:
                continue
            before = self._intents.pop(row.key, None)
            record = None if before is None else reasserted(before, row)
            if before is not None and record is not None and not self._markers.erases(before):
                again.append(record)
            elif _hides(row):
                self._intents[row.key] = row
        return again

    def drop(self, records: Iterable[Row]) -> None:
        """Take the records that the durable map has dropped."""
        for row in records:
            self._intents.pop(row.key, None)

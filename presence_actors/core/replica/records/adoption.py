"""Selects the records that a replica *adopts*: writes again, with its own stamp and origin.

A stamp means something only together with the vector of its shard. Records from another shard's
file or from a backup therefore get new stamps. That changes no outcome, because the epoch alone
orders the versions of a record.

A file also notes which users have a session, so that last-seen times survive a crash. The next
incarnation adopts these notes as records.
"""

from collections import Counter
from collections.abc import Iterable, Mapping
from itertools import compress
from typing import Final

import msgspec
import numpy as np

from crdt import Key, LWWMap, Row, VersionVector, epoch_resume, pack_epoch
from crdt.hlc import stamp_wall
from crdt.rows import epoch_move
from presence_actors.core.entries import IntentStatus
from presence_actors.core.epochs import intent_epoch, made_at, turn_of
from presence_actors.core.ids import NodeId
from presence_actors.core.instants import WallMs
from presence_actors.core.limits import DROPPED_ROWS_MAX, ENDED_ORIGINS_MAX, GOSSIP_LISTED_MAX
from presence_actors.core.replica.records.user_records import (
    hides_time,
    last_seen_record,
    reasserted,
)
from presence_actors.core.replica.webhooks.user_rows import DISPUTED
from presence_actors.core.shared.rules import STATE_BITS, Markers, generation_of, is_rule
from presence_actors.core.stored import Restored, SessionNote, Sessions, StoredShard
from presence_actors.core.values import (
    FOR_ALL,
    INTENT_KEY,
    LAST_SEEN_KEY,
    NOTIFIED_KEY,
    LeaveReason,
    decode_intent,
    decode_last_seen,
    decode_notified,
    encode_value,
    entry_intent,
    is_ephemeral,
)

#: How far a webhook's number may be ahead of the time in seconds. Clocks differ, and a user's
#: numbers can briefly grow faster than the time.
_NUMBER_LEAD_MAX: Final = 60


def newer_records(durable: LWWMap, records: Iterable[Row]) -> list[Row]:
    """Return the greatest version of each record that is missing or supersedes the stored one."""
    greatest: dict[Key, Row] = {}
    for row in records:
        rival = greatest.get(row.key) or (durable.get(row.key) if _may_hide(row) else None)
        greatest[row.key] = row if rival is None else _greater(row, rival)
    columns = durable.columns
    numbers, _, stored = columns.entries.look_up(columns.hasher.hash_many([*greatest]))
    epochs = np.array([row.epoch for row in greatest.values()], dtype=np.uint64)
    return list(compress(greatest.values(), ((numbers == 0) | (epochs > stored)).tolist()))


def _may_hide(row: Row) -> bool:
    """Return whether a record is the intent of a user that is or was invisible."""
    return row.holder == FOR_ALL and row.key[2] == INTENT_KEY


def _greater(row: Row, rival: Row) -> Row:
    loser, winner = sorted((row, rival), key=lambda one: one.epoch)
    return (reasserted(loser, winner) if _may_hide(loser) else None) or winner


def records_to_compact(durable: LWWMap, *, running: VersionVector) -> list[Row]:
    """Return records of the ended origin with the fewest, if there are too many such origins.

    An origin stays in the vector as long as it has a record, and every restart adds one. Adopting
    the smallest keeps the vector short, and rewrites each record rarely.
    """
    entries = durable.columns.entries
    ended = [origin for origin in entries.origins if origin not in running]
    if len(ended) <= ENDED_ORIGINS_MAX:
        return []
    counts = np.bincount(entries.table.origins[: entries.table.end], minlength=len(entries.origins))
    sizes = [(size, one) for one in ended if (size := int(counts[entries.origins.find(one)]))]
    excess = [origin for _, origin in sorted(sizes)[:-ENDED_ORIGINS_MAX]]
    return list(durable.rows_at(durable.columns.origin_rows(excess)[:DROPPED_ROWS_MAX]))


def restored_records(
    durable: LWWMap, records: Iterable[Row], wall: WallMs, *, replace: bool
) -> tuple[list[Row], Counter[Restored]]:
    """Return the records to write for those of a backup, and how many had each outcome.

    Time decides, not the epoch: a cluster that lost a user's intent has lost its turn too. Only
    rules go by their epochs, even with `replace`. Otherwise a backup could undo a revocation.
    """
    written: list[Row] = []
    counts: Counter[Restored] = Counter()
    for row in records:
        stored = durable.get(row.key)
        outcome = Restored.ADDED if stored is None else _compare(row, stored, replace=replace)
        counts[outcome] += 1
        if row.key[2] == NOTIFIED_KEY:
            if stored is None or stored.epoch <= row.epoch:
                written.append(to_report_anew(row, wall))
        elif outcome not in (Restored.KEPT, Restored.EQUAL):
            written.append(row if stored is None else _superseding(row, stored))
    return written, counts


def to_report_anew(record: Row, wall: WallMs) -> Row:
    """Return what to adopt for a record of a backup. Only webhook records change.

    The receiver may have been sent other statuses since the backup, under greater numbers. So the
    record becomes disputed, and its number passes all of those. The sender then posts the user's
    current status under the next number.
    """
    if record.key[2] != NOTIFIED_KEY:
        return record
    number = max(epoch_resume(record.epoch), wall // 1_000 + _NUMBER_LEAD_MAX)
    generation = epoch_move(record.epoch) >> STATE_BITS
    return record._replace(
        epoch=pack_epoch(number, generation << STATE_BITS | DISPUTED),
        value=encode_value(msgspec.structs.replace(decode_notified(record.value), state=DISPUTED)),
    )


def _compare(row: Row, stored: Row, *, replace: bool) -> Restored:
    if is_rule(row) and row.epoch <= stored.epoch:
        return Restored.EQUAL if row.epoch == stored.epoch else Restored.KEPT
    if _time_of(row) > _time_of(stored):
        return Restored.UPDATED
    if row.value == stored.value:
        return Restored.EQUAL
    # A notification record says what an app server was sent. No backup can undo that.
    return Restored.REPLACED if replace and row.key[2] != NOTIFIED_KEY else Restored.KEPT


def _time_of(row: Row) -> int:
    """Return a number that grows with time. Only records of one kind are comparable."""
    if row.key[2] == INTENT_KEY:
        return made_at(row)
    return decode_last_seen(row.value).at if row.key[2] == LAST_SEEN_KEY else row.epoch


def _superseding(row: Row, stored: Row) -> Row:
    """Return `row` with an epoch above that of `stored`."""
    if row.key[2] != INTENT_KEY:
        return row._replace(epoch=max(row.epoch, stored.epoch + 1))
    is_invisible = decode_intent(row.value).status == IntentStatus.INVISIBLE
    turn = max(turn_of(row), turn_of(stored) + is_invisible)
    epoch = intent_epoch(turn, max(made_at(row), made_at(stored) + 1))
    return row._replace(epoch=epoch, holder=FOR_ALL if turn else "")


# Session notes.
#
# A note says that a user was present at the last contact with the session's nodes. That stays true
# whether or not the user is still connected, so the next incarnation writes it as the user's
# last-seen time at once. The time shows only if the user does not return. Ephemeral sessions get no
# note.


def sessions_since(
    presence: LWWMap, after: int, *, silent: Mapping[NodeId, WallMs], markers: Markers
) -> Sessions:
    """Return how the visible sessions have changed since a log position; 0 for all of them.

    Args:
        presence: The presence map.
        after: The position in its log.
        silent: The last contact with each silent gateway.
        markers: The forgotten users.
    """
    notes: list[SessionNote] = []
    ended: list[Key] = []
    for row in _user_rows(presence, after):
        is_visible = row.live and entry_intent(row.status) != IntentStatus.INVISIBLE
        if is_visible and not (markers.ends(row) or is_ephemeral(row)):
            generation = generation_of(markers.forgotten_at(*row.key[:2]))
            notes.append(SessionNote(row.key, row.origin, row.holder, generation))
        elif after:
            ended.append(row.key)
    contacts: dict[str, WallMs] = {o: WallMs(stamp_wall(at)) for o, at in presence.vector.items()}
    contacts.update(silent.items())
    return Sessions(notes, contacts, ended, is_whole=not after)


def _user_rows(presence: LWWMap, after: int) -> Iterable[Row]:
    """Return the rows of users' own topics that have changed since a log position."""
    if presence.log_position - after <= GOSSIP_LISTED_MAX:
        rows = presence.missing_list(VersionVector(), after=after)
        return [row for row in rows if row.key[0].endswith(f"/user:{row.key[1]}")]
    numbers, _, _ = presence.columns.missing_rows(VersionVector(), after=after)
    ids = presence.columns.entries.table.ids
    if ids is None or not len(numbers):
        return ()
    # Most changes are in rooms, so filter before building rows.
    is_own = [topic.endswith(f"/user:{user}") for topic, user, _ in ids.take(numbers).tolist()]
    return presence.rows_at(numbers[np.array(is_own)])


def last_seen_records(stored: StoredShard) -> list[Row]:
    """Return an unstamped last-seen record for each noted user that was not invisible."""
    contacts = stored.sessions.contacts
    times: dict[tuple[str, str], WallMs] = {}
    generations: dict[tuple[str, str], int] = {}
    for (topic, user, _), origin, holder, generation in stored.sessions.notes:
        if origin in contacts:
            at = min(contacts[origin], contacts.get(holder, contacts[origin]))
            times[topic, user] = max(at, times.get((topic, user), at))
            generations[topic, user] = max(generation, generations.get((topic, user), 0))
    # The holder of a session may have been cut off from the user's intent.
    for place, holder in enumerate(stored.records.holders if times else ()):
        if holder == FOR_ALL and stored.records.keys[place][2] == INTENT_KEY:
            row = stored.records.row(place)
            at = times.get(row.key[:2], WallMs(0))
            if hides_time(row, at, at):
                times.pop(row.key[:2], None)
    # A generation outlives its marker.
    for place in np.flatnonzero(stored.records.epochs >= intent_epoch(1, 0)).tolist():
        topic, user, kind = stored.records.keys[place]
        if kind == LAST_SEEN_KEY and (topic, user) in times:
            generation = turn_of(stored.records.row(place))
            generations[topic, user] = max(generation, generations[topic, user])
    return [
        last_seen_record(*key, at, LeaveReason.GATEWAY_LOST)._replace(
            epoch=intent_epoch(generations[key], at)
        )
        for key, at in times.items()
    ]

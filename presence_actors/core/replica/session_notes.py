"""Notes on disk which users have a session, so that last-seen times survive a crash.

A note says that a user was present at the last contact with the session's nodes. That stays true
whether or not the user is still connected, so the next incarnation writes it as the user's
last-seen time at once. The time shows only if the user does not return. Ephemeral sessions get no
note.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping

import numpy as np

from crdt import Key, LWWMap, Row, VersionVector
from crdt.hlc import stamp_wall
from presence_actors.core.ids import NodeId
from presence_actors.core.instants import WallMs
from presence_actors.core.limits import GOSSIP_LISTED_MAX
from presence_actors.core.markers import Markers, generation_of
from presence_actors.core.replica.user_records import last_seen_record
from presence_actors.core.shared.intent_order import intent_epoch, turn_of
from presence_actors.core.shared.user_status import intent_of
from presence_actors.core.stored import SessionNote, Sessions, StoredShard
from presence_actors.core.values import (
    FOR_ALL,
    INTENT_KEY,
    LAST_SEEN_KEY,
    IntentStatus,
    LeaveReason,
    entry_intent,
    is_ephemeral,
)

__all__ = ["last_seen_records", "sessions_since"]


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
            if intent_of([row], at).status == IntentStatus.INVISIBLE:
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

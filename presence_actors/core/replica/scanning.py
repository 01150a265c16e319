"""Reads one slice of a shard's online users or rooms for a gateway's walk (`core.online`)."""

from collections.abc import Iterator

import msgspec
import numpy as np

from crdt import LWWMap, Row
from presence_actors.core import limits
from presence_actors.core.entries import IntentStatus
from presence_actors.core.ids import NodeId, UserId, user_topic
from presence_actors.core.instants import WallMs
from presence_actors.core.messages import Memory, Reach
from presence_actors.core.online import (
    Occupant,
    RoomQuestion,
    RoomSlice,
    Slice,
    SliceQuestion,
    matches,
)
from presence_actors.core.replica.store import ShardStore
from presence_actors.core.shared.user_status import fold_user
from presence_actors.core.values import INTENT_KEY, entry_intent, overdue_since, stays_visible
from presence_actors.core.vocabulary import UserStatus


def scan(store: ShardStore, reach: Reach, question: SliceQuestion, wall: WallMs) -> Slice:
    """Return the statuses that a subscriber without blocks would get, unless they are `offline`."""
    if not reach.ready:
        return Slice(is_synced=False)

    def doubt(row: Row) -> WallMs | None:
        return next(_doubts(reach, row), None)

    start, prefix = question.start, user_topic(question.namespace, "")
    if question.after is not None:
        start = store.presence.columns.hasher.topic_word(prefix + question.after) + 1
    topics, following = _topics_from(store.presence, start)
    users = []
    for topic in topics:
        if not (topic.startswith(prefix) and matches(topic[len(prefix) :], question.search)):
            continue
        user, entries = UserId(topic.removeprefix(prefix)), store.presence.topic_rows(topic)
        # A user may have thousands of blocks among the records, and only the intent counts here.
        intent = store.durable.get((topic, user, INTENT_KEY))
        records = () if intent is None else (intent,)
        status = fold_user(user, entries, records, doubt=doubt, is_synced=True, wall=wall)
        if status.status != UserStatus.OFFLINE:
            # Without the backend's activities, those of devices could be the wrong ones.
            users.append(msgspec.structs.replace(status, activities={}))
    return Slice(
        is_synced=True,
        users=users,
        next=following,
        silences=reach.silences(),
        awaits_clients=reach.memory is Memory.LACKING,
    )


def scan_rooms(store: ShardStore, reach: Reach, question: RoomQuestion) -> RoomSlice:
    """Return the users of the next live entries, as far as these are in the rooms asked for."""
    if not reach.ready:
        return RoomSlice(is_synced=False)
    start, namespace = question.start, f"{question.namespace}/"
    if question.after is not None:
        start = store.presence.columns.hasher.topic_word(namespace + question.after) + 1, 0
    entries, following = _entries_from(store.presence, start)
    rooms: dict[str, list[Occupant]] = {}
    visible: dict[str, list[UserId]] = {}
    for row in entries:
        topic, user, _ = row.key
        if not (topic.startswith(namespace + question.prefix) and matches(topic, question.search)):
            continue
        room = topic.removeprefix(namespace)
        if stays_visible(row):
            rooms.setdefault(room, [])
            visible.setdefault(room, []).append(UserId(user))
        elif entry_intent(row.status) != IntentStatus.INVISIBLE:
            # The earliest doubt decides whether the gateway can know the user's intent.
            since = min(_doubts(reach, row), default=None)
            rooms.setdefault(room, []).append((UserId(user), since))
    return RoomSlice(
        is_synced=True,
        rooms=rooms,
        visible=visible,
        next=following,
        silences=reach.silences(),
        awaits_clients=reach.memory is Memory.LACKING,
    )


def _doubts(reach: Reach, row: Row) -> Iterator[WallMs]:
    """Return the last contacts with an entry's client, origin and holder, where those are lost."""
    origin, holder = reach.origins.get(NodeId(row.origin)), reach.holders.get(NodeId(row.holder))
    return filter(None, (overdue_since(row.value), origin, holder))


def _entries_from(
    presence: LWWMap, start: tuple[int, int]
) -> tuple[list[Row], tuple[int, int] | None]:
    """Return the next live rows by ascending hash of their keys, and the hash of the one after."""
    entries, count = presence.columns.entries, limits.SCANNED_ROWS_MAX
    heads, rows = entries.table.heads, entries.table.live_rows()
    topics = heads[rows, 0]
    rows = rows[(topics > start[0]) | ((topics == start[0]) & (heads[rows, 1] >= start[1]))]
    # Sort only the first topics. Of the last one, which may be a huge room, only the first keys.
    if len(rows) > count:
        topics = heads[rows, 0]
        last = np.partition(topics, count)[count]
        earlier, tied = rows[topics < last], rows[topics == last]
        wanted = count - len(earlier)
        rows = np.append(earlier, tied[np.argpartition(heads[tied, 1], wanted)[: wanted + 1]])
    taken = rows[np.lexsort((heads[rows, 1], heads[rows, 0]))].tolist()
    following = tuple(heads[taken.pop(), :2].tolist()) if len(taken) > count else None
    return [*map(entries.row, taken)], following


def _topics_from(presence: LWWMap, start: int) -> tuple[list[str], int | None]:
    """Return the next topics with live rows by ascending hash, and the hash that follows them."""
    entries, count = presence.columns.entries, limits.SCANNED_ROWS_MAX
    rows = entries.table.live_rows()
    hashes = entries.table.heads[rows, 0]
    is_taken, following = hashes >= start, None
    if np.count_nonzero(is_taken) > count:
        rest = np.partition(hashes[is_taken], count - 1)
        is_taken &= hashes <= rest[count - 1]
        following = int(rest[count - 1]) + 1 if rest.max() > rest[count - 1] else None
    _, firsts = np.unique(hashes[is_taken], return_index=True)
    return [entries.row(row).key[0] for row in rows[is_taken][firsts].tolist()], following

"""Reads one slice of a shard's online users for a gateway's walk (`core.online`)."""

from __future__ import annotations

import msgspec
import numpy as np

from crdt import LWWMap, Row
from presence_actors.core import limits
from presence_actors.core.ids import NodeId, UserId, user_topic
from presence_actors.core.instants import WallMs
from presence_actors.core.messages import Reach
from presence_actors.core.online import Slice, SliceQuestion
from presence_actors.core.replica.store import ShardStore
from presence_actors.core.shared.user_status import fold_user
from presence_actors.core.values import INTENT_KEY, overdue_since
from presence_actors.core.vocabulary import UserStatus

__all__ = ["scan"]


def scan(store: ShardStore, reach: Reach, question: SliceQuestion, wall: WallMs) -> Slice:
    """Return the statuses that a subscriber without blocks would get, unless they are `offline`."""
    if not reach.ready:
        return Slice(is_synced=False)

    def doubt(row: Row) -> WallMs | None:
        silent = reach.origins.get(NodeId(row.origin)) or reach.holders.get(NodeId(row.holder))
        return overdue_since(row.value) or silent

    start, prefix = question.start, user_topic(question.namespace, "")
    if question.after is not None:
        start = store.presence.columns.hasher.topic_word(prefix + question.after) + 1
    topics, following = _topics_from(store.presence, start)
    users = []
    for topic in (one for one in topics if one.startswith(prefix)):
        user, entries = UserId(topic.removeprefix(prefix)), store.presence.topic_rows(topic)
        # A user may have thousands of blocks among the records, and only the intent counts here.
        intent = store.durable.get((topic, user, INTENT_KEY))
        records = () if intent is None else (intent,)
        status = fold_user(user, entries, records, doubt=doubt, is_synced=True, wall=wall)
        if status.status != UserStatus.OFFLINE:
            # Without the backend's activities, those of devices could be the wrong ones.
            users.append(msgspec.structs.replace(status, activities={}))
    return Slice(is_synced=True, users=users, next=following, silences=reach.silences())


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

"""What a replica writes into the durable map: what users chose, and when they were last seen."""

from __future__ import annotations

from collections.abc import Iterable

import msgspec

from crdt import LWWMap, Origin, Row, Rows, Stamp, VersionVector, epoch_resume, pack_epoch
from crdt.hlc import stamp_wall
from presence_actors.core.instants import Instant, WallMs
from presence_actors.core.shared.user_status import goodbye_of, intent_of
from presence_actors.core.values import (
    FOR_ALL,
    INTENT_KEY,
    LAST_SEEN_KEY,
    IntentStatus,
    LastSeenValue,
    decode_end,
    decode_intent,
    decode_last_seen,
    encode_value,
)

__all__ = ["intent_records", "is_late", "records_of_last_seen", "said_again"]


def is_late(row: Row, held: Row | None, *, sent: Instant, wall: WallMs, drift_ms_max: int) -> bool:
    """Whether a choice was made before the one that is held, and comes after it.

    One that a client says again never beats what was chosen here: its hello may have waited at a
    gateway that stood still, and then it looks newer than it is.

    Args:
        row: The choice, stamped with its gateway's time at which it was made.
        held: The one that is known, stamped by a replica.
        sent: The gateway's time now, or when the choice went.
        wall: The time here.
        drift_ms_max: Bound on the difference of two clocks.
    """
    if held is None:
        return False
    again = said_again(row)
    if again is None:
        made = wall - max(0, sent - row.stamp)
    elif said_again(held) is None:
        return True
    else:
        made = again
    return _made_at(held) - 2 * drift_ms_max > made


def _made_at(choice: Row) -> WallMs:
    """When a user made a choice that a replica has written."""
    again = said_again(choice)
    return WallMs(stamp_wall(choice.stamp)) if again is None else again


def said_again(row: Row) -> WallMs | None:
    """When a user made a choice that a client has said again; None if it was chosen here."""
    return decode_intent(row.value).made if row.key[2] == INTENT_KEY else None


def intent_records(
    maps: tuple[LWWMap, LWWMap], rows: Rows, *, sent: Instant, wall: WallMs, drift_ms_max: int
) -> list[Row]:
    """What users chose, with the epochs that decide between concurrent choices.

    `invisible` takes the epoch it saw + 1, any other choice the epoch it saw, so of two concurrent
    choices the private one wins. What it saw is what is held here, or what its gateway had been
    shown: a replica that has just started may hear of that later.

    A gateway that could reach nobody brings choices late. What the user has chosen since, be it on
    the same device by another gateway, stands.

    Args:
        maps: Entries and records that are held here.
        rows: The choices, each stamped with the gateway's time at which it was made.
        sent: The gateway's time at which they went.
        wall: The time here.
        drift_ms_max: Bound on the difference of two clocks.
    """
    presence, durable = maps
    written: list[Row] = []
    for row in rows:
        held = durable.get(row.key)
        if is_late(row, held, sent=sent, wall=wall, drift_ms_max=drift_ms_max):
            continue
        turn = max(epoch_resume(row.epoch), 0 if held is None else epoch_resume(held.epoch))
        value = row.value
        if row.key[2] == INTENT_KEY:
            intent = decode_intent(row.value)
            if intent.status == IntentStatus.INVISIBLE:
                turn += 1
                entries = presence.topic_rows(row.key[0], beyond=VersionVector())
                instead = goodbye_of(entries, durable.topic_rows(row.key[0]), wall)
                value = encode_value(msgspec.structs.replace(intent, instead=instead))
                if instead.last_seen == wall:
                    written.append(_last_seen(row.key[0], row.key[1], wall, instead.reason))
        holder = FOR_ALL if turn else ""
        written.append(row._replace(epoch=pack_epoch(turn, 0), holder=holder, value=value))
    return written


def records_of_last_seen(
    durable: LWWMap,
    ended: Iterable[tuple[Row, WallMs]],
    wall: WallMs,
) -> list[Row]:
    """Devices of users went: when that was, yet to be stamped.

    Any device, since another replica may be ending the others at the same time. Not while the
    user is invisible: that would tell, once the choice has ended, that somebody was there.

    Args:
        durable: What is held here.
        ended: The ends of entries, and others that do not matter, each with the last sign of the
            device.
        wall: The time here.
    """
    times: dict[tuple[str, str], tuple[WallMs, str]] = {}
    for row, at in ended:
        topic, user, _ = row.key
        if topic.endswith(f"/user:{user}"):
            last = (at, decode_end(row.value).reason)
            times[topic, user] = max(last, times.get((topic, user), last))
    records: list[Row] = []
    for (topic, user), (at, reason) in times.items():
        if intent_of(durable.topic_rows(topic), wall).status == IntentStatus.INVISIBLE:
            continue
        known = durable.get((topic, user, LAST_SEEN_KEY))
        if known is None or decode_last_seen(known.value).at < at:
            records.append(_last_seen(topic, user, at, reason))
    return records


def _last_seen(topic: str, user: str, at: WallMs, reason: str | None) -> Row:
    value = encode_value(LastSeenValue(at, reason))
    return Row((topic, user, LAST_SEEN_KEY), Stamp(0), Origin(""), 0, 1, "", value)

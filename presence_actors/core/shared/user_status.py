"""The fold: what a user shows, from the live entries of `user:alice` and two durable records.

Computed on read, never stored; deterministic. In this order:

1. `invisible` shows what an orderly goodbye at that moment would: the choice's record has it.
   The user's entries say it, too, for where the choice is not known.
2. An entry whose home and holder can be heard makes the user present: with the chosen status
   (away, dnd) if there is a choice, else that of the most available device (dnd > online > away).
3. Only entries in doubt: `unreachable`, with the newest `as_of`.
4. No entry: offline with the last-seen time.

Where the replica may not vouch for absence, `unknown` takes the place of `offline`.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable

import msgspec

from crdt import Row
from presence_actors.core.ids import UserId
from presence_actors.core.instants import WallMs
from presence_actors.core.values import (
    INTENT_KEY,
    LAST_SEEN_KEY,
    EntryValue,
    Goodbye,
    IntentStatus,
    IntentValue,
    LastSeenValue,
    LeaveReason,
    decode_entry,
    decode_intent,
    decode_last_seen,
    entry_intent,
    entry_status,
)
from presence_actors.core.vocabulary import StatusFrame, UserStatus

__all__ = ["fold_user", "goodbye_of", "has_expiry", "intent_expiry", "intent_of"]

_NO_INTENT = IntentValue("", "", "", None)


def intent_of(durable: Iterable[Row], wall: WallMs) -> IntentValue:
    """The user's choice that holds now; the empty one if there is none or it has ended."""
    for row in durable:
        if row.key[2] == INTENT_KEY and row.live:
            intent = decode_intent(row.value)
            return _NO_INTENT if intent.until is not None and intent.until <= wall else intent
    return _NO_INTENT


def intent_expiry(durable: Iterable[Row], wall: WallMs) -> WallMs | None:
    """When the next part of what the user chose ends by itself, if any does."""
    intent = intent_of(durable, wall)
    ends = [intent.until, None if intent.instead is None else intent.instead.until]
    return min((end for end in ends if end is not None and end > wall), default=None)


def has_expiry(durable: Iterable[Row]) -> bool:
    """Whether the user's choice has an end, be it over or not."""
    choices = (row for row in durable if row.key[2] == INTENT_KEY and row.live)
    return any(decode_intent(row.value).until is not None for row in choices)


def fold_user(
    user: UserId,
    entries: Iterable[Row],
    durable: Iterable[Row],
    *,
    doubt: Callable[[Row], WallMs | None],
    is_synced: bool,
    wall: WallMs,
    silent_since: WallMs | None = None,
) -> StatusFrame:
    """What `user` shows.

    Args:
        user: Whom it is about.
        entries: The rows of the user's topic, removed ones among them.
        durable: The user's intent and last-seen records.
        doubt: For a row whose home or holder cannot be heard, the time of the last sign.
        is_synced: Whether absence of entries means absence of the user.
        wall: Now, for choices that end.
        silent_since: If a whole zone cannot be heard, since when: the user may be there.
    """
    records = list(durable)
    intent = intent_of(records, wall)
    hides = intent.status == IntentStatus.INVISIBLE
    visible = [
        row
        for row in entries
        if row.live and not hides and entry_intent(row.status) != IntentStatus.INVISIBLE
    ]
    doubts = [doubt(row) for row in visible]
    heard = [row for row, as_of in zip(visible, doubts, strict=True) if as_of is None]
    if heard:
        best = max(entry_status(row.status) for row in heard)
        word = intent.status or best.word
        return _present(user, UserStatus(word), heard, intent)
    if visible:
        as_of = max(as_of for as_of in doubts if as_of is not None)
        return _present(user, UserStatus.UNREACHABLE, visible, intent, as_of=as_of)
    if not is_synced:
        return StatusFrame(user=user, status=UserStatus.UNKNOWN)
    shown = _gone(records, intent)
    is_over = shown.until is not None and shown.until <= wall
    return StatusFrame(
        user=user,
        status=UserStatus.OFFLINE,
        text="" if is_over else shown.text,
        emoji="" if is_over else shown.emoji,
        as_of=silent_since,
        last_seen=shown.last_seen,
        reason=shown.reason,
    )


def goodbye_of(entries: Iterable[Row], durable: Iterable[Row], wall: WallMs) -> Goodbye:
    """What a user shows from now on who says goodbye on all devices now, or did so before."""
    records = list(durable)
    intent = intent_of(records, wall)
    shown = _gone(records, intent)
    if intent.status == IntentStatus.INVISIBLE or not any(row.live for row in entries):
        return shown
    return msgspec.structs.replace(shown, last_seen=wall, reason=LeaveReason.LEFT)


def _gone(records: list[Row], intent: IntentValue) -> Goodbye:
    """What a user shows of whom no entry is seen."""
    if intent.status == IntentStatus.INVISIBLE:
        return intent.instead or Goodbye()
    last = _last_seen(records)
    at, reason = (None, None) if last is None else (last.at, last.reason)
    return Goodbye(at, reason, intent.text, intent.emoji, intent.until)


def _present(
    user: UserId,
    status: UserStatus,
    rows: list[Row],
    intent: IntentValue,
    *,
    as_of: WallMs | None = None,
) -> StatusFrame:
    values: list[EntryValue] = [decode_entry(row.value) for row in rows]
    return StatusFrame(
        user=user,
        status=status,
        devices=sorted(dict.fromkeys(value.device for value in values)),
        text=intent.text,
        emoji=intent.emoji,
        since=min(value.since for value in values),
        as_of=as_of,
    )


def _last_seen(records: list[Row]) -> LastSeenValue | None:
    for row in records:
        if row.key[2] == LAST_SEEN_KEY and row.live:
            return decode_last_seen(row.value)
    return None

"""Encodes *rules*: the durable records that restrict who sees whom.

The key of a rule is (a user's topic, that user, kind), like that of any durable record.

=====================  =================  ==================================================
kind                   in the topic of    meaning
=====================  =================  ==================================================
``hides/ALICE``        the watcher        ALICE is hidden from the watcher. Gateways apply it
``hidden_from/BOB``    the hidden user    The same block, for listing
``last_seen_private``  the user           Watchers get no last-seen time
``revoked``            a user, or `ALL`   Tokens and permits issued up to a time are refused
``revoked_room/NAME``  the user           The same, for the topic of a room or a watched user.
                                          A ``*`` at its end stands for anything
``revoked_id/JTI``     `ALL`              One token or permit is refused
``forgotten/HASH``     `ALL`              A user is forgotten (`core.markers`)
``erased_by/WORKER``   `ALL`              A worker has erased users (`core.replica.receipts`)
=====================  =================  ==================================================

The first three are *switches*. Switching on has the epoch 2 x its time, and switching off adds one
to the epoch that it has seen. So off never undoes an on that is newer than the one it knew of.

The epoch of a revocation is its time, so it only grows. Every gateway receives all revocations.

Rules are stored on disk. A change to them needs a new version of the file format.
"""

from __future__ import annotations

from typing import Final

import msgspec

from crdt import Key, Origin, Row, Stamp
from presence_actors.core.ids import UserId, user_topic
from presence_actors.core.instants import WallMs
from presence_actors.core.values import FOR_ALL, INTENT_KEY, LAST_SEEN_KEY, NOTIFIED_KEY, Goodbye

__all__ = [
    "ALL",
    "ERASED_BY",
    "FORGOTTEN",
    "HIDDEN_FROM",
    "HIDES",
    "LAST_SEEN_PRIVATE",
    "REVOKED",
    "REVOKED_ID",
    "REVOKED_ROOM",
    "REVOKED_WATCH",
    "ends_at",
    "goodbye_in",
    "has_ended",
    "holder_of",
    "is_on",
    "is_revocation",
    "is_rule",
    "other_user_in",
    "revocation",
    "rule_key",
    "rule_over",
    "switched_at",
    "switched_off",
    "switched_on",
]

HIDES: Final = "hides/"
HIDDEN_FROM: Final = "hidden_from/"
LAST_SEEN_PRIVATE: Final = "last_seen_private"
REVOKED: Final = "revoked"
REVOKED_ROOM: Final = "revoked_room/"
REVOKED_WATCH: Final = REVOKED_ROOM + "user:"
REVOKED_ID: Final = "revoked_id/"
FORGOTTEN: Final = "forgotten/"
ERASED_BY: Final = "erased_by/"
#: Stands for all users of a namespace. No user id has a control character.
ALL: Final = UserId("\x1f")

_OTHER_KINDS: Final = frozenset([INTENT_KEY, LAST_SEEN_KEY, NOTIFIED_KEY])


class _Value(msgspec.Struct, frozen=True, array_like=True, gc=False):
    #: When the record may be dropped, or None.
    ends: WallMs | None = None
    #: What the watcher of a block sees of the hidden user.
    instead: Goodbye | None = None


_ENCODER: Final = msgspec.msgpack.Encoder()
_DECODER: Final = msgspec.msgpack.Decoder(_Value)


def rule_key(namespace: str, user: str, kind: str) -> Key:
    """Return the key of a rule."""
    return user_topic(namespace, user), user, kind


def is_rule(row: Row) -> bool:
    """Return whether a durable record is a rule."""
    return row.key[2] not in _OTHER_KINDS


def is_revocation(row: Row) -> bool:
    """Return whether a durable record is a revocation."""
    return row.key[2].startswith(REVOKED)


def other_user_in(kind: str) -> str | None:
    """Return the user that the kind of a rule names, if any."""
    if kind.startswith(REVOKED_WATCH):
        return kind.removeprefix(REVOKED_WATCH)
    return kind.partition("/")[2] if kind.startswith((HIDES, HIDDEN_FROM)) else None


def holder_of(kind: str) -> str:
    """Return the holder of the rules of a kind: `FOR_ALL` if every gateway receives them."""
    return FOR_ALL if kind.startswith((REVOKED, FORGOTTEN)) else ""


def revocation(key: Key, up_to: WallMs, *, ends: WallMs | None) -> Row:
    """Return an unstamped revocation of all that its key names and that was issued by `up_to`."""
    return Row(key, Stamp(0), Origin(""), up_to, 1, FOR_ALL, _ENCODER.encode(_Value(ends)))


def switched_on(key: Key, wall: WallMs, instead: Goodbye | None = None) -> Row:
    """Return an unstamped switch that is on. `rule_over` orders it after the stored one."""
    return Row(key, Stamp(0), Origin(""), 2 * wall, 1, "", _ENCODER.encode(_Value(None, instead)))


def switched_off(current: Row) -> Row:
    """Return the unstamped switch that undoes `current`, and nothing newer."""
    return Row(
        current.key, Stamp(0), Origin(""), current.epoch | 1, 1, "", _ENCODER.encode(_Value())
    )


def is_on(switch: Row | None) -> bool:
    """Return whether a switch exists and is on."""
    return switch is not None and not switch.epoch & 1


def switched_at(switch: Row) -> WallMs:
    """Return when a switch was last switched on."""
    return WallMs(switch.epoch >> 1)


def goodbye_in(block: Row) -> Goodbye:
    """Return what the watcher of a block sees of the hidden user."""
    return _DECODER.decode(block.value).instead or Goodbye()


def ends_at(rule: Row) -> WallMs | None:
    """Return when a rule ends, or None if it is kept."""
    return _DECODER.decode(rule.value).ends


def has_ended(record: Row, wall: WallMs) -> bool:
    """Return whether a durable record is a rule that has ended. Only rules for all gateways do."""
    end = ends_at(record) if record.holder == FOR_ALL and is_rule(record) else None
    return end is not None and end <= wall


def rule_over(new: Row, current: Row | None) -> Row | None:
    """Return the record to write for a new rule, or None if `current` holds.

    Switching on always succeeds. A repeated block keeps its first goodbye; otherwise the watcher
    would learn whether the user has been online since.
    """
    if current is None:
        return new
    if new.holder == FOR_ALL or not is_on(new):
        return new if new.epoch > current.epoch else None
    value = current.value if is_on(current) else new.value
    return new._replace(epoch=max(new.epoch, (current.epoch | 1) + 1), value=value)

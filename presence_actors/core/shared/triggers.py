"""Encodes the record of a *trigger*: an app server's wish for one webhook once somebody is gone.

A trigger is a switch among the rules (`core.shared.rules`), of the kind `trigger/ROOM<1f>ID`. Its
user is `ALL` if it waits for an empty room, and its room is empty if it waits for an `offline`.

Like any rule it has its user's topic, so that earlier releases can save it, and a marker erases it.
But it is stored in the shard of its *home*, the topic whose rows it depends on.
"""

from __future__ import annotations

import enum
from typing import Final

import msgspec

from crdt import Key, Origin, Row, Stamp
from presence_actors.core.ids import Topic, UserId
from presence_actors.core.instants import WallMs
from presence_actors.core.shared.rules import ALL, TRIGGER, rule_key

__all__ = [
    "Outcome",
    "TriggerValue",
    "armed",
    "ended",
    "home_of",
    "names_in",
    "trigger_in",
    "trigger_key",
]

_SEPARATOR: Final = "\x1f"


class Outcome(enum.StrEnum):
    """Why a trigger has ended."""

    ACCEPTED = "accepted"
    CANCELLED = "cancelled"
    #: Its webhook has failed for `NOTIFICATION_SPAN_MS_MAX`.
    GIVEN_UP = "given_up"


class TriggerValue(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The value of a trigger. Its first three fields are those of any switch."""

    ends: None = None
    instead: None = None
    ended_at: WallMs = WallMs(0)
    #: Setting an armed trigger again keeps this time.
    set_at: WallMs = WallMs(0)
    after_ms: int = 0
    #: Where it was set, and so whose receiver gets it.
    zone: str = ""
    #: Once it has ended: an `Outcome`, and what its webhook said.
    outcome: str = ""
    reason: str | None = None
    left_at: WallMs | None = None


_ENCODER: Final = msgspec.msgpack.Encoder()
_DECODER: Final = msgspec.msgpack.Decoder(TriggerValue)


def trigger_key(namespace: str, name: str, user: str | None, room: str | None) -> Key:
    """Return the key of a trigger. `name` is the app's id, and `room` a topic without namespace."""
    return rule_key(namespace, user or ALL, f"{TRIGGER}{room or ''}{_SEPARATOR}{name}")


def names_in(key: Key) -> tuple[str, UserId | None, str | None]:
    """Return the id, the user and the room in the key of a trigger.

    >>> names_in(trigger_key("default", "seat-1", None, "room:table"))
    ('seat-1', None, 'room:table')
    """
    room, _, name = key[2].removeprefix(TRIGGER).partition(_SEPARATOR)
    return name, None if key[1] == ALL else UserId(key[1]), room or None


def home_of(key: Key) -> Topic:
    """Return the topic whose shard has a durable record of any kind.

    >>> home_of(trigger_key("default", "seat-1", "eve", "room:table"))
    'default/room:table'
    """
    room = names_in(key)[2] if key[2].startswith(TRIGGER) else None
    return Topic(f"{key[0].partition('/')[0]}/{room}" if room else key[0])


def trigger_in(record: Row) -> TriggerValue:
    """Decode a trigger."""
    return _DECODER.decode(record.value)


def armed(key: Key, at: int, value: TriggerValue) -> Row:
    """Return an unstamped trigger that is switched on at this time."""
    return Row(key, Stamp(0), Origin(""), 2 * at, 1, "", _ENCODER.encode(value))


def ended(
    record: Row,
    outcome: Outcome,
    at: WallMs,
    reason: str | None = None,
    left_at: WallMs | None = None,
) -> Row:
    """Return the unstamped trigger that ends `record`, and none that was set later."""
    value = msgspec.structs.replace(
        trigger_in(record), ended_at=at, outcome=outcome, reason=reason, left_at=left_at
    )
    return Row(record.key, Stamp(0), Origin(""), record.epoch | 1, 1, "", _ENCODER.encode(value))

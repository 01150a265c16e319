"""What the opaque value of a row holds, and its status byte.

The map under `crdt/` carries a status byte and bytes; only this module knows what they mean.

========  =======================  =========================================
key       status byte              value
========  =======================  =========================================
session   `EntryStatus` + flags    `EntryValue`
removed   0                        `EndValue`: why it ended
intent    1                        `IntentValue` (durable map)
last seen 1                        `LastSeenValue` (durable map)
========  =======================  =========================================
"""

from __future__ import annotations

import enum
from typing import Final

import msgspec

from presence_actors.core.instants import WallMs

__all__ = [
    "FOR_ALL",
    "INTENT_KEY",
    "LAST_SEEN_KEY",
    "Device",
    "EndValue",
    "EntryStatus",
    "EntryValue",
    "Goodbye",
    "IntentStatus",
    "IntentValue",
    "LastSeenValue",
    "LeaveReason",
    "Meta",
    "decode_end",
    "decode_entry",
    "decode_intent",
    "decode_last_seen",
    "encode_value",
    "entry_intent",
    "entry_status",
    "is_unsure",
    "pack_status",
    "with_intent_of",
]

Meta = dict[str, object]
Device = str

#: The `session` part of the keys of a user's two durable records.
INTENT_KEY: Final = "intent"
LAST_SEEN_KEY: Final = "last_seen"
#: In place of a holder, in choices that every gateway has to know: those that hide a user, and all
#: later ones of that user.
FOR_ALL: Final = "*"

#: Flag in a row on its way to a replica: its gateway does not know yet what the user has chosen.
#: The replica takes the row only in place of a live one. Otherwise it could show a hidden user.
UNSURE: Final = 0x40
_STATUS_MASK: Final = 0x0F
#: The part of the status byte that holds what the user chose to show on all devices.
_CHOICE_MASK: Final = 0x30
_CHOICE_SHIFT: Final = 4


class EntryStatus(enum.IntEnum):
    """What one device shows. Greater is more available, and wins the fold (dnd before all)."""

    AWAY = 1
    ONLINE = 2
    DND = 3

    @property
    def word(self) -> str:
        """The status as clients spell it."""
        return self.name.lower()

    @classmethod
    def of(cls, word: str) -> EntryStatus | None:
        """The status that a client spelt, or None."""
        return _BY_WORD.get(word)


_BY_WORD: Final = {status.name.lower(): status for status in EntryStatus}


class IntentStatus(enum.StrEnum):
    """What a user chose to show, on all devices. The empty word means no choice."""

    NONE = ""
    AWAY = "away"
    DND = "dnd"
    INVISIBLE = "invisible"


#: The choices in the order of their numbers in a status byte.
_CHOICES: Final = tuple(IntentStatus)


class LeaveReason(enum.StrEnum):
    """Why an entry ended. Reaches subscribers."""

    LEFT = "left"
    TIMEOUT = "timeout"
    REPLACED = "replaced"
    KICKED = "kicked"
    GATEWAY_LOST = "gateway_lost"
    RETIRED = "retired"
    ERASED = "erased"


class EntryValue(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """One session in one topic."""

    since: WallMs
    device: Device
    meta: Meta


class EndValue(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The end of one session in one topic."""

    reason: str
    #: On its way to a replica: as `UNSURE`. The replica ends a live entry, and writes nothing else.
    unsure: bool = False


class Goodbye(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """What a user shows after an orderly goodbye."""

    last_seen: WallMs | None = None
    reason: str | None = None
    #: Of the choice before, and when that ends by itself.
    text: str = ""
    emoji: str = ""
    until: WallMs | None = None


class IntentValue(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """What a user chose; empty words where nothing was chosen."""

    status: str
    text: str
    emoji: str
    #: When the choice ends by itself, or None.
    until: WallMs | None
    #: Of somebody invisible: what others see instead.
    instead: Goodbye | None = None
    #: Whether a client repeated the intent in its hello, for a cluster that had lost it.
    restated: bool = False


class LastSeenValue(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """When the last device of a user went, and why."""

    at: WallMs
    reason: str | None = None


_ENCODER: Final = msgspec.msgpack.Encoder(order="deterministic")
_ENTRY: Final = msgspec.msgpack.Decoder(EntryValue)
_END: Final = msgspec.msgpack.Decoder(EndValue)
_INTENT: Final = msgspec.msgpack.Decoder(IntentValue)
_LAST_SEEN: Final = msgspec.msgpack.Decoder(LastSeenValue)


def encode_value(value: EntryValue | EndValue | IntentValue | LastSeenValue) -> bytes:
    """The bytes of a value; equal values have equal bytes."""
    return _ENCODER.encode(value)


def decode_entry(value: bytes) -> EntryValue:
    """The value of a live session row."""
    return _ENTRY.decode(value)


def decode_end(value: bytes) -> EndValue:
    """The value of a removed row."""
    return _END.decode(value)


def decode_intent(value: bytes) -> IntentValue:
    """The value of an intent record."""
    return _INTENT.decode(value)


def decode_last_seen(value: bytes) -> LastSeenValue:
    """The value of a last-seen record."""
    return _LAST_SEEN.decode(value)


def pack_status(
    status: EntryStatus,
    *,
    choice: str = IntentStatus.NONE,
    hidden: bool = False,
    unsure: bool = False,
) -> int:
    """The status byte of a live row; `hidden` is short for the choice `invisible`.

    >>> entry_status(pack_status(EntryStatus.AWAY, choice="dnd"))
    <EntryStatus.AWAY: 1>
    """
    chosen = _CHOICES.index(IntentStatus.INVISIBLE if hidden else IntentStatus(choice))
    return int(status) | chosen << _CHOICE_SHIFT | (UNSURE if unsure else 0)


def entry_status(packed: int) -> EntryStatus:
    """The status in a status byte."""
    return EntryStatus(packed & _STATUS_MASK)


def entry_intent(packed: int) -> IntentStatus:
    """What the user chose to show on all devices."""
    return _CHOICES[(packed & _CHOICE_MASK) >> _CHOICE_SHIFT]


def with_intent_of(packed: int, held: int) -> int:
    """The status in one status byte, and the choice in the other.

    >>> new, held = pack_status(EntryStatus.AWAY), pack_status(EntryStatus.ONLINE, choice="dnd")
    >>> entry_intent(with_intent_of(new, held)).value
    'dnd'
    """
    return packed & _STATUS_MASK | held & _CHOICE_MASK


def is_unsure(packed: int) -> bool:
    """Whether the row's gateway does not know yet what the user has chosen."""
    return bool(packed & UNSURE)

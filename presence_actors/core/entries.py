"""The parts of an entry on which clients and servers agree: statuses, meta and ref.

`core.vocabulary` has the entry as clients see it, and `core.values` as replicas store it.
"""

import enum
import hashlib
from collections.abc import Iterable
from typing import Final

import msgspec

Meta = dict[str, object]
Device = str
#: {name: data}: what a user is doing.
Activities = dict[str, Meta]
#: The claim with a profile, and the field of a meta in which stock clients get it.
PROFILE_FIELD: Final = "presence_profile"


class EntryStatus(enum.IntEnum):
    """The status of one device. Among a user's devices the greatest value wins."""

    AWAY = 1
    ONLINE = 2
    DND = 3

    @property
    def word(self) -> str:
        """The name of the status in client protocols."""
        return _WORDS[self]

    @classmethod
    def of(cls, word: str) -> EntryStatus | None:
        """Return the status with this name, or None."""
        return _BY_NAME.get(word)


_WORDS: Final = {status: status.name.lower() for status in EntryStatus}
_BY_NAME: Final = {word: status for status, word in _WORDS.items()}


class IntentStatus(enum.StrEnum):
    """The status that a user chose for all devices. The empty string means no intent."""

    NONE = ""
    AWAY = "away"
    DND = "dnd"
    INVISIBLE = "invisible"


def meta_size(meta: Meta) -> int:
    """Return the size of `meta` as JSON, in bytes. Small patches can add up to a large one."""
    return len(msgspec.json.encode(meta))


def merge_patch(target: Meta, patch: Meta) -> Meta:
    """Apply an RFC 7396 patch: null removes, objects merge, everything else replaces.

    >>> merge_patch({"a": 1, "b": {"c": 2}}, {"a": None, "b": {"d": 3}})
    {'b': {'c': 2, 'd': 3}}
    """
    merged = dict(target)
    for name, value in patch.items():
        if value is None:
            merged.pop(name, None)
        elif isinstance(value, dict):
            below = merged.get(name)
            merged[name] = merge_patch(below if isinstance(below, dict) else {}, value)
        else:
            merged[name] = value
    return merged


def entry_ref(key: tuple[str, str, str]) -> str:
    """Return the public id of an entry.

    It is a hash of the key, so it is equal at all gateways and does not reveal the session id.
    """
    return hashlib.blake2b("\x00".join(key).encode(), digest_size=8).hexdigest()


def checksum_of(refs: Iterable[str]) -> str:
    """Return the checksum of a room: the XOR of its refs.

    >>> checksum_of(["00000000000000a1", "00000000000000b0"])
    '11'
    """
    checksum = 0
    for ref in refs:
        checksum ^= int(ref, 16)
    return f"{checksum:x}"

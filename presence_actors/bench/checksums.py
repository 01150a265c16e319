"""Computes from the schedule alone what each subscriber must have.

`raw/change_load/state.c` computes the same checksums from the frames that the subscribers read.
"""

from __future__ import annotations

import hashlib
from collections.abc import Iterable, Sequence
from typing import Final

__all__ = ["ExpectedState", "digest"]

_FNV_OFFSET: Final = 0xCBF29CE484222325
_FNV_PRIME: Final = 0x100000001B3
_MODULUS: Final = 2**64


class ExpectedState:
    """The latest change of each client of one load generator."""

    def __init__(self, *, first: int, clients: int, room_size: int) -> None:
        self._first = first
        self._room_size = room_size
        self._entry_hashes = [_entry_hash(first + client, 0) for client in range(clients)]
        self._changes = 0

    def apply(self, senders: Sequence[int]) -> None:
        """Apply one change of each sender in turn. Changes are numbered from 1."""
        latest = {sender: number for number, sender in enumerate(senders, self._changes + 1)}
        for sender, number in latest.items():
            self._entry_hashes[sender] = _entry_hash(self._first + sender, number)
        self._changes += len(senders)

    def checksums(self) -> list[int]:
        """Return for each client the checksum of its room."""
        hashes, size = self._entry_hashes, self._room_size
        rooms = [sum(hashes[at : at + size]) % _MODULUS for at in range(0, len(hashes), size)]
        return [rooms[client // size] for client in range(len(hashes))]


def digest(checksums: Iterable[int]) -> str:
    """Combine the subscribers' checksums into one that is short enough to print."""
    data = b"".join(checksum.to_bytes(8) for checksum in checksums)
    return hashlib.blake2b(data, digest_size=6).hexdigest()


def _entry_hash(user: int, sequence: int) -> int:
    value = _FNV_OFFSET
    for byte in f'"user-{user}""measured"{sequence}'.encode():
        value = (value ^ byte) * _FNV_PRIME % _MODULUS
    value = (value ^ value >> 32) * _FNV_PRIME % _MODULUS
    return value ^ value >> 32

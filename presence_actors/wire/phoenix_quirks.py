"""Recognises the stock clients that need other frames than the JavaScript ones."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

import msgspec

__all__ = ["KOTLIN", "NO_QUIRKS", "PYTHON", "SWIFT", "Quirks", "quirks_of"]


class Quirks(msgspec.Struct, frozen=True, kw_only=True, cache_hash=True):
    """How a stock client differs from the JavaScript ones."""

    #: It closes the connection on a frame above 1 MiB.
    small_frames: bool = False
    #: It keeps one meta per key, applies leaves before joins, and reads a state as joins.
    one_meta: bool = False
    #: After `phx_error` it rejoins only on a new connection.
    stalls_on_error: bool = False
    #: In version 1 it would apply the `phx_close` of a channel that it left to a later channel.
    misreads_close: bool = False
    #: It reads only the `payload` of a broadcast.
    payload_only: bool = False
    #: It disconnects on a text broadcast whose `payload` is not an object.
    objects_only: bool = False


NO_QUIRKS: Final = Quirks()
PYTHON: Final = Quirks(small_frames=True, misreads_close=True, payload_only=True)
SWIFT: Final = Quirks(small_frames=True, one_meta=True, stalls_on_error=True)
KOTLIN: Final = Quirks(one_meta=True, stalls_on_error=True, payload_only=True, objects_only=True)

_LIBRARIES: Final = {"supabase-swift": SWIFT, "realtime-swift": SWIFT, "supabase-kt": KOTLIN}


def quirks_of(headers: Mapping[str, str]) -> Quirks:
    """Return the quirks of the client that sent these request headers.

    >>> quirks_of({"User-Agent": "Python/3.11 websockets/15.0.1"}) is PYTHON
    True
    """
    library = headers.get("X-Client-Info", "").partition("/")[0]
    is_python = " websockets/" in f" {headers.get('User-Agent', '')}"
    return _LIBRARIES.get(library, PYTHON if is_python else NO_QUIRKS)

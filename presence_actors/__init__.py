"""presence-actors: tracks which users are online, and reports uncertainty during partitions.

The names in `__all__` are the public API and must stay compatible; start with `connect`. They are
imported on first use, so that a program loads only the parts it needs. None of them imports `crdt`,
numpy or Ray.
"""

from __future__ import annotations

import importlib
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from presence_actors.client import (
        Connected,
        Count,
        Ended,
        Event,
        EventStream,
        Group,
        GroupCounts,
        GroupEvent,
        Interrupted,
        Join,
        Lagging,
        Leave,
        Members,
        Message,
        PresenceClient,
        Refused,
        Room,
        RoomEvent,
        Snapshot,
        Status,
        Typing,
        Update,
        View,
        Watch,
        connect,
    )
    from presence_actors.config import Knobs
    from presence_actors.core.vocabulary import (
        Entry,
        Member,
        OwnIntent,
        Quality,
        UserStatus,
        profile_of,
    )
    from presence_actors.errors import (
        ConfigError,
        GatewayBusy,
        LocalProtocolError,
        LoggedOut,
        PresenceError,
        ProtocolError,
        RemoteProtocolError,
        SessionLost,
        Unavailable,
        UsageError,
    )

#: The builds of both wheels read this line.
__version__ = "0.6.0"

__all__ = [
    "ConfigError",
    "Connected",
    "Count",
    "Ended",
    "Entry",
    "Event",
    "EventStream",
    "GatewayBusy",
    "Group",
    "GroupCounts",
    "GroupEvent",
    "Interrupted",
    "Join",
    "Knobs",
    "Lagging",
    "Leave",
    "LocalProtocolError",
    "LoggedOut",
    "Member",
    "Members",
    "Message",
    "OwnIntent",
    "PresenceClient",
    "PresenceError",
    "ProtocolError",
    "Quality",
    "Refused",
    "RemoteProtocolError",
    "Room",
    "RoomEvent",
    "SessionLost",
    "Snapshot",
    "Status",
    "Typing",
    "Unavailable",
    "Update",
    "UsageError",
    "UserStatus",
    "View",
    "Watch",
    "connect",
    "profile_of",
]

_MODULES = ("client", "core.vocabulary", "errors", "config")


def __getattr__(name: str) -> object:
    if name in __all__:
        for submodule in _MODULES:
            try:
                module = importlib.import_module(f"{__name__}.{submodule}")
            except AttributeError as error:
                # `from ... import` would take it for a missing name, and drop the cause.
                raise ImportError(f"cannot load {__name__}.{name}: {error}") from error
            if name in vars(module):
                found: object = getattr(module, name)
                globals()[name] = found
                return found
    raise AttributeError(f"module {__name__!r} has no attribute {name!r}")


def __dir__() -> list[str]:
    return sorted({*globals(), *__all__})

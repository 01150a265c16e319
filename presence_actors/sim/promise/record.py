"""What users did, what happened to the machines, and what each watcher was told.

A record has only what can be observed from outside a cluster. Times are milliseconds on one clock.
"""

from __future__ import annotations

import enum
from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass, field
from typing import Final

__all__ = [
    "NEVER",
    "STATUS",
    "Cut",
    "Device",
    "Hiding",
    "Interface",
    "Look",
    "Record",
    "Screen",
    "Span",
    "Stay",
    "look_of",
]

#: The end of something that lasts.
NEVER: Final = 1 << 60
#: Stands for a user's status, in place of the name of a room.
STATUS: Final = "status"

Span = tuple[int, int]


@dataclass(slots=True)
class Stay:
    """One connection of a device, from the welcome until either end has lost it."""

    machine: str
    begin: int
    end: int = NEVER
    #: Whether the device signed off, or the gateway died. Otherwise the connection broke.
    has_left: bool = False
    has_died: bool = False


@dataclass(slots=True, eq=False)
class Device:
    """One session of a user."""

    user: str
    stays: list[Stay] = field(default_factory=list)
    #: {room: when the device joined it}. It stays until it signs off.
    rooms: dict[str, int] = field(default_factory=dict)


@dataclass(slots=True)
class Hiding:
    """The time from a device's `invisible` until its user chooses something else."""

    device: Device
    begin: int
    end: int = NEVER


@dataclass(slots=True)
class Cut:
    """A time in which two groups of machines cannot reach each other."""

    side: Collection[str]
    other: Collection[str]
    begin: int
    end: int = NEVER

    def separates(self, one: str, other: str) -> bool:
        """Return whether two machines are on different sides."""
        pairs = ((one, other), (other, one))
        return any(here in self.side and there in self.other for here, there in pairs)


class Interface(enum.StrEnum):
    """How a watcher is told."""

    NATIVE = "native"
    STOCK = "stock"
    HTTP = "http"
    STREAM = "stream"
    WEBHOOK = "webhook"


class Look(enum.Enum):
    """How a watcher is shown one user, as a status or in a room."""

    #: The watcher has no gateway, or the status is `unknown`.
    NOTHING = "nothing"
    ABSENT = "absent"
    PRESENT = "present"
    MAYBE_ABSENT = "absent with a mark"
    MAYBE_PRESENT = "present with a mark"

    @classmethod
    def of(cls, *, is_listed: bool, is_marked: bool) -> Look:
        """Return the look of a user that a room or a status has or lacks."""
        if is_marked:
            return cls.MAYBE_PRESENT if is_listed else cls.MAYBE_ABSENT
        return cls.PRESENT if is_listed else cls.ABSENT


def look_of(status: str, as_of: int | None) -> Look:
    """Return the look of a status."""
    if status == "unknown":
        return Look.NOTHING
    is_marked = as_of is not None or status == "unreachable"
    return Look.of(is_listed=status != "offline", is_marked=is_marked)


@dataclass(slots=True, eq=False)
class Screen:
    """All that one watcher was shown.

    A native client keeps its screen across connections. Stock clients and event streams get a new
    one with each. An HTTP response or a webhook speaks only of its own moment.
    """

    name: str
    interface: Interface
    #: {(room or `STATUS`, user): [(time, look)]}.
    looks: dict[tuple[str, str], list[tuple[int, Look]]] = field(default_factory=dict)
    #: Set once the watcher has gone, so that its final state says nothing.
    is_closed: bool = False

    @property
    def is_momentary(self) -> bool:
        """Whether a look holds only at its time, and not until the next one."""
        return self.interface in (Interface.HTTP, Interface.WEBHOOK)

    def show(self, at: int, topic: str, looks: Mapping[str, Look]) -> None:
        """Record the looks of users in a room, or their statuses."""
        for user, look in looks.items():
            earlier = self.looks.setdefault((topic, user), [])
            if self.is_momentary or not earlier or earlier[-1][1] is not look:
                earlier.append((at, look))

    def show_room(
        self, at: int, room: str, users: Iterable[str], listed: Collection[str], *, is_marked: bool
    ) -> None:
        """Record which of `users` a room lists. A room has a mark unless it is `complete`."""
        self.show(at, room, {u: Look.of(is_listed=u in listed, is_marked=is_marked) for u in users})

    def darken(self, at: int) -> None:
        """Record that the watcher has lost its gateway."""
        for topic, user in self.looks:
            self.show(at, topic, {user: Look.NOTHING})


@dataclass(slots=True)
class Record:
    """One run."""

    #: The settings of the cluster, as its welcome gives them.
    lease_ms: int
    grace_ms: int
    devices: list[Device] = field(default_factory=list)
    hidings: list[Hiding] = field(default_factory=list)
    cuts: list[Cut] = field(default_factory=list)
    #: Each fault, until its cut has healed and its machines have returned or been removed.
    faults: list[Span] = field(default_factory=list)
    screens: list[Screen] = field(default_factory=list)
    end: int = NEVER

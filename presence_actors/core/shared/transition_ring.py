"""Stores the latest transitions of all users in a bounded number of bytes.

The ring is a queue of pages of equal size. Each is allocated when the previous one is full, and
replaces the oldest at the limit. In a page, encoded records grow from the front and their *slots*
from the back. A slot has the hash of the user's topic, so a lookup searches only the slots, in C.
The ring has no Python object per record or per user, and no index to maintain.

A marker does not tell its user (`core.shared.rules`), so a sweep tests every record and overwrites
those of forgotten users. Lookups skip these records from the moment the marker arrives.
"""

import struct
from collections import deque
from collections.abc import Iterator
from hashlib import blake2b
from itertools import chain, islice
from typing import Final

import msgspec

from presence_actors.core.explanation import Recorded
from presence_actors.core.instants import Instant, Now, WallMs
from presence_actors.core.limits import TRANSITION_RING_BYTES_MAX, TRANSITIONS_SHOWN_MAX
from presence_actors.core.shared.rules import Markers

_PAGE_BYTES: Final = 32 * 1024
#: An upper bound for the Python objects around a page.
_PAGE_OVERHEAD_BYTES: Final = 512
_KEY_BYTES: Final = 8
#: The hash of the topic, and the start and end of the record. All zero once the record is erased.
_SLOT: Final = struct.Struct(f"<{_KEY_BYTES}sHH")
#: A sweep visits one page in each step.
_STEP_MS: Final = 25
_LATEST: Final = TRANSITIONS_SHOWN_MAX + 1

_ENCODER: Final = msgspec.msgpack.Encoder()
#: The user's topic, the time of the user's marker as known to the writer or 0, and the transition.
_DECODER: Final = msgspec.msgpack.Decoder(tuple[str, int, Recorded])


class _Page:
    __slots__ = ("data", "opened", "records_end", "slots_start")

    def __init__(self, opened: WallMs) -> None:
        self.data = bytearray(_PAGE_BYTES)
        self.opened = opened
        self.records_end = 0
        self.slots_start = _PAGE_BYTES

    def has_room(self, record: bytes) -> bool:
        return self.records_end + len(record) + _SLOT.size <= self.slots_start

    def add(self, key: bytes, record: bytes) -> None:
        start = self.records_end
        self.records_end += len(record)
        self.slots_start -= _SLOT.size
        self.data[start : self.records_end] = record
        _SLOT.pack_into(self.data, self.slots_start, key, start, self.records_end)

    def slots_of(self, key: bytes) -> Iterator[int]:
        """Yield the slots with this key, newest first."""
        slot = self.data.find(key, self.slots_start)
        while slot >= 0:
            if (slot - self.slots_start) % _SLOT.size == 0:
                yield slot
            slot = self.data.find(key, slot + 1)

    def read(self, slot: int) -> tuple[str, int, Recorded] | None:
        _, start, end = _SLOT.unpack_from(self.data, slot)
        return _DECODER.decode(self.data[start:end]) if end else None

    def erase(self, slot: int) -> None:
        _, start, end = _SLOT.unpack_from(self.data, slot)
        self.data[start:end] = bytes(end - start)
        _SLOT.pack_into(self.data, slot, b"", 0, 0)


class TransitionRing:
    """The transitions that one gateway or worker has recorded.

    Args:
        markers: The forgotten users. Call `note_marker` when one is added.
        started: When the process started.
        bytes_max: The memory of the full ring.
    """

    def __init__(
        self, markers: Markers, started: WallMs, *, bytes_max: int = TRANSITION_RING_BYTES_MAX
    ) -> None:
        self._markers = markers
        self._started = started
        self._pages: deque[_Page] = deque()
        self._pages_max = max(1, bytes_max // (_PAGE_BYTES + _PAGE_OVERHEAD_BYTES))
        #: The number of pages dropped so far. Pages are numbered from the first one ever.
        self._dropped = 0
        #: The numbers of the pages that the sweep has yet to visit, in order.
        self._unswept: dict[int, None] = {}
        self._next_step = Instant(0)

    @property
    def is_full(self) -> bool:
        """Whether the ring has dropped transitions to make room."""
        return self._dropped > 0

    @property
    def since(self) -> WallMs:
        """The time from which the ring has every transition."""
        return self._pages[0].opened if self._dropped else self._started

    def add(self, topic: str, recorded: Recorded, now: Now, *, forgotten_at: int = 0) -> None:
        """Record a transition of the user with this topic.

        `forgotten_at` is the time of the user's marker when the session or intent began, or 0. The
        transition is erased by any later marker.
        """
        record = _ENCODER.encode((topic, forgotten_at, recorded))
        if len(record) > _PAGE_BYTES - _SLOT.size or self._is_erased(topic, forgotten_at):
            return  # Only a faulty zone can send names of that length.
        pages = self._pages
        if not pages or not pages[-1].has_room(record):
            if len(pages) == self._pages_max:
                pages.popleft()
                self._unswept.pop(self._dropped, None)
                self._dropped += 1
            pages.append(_Page(now.wall))
        pages[-1].add(_key_of(topic), record)

    def latest(self, topic: str) -> list[Recorded]:
        """Return a user's last transitions, oldest first: one more than an explanation shows."""
        key = _key_of(topic)
        stored = chain(*(map(page.read, page.slots_of(key)) for page in reversed(self._pages)))
        found = [
            recorded
            for owner, forgotten_at, recorded in filter(None, islice(stored, _LATEST))
            if owner == topic and not self._is_erased(topic, forgotten_at)
        ]
        return found[::-1]

    def note_marker(self) -> None:
        """Sweep all pages once more. Those that a running sweep has not reached stay first."""
        self._unswept.update(dict.fromkeys(range(self._dropped, self._dropped + len(self._pages))))

    def deadline(self) -> Instant | None:
        """Return when the next step of a sweep is due."""
        return self._next_step if self._unswept else None

    def run_due(self, now: Now) -> None:
        """Take the step of a sweep that is due."""
        if not self._unswept or now.instant < self._next_step:
            return
        self._next_step = Instant(now.instant + _STEP_MS)
        number = next(iter(self._unswept))
        del self._unswept[number]
        page = self._pages[number - self._dropped]
        for slot in range(page.slots_start, _PAGE_BYTES, _SLOT.size):
            stored = page.read(slot)
            if stored is not None and self._is_erased(stored[0], stored[1]):
                page.erase(slot)

    def _is_erased(self, topic: str, forgotten_at: int) -> bool:
        if not self._markers:
            return False
        user = topic.partition("/user:")[2]
        return forgotten_at < (self._markers.forgotten_at(topic, user) or 0)


def _key_of(topic: str) -> bytes:
    return blake2b(topic.encode(), digest_size=_KEY_BYTES).digest()

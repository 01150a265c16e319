"""Gives each pair of nodes of a large zone one *slot* per *pulse*, for all that can wait.

In a large zone a pair has only a few rows per second, so without a pulse nearly each row and each
acknowledgement costs a frame. With it, changes, requests to watch, acknowledgements, beats and
their answers wait for the slot. What somebody waits for goes at once (`Stream.release`).

Slots follow the wall clock, so both seats of a node send in the same tick, and frames of different
nodes arrive together. Only the cost depends on that: two nodes need not agree on the time, or even
on the pulse.

Rejected designs: SWIM probes only some peers, but to promise that what has no mark is fresh, a
gateway needs a sign of life on every link that could bring it news. A tier of relays adds a hop.

The price: changes reach watchers up to 500 ms later, and a very large service still needs several
zones.
"""

from functools import lru_cache
from typing import Final

from presence_actors.config import Knobs
from presence_actors.core.ids import NodeId
from presence_actors.core.instants import JITTER_MS, Instant, Now

#: (the number of workers above which a pulse applies, that pulse).
_PULSES: Final = ((150, 500), (75, 250), (16, 125))
#: Fewer slots save wake-ups, and more keep each tick short.
_PEERS_PER_SLOT: Final = 16


def pulse_ms_of(workers: int, knobs: Knobs) -> int:
    """Return the pulse of a zone, or 0 for none. It divides the interval of the beats.

    >>> [pulse_ms_of(workers, Knobs()) for workers in (16, 17, 75, 76, 150, 151)]
    [0, 125, 125, 250, 250, 500]
    >>> [pulse_ms_of(100, Knobs(pulse_ms=forced)) for forced in (1, 300, 2_000)]
    [0, 250, 500]
    """
    wanted = knobs.pulse_ms or next((ms for above, ms in _PULSES if workers > above), 0)
    if wanted <= knobs.flush_ms:
        return 0
    return knobs.gateway_beat_ms // -(-knobs.gateway_beat_ms // wanted)


class Pulse:
    """The slots of one seat. A late tick serves all the slots that it has missed."""

    def __init__(self, node: NodeId, knobs: Knobs) -> None:
        self._node = node
        self._knobs = knobs
        self.ms = 0
        #: When the next slot begins. None without a pulse.
        self.deadline: Instant | None = None
        #: The slots in a pulse, and between two beats.
        self._slots = self._beat_slots = 1
        #: The number of the current slot, or None if the next tick is to serve all peers.
        self._slot: int | None = None
        #: The number of slots, up to the current one, that this tick serves.
        self._served = 0

    def note_size(self, workers: int, now: Now) -> bool:
        """Set the size of the zone, and return whether that changes the slots."""
        ms = pulse_ms_of(workers, self._knobs)
        slots = max(1, -(-workers // _PEERS_PER_SLOT)) if ms else 1
        if (ms, slots) == (self.ms, self._slots):
            return False
        self.ms, self._slots, self._slot, self.deadline = ms, slots, None, now.instant
        self._beat_slots = slots * (self._knobs.gateway_beat_ms // ms if ms else 1)
        return True

    def ms_with(self, peer: str) -> int:
        """Return the pulse towards a seat. There is none within a node."""
        return self.ms if self.ms and _index_of(peer) != _index_of(self._node) else 0

    def advance(self, now: Now) -> bool:
        """Begin a tick, and return whether it serves any slot."""
        if self.deadline is None or now.instant < self.deadline:
            return False
        before, self._served, self.deadline = self._slot, self._beat_slots, None
        if self.ms:
            slot = self._slot = (now.wall + JITTER_MS) * self._slots // self.ms
            if before is not None and slot > before:  # Otherwise the clock was set back.
                self._served = slot - before
            self.deadline = Instant(now.instant - now.wall - (-(slot + 1) * self.ms // self._slots))
        return True

    def serves(self, peer: str, *, with_beat: bool = False) -> bool:
        """Return whether this tick has the peer's slot, or that of them which carries the beat."""
        place = (self._slot or 0) + _index_of(peer) - _index_of(self._node)
        return place % (self._beat_slots if with_beat else self._slots) < self._served


@lru_cache(maxsize=4096)
def _index_of(seat: str) -> int:
    """Return the number in a name or id such as `a/w12`, which the seats of a node share."""
    return int(seat.split("/")[1][1:])

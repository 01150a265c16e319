"""Gives each refused client its own time to return, at the pace at which clients really get in.

Every failed attempt costs CPU that an admission lacks, so slots that are too close prolong a storm.
But nothing wakes a client early, so slots that are too far apart leave a gateway idle once it has
recovered. Two bounds limit that: a lowest pace, and a longest delay that grows with the storm's
age. Beyond that delay, the slots begin again at half of it. The nearer ones are taken already, so
a client that got one of those would only be refused again. This way each of its refusals lasts
longer than the one before, although the gateway does not know who it is.

A tenant with few refusals does not wait for the slots of one with many. It gets the time that its
client would have if the tenants took turns, whenever that is earlier.
"""

import math
from typing import Final

from presence_actors.core.ids import DEFAULT_NAMESPACE

_MS_PER_S: Final = 1_000
#: The time over which admissions are averaged.
_AVERAGED_MS: Final = 1_000
#: Slots come this much faster than admissions, since other gateways take a part of the retries.
_FACTOR: Final = 2
#: And at least this many a second, since a process is slowest just when it refuses most.
_PER_S_MIN: Final = 100
#: The longest delay as a storm begins, and what each ms of its age adds to that.
_DELAY_MS_START: Final = 8_000
_DELAY_PER_AGE: Final = 2
#: How often tenants without a slot ahead are forgotten.
_SWEEP_MS: Final = 1_000


class RetrySlots:
    """The slots of one gateway. The caller passes the time.

    Args:
        per_s: The highest pace.
        delay_ms_max: The longest delay at any age. A client would treat a longer one as a refusal.
    """

    def __init__(self, *, per_s: int, delay_ms_max: int) -> None:
        self._per_s = per_s
        self._delay_ms_max = delay_ms_max
        #: Admissions per second, as of `_noted_ms`.
        self._admitted = self._noted_ms = 0.0
        self._last_slot = 0.0
        #: A storm begins with a refusal, and ends when no slot is left ahead.
        self._began_ms = self._ends_ms = -math.inf
        #: The latest slot of each tenant.
        self._last_of: dict[str, float] = {}
        self._sweep_at_ms = 0.0

    def note_admitted(self, count: int, now_ms: float) -> None:
        """Record that clients have got in."""
        kept = math.exp((self._noted_ms - now_ms) / _AVERAGED_MS)
        self._admitted = self._admitted * kept + count * _MS_PER_S / _AVERAGED_MS
        self._noted_ms = now_ms

    def assign(self, now_ms: float, tenant: str = DEFAULT_NAMESPACE) -> int:
        """Take the next slot, and return the delay until it in ms."""
        self.note_admitted(0, now_ms)
        if now_ms > self._ends_ms:
            self._began_ms = now_ms
        age_ms = now_ms - self._began_ms
        delay_ms_max = min(self._delay_ms_max, _DELAY_MS_START + _DELAY_PER_AGE * age_ms)
        gap_ms = _MS_PER_S / min(self._per_s, max(_PER_S_MIN, _FACTOR * self._admitted))
        self._last_slot = max(self._last_slot, now_ms) + gap_ms
        if self._last_slot > now_ms + delay_ms_max:
            self._last_slot = now_ms + delay_ms_max / 2
        self._ends_ms = max(self._ends_ms, self._last_slot)
        if now_ms >= self._sweep_at_ms:
            self._last_of = {one: at for one, at in self._last_of.items() if at > now_ms}
            self._sweep_at_ms = now_ms + _SWEEP_MS
        own = max(self._last_of.setdefault(tenant, now_ms), now_ms) + gap_ms * len(self._last_of)
        slot = self._last_of[tenant] = min(self._last_slot, own)
        return max(1, round(slot - now_ms))

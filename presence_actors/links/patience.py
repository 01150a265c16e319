"""Lengthens the timeouts of a hub's links while its own process is starved of CPU.

A starved process cannot finish a handshake in half a second, and its peers may be no better off.
With fixed timeouts, a busy zone would lose all its links for as long as it is busy, and with them
its leases. Marks are not delayed by this, since the state machines watch for silence themselves.
"""

from typing import Final

#: A timer that fires less late than this shows no starvation.
_LATE_MS_MIN: Final = 250
#: A handshake waits for a core several times, at both ends.
_TURNS: Final = 6
#: The greatest extension, and how long one lasts.
_EXTRA_MS_MAX: Final = 10_000
_MEMORY_MS: Final = 15_000


class Patience:
    """The time to add to each timeout.

    >>> patience = Patience()
    >>> patience.note(due=0, now=500)
    >>> patience.extra_ms(500), patience.extra_ms(60_000)
    (3000, 0)
    """

    def __init__(self) -> None:
        self._extra_ms = self._until = 0

    def note(self, *, due: int, now: int) -> None:
        """Record when a timer has fired."""
        extra_ms = min(_EXTRA_MS_MAX, _TURNS * (now - due))
        is_fading = 2 * (self._until - now) < _MEMORY_MS
        if now - due >= _LATE_MS_MIN and (extra_ms >= self._extra_ms or is_fading):
            self._extra_ms, self._until = extra_ms, now + _MEMORY_MS

    def extra_ms(self, now: int) -> int:
        """Return the present extension."""
        return self._extra_ms if now < self._until else 0

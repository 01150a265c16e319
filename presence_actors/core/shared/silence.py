"""Tracks whether any server that could hold a session is silent. If so, no `offline` is certain."""

from collections.abc import Iterable

from presence_actors.config import Knobs
from presence_actors.core.instants import Instant, Now, WallMs


class Silence:
    """The silent servers, until `linger_ms` after the last of them has returned.

    A gateway that returns must load the intents of its new sessions before it can announce them.
    Without the delay, those users would be `offline` for certain.

    After `unreachable_ms_max`, the other side may have ended sessions that still run. Their gateway
    refutes that, unless it falls silent just then. So the mark stays until that would be noticed.

    A silence that returns within `relapse_ms` lasts at least that long. Otherwise one stuttering
    server would make the mark blink at every client.
    """

    def __init__(self, knobs: Knobs, *, relapse_ms: int = 0, meets_until: int = 0) -> None:
        self._knobs = knobs
        #: A silence that ends by then was only the wait for the first contact.
        self._meets_until = meets_until
        self._relapse_ms = relapse_ms
        #: Until when a new silence counts as a relapse, and until when the present one stays.
        self._wary_until = self._stays_until = 0
        self.linger_ms = knobs.peer_silence_ms
        #: When the silence ends. None while a server is silent, and once it has ended.
        self.ends_at: Instant | None = None
        #: The oldest last contact since the silence began, or None if there is no silence.
        self.since: WallMs | None = None
        self.names: list[str] = []

    @property
    def lasts(self) -> bool:
        """Whether a server has yet to return."""
        return self.since is not None and self.ends_at is None

    def note_lapse(self) -> None:
        """Forget the relapses so far, since a server that has lapsed no longer stutters."""
        self._wary_until = self._stays_until = 0
        self.ends_at = None

    def note(
        self, contacts: Iterable[tuple[str, WallMs]], time: Now, *, may_end: bool = True
    ) -> None:
        """Set the silent servers, each with its last contact."""
        now, knobs = time.instant, self._knobs
        if silent := sorted(contacts):
            if not self.lasts and now < max(self._wary_until, self._stays_until):
                self._stays_until = now + self._relapse_ms
            oldest = min(at for _, at in silent) or WallMs(1)  # Clients take 0 for no mark.
            self.names = list(dict.fromkeys(name for name, _ in silent))
            self.since, self.ends_at = min(oldest, self.since or oldest), None
        elif self.since is not None:
            was_long = time.wall - self.since >= knobs.unreachable_ms_max
            linger_ms = self.linger_ms + was_long * 2 * knobs.unreachable_after_ms
            self.ends_at = self.ends_at or Instant(max(now + linger_ms, self._stays_until))
            if may_end and now >= self.ends_at:
                self.since, self.names, self.ends_at = None, [], None
                self._wary_until = now + self._relapse_ms if now > self._meets_until else 0

"""Which gateway a client dials next, and when.

After a connection that stood, each known gateway is tried once within the grace, so that others do
not notice the interruption. Further failures double the wait. All waits are drawn at random up to
their bound: clients that lost the same gateway must not return in one moment.
"""

from __future__ import annotations

from typing import Final

from presence_actors.config import Knobs
from presence_actors.core.chance import Rng
from presence_actors.core.vocabulary import Err, Goaway

__all__ = ["ReconnectPolicy"]

#: The first wait after a loss is at most this, and a tenth of the grace.
_QUICK_MS_MAX: Final = 1_000
#: How long an attempt may take until the welcome; doubled with each round through all gateways,
#: since a gateway in a storm is slow, and giving up on it would feed the storm.
_GREETING_MS_MAX: Final = 5_000
_GREETING_MS_LIMIT: Final = 20_000
#: Gateways of which the welcome may tell. Beyond: ignored.
_GATEWAYS_MAX: Final = 64


class ReconnectPolicy:
    """The known gateways and the attempts to reach one.

    Args:
        urls: The gateways to try, in this order; others are learnt.
        knobs: Waits, and the grace until a gateway tells its own.
        rng: Spreads the waits.
    """

    def __init__(self, urls: list[str], knobs: Knobs, rng: Rng) -> None:
        self._given = list(urls)
        self._learnt: list[str] = []
        self._knobs = knobs
        self._rng = rng
        #: The gateway that is in use, or is tried next.
        self.url = urls[0]
        #: Attempts since a connection stood.
        self.attempts = 0
        self.grace_ms = knobs.grace_connection_ms
        #: How long the current attempt may take until the welcome.
        self.greeting_ms = 0
        #: What the gateway sent before it closes. `note_lost` clears both, a welcome the error.
        self.goaway: Goaway | None = None
        self.error: Err | None = None

    @property
    def urls(self) -> list[str]:
        """All known gateways, in the order in which they are tried."""
        return list(dict.fromkeys([*self._given, *self._learnt, self.url]))

    def learn(self, gateways: list[str], *, more: bool = False) -> None:
        """Replace what earlier gateways said of each other, or add to it."""
        # Never from an encrypted connection to a plain one: the token would be readable.
        is_secure = self._given[0].startswith("wss:")
        urls = [_with_path(url) for url in gateways if url.startswith("wss:") or not is_secure]
        known = [*self._learnt, *urls] if more else urls
        self._learnt = list(dict.fromkeys(known))[:_GATEWAYS_MAX]

    def advance(self) -> None:
        """Go on to the next gateway."""
        urls = self.urls
        self.url = urls[(urls.index(self.url) + 1) % len(urls)]

    def note_connected(self, url: str) -> None:
        """A connection to this gateway stands: all others are fresh again."""
        self.url, self.attempts = url, 0

    def begin(self) -> None:
        """Count an attempt, and set its `greeting_ms`."""
        count = len(self.urls)
        greeting_ms = max(100, min(_GREETING_MS_MAX, self.grace_ms // (2 * count)))
        doublings = min(self.attempts // count, 10)
        self.attempts += 1
        self.greeting_ms = min(greeting_ms << doublings, _GREETING_MS_LIMIT)

    def note_lost(self, *, drained: bool) -> int:
        """Move on after a lost connection or a failed attempt, and return the wait in ms."""
        wait_ms = self.wait_ms(self.goaway, self.error, drained=drained)
        self.goaway = self.error = None
        self.advance()
        return wait_ms

    def wait_ms(
        self, goaway: Goaway | None = None, error: Err | None = None, *, drained: bool = False
    ) -> int:
        """How long to wait before the next attempt.

        Args:
            goaway: What the gateway said before it closed the connection.
            error: The error that it gave before that.
            drained: Whether it sends all its clients away.
        """
        count = len(self.urls)
        quick_ms = max(1, min(_QUICK_MS_MAX, self.grace_ms // 10, self.grace_ms // (2 * count)))
        least_ms = (error.retry_after_ms or 0) if error is not None else 0
        if drained:
            bound_ms = min(self._knobs.reconnect_jitter_ms, self.grace_ms * 2 // 3)
            if goaway is not None:
                least_ms = max(least_ms, goaway.retry_in_ms)
                bound_ms = min(bound_ms, goaway.jitter_ms)
        else:
            doublings = max(0, min(self.attempts - count + 1, 30))
            bound_ms = min(quick_ms << doublings, self._knobs.reconnect_ms_max)
        return least_ms + int(self._rng.random() * max(bound_ms, quick_ms))


def _with_path(url: str) -> str:
    """A gateway's address as a client is given it: otherwise it would be known twice.

    >>> _with_path("ws://127.0.0.1:4000"), _with_path("wss://presence.example/eu")
    ('ws://127.0.0.1:4000/ws', 'wss://presence.example/eu')
    """
    scheme, _, rest = url.partition("://")
    host, _, path = rest.partition("/")
    return url if path else f"{scheme}://{host}/ws"

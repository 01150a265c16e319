"""Gets the token for each connection from the application's function, which may be slow."""

import asyncio
import math
from collections.abc import Awaitable, Callable
from typing import Final

from presence_actors.client.arguments import token_of
from presence_actors.errors import LoggedOut

#: How long an attempt waits for the function. The next attempt calls it again.
WAIT_MS_MAX: Final = 10_000
#: The same if there is an earlier token, with which the session is back within its grace period.
_PATIENCE_S: Final = 2.0
#: How long an unused token serves later attempts, on top of the time that its fetch took.
_SPARE_S: Final = 1.0


class Tokens:
    """Calls a token function. A call outlives the attempt that began it, and serves the next.

    Args:
        get_token: The application's function.
        on_logout: Is called when the function raises `LoggedOut`.
    """

    def __init__(
        self, get_token: Callable[[], str | Awaitable[str]], on_logout: Callable[[LoggedOut], None]
    ) -> None:
        self._get_token = get_token
        self._on_logout = on_logout
        #: The token that was shown last, unless a gateway has refused it.
        self.last: str | None = None
        #: Whether a gateway has accepted `last`, and has sent the client on with it.
        self.is_sent_on = False
        #: The calls whose token no gateway has been shown.
        self._calls: list[asyncio.Task[str]] = []
        #: The loop time of the latest call, and the earliest of the next.
        self._called_at = self._call_at = -math.inf

    async def fetch(self) -> str:
        """Call the function, and return its token."""
        try:
            return await token_of(self._get_token)
        except LoggedOut as logout:
            self._on_logout(logout)
            raise

    async def for_attempt(self) -> str:
        """Return the token for a new connection: the last one if the function is slow or fails.

        Without that, an exception of the function passes through.

        Raises:
            TimeoutError: The function has not answered.
        """
        is_sent_on, self.is_sent_on = self.is_sent_on, False
        if is_sent_on and self.last:
            return self.last
        # Otherwise a round through dead gateways would ask the app server once for each of them.
        if (now := asyncio.get_running_loop().time()) >= self._call_at:
            self._call(now)
        # Patience counts from the call. Otherwise each dead gateway would cost it anew.
        wait_s = self._called_at + _PATIENCE_S - now if self.last else WAIT_MS_MAX / 1_000
        done, _ = await asyncio.wait(
            self._calls, timeout=max(0, wait_s), return_when=asyncio.FIRST_COMPLETED
        )
        for call in done:
            if call.exception() is None or not self.last:
                return call.result()
        if self.last:
            return self.last
        raise TimeoutError(f"the token function has not answered in {wait_s:g} s")

    def _call(self, began: float) -> None:
        def note_answer(call: asyncio.Task[str]) -> None:
            has_failed = call.cancelled() or call.exception() is not None
            if call in self._calls:
                now = call.get_loop().time()
                self._call_at = -math.inf if has_failed else now + _SPARE_S + (now - began)

        # A call that has timed out may still answer first. Of several, the oldest is the nearest.
        waiting = [call for call in self._calls if not call.done()]
        for call in waiting[1:]:
            call.cancel()
        self._calls = [*waiting[:1], asyncio.create_task(self.fetch())]
        self._calls[-1].add_done_callback(note_answer)
        self._called_at, self._call_at = began, began + WAIT_MS_MAX / 1_000

    def note_hello(self, token: str) -> None:
        """Record that a connection's first hello has carried the result of `for_attempt`."""
        self.last = token
        if any(call.done() for call in self._calls):
            self.cancel()

    def take_late(self) -> asyncio.Task[str] | None:
        """Return the call that the last hello did not wait for, if any."""
        late = self._calls.pop() if self._calls else None
        self.cancel()
        return late

    def cancel(self) -> None:
        """End the calls that are under way, and forget an unused token."""
        for call in self._calls:
            call.cancel()
        self._calls, self._call_at = [], -math.inf

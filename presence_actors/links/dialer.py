"""Keeps one target connected: dials, waits for the link to end, pauses, and dials again.

A target is a node name with an address, or a *seed*, which is only an address. A seed's name is
learnt in the handshake. The dialer is idle while any link with that name is open.
"""

import asyncio
import random
from collections.abc import Awaitable, Callable

from presence_actors.links.connection import LinkConnection
from presence_actors.links.faults import LinkFaults
from presence_actors.links.limits import LinkLimits
from presence_actors.links.link import LinkClosed

#: Pauses vary by this fraction, so that nodes that lose a peer together do not retry together.
_JITTER = 0.2


class Dialer:
    """Dials one address until stopped.

    Args:
        name: The expected node name; None for a seed.
        address: Host and port.
        make_connection: Creates the connection for an attempt.
        unlinked: Returns once no link with the given name is open, in either direction.
        report: Called with the code and reason of a failed attempt.
        limits: Connect timeout and retry intervals.
        rng: Randomness for the jitter.
        faults: Injected faults. A partition makes attempts time out.
    """

    def __init__(
        self,
        name: str | None,
        address: tuple[str, int],
        *,
        make_connection: Callable[[], LinkConnection],
        unlinked: Callable[[str], Awaitable[None]],
        report: Callable[[str, str], None],
        limits: LinkLimits,
        rng: random.Random,
        faults: LinkFaults | None,
    ) -> None:
        #: The target's name. For a seed, the name of the last peer reached.
        self.name = name
        self.address = address
        self.is_seed = name is None
        #: The code and reason of the latest failure.
        self.failure: tuple[str, str] | None = None
        self._make_connection = make_connection
        self._unlinked = unlinked
        self._report = report
        self._limits = limits
        self._rng = rng
        self._faults = faults
        self._connection: LinkConnection | None = None
        #: How the latest attempt ended, if it connected.
        self._closed: LinkClosed | None = None
        self._task: asyncio.Task[None] | None = None

    @property
    def peer_name(self) -> str | None:
        """The name of this dialer's current or last peer."""
        peer = self._connection.peer if self._connection is not None else None
        return self.name if peer is None else peer.name

    def start(self) -> None:
        """Start dialling."""
        name = f"dial {self.name or self.address}"
        self._task = asyncio.get_running_loop().create_task(self._run(), name=name)

    def stop(self) -> None:
        """Stop dialling; the link that this dialer made stays open."""
        if self._task is not None:
            self._task.cancel()

    def close(self, reason: str) -> None:
        """Stop dialling, and end the link that this dialer made."""
        self.stop()
        if self._connection is not None:
            self._connection.close("closing", reason)

    async def _run(self) -> None:
        while True:
            if self.name is not None:
                await self._unlinked(self.name)
            if self._was_reached():
                # The peer may also dial this node by name. If both dialled at the same moment, each
                # new link would replace the other.
                await self._pause()
                await self._unlinked(str(self.name))
            await self._attempt()
            if not self._was_reached():
                await self._pause()

    def _was_reached(self) -> bool:
        """Return whether this is a seed that has been reached at least once."""
        return self.is_seed and self.name is not None

    async def _pause(self) -> None:
        pause_ms = self._pause_ms() * self._rng.uniform(1 - _JITTER, 1 + _JITTER)
        await asyncio.sleep(pause_ms / 1000)

    async def _attempt(self) -> None:
        self._closed = None
        if self._faults is not None and self._faults.blocks_connecting(self.name):
            self._faults.hits += 1
            await asyncio.sleep(self._limits.connect_ms / 1000)
            self._fail("unreachable", self._timed_out())
            return
        connection = self._make_connection()
        self._connection = connection
        host, port = self.address
        try:
            async with asyncio.timeout(self._limits.connect_ms / 1000):
                await asyncio.get_running_loop().create_connection(lambda: connection, host, port)
        except asyncio.CancelledError:
            connection.abandon()
            raise
        except TimeoutError:
            connection.abandon()
            self._fail("unreachable", self._timed_out())
        # A host name that cannot be encoded raises UnicodeError.
        except (OSError, UnicodeError) as error:
            self._fail("unreachable", f"{host}:{port}: {error}")
        else:
            await self._follow(connection)
        finally:
            self._connection = None

    async def _follow(self, connection: LinkConnection) -> None:
        """Wait for a connection to end and record the outcome."""
        await connection.ended.wait()
        closed = self._closed = connection.closed
        if connection.peer is not None:
            # Only "superseded" is a lasting failure: a newer incarnation has this node's name.
            lasting = closed is not None and closed.by_peer and closed.code == "superseded"
            self.failure = (closed.code, closed.reason) if closed is not None and lasting else None
            self.name = connection.peer.name
        elif closed is not None:
            self._fail(closed.code, closed.reason)

    def _fail(self, code: str, reason: str) -> None:
        self.failure = (code, reason)
        self._report(code, reason)

    def _pause_ms(self) -> int:
        closed = self._closed
        if closed is not None and closed.by_peer and closed.code == "superseded":
            # While the newer incarnation is linked, every attempt opens and closes immediately.
            return self._limits.superseded_retry_ms
        return self._limits.seed_retry_ms if self._was_reached() else self._limits.retry_ms

    def _timed_out(self) -> str:
        host, port = self.address
        return f"{host}:{port}: no connection within {self._limits.connect_ms} ms"

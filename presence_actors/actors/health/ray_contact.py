"""Notices when Ray's control service or the supervisor falls silent. Does not import Ray.

A call through Ray's library blocks for minutes if the control service is gone, and an open port
proves little: the kernel accepts connections for a stopped process too. The probe therefore sends
the greeting of HTTP/2, which a running gRPC server answers at once, without a token.
"""

import asyncio
import contextlib
import errno
import logging
from typing import Final

from presence_actors.core.instants import Instant
from presence_actors.runtime.clock import Clock, SystemClock

_log = logging.getLogger(__name__)

#: The connection preface with an empty SETTINGS frame (RFC 9113, section 3.4).
_GREETING: Final = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + bytes.fromhex("000000040000000000")
_PROBE_SECONDS: Final = 2.0
#: A single failure may be a stall of the probing process.
_FAILURES_MIN: Final = 2


async def ray_answers(address: str, *, timeout_s: float) -> bool | None:
    """Return whether the control service at `HOST:PORT` runs; None without a free descriptor."""
    host, _, port = address.rpartition(":")
    try:
        async with asyncio.timeout(timeout_s):
            reader, writer = await asyncio.open_connection(host.strip("[]"), int(port))
            try:
                writer.write(_GREETING)
                # A server that requires TLS closes the connection, which also takes a live process.
                with contextlib.suppress(ConnectionResetError):
                    await reader.read(1)
            finally:
                writer.transport.abort()
    except OSError as error:
        return None if error.errno in (errno.EMFILE, errno.ENFILE) else False
    except (ValueError, OverflowError):
        return False
    return True


class RayContact:
    """Tracks one process's contact with the control service at `address`, and the supervisor."""

    def __init__(self, address: str, *, has_token: bool, clock: Clock | None = None) -> None:
        self.has_token = has_token
        self.address = address
        self._clock = clock or SystemClock()
        self._answered_at = self._supervised_at = self._clock.now().instant
        #: Failed probes since the latest answer.
        self._failures = 0

    def ray_silent_ms(self, instant: Instant) -> int:
        """Return how long the control service has been silent; 0 if it answers."""
        return instant - self._answered_at if self._failures >= _FAILURES_MIN else 0

    def supervisor_silent_ms(self, instant: Instant) -> int:
        """Return the time since the supervisor's latest call."""
        return instant - self._supervised_at

    def note_supervisor(self) -> None:
        """Record a call of the supervisor."""
        self._supervised_at = self._clock.now().instant

    def note_probe(self, *, answered: bool) -> None:
        """Record the result of a probe, and log a change."""
        if not answered:
            self._failures += 1
            if self._failures == _FAILURES_MIN:
                _log.warning("RaySilent address=%s", self.address)
            return
        if self._failures >= _FAILURES_MIN:
            _log.info("RayBack address=%s", self.address)
            # Ray needs time to restart a supervisor that ran on the head.
            self.note_supervisor()
        self._failures, self._answered_at = 0, self._clock.now().instant

    async def run(self) -> None:
        """Probe the control service until cancelled."""
        while True:
            pause = asyncio.sleep(_PROBE_SECONDS)
            probe = ray_answers(self.address, timeout_s=_PROBE_SECONDS)
            answered, _ = await asyncio.gather(probe, pause)
            if answered is not None:
                self.note_probe(answered=answered)

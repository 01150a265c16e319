"""Runs mutual TLS 1.3 for one connection, on buffers in memory.

A certificate names its zone with the DNS name `ZONE.presence.internal`. Wildcards do not count.

A listener serves plain and encrypted links on one port, and tells them apart by the first byte. The
link's handshake then decides whether the peer may use a plain link (`LinkIdentity.check_channel`).
asyncio's TLS transport offers no such choice, and closes without the alert that names a failure.
"""

import contextlib
import ssl
from collections.abc import Iterable
from typing import Any, Final, NamedTuple, cast

from presence_actors.core.ids import ZoneId
from presence_actors.core.instants import WallMs
from presence_actors.errors import RemoteProtocolError
from presence_actors.links.link import TLS_HANDSHAKE

ZONE_SUFFIX: Final = ".presence.internal"
_READ_BYTES_MAX: Final = 16 * 1024
#: {part of OpenSSL's name for a peer's alert: what it says about our certificate}.
_ALERTS: Final = {
    "ALERT_UNKNOWN_CA": "its CA is not in the peer's ca.crt",
    "ALERT_DECRYPT_ERROR": "its CA is not in the peer's ca.crt",
    "ALERT_CERTIFICATE_EXPIRED": "it has expired",
    "ALERT_BAD_CERTIFICATE": "it is not valid yet by the peer's clock, or is damaged",
}


class Certificate(NamedTuple):
    """The facts of a verified certificate."""

    zones: frozenset[ZoneId]
    starts: WallMs
    expires: WallMs


class TlsContexts(NamedTuple):
    """A certificate with its key and the trusted CAs, for both ends of a connection."""

    dialer: ssl.SSLContext
    listener: ssl.SSLContext
    #: The certificates of the trusted CAs, in DER.
    authorities: frozenset[bytes]


class TlsSession:
    """Encrypts and decrypts the bytes of one connection, without I/O."""

    def __init__(self, contexts: TlsContexts, *, is_listener: bool) -> None:
        self.authorities = contexts.authorities
        #: The peer's certificate. Set when the TLS handshake completes.
        self.peer: Certificate | None = None
        self._received, self._to_send = ssl.MemoryBIO(), ssl.MemoryBIO()
        context = contexts.listener if is_listener else contexts.dialer
        self._tls = context.wrap_bio(self._received, self._to_send, server_side=is_listener)
        self._first_byte: int | None = None
        if not is_listener:
            self._shake_hands()

    def is_plain(self, data: bytes) -> bool:
        """Return whether these are the peer's first bytes, and start a plain link."""
        return self._first_byte is None and data[0] != TLS_HANDSHAKE

    def decrypt(self, data: bytes) -> bytes:
        """Process received bytes, and return the plaintext that they complete.

        Raises:
            RemoteProtocolError: TLS has failed. `take_output` has the alert for the peer.
        """
        if self._first_byte is None:
            self._first_byte = data[0]
        self._received.write(data)
        chunks: list[bytes] = []
        try:
            if self.peer is None:
                self._shake_hands()
            with contextlib.suppress(ssl.SSLWantReadError):
                while self.peer is not None and (chunk := self._tls.read(_READ_BYTES_MAX)):
                    chunks.append(chunk)
                if self.peer is not None:
                    raise _failure("tls", "has ended TLS")
        except ssl.SSLError as error:
            raise self._explained(error) from error
        return b"".join(chunks)

    def encrypt(self, chunks: Iterable[bytes]) -> None:
        """Add plaintext to the output. Before the handshake or after a failure, drop it."""
        unsent = memoryview(b"".join(chunks))
        with contextlib.suppress(ssl.SSLError):
            while unsent and self.peer is not None:
                unsent = unsent[self._tls.write(unsent) :]

    def take_output(self) -> bytes:
        """Remove and return the bytes to send."""
        return self._to_send.read()

    def _shake_hands(self) -> None:
        try:
            self._tls.do_handshake()
        except ssl.SSLWantReadError:
            return
        fields = cast("dict[str, Any]", self._tls.getpeercert())
        self.peer = Certificate(
            zones=frozenset(
                ZoneId(name.removesuffix(ZONE_SUFFIX))
                for kind, name in fields.get("subjectAltName", ())
                if kind == "DNS" and name.endswith(ZONE_SUFFIX)
            ),
            starts=WallMs(ssl.cert_time_to_seconds(fields["notBefore"]) * 1000),
            expires=WallMs(ssl.cert_time_to_seconds(fields["notAfter"]) * 1000),
        )

    def _explained(self, error: ssl.SSLError) -> RemoteProtocolError:
        if self._first_byte == 0:  # The length of a plain hello starts with a zero.
            return _failure("tls", "does not use TLS", "start all zones with --link-tls")
        if isinstance(error, ssl.SSLCertVerificationError):
            return _failure(
                "certificate",
                f"has a certificate that is not accepted ({error.verify_message})",
                "check its dates, and that its CA is in ca.crt",
            )
        name = str(error.reason)
        for alert, meaning in _ALERTS.items():
            if name.endswith(alert):
                return _failure("certificate", f"refuses this zone's certificate: {meaning}")
        return _failure("tls", f"failed in TLS 1.3 ({name.lower().replace('_', ' ')})")


def _failure(code: str, reason: str, remedy: str = "") -> RemoteProtocolError:
    return RemoteProtocolError(peer="peer", code=code, reason=reason, remedy=remedy)

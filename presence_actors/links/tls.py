"""Runs TLS 1.3 for one connection, on buffers in memory.

With a CA, both ends show a certificate that names their zone with the DNS name
`ZONE.presence.internal`. Wildcards do not count.

Without one, the listener shows a self-signed certificate, and both ends include its hash in their
proofs of the cluster secret (channel binding, as in RFC 5929). Whoever stands between them must
show another certificate, so both proofs fail. That takes no files, and follows a change of the
secret.

A listener serves plain and encrypted links on one port, and tells them apart by the first byte. The
link's handshake then decides whether the peer may use a plain link (`LinkIdentity.check_channel`).
asyncio's TLS transport offers no such choice, and closes without the alert that names a failure.
"""

import contextlib
import hashlib
import ssl
from collections.abc import Iterable
from typing import Any, Final, NamedTuple, cast

from presence_actors.core.ids import ZoneId
from presence_actors.core.instants import WallMs
from presence_actors.errors import RemoteProtocolError
from presence_actors.links.handshake import PLAIN_REMEDY

ZONE_SUFFIX: Final = ".presence.internal"
#: The first byte of a TLS connection. No plain link starts with it, because a hello is short.
TLS_HANDSHAKE: Final = 0x16
#: OpenSSL's code for a certificate that is its own issuer.
_SELF_SIGNED: Final = 18
_CA_REMEDY: Final = "start all zones with --link-tls"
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
    #: Without a CA: the listener's certificate, in DER.
    self_signed: bytes = b""


class TlsSession:
    """Encrypts and decrypts the bytes of one connection, without I/O."""

    def __init__(self, contexts: TlsContexts, *, is_listener: bool) -> None:
        self.authorities = contexts.authorities
        self.is_established = False
        #: Once established, with a CA: the peer's certificate.
        self.peer: Certificate | None = None
        #: Without a CA: the hash of the listener's certificate.
        self.binding = b""
        self._self_signed = contexts.self_signed
        self._received, self._to_send = ssl.MemoryBIO(), ssl.MemoryBIO()
        context = contexts.listener if is_listener else contexts.dialer
        self._tls = context.wrap_bio(self._received, self._to_send, server_side=is_listener)
        self._first_byte: int | None = None
        if not is_listener:
            self._shake_hands()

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
            if not self.is_established:
                self._shake_hands()
            with contextlib.suppress(ssl.SSLWantReadError):
                while self.is_established and (chunk := self._tls.read(_READ_BYTES_MAX)):
                    chunks.append(chunk)
                if self.is_established:
                    raise _failure("tls", "has ended TLS")
        except ssl.SSLError as error:
            raise self._explained(error) from error
        return b"".join(chunks)

    def encrypt(self, chunks: Iterable[bytes]) -> None:
        """Add plaintext to the output. Before the handshake or after a failure, drop it."""
        unsent = memoryview(b"".join(chunks))
        with contextlib.suppress(ssl.SSLError):
            while unsent and self.is_established:
                unsent = unsent[self._tls.write(unsent) :]

    def take_output(self) -> bytes:
        """Remove and return the bytes to send."""
        return self._to_send.read()

    def _shake_hands(self) -> None:
        try:
            self._tls.do_handshake()
        except ssl.SSLWantReadError:
            return
        self.is_established = True
        if self._self_signed:
            is_listener = self._tls.server_side
            shown = self._self_signed if is_listener else self._tls.getpeercert(binary_form=True)
            self.binding = hashlib.sha256(shown or b"").digest()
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
            remedy = PLAIN_REMEDY if self._self_signed else _CA_REMEDY
            return _failure("tls", "does not use TLS", remedy)
        name = str(error.reason)
        if getattr(error, "verify_code", 0) == _SELF_SIGNED or name.endswith(
            "RETURN_A_CERTIFICATE"
        ):
            return _failure("tls", "has no certificate from a CA", _CA_REMEDY)
        if self._self_signed and name.endswith(("ALERT_UNKNOWN_CA", "CERTIFICATE_REQUIRED")):
            return _failure("tls", "requires a certificate from its CA", _CA_REMEDY)
        if isinstance(error, ssl.SSLCertVerificationError):
            return _failure(
                "certificate",
                f"has a certificate that is not accepted ({error.verify_message})",
                "check its dates, and that its CA is in ca.crt",
            )
        for alert, meaning in _ALERTS.items():
            if name.endswith(alert):
                return _failure("certificate", f"refuses this zone's certificate: {meaning}")
        return _failure("tls", f"failed in TLS 1.3 ({name.lower().replace('_', ' ')})")


def _failure(code: str, reason: str, remedy: str = "") -> RemoteProtocolError:
    return RemoteProtocolError(peer="peer", code=code, reason=reason, remedy=remedy)

"""Loads a zone's certificate, key and CA bundle from a folder, and again when they change.

Files are used only if they pass a TLS handshake with themselves. That checks all that a peer would:
the dates, the chain, the use at both ends of a link, and the zone's name. A zone without such
files encrypts with `self_signed_contexts`.
"""

import contextlib
import datetime as dt
import functools
import logging
import os
import ssl
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import Final, NamedTuple, NoReturn

import msgspec

from presence_actors.core.ids import ZoneId
from presence_actors.core.instants import WallMs
from presence_actors.errors import ConfigError, RemoteProtocolError
from presence_actors.links.authority import self_signed
from presence_actors.links.tls import ZONE_SUFFIX, Certificate, TlsContexts, TlsSession
from presence_actors.runtime.operator_files import exposure, plain_pem

_log = logging.getLogger(__name__)

#: The names are those of a Kubernetes TLS secret.
CA_FILE: Final = "ca.crt"
CERTIFICATE_FILE: Final = "tls.crt"
KEY_FILE: Final = "tls.key"


class LinkTls(msgspec.Struct, frozen=True, kw_only=True):
    """How a process of a zone with TLS protects its links."""

    #: None for a process that has only plain links within its zone, and so needs no key.
    folder: Path | None
    #: Proves membership of this zone. No other zone has it.
    zone_secret: bytes
    #: Whether links within the zone are encrypted too.
    inside: bool = False

    def __repr__(self) -> str:
        return f"LinkTls({self.folder}, inside={self.inside})"


class CertificateInfo(msgspec.Struct, frozen=True, kw_only=True):
    """The certificate that a process uses, for operators."""

    folder: str
    expires: WallMs
    #: When a tenth of the certificate's life is left.
    renew_by: WallMs
    #: Why the files in the folder are not used; None if they are.
    trouble: str | None = None


class Credentials(NamedTuple):
    """Files that have passed the checks."""

    contexts: TlsContexts
    certificate: Certificate


def load_credentials(folder: Path, zone: ZoneId) -> Credentials:
    """Read and check the files of a zone.

    Raises:
        ConfigError: A file is unreadable or unfit. The message names the file and the cause.
    """
    _read(folder)
    dialer, listener = (
        _context(folder, protocol)
        for protocol in (ssl.PROTOCOL_TLS_CLIENT, ssl.PROTOCOL_TLS_SERVER)
    )
    listener.num_tickets = 0  # A resumed session would skip the check of the certificate.
    contexts = TlsContexts(dialer, listener, frozenset(dialer.get_ca_certs(binary_form=True)))
    certificate = _own_certificate(folder, contexts)
    if zone not in certificate.zones:
        named = ", ".join(sorted(certificate.zones)) or "none"
        _refuse(
            folder,
            f"{CERTIFICATE_FILE} is not for zone {zone}: it lacks the DNS name {zone}{ZONE_SUFFIX} "
            f"(its zones: {named})",
        )
    return Credentials(contexts, certificate)


@functools.cache
def self_signed_contexts() -> TlsContexts:
    """Return this process's contexts for links without a CA. Their key is never in a file."""
    pair = self_signed(dt.datetime.now(dt.UTC))
    dialer, listener = map(ssl.SSLContext, (ssl.PROTOCOL_TLS_CLIENT, ssl.PROTOCOL_TLS_SERVER))
    dialer.minimum_version = listener.minimum_version = ssl.TLSVersion.TLSv1_3
    # The proofs of the link's handshake verify the certificate (`TlsSession.binding`).
    dialer.check_hostname, dialer.verify_mode = False, ssl.CERT_NONE
    listener.num_tickets = 0
    with _piped(pair.certificate_pem) as certificate, _piped(pair.key_pem) as key:
        listener.load_cert_chain(certificate, key)
    own = ssl.PEM_cert_to_DER_cert(pair.certificate_pem.decode())
    return TlsContexts(dialer, listener, frozenset(), self_signed=own)


@contextlib.contextmanager
def _piped(content: bytes) -> Iterator[str]:
    """Yield a path from which a short content can be read once. `ssl` takes only paths."""
    reading, writing = os.pipe()
    with open(reading, "rb"):  # noqa: PTH123  # a descriptor
        with open(writing, "wb") as pipe:  # noqa: PTH123
            pipe.write(content)
        yield f"/dev/fd/{reading}"


class CertificateFolder:
    """Keeps the newest fit credentials of a folder. The constructor and `reload` block.

    Raises:
        ConfigError: As in `load_credentials`.
    """

    def __init__(self, folder: Path, zone: ZoneId) -> None:
        self._folder = folder
        self._zone = zone
        self._contents = _read(folder)
        self.credentials = load_credentials(folder, zone)
        self._trouble: str | None = None

    def reload(self) -> None:
        """Use the files if they have changed. If they are unfit, keep the credentials in use."""
        try:
            contents = _read(self._folder)
            if contents != self._contents:
                self.credentials = load_credentials(self._folder, self._zone)
                self._contents = contents
                _log.info("CertificateLoaded folder=%s", self._folder)
        except ConfigError as error:
            if error.constraint != self._trouble:
                _log.warning(
                    "CertificateRefused folder=%s reason=%r", self._folder, error.constraint
                )
            self._trouble = error.constraint
        else:
            self._trouble = None

    def inspect(self) -> CertificateInfo:
        """Return the expiry of the certificate in use, and any trouble with the files."""
        _, starts, expires = self.credentials.certificate
        return CertificateInfo(
            folder=str(self._folder),
            expires=expires,
            renew_by=WallMs(expires - (expires - starts) // 10),
            trouble=self._trouble,
        )


def _read(folder: Path) -> list[bytes]:
    contents: list[bytes] = []
    for name in (CA_FILE, CERTIFICATE_FILE, KEY_FILE):
        path = folder / name
        try:
            contents.append(path.read_bytes())
            complaint = exposure(path) if name == KEY_FILE else None
        except OSError as error:
            _refuse(folder, f"{name} cannot be read ({error.strerror})")
        if complaint:
            _refuse(folder, f"{name} {complaint}")
    return contents


def _context(folder: Path, protocol: ssl._SSLMethod) -> ssl.SSLContext:
    context = ssl.SSLContext(protocol)
    context.minimum_version = ssl.TLSVersion.TLSv1_3
    # The link's handshake compares the certificate with the zone that the peer claims.
    context.check_hostname = False
    context.verify_mode = ssl.CERT_REQUIRED
    try:
        with _for_openssl(folder / CA_FILE) as authorities:
            context.load_verify_locations(authorities)
    except OSError:
        _refuse(folder, f"{CA_FILE} must hold certificates in PEM")
    try:
        with _for_openssl(folder / CERTIFICATE_FILE) as own, _for_openssl(folder / KEY_FILE) as key:
            # Without a password, OpenSSL would ask for one on the terminal.
            context.load_cert_chain(own, key, password="")
    except OSError as error:
        if str(getattr(error, "reason", "")).endswith("MISMATCH"):
            _refuse(folder, f"{KEY_FILE} is not the key of {CERTIFICATE_FILE}")
        _refuse(
            folder,
            f"{CERTIFICATE_FILE} and {KEY_FILE} must hold a certificate and its key in PEM, "
            "without a password",
        )
    return context


@contextlib.contextmanager
def _for_openssl(path: Path) -> Iterator[Path]:
    """Yield the file, or a private copy without a name if OpenSSL cannot read its encoding."""
    content = path.read_bytes()
    plain = plain_pem(content)
    if plain in (content, content.replace(b"\r\n", b"\n")):
        yield path
        return
    with tempfile.TemporaryFile(buffering=0) as copy:
        copy.write(plain)
        yield Path(f"/proc/self/fd/{copy.fileno()}")


def _own_certificate(folder: Path, contexts: TlsContexts) -> Certificate:
    """Return our certificate as a peer with the same CAs sees it."""
    sender = TlsSession(contexts, is_listener=False)
    receiver = TlsSession(contexts, is_listener=True)
    try:
        while data := sender.take_output():
            receiver.decrypt(data)
            sender, receiver = receiver, sender
    except RemoteProtocolError as error:
        cause = getattr(error.__cause__, "verify_message", error.reason)
        _refuse(folder, f"{CERTIFICATE_FILE} fails the check against {CA_FILE}: {cause}")
    return sender.peer or _refuse(folder, "TLS does not complete with these files")


def _refuse(folder: Path, reason: str) -> NoReturn:
    raise ConfigError("link_tls", str(folder), reason)

"""Decodes the files that operators supply, and judges whether one keeps a secret.

Editors and shells save text in several encodings, on Windows too. A secret is judged by the
permissions of its file, and by its content.
"""

import codecs
import contextlib
import errno
import math
import os
import re
import stat
from pathlib import Path
from typing import Final

_WIDE_ENCODINGS: Final = ["utf_16", "utf_16_le", "utf_16_be", "utf_32"]
#: ASCII in UTF-16, or in UTF-32 with a mark. All that hold a key must read it alike, in every
#: release and language, so no guess has a say in that.
_WIDE_KEY: Final = re.compile(
    rb"(?:\xff\xfe)*(?:[\x01-\x7f]\0)+ | (?:\xff\xfe\0\0)+(?:[\x01-\x7f]\0\0\0)+"
    rb"| (?:\xfe\xff)*(?:\0[\x01-\x7f])+ | (?:\0\0\xfe\xff)+(?:\0\0\0[\x01-\x7f])+",
    re.VERBOSE,
)
_LINE_END: Final = re.compile(r"\r+\n?")

_ROOT: Final = 0
_PUBLIC_FORMS: Final = {
    "a JWK or JWKS": re.compile(
        rb'[{\[].*"kty"\s*:\s*"(RSA|EC|OKP)"|\{\s*"keys"\s*:\s*\[\s*\]', re.DOTALL
    ),
    "a discovery document": re.compile(rb'\{.*"jwks_uri"', re.DOTALL),
    "a public key": re.compile(rb"-----BEGIN (RSA )?PUBLIC KEY|(ssh|ecdsa)-\S+ AAAA"),
    "a certificate": re.compile(rb"-----BEGIN CERTIFICATE"),
    "an address": re.compile(rb"https?://\S+\Z"),
}


def read_at_most(path: Path, megabytes: int) -> bytes:
    """Return a file's content. Raise `OSError` for one that is too large, such as a wrong file."""
    limit = megabytes * 1_000_000
    with path.open("rb") as file:
        # A pipe or a device has no size.
        if path.stat().st_size > limit or len(content := file.read(limit + 1)) > limit:
            raise OSError(errno.EFBIG, f"it has more than {megabytes} MB")
    return content


def decode_text(content: bytes) -> str:
    r"""Return the text without a byte-order mark, and with `\n` at the end of each line.

    >>> decode_text("key\r\n".encode("utf-16")), decode_text(b"\xef\xbb\xbfkey\r")
    ('key\n', 'key\n')

    Raises:
        UnicodeDecodeError: The content is neither UTF-8, UTF-16 nor UTF-32.
    """
    wide = None
    # Only the wide encodings have zero bytes. A guess would now and then misread sound UTF-8.
    if b"\0" in content:
        from charset_normalizer import from_bytes  # noqa: PLC0415  # few files need it

        # No threshold, since a page of keys or brackets does not look like any language.
        wide = from_bytes(content, cp_isolation=_WIDE_ENCODINGS, threshold=math.inf).best()
    return _plain_lines(content.decode("utf-8" if wide is None else wide.encoding))


def _plain_lines(text: str) -> str:
    return _LINE_END.sub("\n", text.lstrip("\ufeff"))


def plain_key(content: bytes) -> bytes:
    r"""Return a key file as a Unix editor would have saved it, without the whitespace around it.

    Only a byte-order mark, or UTF-16 with ASCII in it, is undone. Any other file may be random
    bytes, and stays as it is.

    >>> plain_key("key\r\n".encode("utf-16")), plain_key(b"\xff\xfe\x80\x81\r\n")
    (b'key', b'\xff\xfe\x80\x81')
    """
    # Stripping a big-endian file has removed half of its last character.
    for whole in (content, content + b"\n"):
        if _WIDE_KEY.fullmatch(whole):
            return _plain_lines(whole.translate(None, b"\0\xfe\xff").decode()).encode().strip()
    if content.startswith(codecs.BOM_UTF8):
        with contextlib.suppress(UnicodeDecodeError):
            return _plain_lines(content.decode()).encode().strip()
    return content.strip()


def plain_pem(content: bytes) -> bytes:
    """Return PEM or JSON in UTF-8 with Unix line ends, also if it was joined from several files."""
    with contextlib.suppress(UnicodeDecodeError):
        return decode_text(content).replace("\ufeff", "").encode()
    return content


def judged_mode(status: os.stat_result) -> int:
    """Return a file's permission bits, without the group's right to read if root owns the file.

    That is how root hands a secret to a service, and how Kubernetes mounts one. PostgreSQL has the
    same rule for its key.
    """
    mode = stat.S_IMODE(status.st_mode)
    return mode & ~stat.S_IRGRP if status.st_uid == _ROOT else mode


def exposure(path: Path) -> str | None:
    """Return the complaint and its remedy if others have access to a file. Raises `OSError`."""
    status = path.stat()
    if not judged_mode(status) & (stat.S_IRWXG | stat.S_IRWXO):
        return None
    if status.st_uid != _ROOT:
        return f"can be read by others; run: chmod 600 {path}"
    return (
        "can be read by others; mount a Kubernetes secret with defaultMode 0440 and an fsGroup, "
        f"or run: chmod {600 if os.geteuid() == _ROOT else 640} {path}"
    )


def public_form(content: bytes) -> str | None:
    """Return what a supposed secret is, if it has the form of something that gets published."""
    text = plain_key(content)
    if b"PRIVATE KEY-----" in text:
        return None
    return next((name for name, form in _PUBLIC_FORMS.items() if form.match(text)), None)

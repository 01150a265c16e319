"""Judges whether a file keeps a secret, by its permissions and by its content."""

import os
import re
import stat
from pathlib import Path
from typing import Final

from presence_actors.runtime.saved_text import plain_key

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

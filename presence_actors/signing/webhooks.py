"""Parses the keys of webhooks, and computes their signatures.

The format is Standard Webhooks (standardwebhooks.com), so receivers can verify it with any of its
libraries. The headers are `webhook-id`, `webhook-timestamp` (seconds) and `webhook-signature`. The
last has one signature per key, separated by spaces: `v1,` and the base64 of the HMAC-SHA-256 of
``ID.TIMESTAMP.BODY``.
"""

import base64
import binascii
import contextlib
import hashlib
import hmac
import re
from typing import Final

from presence_actors.errors import ConfigError
from presence_actors.runtime.operator_files import plain_key
from presence_actors.signing.slips import slip_in

#: The conventional prefix of a base64-encoded secret.
_PREFIX: Final = b"whsec_"
_ANY_CASE_PREFIX: Final = re.compile(b"^" + _PREFIX, re.IGNORECASE | re.MULTILINE)
#: A shorter secret could be guessed.
KEY_BYTES_MIN: Final = 24
#: A shell command that generates a key that every Standard Webhooks library accepts.
KEY_ADVICE: Final = 'echo "whsec_$(openssl rand -base64 32)"'


def webhook_keys(text: bytes) -> list[bytes]:
    """Parse a key file. Each notification is signed with all of its keys.

    A key is either ``whsec_`` followed by base64, or raw bytes. If the file starts with the first
    form, more such keys may follow, one per line.

    Raises:
        ConfigError: A key is malformed or too short.
    """
    exact = text.strip()
    plain = _ANY_CASE_PREFIX.sub(_PREFIX, plain_key(exact))
    if plain == exact or exact.startswith(_PREFIX):
        return _keys_of(plain)
    # A receiver may use the file's exact bytes, with a byte-order mark for example.
    with contextlib.suppress(ConfigError):
        return [*_keys_of(plain), _key_of(exact)]
    return [_key_of(exact)]


def _keys_of(text: bytes) -> list[bytes]:
    # Without the prefix a line break is a part of the key.
    if not text.startswith(_PREFIX):
        return [_key_of(text)]
    lines = [line.strip() for line in text.splitlines()]
    for number, line in enumerate(lines, 1):
        # Most likely `openssl` has wrapped a long key, whose parts no other verifier would take.
        if line and not line.startswith(_PREFIX):
            raise ConfigError(
                "webhook_key",
                f"line {number}",
                "does not begin with whsec_; if it continues the line before, join the two; "
                "see CHANGELOG.md#put-each-webhook-key-on-one-line",
            )
    return [_key_of(line) for line in lines if line]


def _key_of(key: bytes) -> bytes:
    slip = slip_in(key)
    if key.startswith(_PREFIX):
        try:
            key = base64.b64decode(key.removeprefix(_PREFIX), validate=True)
        except binascii.Error as error:
            constraint = slip or "must end in valid base64"
            raise ConfigError("webhook_key", "whsec_...", constraint) from error
    if len(key) < KEY_BYTES_MIN:
        # Report only the length, because errors end up in logs.
        advice = f"it {slip}" if slip else f"make one with: {KEY_ADVICE}"
        constraint = f"must have at least {KEY_BYTES_MIN} bytes; {advice}"
        raise ConfigError("webhook_key", f"{len(key)} bytes", constraint)
    return key


def signature(key: bytes, *, id: str, timestamp: int, body: bytes) -> str:  # noqa: A002  # its name
    """Return the signature of a request. A receiver should compare it in constant time.

    >>> signature(b"k" * 24, id="msg_1", timestamp=1, body=b"{}")
    'v1,Vmlv3+JA6+uwIIAIu7e/H4EIIl5fJFzZp8cyLkfxmYs='
    """
    signed = f"{id}.{timestamp}.".encode() + body
    digest = hmac.new(key, signed, hashlib.sha256).digest()
    return f"v1,{base64.b64encode(digest).decode()}"

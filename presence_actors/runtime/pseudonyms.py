"""Replaces personal data in the log with keyed hashes."""

import hashlib
import hmac
import re
import secrets
from typing import Final

__all__ = ["Pseudonyms"]

_KEY_BYTES: Final = 32
_DIGEST_BYTES: Final = 8
#: A string or bytes literal, as `repr` writes it.
_LITERAL: Final = re.compile(r"""(?<!\w)b?(?:'((?:[^'\\]|\\.)*)'|"((?:[^"\\]|\\.)*)")""")


class Pseudonyms:
    """Hashes names, so that a log shows which lines concern one user, but not which user.

    Args:
        secret: Processes with the same secret give a name the same pseudonym. By default, a random
            one that is never stored.
    """

    def __init__(self, secret: bytes | None = None) -> None:
        secret = secrets.token_bytes(_KEY_BYTES) if secret is None else secret
        self._key = hmac.digest(secret, b"pseudonyms in the log", "sha256")

    def of(self, name: str) -> str:
        """Return the pseudonym of a name: 16 hexadecimal digits."""
        data = name.encode(errors="backslashreplace")
        return hashlib.blake2b(data, key=self._key, digest_size=_DIGEST_BYTES).hexdigest()

    def redact(self, text: str) -> str:
        """Replace each non-empty quoted literal in the text with its pseudonym."""
        return _LITERAL.sub(self._replace, text)

    def _replace(self, literal: re.Match[str]) -> str:
        content = literal[1] or literal[2]
        return f"#{self.of(content)}" if content else literal[0]

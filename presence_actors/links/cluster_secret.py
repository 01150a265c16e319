"""Defines the cluster secret: a part that authenticates and can change, and a part that cannot.

Replicas exchange keys as keyed hashes, so all workers of all zones must hash with one secret at all
times. A cluster starts with a single value for both purposes. From its first change on, the secret
is a text with one ``hash=`` line, which keeps that value, and one or two ``link=`` lines.

All parts are in one file, since a zone that was started without a second file would lack the
hashing secret. That secret opens no link, but can be replaced only by stopping all zones.
"""

import hashlib
import hmac
import re
from typing import Final, Self

import msgspec

SECRET_SIZE_MIN: Final = 16
#: The new and the old link secret.
KEYS_MAX: Final = 2

_NAME: Final = re.compile(rb"(?i)(hash|link)\s*=")
_LINE: Final = re.compile(_NAME.pattern + rb"\s*((?:[0-9a-f]{2}){%d,})" % SECRET_SIZE_MIN)
_BYTE_ORDER_MARK: Final = b"\xef\xbb\xbf"


class ClusterSecret(msgspec.Struct, frozen=True):
    """The secret that all zones share. It is never printed."""

    #: Keys the hashes of rows, and the pseudonyms in logs.
    hashing: bytes
    #: The link secrets, newest first.
    links: tuple[bytes, ...]

    def __repr__(self) -> str:
        return "ClusterSecret(...)"

    @classmethod
    def decode(cls, value: bytes) -> Self:
        """Read the result of `encode`. Anything without a named line is a single value.

        Raises:
            ValueError: A line is damaged, missing or repeated.
        """
        lines = [line.strip() for line in value.removeprefix(_BYTE_ORDER_MARK).splitlines()]
        if not any(map(_NAME.match, lines)):
            return cls(value, (value,))
        parts: dict[bytes, list[bytes]] = {b"hash": [], b"link": []}
        for number, line in enumerate(lines, 1):
            if found := _LINE.fullmatch(line):
                parts[found[1].lower()].append(bytes.fromhex(found[2].decode()))
            elif line:
                raise ValueError(f"has a damaged line {number}")
        if len(parts[b"hash"]) != 1 or not 0 < len(parts[b"link"]) <= KEYS_MAX:
            raise ValueError("must have one hash= line, and one or two link= lines")
        return cls(parts[b"hash"][0], tuple(parts[b"link"]))

    def encode(self) -> bytes:
        """Return the secret as one value, which is equal for equal secrets."""
        if self.links == (self.hashing,):
            return self.hashing
        lines = [f"hash={self.hashing.hex()}", *(f"link={link.hex()}" for link in self.links)]
        return "\n".join(lines).encode()

    @property
    def keys(self) -> tuple[bytes, ...]:
        """The keys that authenticate, newest first.

        Each depends on `hashing` too, so that processes with different hashes never link.
        """
        return tuple(
            link if link == self.hashing else hmac.digest(link, self.hashing, hashlib.sha256)
            for link in self.links
        )


def fingerprint_of(key: bytes) -> str:
    """Return a name for a key that does not reveal the key."""
    return hmac.digest(key, b"presence key fingerprint 1", hashlib.sha256)[:4].hex()

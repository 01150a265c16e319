"""Hashes keys to the 16 bytes by which they are looked up, compared and sent.

The first 8 bytes hash the topic alone, so a topic's rows can be found from their hashed keys. The
last 8 hash topic, key and session. Both halves are keyed with a cluster-wide *secret*. Otherwise an
attacker could choose names that collide. All zones share the secret, and it must survive restarts,
since stored and sent hashes are meaningless under another secret. `KeyHasher.fingerprint`
identifies a secret without revealing it.

Two keys with the same hash are never merged: the map raises `crdt.errors.KeyCollision`.
"""

from __future__ import annotations

from hashlib import blake2b
from operator import itemgetter
from typing import TYPE_CHECKING, Final, Self

import numpy as np

from crdt.errors import CrdtError

if TYPE_CHECKING:
    from collections.abc import Sequence

    from numpy.typing import NDArray

    from crdt.rows import Key

#: The two 64-bit halves of a hash: for the topic, and for the whole key.
type Words = tuple[int, int]

_SECRET_SIZE_MAX: Final = 64
_HALF_SIZE: Final = 8
#: The size of a derived secret, and the label that separates it from other uses of its source.
_DERIVED_SIZE: Final = 32
_LABEL: Final = b"crdt key hash 1"
#: The size of each hash cache. A replica looks up a key several times while it handles a row.
_CACHE_SIZE_MAX: Final = 8192
#: So many texts fit into the processor's cache.
_CHUNK: Final = 1024


class KeyHasher:
    """Hashes keys with one secret.

    >>> hasher = KeyHasher(b"of the cluster")
    >>> one = hasher.words_of(("room:lobby", "alice", "s1"))
    >>> other = hasher.words_of(("room:lobby", "bob", "s2"))
    >>> one[0] == other[0], one[1] == other[1], hasher.topic_word("room:lobby") == one[0]
    (True, False, True)
    """

    __slots__ = ("_entry_hash", "_topic_hash", "_topics", "_words", "fingerprint")

    def __init__(self, secret: bytes = b"") -> None:
        if len(secret) > _SECRET_SIZE_MAX:
            raise CrdtError(
                "KeyHasher",
                f"the secret has {len(secret)} bytes",
                f"give one of at most {_SECRET_SIZE_MAX}",
            )
        #: 8 bytes that are equal for equal secrets.
        self.fingerprint = blake2b(
            key=secret, digest_size=_HALF_SIZE, person=b"fingerprint"
        ).digest()
        self._topic_hash = blake2b(key=secret, digest_size=_HALF_SIZE, person=b"topic")
        self._entry_hash = blake2b(key=secret, digest_size=_HALF_SIZE, person=b"entry")
        self._topics: dict[str, int] = {}
        self._words: dict[Key, Words] = {}

    @classmethod
    def derived_from(cls, secret: bytes) -> Self:
        """Return a hasher with a secret derived from an existing ``secret`` of any length.

        Processes that share ``secret`` compute the same hashes, so no secret has to be sent. The
        derived secret and its fingerprint reveal nothing about ``secret``.
        """
        root = secret if len(secret) <= _SECRET_SIZE_MAX else blake2b(secret).digest()
        return cls(blake2b(_LABEL, key=root, digest_size=_DERIVED_SIZE).digest())

    def topic_word(self, topic: str) -> int:
        """Return the first half of the hash, which all keys of a topic share."""
        word = self._topics.get(topic)
        if word is None:
            word = _word(self._topic_hash, topic)
            if len(self._topics) >= _CACHE_SIZE_MAX:
                self._topics.clear()
            self._topics[topic] = word
        return word

    def words_of(self, key: Key) -> Words:
        """Return both halves of the hash of a key."""
        words = self._words.get(key)
        if words is None:
            (text,) = _texts_of((key,))
            words = (self.topic_word(key[0]), _word(self._entry_hash, text))
            if len(self._words) >= _CACHE_SIZE_MAX:
                self._words.clear()
            self._words[key] = words
        return words

    def hash_many(self, keys: Sequence[Key]) -> NDArray[np.uint64]:
        """Return the hash of each key as uint64[n, 2]."""
        if len(keys) <= _CHUNK // 2:
            words = [self.words_of(key) for key in keys]
            return np.array(words, dtype=np.uint64).reshape(len(words), 2)
        # So many keys are rarely in the caches, and would flush them.
        topics = [*map(itemgetter(0), keys)]
        distinct = [*dict.fromkeys(topics)]
        of_topic = dict(zip(distinct, _words(self._topic_hash, distinct).tolist(), strict=True))
        hashes = np.empty((len(keys), 2), dtype=np.uint64)
        hashes[:, 0] = np.fromiter(map(of_topic.__getitem__, topics), np.uint64, len(keys))
        for start in range(0, len(keys), _CHUNK):
            chunk = slice(start, start + _CHUNK)
            hashes[chunk, 1] = _words(self._entry_hash, _texts_of(keys[chunk]))
        return hashes


def _texts_of(keys: Sequence[Key]) -> list[str]:
    """Return the texts to hash. They have the lengths, since a name may contain any separator."""
    return [f"{len(topic)},{len(user)};{topic}{user}{session}" for topic, user, session in keys]


def _words(empty: blake2b, texts: list[str]) -> NDArray[np.uint64]:
    """Return `_word` of each text."""
    digests, copy = bytearray(), empty.copy
    for text in texts:
        hashing = copy()
        hashing.update(text.encode("utf-8", "surrogatepass"))
        digests += hashing.digest()
    return np.frombuffer(digests, dtype="<u8")


def _word(empty: blake2b, text: str) -> int:
    hashing = empty.copy()
    # A lone surrogate is never stored, but may be looked up.
    hashing.update(text.encode("utf-8", "surrogatepass"))
    return int.from_bytes(hashing.digest(), "little")

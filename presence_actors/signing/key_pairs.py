"""Binds each kind of key pair to one algorithm (RFC 8725, 3.1), and parses private keys."""

from __future__ import annotations

import contextlib
import functools
from typing import Final

from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, rsa

from presence_actors.errors import ConfigError
from presence_actors.runtime.operator_files import plain_pem

__all__ = ["KEY_RULE", "algorithm_of", "private_key"]

#: RFC 7518, section 3.3.
_RSA_BITS_MIN: Final = 2048
KEY_RULE: Final = f"RSA with {_RSA_BITS_MIN} bits or more, P-256 or Ed25519"


@functools.lru_cache(maxsize=8)  # Parsing an RSA key takes far longer than signing with it.
def private_key(pem: bytes) -> tuple[str, object]:
    """Return the algorithm and the key object of a private key.

    Raises:
        ConfigError: The key is unusable.
    """
    with contextlib.suppress(ValueError, TypeError, UnsupportedAlgorithm):
        private = serialization.load_pem_private_key(plain_pem(pem), password=None)
        if algorithm := algorithm_of(private.public_key()):
            return algorithm, private
    raise ConfigError("jwt_key", "PEM", f"must be a private key without a password: {KEY_RULE}")


def algorithm_of(public: object) -> str | None:
    """Return the algorithm of a public key, or None unless the key meets `KEY_RULE`."""
    if isinstance(public, rsa.RSAPublicKey) and public.key_size >= _RSA_BITS_MIN:
        return "RS256"
    if isinstance(public, ec.EllipticCurvePublicKey) and isinstance(public.curve, ec.SECP256R1):
        return "ES256"
    return "EdDSA" if isinstance(public, ed25519.Ed25519PublicKey) else None

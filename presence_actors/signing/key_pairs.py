"""Parses the private keys that sign tokens, and gives each kind one algorithm."""

import contextlib
import re
from typing import Final

from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, rsa

from presence_actors.errors import ConfigError
from presence_actors.runtime.operator_files import plain_pem

#: RFC 7518, section 3.3.
RSA_BITS_MIN: Final = 2048
_KEY_RULE: Final = f"RSA with {RSA_BITS_MIN} bits or more, P-256 or Ed25519"
#: What an environment variable often has in place of a line break.
_ESCAPE: Final = re.compile(rb"(?:\\+[rn])+")
#: Why PEM cannot be read. The first that matches is the cause.
_CAUSES: Final = {
    rb"ENCRYPTED": "has a password; remove it with: openssl pkey -in FILE",
    rb"BEGIN OPENSSH": "is for OpenSSH; make one with: openssl genpkey -algorithm ed25519",
    rb"\A(?!.*PRIVATE KEY)": "is a public key or a certificate, and must be a private key",
    rb"\A(?!.*END [A-Z ]*PRIVATE KEY)": "is cut off; in a file of variables, put quotes around it",
    rb"": "is damaged; copy it again",
}


def private_key(pem: bytes) -> tuple[str, object]:
    """Return the algorithm and the key object of a private key.

    Raises:
        ConfigError: The key is unusable.
    """
    text = _ESCAPE.sub(b"\n", plain_pem(pem))
    try:
        with contextlib.suppress(UnsupportedAlgorithm):
            private = serialization.load_pem_private_key(text, password=None)
            if algorithm := _algorithm_of(private.public_key()):
                return algorithm, private
    except (ValueError, TypeError) as error:
        cause = next(cause for form, cause in _CAUSES.items() if re.search(form, text, re.DOTALL))
        raise ConfigError("jwt_key", "PEM", cause) from error
    raise ConfigError("jwt_key", "PEM", f"must be a private key of one of these kinds: {_KEY_RULE}")


def _algorithm_of(public: object) -> str | None:
    """Return the algorithm of a public key, or None unless the key meets `_KEY_RULE`."""
    if isinstance(public, rsa.RSAPublicKey) and public.key_size >= RSA_BITS_MIN:
        return "RS256"
    if isinstance(public, ec.EllipticCurvePublicKey) and isinstance(public.curve, ec.SECP256R1):
        return "ES256"
    return "EdDSA" if isinstance(public, ed25519.Ed25519PublicKey) else None

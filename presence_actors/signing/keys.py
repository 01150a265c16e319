"""Checks secrets, and chooses the key that signs tokens."""

import functools
from typing import Final

import jwt
from jwt.algorithms import HMACAlgorithm

from presence_actors.errors import ConfigError
from presence_actors.runtime.operator_files import plain_key, public_form
from presence_actors.signing.slips import slip_in

SECRET_ALGORITHM: Final = "HS256"  # noqa: S105  # a name, not a secret
#: RFC 7518, section 3.2: an HS256 key has at least as many bits as the hash.
KEY_BYTES_MIN: Final = 32

_PEM: Final = b"-----BEGIN "


def usual_reading(key: bytes) -> bytes:
    """Return the reading of a key file to sign with. Any copy of the file has it too."""
    plain = plain_key(key)
    return plain if len(plain) >= KEY_BYTES_MIN else key


@functools.lru_cache(maxsize=8)  # Loading an RSA key takes far longer than signing with it.
def signing_key(key: bytes) -> jwt.PyJWK:
    """Return the key to sign with, from a secret or from a private key in PEM.

    Raises:
        ConfigError: The key is unusable.
    """
    if _PEM not in key:
        check_secret(key, "jwt_key", "the private key in PEM")
        return _bound(SECRET_ALGORITHM, key)
    try:
        from presence_actors.signing.key_pairs import private_key  # noqa: PLC0415  # optional
    except ModuleNotFoundError as error:
        raise ConfigError("jwt_key", "PEM", "needs a package: pip install cryptography") from error
    return _bound(*private_key(key))


def _bound(algorithm: str, material: object) -> jwt.PyJWK:
    """Bind a key to its algorithm. PyJWT warns of a bare key, and its own `Key` is too new."""
    fields = jwt.get_algorithm_by_name(algorithm).to_jwk(material, as_dict=True)
    return jwt.PyJWK(fields, algorithm)


def check_secret(secret: bytes, setting: str, instead: str) -> None:
    """Raise `ConfigError` if a secret is too short, or is no secret. It then advises `instead`."""
    # Report only the length or the format, because errors end up in logs.
    if len(secret) < KEY_BYTES_MIN:
        advice = (
            f"it {slip}" if (slip := slip_in(secret)) else "make one with: openssl rand -hex 32"
        )
        constraint = f"must have at least {KEY_BYTES_MIN} bytes; {advice}"
        raise ConfigError(setting, f"{len(secret)} bytes", constraint)
    constraint = f"must be a secret; for a key pair use {instead}"
    if form := "PEM" if _PEM in plain_key(secret) else public_form(secret):
        raise ConfigError(setting, form, constraint)
    try:
        HMACAlgorithm(HMACAlgorithm.SHA256).prepare_key(secret)
    except jwt.InvalidKeyError as error:
        # PyJWT would refuse every token.
        raise ConfigError(setting, "an encoded key", constraint) from error

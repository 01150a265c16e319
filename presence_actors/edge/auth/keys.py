"""Parses keys, and binds each to the one algorithm that its type implies (RFC 8725, 3.1)."""

from __future__ import annotations

import contextlib
import re
from typing import Any, Final, NamedTuple

import jwt
import msgspec
from cryptography import x509
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, rsa
from jwt.algorithms import HMACAlgorithm

from presence_actors.errors import ConfigError
from presence_actors.runtime.operator_files import plain_key, plain_pem, public_form

__all__ = [
    "KEY_BYTES_MIN",
    "KEY_RULE",
    "PUBLIC_ALGORITHMS",
    "SECRET_ALGORITHM",
    "Key",
    "public_keys",
    "secret_keys",
    "signing_key",
    "usual_reading",
]

SECRET_ALGORITHM: Final = "HS256"  # noqa: S105  # a name, not a secret
PUBLIC_ALGORITHMS: Final = ("RS256", "ES256", "EdDSA")
#: RFC 7518, section 3.2: an HS256 key has at least as many bits as the hash.
KEY_BYTES_MIN: Final = 32
#: RFC 7518, section 3.3.
_RSA_BITS_MIN: Final = 2048
KEY_RULE: Final = f"RSA with {_RSA_BITS_MIN} bits or more, P-256 or Ed25519"

_PEM: Final = b"-----BEGIN "
_PEM_PUBLIC_KEY: Final = re.compile(rb"-----BEGIN PUBLIC KEY-----[^-]+-----END PUBLIC KEY-----")
_CERTIFICATE: Final = "-----BEGIN CERTIFICATE-----"
_PRIVATE: Final = "it has a private key; give gateways the public keys only"


class Key(NamedTuple):
    """A key with its algorithm."""

    algorithm: str
    #: The bytes of a secret, or a key object of `cryptography`.
    material: Any
    kid: str | None = None

    def __repr__(self) -> str:
        return f"Key({self.algorithm}, kid={self.kid!r})"


class _KeySet(msgspec.Struct):
    keys: list[dict[str, Any]]


def secret_keys(
    secret: bytes, setting: str = "jwt_key", instead: str = "--jwt-public-keys"
) -> list[Key]:
    """Return the keys that programs may read from a file with this secret.

    Some sign with the file's exact bytes, and others without its line end or its byte-order mark.

    Raises:
        ConfigError: The secret is too short, or is no secret. The error then advises `instead`.
    """
    _check_secret(secret, setting, instead)
    line, plain = secret.removesuffix(b"\n"), plain_key(secret)
    readings = [line, line + b"\n", line + b"\r\n"]
    if plain != secret.strip():
        readings = [plain, *readings, plain + b"\n", plain + b"\r\n"]
    return [Key(SECRET_ALGORITHM, one) for one in readings if len(one) >= KEY_BYTES_MIN]


def usual_reading(key: bytes) -> bytes:
    """Return the reading of a key file to sign with. Any copy of the file has it too."""
    plain = plain_key(key)
    return plain if len(plain) >= KEY_BYTES_MIN else key


def signing_key(key: bytes) -> Key:
    """Return the key to sign with, from a secret or from a private key in PEM.

    Raises:
        ConfigError: The key is unusable.
    """
    if _PEM not in key:
        _check_secret(key, "jwt_key", "the private key in PEM")
        return Key(SECRET_ALGORITHM, key)
    with contextlib.suppress(ValueError, TypeError, UnsupportedAlgorithm):
        private = serialization.load_pem_private_key(plain_pem(key), password=None)
        if algorithm := _algorithm_of(private.public_key()):
            return Key(algorithm, private)
    raise ConfigError("jwt_key", "PEM", f"must be a private key without a password: {KEY_RULE}")


def public_keys(document: bytes) -> list[Key]:
    """Return the usable keys of a JWKS (RFC 7517), of PEM, or of {kid: certificate} in JSON.

    Other keys are skipped: providers also publish keys for encryption and for other algorithms.

    Raises:
        ValueError: The document has none of these formats, or has a private key.
    """
    document = plain_pem(document)
    if b"PRIVATE KEY-----" in document:
        raise ValueError(_PRIVATE)
    if blocks := _PEM_PUBLIC_KEY.findall(document):
        return [key for block in blocks if (key := _from_pem(block))]
    if document.lstrip().startswith(_CERTIFICATE.encode()):
        return _from_certificate(document, None)
    try:
        fields = msgspec.json.decode(document, type=dict[str, Any])
        if fields and all(str(one).startswith(_CERTIFICATE) for one in fields.values()):
            return [key for kid in fields for key in _from_certificate(fields[kid].encode(), kid)]
        members = msgspec.convert(fields, _KeySet).keys
    except (msgspec.DecodeError, RecursionError) as error:
        raise ValueError(
            f"it is neither a JWKS nor keys or certificates in PEM ({error})"
        ) from error
    if any("d" in member for member in members):
        raise ValueError(_PRIVATE)
    return [key for member in members if (key := _from_jwk(member))]


def _from_pem(block: bytes) -> Key | None:
    with contextlib.suppress(UnsupportedAlgorithm):
        material = serialization.load_pem_public_key(block)
        if algorithm := _algorithm_of(material):
            return Key(algorithm, material)
    return None


def _from_certificate(pem: bytes, kid: str | None) -> list[Key]:
    """Return the key of the first certificate. Further ones are its issuers, and sign no tokens."""
    with contextlib.suppress(UnsupportedAlgorithm, x509.InvalidVersion):
        material = x509.load_pem_x509_certificate(pem).public_key()
        if algorithm := _algorithm_of(material):
            return [Key(algorithm, material, kid)]
    return []


def _from_jwk(jwk: dict[str, Any]) -> Key | None:
    with contextlib.suppress(jwt.PyJWTError, UnsupportedAlgorithm, ValueError, TypeError, KeyError):
        if jwk.get("use", "sig") != "sig" or "verify" not in jwk.get("key_ops", ["verify"]):
            return None
        material = jwt.PyJWK({**jwk, "alg": None}).key
        algorithm = _algorithm_of(material)
        if algorithm is not None and jwk.get("alg", algorithm) == algorithm:
            return Key(algorithm, material, jwk.get("kid"))
    return None


def _algorithm_of(public: object) -> str | None:
    if isinstance(public, rsa.RSAPublicKey) and public.key_size >= _RSA_BITS_MIN:
        return "RS256"
    if isinstance(public, ec.EllipticCurvePublicKey) and isinstance(public.curve, ec.SECP256R1):
        return "ES256"
    return "EdDSA" if isinstance(public, ed25519.Ed25519PublicKey) else None


def _check_secret(secret: bytes, setting: str, instead: str) -> None:
    # Report only the length or the format, because errors end up in logs.
    if len(secret) < KEY_BYTES_MIN:
        raise ConfigError(
            setting,
            f"{len(secret)} bytes",
            f"must have at least {KEY_BYTES_MIN} bytes; make one with: openssl rand -hex 32",
        )
    constraint = f"must be a secret; for a key pair use {instead}"
    if form := "PEM" if _PEM in plain_key(secret) else public_form(secret):
        raise ConfigError(setting, form, constraint)
    try:
        HMACAlgorithm(HMACAlgorithm.SHA256).prepare_key(secret)
    except jwt.InvalidKeyError as error:
        # PyJWT would refuse every token.
        raise ConfigError(setting, "an encoded key", constraint) from error

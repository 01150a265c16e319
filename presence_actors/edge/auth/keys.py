"""Parses verifying keys, and binds each to the algorithm that its type implies (RFC 8725, 3.1)."""

from __future__ import annotations

import contextlib
import re
from typing import Any, Final

import jwt
import msgspec
from cryptography import x509
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives import serialization

from presence_actors.runtime.operator_files import plain_key, plain_pem
from presence_actors.signing.key_pairs import algorithm_of
from presence_actors.signing.keys import KEY_BYTES_MIN, SECRET_ALGORITHM, Key, check_secret

__all__ = ["PUBLIC_ALGORITHMS", "public_keys", "secret_keys"]

PUBLIC_ALGORITHMS: Final = ("RS256", "ES256", "EdDSA")

_PEM_PUBLIC_KEY: Final = re.compile(rb"-----BEGIN PUBLIC KEY-----[^-]+-----END PUBLIC KEY-----")
_CERTIFICATE: Final = "-----BEGIN CERTIFICATE-----"
_PRIVATE: Final = "it has a private key; give gateways the public keys only"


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
    check_secret(secret, setting, instead)
    line, plain = secret.removesuffix(b"\n"), plain_key(secret)
    readings = [line, line + b"\n", line + b"\r\n"]
    if plain != secret.strip():
        readings = [plain, *readings, plain + b"\n", plain + b"\r\n"]
    return [Key(SECRET_ALGORITHM, one) for one in readings if len(one) >= KEY_BYTES_MIN]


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
        if algorithm := algorithm_of(material):
            return Key(algorithm, material)
    return None


def _from_certificate(pem: bytes, kid: str | None) -> list[Key]:
    """Return the key of the first certificate. Further ones are its issuers, and sign no tokens."""
    with contextlib.suppress(UnsupportedAlgorithm, x509.InvalidVersion):
        material = x509.load_pem_x509_certificate(pem).public_key()
        if algorithm := algorithm_of(material):
            return [Key(algorithm, material, kid)]
    return []


def _from_jwk(jwk: dict[str, Any]) -> Key | None:
    with contextlib.suppress(jwt.PyJWTError, UnsupportedAlgorithm, ValueError, TypeError, KeyError):
        if jwk.get("use", "sig") != "sig" or "verify" not in jwk.get("key_ops", ["verify"]):
            return None
        material = jwt.PyJWK({**jwk, "alg": None}).key
        algorithm = algorithm_of(material)
        if algorithm is not None and jwk.get("alg", algorithm) == algorithm:
            return Key(algorithm, material, jwk.get("kid"))
    return None

"""Parses verifying keys, and checks signatures with them.

The key's type and label decide the algorithm, and never the token alone (RFC 8725, 3.1).
"""

import contextlib
import re
from typing import Any, Final, NamedTuple

import jwt
import msgspec
from cryptography import x509
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec, ed448, ed25519, rsa
from jwt.algorithms import OKPAlgorithm, get_default_algorithms

from presence_actors.runtime.operator_files import plain_key, plain_pem
from presence_actors.signing.key_pairs import RSA_BITS_MIN
from presence_actors.signing.keys import KEY_BYTES_MIN, SECRET_ALGORITHM, check_secret

PUBLIC_KEY_RULE: Final = (
    f"RSA with {RSA_BITS_MIN} bits or more, P-256, P-384, P-521, Ed25519 or Ed448"
)
_OF_RSA: Final = ("RS256", "RS384", "RS512", "PS256", "PS384", "PS512")
_OF_CURVE: Final = {"secp256r1": "ES256", "secp384r1": "ES384", "secp521r1": "ES512"}
#: RFC 9864 also calls EdDSA by the name of its curve.
_OF_EDWARDS: Final = dict.fromkeys(("EdDSA", "Ed25519", "Ed448"), OKPAlgorithm())
PUBLIC_ALGORITHMS: Final = (*_OF_RSA, *_OF_CURVE.values(), *_OF_EDWARDS)
_ALGORITHMS: Final = get_default_algorithms() | _OF_EDWARDS

_PEM_PUBLIC_KEY: Final = re.compile(rb"-----BEGIN PUBLIC KEY-----[^-]+-----END PUBLIC KEY-----")
_CERTIFICATE: Final = "-----BEGIN CERTIFICATE-----"
_PRIVATE: Final = "it has a private key; give gateways the public keys only"


class Key(NamedTuple):
    """A key, with the values of a token's ``alg`` that it verifies."""

    algorithms: tuple[str, ...]
    #: The bytes of a secret, or a key object of `cryptography`.
    material: Any
    kid: str | None = None

    def __repr__(self) -> str:
        return f"Key({self.algorithms}, kid={self.kid!r})"

    def has_signed(self, signed: bytes, signature: bytes, algorithm: object) -> bool:
        """Return whether this key has made the signature, with an algorithm that it allows."""
        return algorithm in self.algorithms and _ALGORITHMS[str(algorithm)].verify(
            signed, self.material, signature
        )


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
    return [Key((SECRET_ALGORITHM,), one) for one in readings if len(one) >= KEY_BYTES_MIN]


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
        if algorithms := _algorithms_of(material):
            return Key(algorithms, material)
    return None


def _from_certificate(pem: bytes, kid: str | None) -> list[Key]:
    """Return the key of the first certificate. Further ones are its issuers, and sign no tokens."""
    with contextlib.suppress(UnsupportedAlgorithm, x509.InvalidVersion):
        material = x509.load_pem_x509_certificate(pem).public_key()
        if algorithms := _algorithms_of(material):
            return [Key(algorithms, material, kid)]
    return []


def _from_jwk(jwk: dict[str, Any]) -> Key | None:
    with contextlib.suppress(jwt.PyJWTError, UnsupportedAlgorithm, ValueError, TypeError, KeyError):
        if jwk.get("use", "sig") != "sig" or "verify" not in jwk.get("key_ops", ["verify"]):
            return None
        # PyJWT knows neither name of RFC 9864, and infers no algorithm for Ed448.
        material = jwt.PyJWK({**jwk, "alg": "EdDSA" if jwk["kty"] == "OKP" else None}).key
        algorithms, label = _algorithms_of(material), jwk.get("alg")
        if algorithms and label in (None, *algorithms):
            allowed = (label,) if label in _OF_RSA else algorithms
            return Key(allowed, material, jwk.get("kid"))
    return None


def _algorithms_of(public: object) -> tuple[str, ...]:
    """Return the algorithms of a public key; none unless it meets `PUBLIC_KEY_RULE`."""
    if isinstance(public, rsa.RSAPublicKey) and public.key_size >= RSA_BITS_MIN:
        return _OF_RSA
    if isinstance(public, ec.EllipticCurvePublicKey) and public.curve.name in _OF_CURVE:
        return (_OF_CURVE[public.curve.name],)
    if isinstance(public, ed25519.Ed25519PublicKey):
        return "EdDSA", "Ed25519"
    return ("EdDSA", "Ed448") if isinstance(public, ed448.Ed448PublicKey) else ()

"""Verifies and mints tokens: JWTs signed with HMAC-SHA-256 and the gateway's key.

The algorithm is pinned and never taken from the token; headers that point to keys (``jku``,
``x5u``, ``kid``, ``jwk``) are ignored (RFC 8725). Until the signature is verified, every refusal
has the same message, so a forger learns nothing. After that the refusal names the invalid claim.

An app server's token has the claim ``scope``, a space-separated list (RFC 8693). Values that are
not in `Scope` are ignored.

Without a key the gateway is *open*: ``dev:NAME`` authenticates as any user, and ``dev-server:NAME``
as an app server with every scope. An open gateway serves loopback only.
"""

from __future__ import annotations

import contextlib
import time
from collections.abc import Iterable
from typing import Final

import jwt
import msgspec

from presence_actors.core.ids import Namespace, UserId
from presence_actors.core.instants import WallMs
from presence_actors.core.scopes import Scope, known_scopes
from presence_actors.core.vocabulary import ErrorCode, Identity
from presence_actors.errors import ConfigError, PresenceError, UsageError
from presence_actors.wire.identifiers import identifier
from presence_actors.wire.refusals import FrameRefused

__all__ = [
    "AUDIENCE",
    "DEFAULT_NAMESPACE",
    "KEY_BYTES_MIN",
    "OPEN_PREFIX",
    "OPEN_SERVER_PREFIX",
    "TokenRefused",
    "TokenVerifier",
    "mint",
]

AUDIENCE: Final = "presence"
DEFAULT_NAMESPACE: Final = Namespace("default")
#: RFC 7518, section 3.2: an HS256 key has at least as many bits as the hash.
KEY_BYTES_MIN: Final = 32
#: The prefix of a user's token at an open gateway.
OPEN_PREFIX: Final = "dev:"
#: The prefix of an app server's token at an open gateway. Grants every scope.
OPEN_SERVER_PREFIX: Final = "dev-server:"

_ALGORITHM: Final = "HS256"
_TOKEN_CHARACTERS_MAX: Final = 8 * 1024
_NAMESPACE_CHARACTERS: Final = frozenset(
    "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789_.-"
)
_NAMESPACE_CHARACTERS_MAX: Final = 64
_NAMESPACE_RULE: Final = f"1 to {_NAMESPACE_CHARACTERS_MAX} of A-Z a-z 0-9 _ . -"
#: Expiry beyond this (the year 10889) is a mistake, and does not fit a stamp.
_EXPIRY_S_MAX: Final = ((1 << 48) - 1) // 1000

#: The tolerated clock skew: the issuer's clock may be ahead, and a new token is used at once.
_CLOCK_SKEW_S: Final = 10

#: Parser errors that PyJWT does not wrap.
_PARSE_ERRORS: Final = (ValueError, TypeError, OverflowError, RecursionError)

_REFUSED: Final = "the token is not valid for this gateway"
_SIGNED: Final = "the token has the right signature, but "
_EXPIRED: Final = "the token has expired; get a new one"
_OPEN: Final = (
    'this gateway has no key and takes tokens of the form "dev:NAME" only ("dev-server:NAME" for '
    "app servers); "
    "start it with a key to use signed tokens"
)


class TokenRefused(PresenceError):
    """Raised for an invalid token. `code` and `message` are safe to send to any client."""

    definite = True

    def __init__(self, code: ErrorCode, message: str) -> None:
        super().__init__()
        self.code = code
        self.message = message

    def __str__(self) -> str:
        return self.message


class _Claims(msgspec.Struct, frozen=True):
    """The claims that the gateway uses."""

    sub: str
    aud: str | list[str]
    iat: float
    exp: float
    nbf: float = 0
    ns: str = DEFAULT_NAMESPACE
    scope: str = ""
    iss: object = None


class TokenVerifier:
    """Turns a token into an identity, or refuses it.

    Args:
        key: The secret shared with the token issuer; None for an open gateway. Signatures are
            accepted with and without a trailing newline in the key, since most key files end with
            one and some programs sign with it.
        issuer: The required ``iss``; None to accept any.

    Raises:
        ConfigError: The key is too short.
    """

    def __init__(self, key: bytes | None, *, issuer: str | None = None) -> None:
        self._keys: list[bytes] = []
        if key is not None:
            _check_key(key)
            line = key.removesuffix(b"\n")
            self._keys = [one for one in (line, line + b"\n") if len(one) >= KEY_BYTES_MIN]
        self._issuer = issuer
        self._signatures = jwt.PyJWS(algorithms=[_ALGORITHM])

    @property
    def is_open(self) -> bool:
        """Whether there is no key, so that a client can claim any name."""
        return not self._keys

    def verify(self, token: str) -> Identity:
        """Return the identity of the token's bearer.

        Raises:
            TokenRefused: The token is invalid or has expired.
        """
        if self.is_open:
            return _open_identity(token)
        payload = self._verified_payload(token)
        try:
            return self._identity(msgspec.json.decode(payload, type=_Claims))
        except FrameRefused as refused:
            raise TokenRefused(ErrorCode.UNAUTHORIZED, _SIGNED + refused.message) from refused
        except (msgspec.DecodeError, ValueError, RecursionError) as error:
            raise TokenRefused(ErrorCode.UNAUTHORIZED, f"{_SIGNED}{error}") from error

    def _verified_payload(self, token: str) -> bytes:
        """Verify the signature and return the payload."""
        if len(token) <= _TOKEN_CHARACTERS_MAX:
            with contextlib.suppress(jwt.PyJWTError, *_PARSE_ERRORS):
                for key in self._keys:
                    with contextlib.suppress(jwt.InvalidSignatureError):
                        payload: bytes = self._signatures.decode(token, key, [_ALGORITHM])
                        return payload
        raise TokenRefused(ErrorCode.UNAUTHORIZED, _REFUSED)

    def _identity(self, claims: _Claims) -> Identity:
        """Return the claimed identity. Raise `ValueError` or `FrameRefused` for a bad claim."""
        now = time.time()
        if claims.exp > _EXPIRY_S_MAX or claims.iat > _EXPIRY_S_MAX:
            raise ValueError("exp and iat are seconds since 1970, and not milliseconds")
        if claims.exp <= now:
            raise TokenRefused(ErrorCode.TOKEN_EXPIRED, _EXPIRED)
        if max(claims.iat, claims.nbf) > now + _CLOCK_SKEW_S:
            raise ValueError("iat or nbf is in the future: check the issuer's clock")
        if AUDIENCE not in ([claims.aud] if isinstance(claims.aud, str) else claims.aud):
            raise ValueError(f'aud must be "{AUDIENCE}", or a list with it')
        if self._issuer is not None and claims.iss != self._issuer:
            raise ValueError(f'iss must be "{self._issuer}"')
        if not _is_namespace(claims.ns):
            raise ValueError(f"ns must be {_NAMESPACE_RULE}")
        return Identity(
            Namespace(claims.ns),
            UserId(identifier(claims.sub, what="sub")),
            WallMs(int(claims.exp * 1_000)),
            known_scopes(claims.scope.split(" ")),
        )


def mint(
    user: str,
    *,
    key: bytes | None,
    ttl_ms: int = 3_600_000,
    namespace: str = DEFAULT_NAMESPACE,
    issuer: str | None = None,
    scopes: Iterable[Scope] = (),
) -> str:
    """Return a token for a user. Without a key, return one for an open gateway.

    Scopes make it an app server's token. An open gateway grants such a token every scope.

    Raises:
        ConfigError: The key is too short.
        UsageError: The user name is invalid, or the token would never be valid.
    """
    try:
        user = identifier(user, what="user")
    except FrameRefused as refused:
        raise UsageError(refused.message) from refused
    if not _is_namespace(namespace):
        raise UsageError(f"namespace {namespace!r}: give {_NAMESPACE_RULE}")
    granted = known_scopes(scopes)
    if key is None:
        if namespace != DEFAULT_NAMESPACE:
            raise UsageError(
                f"namespace {namespace!r}: an open gateway has the namespace "
                f"{DEFAULT_NAMESPACE!r} only",
                remedy="give a key",
            )
        return (OPEN_SERVER_PREFIX if granted else OPEN_PREFIX) + user
    _check_key(key)
    if ttl_ms < 1_000:  # noqa: PLR2004  # claims are in whole seconds
        raise UsageError(f"ttl {ttl_ms} ms: give at least 1s")
    now = int(time.time())
    claims: dict[str, object] = {
        "sub": user,
        "aud": AUDIENCE,
        "iat": now,
        "exp": now + ttl_ms // 1_000,
        "ns": namespace,
    }
    if granted:
        claims["scope"] = " ".join(granted)
    if issuer is not None:
        claims["iss"] = issuer
    return jwt.encode(claims, key, algorithm=_ALGORITHM)


def _check_key(key: bytes) -> None:
    if len(key) < KEY_BYTES_MIN:
        # Report only the length, because errors end up in logs.
        raise ConfigError(
            "jwt_key",
            f"{len(key)} bytes",
            f"must have at least {KEY_BYTES_MIN} bytes; make one with: openssl rand -hex 32",
        )


def _open_identity(token: str) -> Identity:
    prefix = next((p for p in (OPEN_PREFIX, OPEN_SERVER_PREFIX) if token.startswith(p)), None)
    if prefix is None:
        raise TokenRefused(ErrorCode.UNAUTHORIZED, _OPEN)
    try:
        user = identifier(token.removeprefix(prefix), what="user")
    except FrameRefused as refused:
        raise TokenRefused(ErrorCode.UNAUTHORIZED, refused.message) from refused
    scopes = tuple(Scope) if prefix == OPEN_SERVER_PREFIX else ()
    return Identity(DEFAULT_NAMESPACE, UserId(user), scopes=scopes)


def _is_namespace(namespace: str) -> bool:
    return 0 < len(namespace) <= _NAMESPACE_CHARACTERS_MAX and _NAMESPACE_CHARACTERS.issuperset(
        namespace
    )

"""Who a client is, as its token says: a JWT under HMAC-SHA-256 with the gateway's key.

The algorithm is pinned by configuration and never taken from the token; headers that point to keys
(``jku``, ``x5u``, ``kid``, ``jwk``) are not looked at (RFC 8725). Until the signature is verified
every refusal has the same words, so a forger learns nothing from them. After that the refusal names
the claim that is wrong.

An app server's token has the claim ``scope``: words with a space between (RFC 8693), of which
those in `Scope` count.

Without a key the gateway is *open*: anybody may call himself anything by ``dev:NAME``, and an app
server with every scope by ``dev-server:NAME``. Such a gateway serves loopback only.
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
#: RFC 7518, section 3.2: a key of HS256 has at least as many bits as the hash.
KEY_BYTES_MIN: Final = 32
#: What a name follows where no key is configured.
OPEN_PREFIX: Final = "dev:"
#: The same of an app server, which may do everything there.
OPEN_SERVER_PREFIX: Final = "dev-server:"

_ALGORITHM: Final = "HS256"
_TOKEN_CHARACTERS_MAX: Final = 8 * 1024
_NAMESPACE_CHARACTERS: Final = frozenset(
    "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789_.-"
)
_NAMESPACE_CHARACTERS_MAX: Final = 64
_NAMESPACE_WORDS: Final = f"1 to {_NAMESPACE_CHARACTERS_MAX} of A-Z a-z 0-9 _ . -"
#: Expiry beyond this (the year 10889) is a mistake, and does not fit a stamp.
_EXPIRY_S_MAX: Final = ((1 << 48) - 1) // 1000

#: A token may be from so far ahead: who makes it has another clock, and its bearer comes at once.
_AHEAD_S: Final = 10

#: What the library lets through of its parsers.
_UNREADABLE: Final = (ValueError, TypeError, OverflowError, RecursionError)

_REFUSED: Final = "the token is not valid for this gateway"
_SIGNED: Final = "the token has the right signature, but "
_EXPIRED: Final = "the token has expired; get a new one"
_OPEN: Final = (
    'this gateway has no key and takes tokens of the form "dev:NAME" only ("dev-server:NAME" of '
    "app servers); "
    "start it with a key to use signed tokens"
)


class TokenRefused(PresenceError):
    """A token that does not say who its bearer is. `code` and `message` may be told to anybody."""

    definite = True

    def __init__(self, code: ErrorCode, message: str) -> None:
        super().__init__()
        self.code = code
        self.message = message

    def __str__(self) -> str:
        return self.message


class _Claims(msgspec.Struct, frozen=True):
    """What a token says, as far as it matters here."""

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
        key: The secret shared with whoever mints the tokens; None for an open gateway. Most files
            with a key end with a new line, and some programs sign with it: both are taken.
        issuer: What ``iss`` must be; None where it does not matter.

    Raises:
        ConfigError: The key is too short to be one.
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
        """Whether anybody may call himself anything."""
        return not self._keys

    def verify(self, token: str) -> Identity:
        """Who the bearer of this token is.

        Raises:
            TokenRefused: Nobody that this gateway knows of.
        """
        if self.is_open:
            return _open_identity(token)
        payload = self._signed(token)
        try:
            return self._identity(msgspec.json.decode(payload, type=_Claims))
        except FrameRefused as refused:
            raise TokenRefused(ErrorCode.UNAUTHORIZED, _SIGNED + refused.message) from refused
        except (msgspec.DecodeError, ValueError, RecursionError) as error:
            raise TokenRefused(ErrorCode.UNAUTHORIZED, f"{_SIGNED}{error}") from error

    def _signed(self, token: str) -> bytes:
        """The claims, as they were signed with our key."""
        if len(token) <= _TOKEN_CHARACTERS_MAX:
            with contextlib.suppress(jwt.PyJWTError, *_UNREADABLE):
                for key in self._keys:
                    with contextlib.suppress(jwt.InvalidSignatureError):
                        payload: bytes = self._signatures.decode(token, key, [_ALGORITHM])
                        return payload
        raise TokenRefused(ErrorCode.UNAUTHORIZED, _REFUSED)

    def _identity(self, claims: _Claims) -> Identity:
        """The user of these claims; raises `ValueError` or `FrameRefused` with the wrong one."""
        now = time.time()
        if claims.exp > _EXPIRY_S_MAX or claims.iat > _EXPIRY_S_MAX:
            raise ValueError("exp and iat are seconds since 1970, and not milliseconds")
        if claims.exp <= now:
            raise TokenRefused(ErrorCode.TOKEN_EXPIRED, _EXPIRED)
        if max(claims.iat, claims.nbf) > now + _AHEAD_S:
            raise ValueError("iat or nbf lies ahead: check the clock of the machine that made it")
        if AUDIENCE not in ([claims.aud] if isinstance(claims.aud, str) else claims.aud):
            raise ValueError(f'aud must be "{AUDIENCE}", or a list with it')
        if self._issuer is not None and claims.iss != self._issuer:
            raise ValueError(f'iss must be "{self._issuer}"')
        if not _is_namespace(claims.ns):
            raise ValueError(f"ns must be {_NAMESPACE_WORDS}")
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
    """A token that says who its bearer is; without a key, one for an open gateway.

    With scopes it is an app server's; an open gateway grants such a one all of them.

    Raises:
        ConfigError: The key is too short to be one.
        UsageError: Nobody can be called so, or the token would never be valid.
    """
    try:
        user = identifier(user, what="user")
    except FrameRefused as refused:
        raise UsageError(refused.message) from refused
    if not _is_namespace(namespace):
        raise UsageError(f"namespace {namespace!r}: give {_NAMESPACE_WORDS}")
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
        # Never the key itself: errors end up in logs.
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

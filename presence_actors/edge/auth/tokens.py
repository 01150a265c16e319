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
from collections.abc import Iterable, Iterator
from typing import Final

import jwt
import msgspec

from presence_actors.core.grants import Grants, Names, Permit
from presence_actors.core.ids import Namespace, UserId
from presence_actors.core.instants import WallMs
from presence_actors.core.limits import PERMISSION_MS_MAX
from presence_actors.core.scopes import Scope, known_scopes
from presence_actors.core.vocabulary import ErrorCode, Identity
from presence_actors.edge.auth.permission_claims import (
    LIFETIME_RULE,
    PermissionClaims,
    permission_claims,
)
from presence_actors.errors import ConfigError, PresenceError, UsageError
from presence_actors.wire.identifiers import identifier
from presence_actors.wire.refusals import FrameRefused

__all__ = [
    "AUDIENCE",
    "DEFAULT_NAMESPACE",
    "KEY_BYTES_MIN",
    "OPEN_PREFIX",
    "OPEN_SERVER_PREFIX",
    "PERMIT_AUDIENCE",
    "TokenRefused",
    "TokenVerifier",
    "mint",
    "mint_permit",
]

AUDIENCE: Final = "presence"
PERMIT_AUDIENCE: Final = "presence-permit"
DEFAULT_NAMESPACE: Final = Namespace("default")
#: RFC 7518, section 3.2: an HS256 key has at least as many bits as the hash.
KEY_BYTES_MIN: Final = 32
#: The prefix of a user's token at an open gateway.
OPEN_PREFIX: Final = "dev:"
#: The prefix of an app server's token at an open gateway. Grants every scope.
OPEN_SERVER_PREFIX: Final = "dev-server:"

_ALGORITHM: Final = "HS256"
_TOKEN_CHARACTERS_MAX: Final = 8 * 1024
#: Fits 1,000 UUIDs, and leaves room for the rest of a 64 kB frame.
_PERMIT_CHARACTERS_MAX: Final = 60 * 1024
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


class _Claims(PermissionClaims, frozen=True):
    """The claims that the gateway uses."""

    sub: str
    aud: str | list[str]
    iat: float
    exp: float
    nbf: float = 0
    ns: str = DEFAULT_NAMESPACE
    scope: str = ""
    iss: object = None
    jti: object = None


class TokenVerifier:
    """Turns a token into an identity, or refuses it.

    Args:
        key: The secret shared with the token issuer; None for an open gateway. Signatures are
            accepted with and without a trailing newline in the key, since most key files end with
            one and some programs sign with it.
        issuer: The required ``iss``; None to accept any.
        closed: Whether a token without permissions opens nothing instead of its whole namespace.
            The scope ``presence:read`` still opens all of it.

    Raises:
        ConfigError: The key is too short, or `closed` is set without a key.
    """

    def __init__(
        self, key: bytes | None, *, issuer: str | None = None, closed: bool = False
    ) -> None:
        if closed and key is None:
            raise ConfigError(
                "closed",
                closed,
                "needs --jwt-key-file: the tokens of a gateway without a key carry no permissions",
            )
        self._closed = closed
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
        payload = self._verified_payload(token, "token", _TOKEN_CHARACTERS_MAX)
        with _naming_the_claim("token"):
            claims = self._claims(payload, "token", AUDIENCE)
            scopes = known_scopes(claims.scope.split(" "))
            grants = _grants(claims, patterns=True)
            if grants is None and self._closed and Scope.READ not in scopes:
                grants = Grants()
            return Identity(
                Namespace(claims.ns),
                UserId(identifier(claims.sub, what="sub")),
                _wall(claims.exp),
                scopes,
                grants,
                _wall(claims.iat),
                _token_id(claims),
            )

    def verify_permit(self, token: str) -> Permit:
        """Return what a permit opens, and for which user.

        Raises:
            TokenRefused: The permit is invalid or has expired, or the gateway is open.
        """
        if self.is_open:
            raise TokenRefused(
                ErrorCode.UNAUTHORIZED,
                "this gateway has no key, so it cannot check permits and needs none; "
                "leave the permit out, or start the gateway with a key",
            )
        payload = self._verified_payload(token, "permit", _PERMIT_CHARACTERS_MAX)
        with _naming_the_claim("permit"):
            claims = self._claims(payload, "permit", PERMIT_AUDIENCE)
            grants = _grants(claims, patterns=False)
            if grants is None:
                raise ValueError("it has neither rooms nor users")
            return Permit(
                namespace=Namespace(claims.ns),
                user=UserId(identifier(claims.sub, what="sub")),
                issued=_wall(claims.iat),
                expires=_wall(claims.exp),
                grants=grants,
                token_id=_token_id(claims),
            )

    def _verified_payload(self, token: str, kind: str, characters_max: int) -> bytes:
        """Verify the signature and return the payload."""
        if len(token) <= characters_max:
            with contextlib.suppress(jwt.PyJWTError, *_PARSE_ERRORS):
                for key in self._keys:
                    with contextlib.suppress(jwt.InvalidSignatureError):
                        payload: bytes = self._signatures.decode(token, key, [_ALGORITHM])
                        return payload
        raise TokenRefused(ErrorCode.UNAUTHORIZED, f"the {kind} is not valid for this gateway")

    def _claims(self, payload: bytes, kind: str, audience: str) -> _Claims:
        """Return the claims if they hold here and now. Raise `ValueError` for a bad claim."""
        claims = msgspec.json.decode(payload, type=_Claims)
        now = time.time()
        if claims.exp > _EXPIRY_S_MAX or claims.iat > _EXPIRY_S_MAX:
            raise ValueError("exp and iat are seconds since 1970, and not milliseconds")
        if claims.exp <= now:
            raise TokenRefused(ErrorCode.TOKEN_EXPIRED, f"the {kind} has expired; get a new one")
        if max(claims.iat, claims.nbf) > now + _CLOCK_SKEW_S:
            raise ValueError("iat or nbf is in the future: check the issuer's clock")
        audiences = [claims.aud] if isinstance(claims.aud, str) else claims.aud
        if audience not in audiences:
            raise ValueError(f'aud must be "{audience}", or a list with it')
        if AUDIENCE in audiences and PERMIT_AUDIENCE in audiences:
            raise ValueError(f'aud must not have both "{AUDIENCE}" and "{PERMIT_AUDIENCE}"')
        if self._issuer is not None and claims.iss != self._issuer:
            raise ValueError(f'iss must be "{self._issuer}"')
        if not _is_namespace(claims.ns):
            raise ValueError(f"ns must be {_NAMESPACE_RULE}")
        return claims


@contextlib.contextmanager
def _naming_the_claim(kind: str) -> Iterator[None]:
    signed = f"the {kind} has the right signature, but "
    try:
        yield
    except FrameRefused as refused:
        raise TokenRefused(ErrorCode.UNAUTHORIZED, signed + refused.message) from refused
    except (msgspec.DecodeError, ValueError, RecursionError) as error:
        raise TokenRefused(ErrorCode.UNAUTHORIZED, f"{signed}{error}") from error


def _grants(claims: _Claims, *, patterns: bool) -> Grants | None:
    grants = claims.grants(Names.matching if patterns else Names.literal)
    if grants is not None and (claims.exp - claims.iat) * 1_000 > PERMISSION_MS_MAX:
        raise ValueError(f"exp is too long after iat: {LIFETIME_RULE}")
    return grants


def _wall(seconds: float) -> WallMs:
    return WallMs(int(max(seconds, 0) * 1_000))


def _token_id(claims: _Claims) -> str:
    return str(claims.jti) if isinstance(claims.jti, str | int) else ""


def mint(  # noqa: PLR0913  # one for each claim
    user: str,
    *,
    key: bytes | None,
    ttl_ms: int = 3_600_000,
    namespace: str = DEFAULT_NAMESPACE,
    issuer: str | None = None,
    scopes: Iterable[Scope] = (),
    join: Iterable[str] | None = None,
    watch: Iterable[str] | None = None,
    say: Iterable[str] | None = None,
    users: Iterable[str] | None = None,
    token_id: str | None = None,
) -> str:
    """Return a token for a user. Without a key, return one for an open gateway.

    Scopes make it an app server's token. An open gateway grants such a token every scope.
    With any of `join`, `watch`, `say` and `users`, even an empty one, the token opens only what
    they name. A `*` at the end of a name stands for anything.

    Raises:
        ConfigError: The key is too short.
        UsageError: A name is invalid, or the token would never be valid.
    """
    with _as_usage_error():
        user = identifier(user, what="user")
        permissions = permission_claims(join, watch, say, users)
    granted = known_scopes(scopes)
    claims = _new_claims(user, ttl_ms, namespace, issuer, token_id, permissions)
    if key is None:
        if namespace != DEFAULT_NAMESPACE:
            raise UsageError(
                f"namespace {namespace!r}: an open gateway has the namespace "
                f"{DEFAULT_NAMESPACE!r} only",
                remedy="give a key",
            )
        if permissions or token_id:
            raise UsageError(
                "a token for an open gateway has no permissions and no id", remedy="give a key"
            )
        return (OPEN_SERVER_PREFIX if granted else OPEN_PREFIX) + user
    if granted:
        claims["scope"] = " ".join(granted)
    return _signed({**claims, "aud": AUDIENCE}, key, _TOKEN_CHARACTERS_MAX)


def mint_permit(  # noqa: PLR0913  # one for each claim
    user: str,
    *,
    key: bytes,
    ttl_ms: int = 3_600_000,
    namespace: str = DEFAULT_NAMESPACE,
    issuer: str | None = None,
    join: Iterable[str] | None = None,
    watch: Iterable[str] | None = None,
    say: Iterable[str] | None = None,
    users: Iterable[str] | None = None,
    token_id: str | None = None,
) -> str:
    """Return a permit that opens exactly these rooms and users to the sessions of `user`.

    Raises:
        ConfigError: The key is too short.
        UsageError: A name is invalid, or the permit would never be valid.
    """
    with _as_usage_error():
        user = identifier(user, what="user")
        permissions = permission_claims(join, watch, say, users)
    if not permissions:
        raise UsageError("the permit opens nothing", remedy="name a room or a user")
    claims = _new_claims(user, ttl_ms, namespace, issuer, token_id, permissions)
    return _signed({**claims, "aud": PERMIT_AUDIENCE}, key, _PERMIT_CHARACTERS_MAX)


@contextlib.contextmanager
def _as_usage_error() -> Iterator[None]:
    try:
        yield
    except FrameRefused as refused:
        raise UsageError(refused.message) from refused


def _new_claims(
    user: str,
    ttl_ms: int,
    namespace: str,
    issuer: str | None,
    token_id: str | None,
    permissions: dict[str, object],
) -> dict[str, object]:
    if not _is_namespace(namespace):
        raise UsageError(f"namespace {namespace!r}: give {_NAMESPACE_RULE}")
    if ttl_ms < 1_000:  # noqa: PLR2004  # claims are in whole seconds
        raise UsageError(f"ttl {ttl_ms} ms: give at least 1s")
    if permissions and ttl_ms > PERMISSION_MS_MAX:
        raise UsageError(f"ttl {ttl_ms} ms: {LIFETIME_RULE}")
    now = int(time.time())
    claims: dict[str, object] = {
        "sub": user,
        "iat": now,
        "exp": now + ttl_ms // 1_000,
        "ns": namespace,
        **permissions,
    }
    if issuer is not None:
        claims["iss"] = issuer
    if token_id is not None:
        claims["jti"] = token_id
    return claims


def _signed(claims: dict[str, object], key: bytes, characters_max: int) -> str:
    _check_key(key)
    token = jwt.encode(claims, key, algorithm=_ALGORITHM)
    if len(token) > characters_max:
        raise UsageError(
            f"the result has {len(token)} characters; gateways take at most {characters_max}",
            remedy="divide the names among several permits",
        )
    return token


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

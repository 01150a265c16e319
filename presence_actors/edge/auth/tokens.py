"""Verifies tokens and permits, which are JWTs.

Each configured key has one algorithm. A token can only select among these keys; headers that point
to other keys (``jku``, ``x5u``, ``jwk``) are ignored (RFC 8725). Until the signature is verified,
every final refusal but that of the size has the same message, so a forger learns nothing. After
that the refusal names the invalid claim.

Without any key the gateway is *open*: ``dev:NAME`` authenticates as any user, and
``dev-server:NAME`` as an app server with every scope. An open gateway serves loopback only.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections import Counter
from collections.abc import Iterable
from typing import Final, Self

import jwt
import msgspec

from presence_actors.config import ClusterConfig, IdentityProvider
from presence_actors.core.grants import Permit
from presence_actors.core.ids import UserId
from presence_actors.core.scopes import Scope
from presence_actors.core.vocabulary import ErrorCode, Identity
from presence_actors.edge.auth.claims import (
    AUDIENCE,
    DEFAULT_NAMESPACE,
    PERMIT_AUDIENCE,
    Claims,
    TokenRefused,
    naming_the_claim,
)
from presence_actors.edge.auth.key_cache import KeyCache
from presence_actors.edge.auth.keys import (
    KEY_BYTES_MIN,
    PUBLIC_ALGORITHMS,
    SECRET_ALGORITHM,
    Key,
    secret_keys,
)
from presence_actors.edge.auth.minting import (
    OPEN_PREFIX,
    OPEN_SERVER_PREFIX,
    PERMIT_CHARACTERS_MAX,
    TOKEN_CHARACTERS_MAX,
    mint,
    mint_permit,
)
from presence_actors.edge.auth.provider import Provider
from presence_actors.errors import ConfigError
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

#: PyJWT's errors, and the parser errors that it does not wrap.
_PARSE_ERRORS: Final = (jwt.PyJWTError, ValueError, TypeError, OverflowError, RecursionError)
_SIGNATURES: Final = jwt.PyJWS(algorithms=[SECRET_ALGORITHM, *PUBLIC_ALGORITHMS])

_OPEN: Final = (
    'this gateway has no key and takes tokens of the form "dev:NAME" only ("dev-server:NAME" for '
    "app servers); "
    "start it with a key to use signed tokens"
)


class _Unverified(msgspec.Struct, frozen=True):
    """The claims that select public keys, before the signature is verified."""

    iss: object = None
    iat: float = 0


class TokenVerifier:
    """Turns a token into an identity, or refuses it. Public keys are loaded only after `start`.

    Args:
        key: The secret shared with the app servers, for HS256.
        issuer: The required ``iss`` of the app servers' tokens; None to accept any.
        closed: Whether a token without permissions opens nothing instead of its whole namespace.
            The scope ``presence:read`` still opens all of it.
        old_key: A second secret, for the time of a change.
        public_keys: The file or address of the app servers' public keys.
        idp: An identity provider. It issues login tokens, and no permits.
        idp_key: The secret of a provider that signs with HS256.

    Raises:
        ConfigError: A key or a setting is invalid.
    """

    def __init__(
        self,
        key: bytes | None,
        *,
        issuer: str | None = None,
        closed: bool = False,
        old_key: bytes | None = None,
        public_keys: str = "",
        idp: IdentityProvider | None = None,
        idp_key: bytes | None = None,
    ) -> None:
        self._secrets = [] if key is None else secret_keys(key)
        if old_key is not None:
            if key is None:
                raise ConfigError("jwt_old_key", "given", "needs --jwt-key-file")
            self._secrets += secret_keys(old_key, "jwt_old_key")
        self._public_keys = KeyCache("jwt_public_keys", public_keys) if public_keys else None
        self._provider = None if idp is None else Provider(idp, idp_key)
        if idp is None and idp_key is not None:
            raise ConfigError("idp_key", "given", "needs --idp-issuer and --idp-audience")
        if self._provider is not None and {*self._provider.secrets} & {*self._secrets}:
            raise ConfigError("idp_key", "given", "must differ from your own --jwt-key-file")
        caches = [self._public_keys, None if self._provider is None else self._provider.keys]
        self._caches = [cache for cache in caches if cache is not None]
        self._issuers = [] if issuer is None else [issuer]
        self._closed = closed
        #: How many tokens `verify` has "checked" and "accepted".
        self.counts: Counter[str] = Counter()
        if closed and self.is_open:
            raise ConfigError(
                "closed",
                closed,
                "needs --jwt-key-file: the tokens of a gateway without a key carry no permissions",
            )
        if idp is not None and idp.open and closed:
            raise ConfigError("idp_open", idp.open, "cannot be combined with --closed")
        if idp is not None and public_keys and idp.jwks == public_keys:
            raise ConfigError(
                "jwt_public_keys", public_keys, "must be your own keys, and not those of --idp-jwks"
            )

    @classmethod
    def of(
        cls,
        config: ClusterConfig,
        key: bytes | None,
        old_key: bytes | None = None,
        idp_key: bytes | None = None,
    ) -> Self:
        """Return the verifier for a cluster's gateways."""
        return cls(
            key,
            closed=config.closed,
            old_key=old_key,
            public_keys=config.jwt_public_keys,
            idp=config.idp,
            idp_key=idp_key,
        )

    @property
    def is_open(self) -> bool:
        """Whether no key is configured, so that a client can claim any name."""
        return not self._secrets and not self._caches and self._provider is None

    def check_files(self) -> None:
        """Raise `ConfigError` if a file of public keys is unusable on this machine."""
        for cache in self._caches:
            cache.check_file()

    def missing_keys(self) -> list[str]:
        """Return the cause for each source of public keys that has given none."""
        return [cause for cache in self._caches if (cause := cache.why_empty())]

    async def probe(self) -> list[str]:
        """Load the public keys once, and return warnings for the operator."""
        await asyncio.gather(*(cache.load() for cache in self._caches))
        missing = [
            f"{cause}; gateways keep trying, and refuse its tokens meanwhile"
            for cause in self.missing_keys()
        ]
        return missing if self._provider is None else [*missing, *self._provider.warnings()]

    async def start(self) -> None:
        """Load the public keys, and keep them current until `stop`."""
        await asyncio.gather(*(cache.start() for cache in self._caches))

    async def stop(self) -> None:
        """Stop loading public keys."""
        await asyncio.gather(*(cache.stop() for cache in self._caches))

    def verify(self, token: str) -> Identity:
        """Return the identity of the token's bearer.

        Raises:
            TokenRefused: The token is invalid or has expired, or its key is not loaded yet.
        """
        self.counts["checked"] += 1
        identity = self._identity(token)
        self.counts["accepted"] += 1
        return identity

    def _identity(self, token: str) -> Identity:
        if self.is_open:
            return _open_identity(token)
        payload, provider = self._verified(token, "token", TOKEN_CHARACTERS_MAX, self._provider)
        with naming_the_claim("token"):
            if provider is not None:
                return provider.identity(payload)
            claims = msgspec.json.decode(payload, type=Claims)
            claims.check("token", audiences=[AUDIENCE], issuers=self._issuers)
            return claims.identity(closed=self._closed)

    def verify_permit(self, token: str) -> Permit:
        """Return what a permit opens, and for which user.

        Raises:
            TokenRefused: As for `verify`; or the gateway has no key of the app servers.
        """
        if not self._secrets and self._public_keys is None:
            raise TokenRefused(
                ErrorCode.UNAUTHORIZED,
                "this gateway has no key for permits; leave the permit out, or start the gateway "
                "with --jwt-key-file or --jwt-public-keys",
            )
        payload, _ = self._verified(token, "permit", PERMIT_CHARACTERS_MAX, None)
        with naming_the_claim("permit"):
            claims = msgspec.json.decode(payload, type=Claims)
            claims.check("permit", audiences=[PERMIT_AUDIENCE], issuers=self._issuers)
            return claims.permit()

    def _verified(
        self, token: str, kind: str, characters_max: int, provider: Provider | None
    ) -> tuple[bytes, Provider | None]:
        """Verify the signature. Return the payload, and `provider` if it has signed the token."""
        if len(token) > characters_max:
            raise TokenRefused(
                ErrorCode.UNAUTHORIZED,
                f"the {kind} has {len(token)} characters; at most {characters_max} are allowed",
            )
        if (payload := _payload(token, self._secrets)) is not None:
            return payload, None
        if provider is not None and (payload := _payload(token, provider.secrets)) is not None:
            return payload, provider
        if not self._caches or (unverified := _unverified(token)) is None:
            raise _not_valid(kind)
        kid, claims = unverified
        if provider is not None and (self._public_keys is None or claims.iss in provider.issuers):
            cache = provider.keys
        else:
            cache, provider = self._public_keys, None
        if cache is None:
            raise _not_valid(kind)
        keys = cache.matching(kid)
        if (payload := _payload(token, keys)) is not None:
            return payload, provider
        if not keys and cache.request_load(claims.iat):
            raise TokenRefused(
                ErrorCode.UNAVAILABLE, f"this gateway has not loaded the {kind}'s key; try again"
            )
        raise _not_valid(kind)


def _not_valid(kind: str) -> TokenRefused:
    return TokenRefused(ErrorCode.UNAUTHORIZED, f"the {kind} is not valid for this gateway")


def _payload(token: str, keys: Iterable[Key]) -> bytes | None:
    """Return the payload if one of the keys has signed the token, with that key's algorithm."""
    for key in keys:
        with contextlib.suppress(*_PARSE_ERRORS):
            payload: bytes = _SIGNATURES.decode(token, key.material, [key.algorithm])
            return payload
    return None


def _unverified(token: str) -> tuple[str | None, _Unverified] | None:
    """Return the ``kid`` and the claims of a token that may be signed with a private key."""
    with contextlib.suppress(msgspec.DecodeError, *_PARSE_ERRORS):
        parts = _SIGNATURES.decode_complete(token, options={"verify_signature": False})
        header = parts["header"]
        if header.get("alg") in PUBLIC_ALGORITHMS:
            return header.get("kid"), msgspec.json.decode(parts["payload"], type=_Unverified)
    return None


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

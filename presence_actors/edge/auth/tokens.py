"""Verifies tokens and permits, which are JWTs.

Each configured key has one algorithm. A token can only select among these keys; headers that point
to other keys (``jku``, ``x5u``, ``jwk``) are ignored (RFC 8725). Until the signature is verified,
every final refusal of a JWT but that of its size has the same message, so a forger learns nothing.
After that the refusal names the invalid claim.

Without any key the gateway is in *development mode*: ``dev:NAME`` authenticates as any user, and
``dev-server:NAME`` as an app server with every scope. It then serves loopback only.
"""

import asyncio
import contextlib
import json
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping
from typing import Any, Final, NamedTuple, Self

import jwt
import msgspec

from presence_actors.config import ClusterConfig, IdentityProvider
from presence_actors.core.entries import PROFILE_FIELD
from presence_actors.core.grants import Permit, Scope
from presence_actors.core.ids import DEFAULT_NAMESPACE, UserId
from presence_actors.core.limits import REQUESTS_COOLDOWN_MS
from presence_actors.core.shared.rate_limits import TokenBucket
from presence_actors.core.vocabulary import ErrorCode, Identity
from presence_actors.edge.auth.claims import Claims, TokenRefused, naming_the_claim
from presence_actors.edge.auth.key_cache import KeyCache
from presence_actors.edge.auth.keys import PUBLIC_ALGORITHMS, Key, secret_keys
from presence_actors.errors import ConfigError
from presence_actors.runtime.clock import Clock
from presence_actors.signing.claims import AUDIENCE, NAMESPACE_RULE, is_namespace
from presence_actors.signing.tokens import (
    OPEN_PREFIX,
    OPEN_SERVER_PREFIX,
    PERMIT_CHARACTERS_MAX,
    TOKEN_CHARACTERS_MAX,
)
from presence_actors.wire.permit_claims import PERMIT_AUDIENCE
from presence_actors.wire.validation import (
    LONE_SURROGATE,
    FrameRefused,
    identifier,
    user_id,
    with_whole_characters,
)

#: {claim: those that say whether it is verified}. `xms_edov` is Entra ID's.
_PROOFS: Final = {
    "email": ("email_verified", "xms_edov"),
    "phone_number": ("phone_number_verified",),
}

#: PyJWT's errors, and the parser errors that it does not wrap.
_PARSE_ERRORS: Final = (jwt.PyJWTError, ValueError, TypeError, OverflowError, RecursionError)
_NO_KEY: Final = (
    'this gateway has no key and takes tokens of the form "dev:NAME" only ("dev-server:NAME" for '
    "app servers); "
    "start it with a key to use signed tokens"
)
#: It fits the 123 bytes of a WebSocket's reason for closing.
_HAS_KEY: Final = (
    "this is a token for development, as from a kit without a key; give the backend the key of "
    "this gateway"
)
#: Permits verified per second and connection. Beyond: `rate_limited`.
PERMITS_PER_SECOND_MAX: Final = 500
#: A long permit counts once more for each of these, since every name in it is checked.
_CHARACTERS_PER_PERMIT: Final = 1024
#: The tokens of backends that are kept parsed. Each use still checks the signature and the claims.
_BACKEND_TOKENS_MAX: Final = 256


class _Signed(NamedTuple):
    """The parts of a token, which are not verified yet."""

    header: dict[str, Any]
    payload: bytes
    signature: bytes
    #: What the signature covers.
    text: bytes

    def is_by(self, keys: Iterable[Key]) -> bool:
        """Return whether one of the keys has signed the token."""
        algorithm = self.header.get("alg")
        return any(key.has_signed(self.text, self.signature, algorithm) for key in keys)


class _Unverified(msgspec.Struct, frozen=True):
    """The claims that select public keys, before the signature is verified."""

    iss: object = None
    iat: float = 0


class TokenVerifier:
    """Turns a token into an identity, or refuses it. Public keys are loaded only after `start`.

    Args:
        key: The secret shared with the app servers, for HS256.
        issuer: The required ``iss`` of the app servers' tokens; None to accept any.
        is_open: Whether a token without permissions opens its whole namespace instead of nothing.
            With the scope ``presence:read`` it always does.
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
        is_open: bool = False,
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
        self._is_open = is_open
        #: A backend shows the same token with each call. A user's could outlast her erasure here.
        self._of_backends: dict[str, _Signed] = {}
        #: How many tokens `verify` has "checked" and "accepted".
        self.counts: Counter[str] = Counter()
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
            is_open=config.open,
            old_key=old_key,
            public_keys=config.jwt_public_keys,
            idp=config.idp,
            idp_key=idp_key,
        )

    @property
    def is_dev(self) -> bool:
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
        if self.is_dev:
            return _dev_identity(token)
        if token.startswith((OPEN_PREFIX, OPEN_SERVER_PREFIX)):
            raise TokenRefused(ErrorCode.UNAUTHORIZED, _HAS_KEY)
        signed = self._of_backends.get(token) or _parsed(token, "token", TOKEN_CHARACTERS_MAX)
        payload, provider = self._verified(signed, "token", self._provider)
        with naming_the_claim("token"):
            payload = _mended(payload)
            if provider is not None:
                return provider.identity(payload)
            claims = msgspec.json.decode(payload, type=Claims)
            claims.check("token", audiences=[AUDIENCE], issuers=self._issuers)
            identity = claims.identity(is_open=self._is_open)
        if identity.scopes:
            if len(self._of_backends) >= _BACKEND_TOKENS_MAX:
                self._of_backends.clear()
            self._of_backends[token] = signed
        return identity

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
        payload, _ = self._verified(_parsed(token, "permit", PERMIT_CHARACTERS_MAX), "permit", None)
        with naming_the_claim("permit"):
            claims = msgspec.json.decode(_mended(payload), type=Claims)
            claims.check("permit", audiences=[PERMIT_AUDIENCE], issuers=self._issuers)
            return claims.permit()

    def _verified(
        self, signed: _Signed, kind: str, provider: Provider | None
    ) -> tuple[bytes, Provider | None]:
        """Verify the signature. Return the payload, and `provider` if it has signed the token."""
        if signed.is_by(self._secrets):
            return signed.payload, None
        if provider is not None and signed.is_by(provider.secrets):
            return signed.payload, provider
        if not self._caches or (claims := _unverified(signed)) is None:
            raise _not_valid(kind)
        if provider is not None and (self._public_keys is None or claims.iss in provider.issuers):
            cache = provider.keys
        else:
            cache, provider = self._public_keys, None
        if cache is None:
            raise _not_valid(kind)
        keys = cache.matching(signed.header.get("kid"))
        if signed.is_by(keys):
            return signed.payload, provider
        if not keys and cache.request_load(claims.iat):
            raise TokenRefused(
                ErrorCode.UNAVAILABLE, f"this gateway has not loaded the {kind}'s key; try again"
            )
        raise _not_valid(kind)


class PermitGate:
    """Verifies one connection's permits, at a limited rate. The machine checks their user."""

    __slots__ = ("_bucket", "_clock", "_verifier")

    def __init__(self, verifier: TokenVerifier, clock: Clock) -> None:
        self._verifier = verifier
        self._clock = clock
        self._bucket = TokenBucket(PERMITS_PER_SECOND_MAX)

    def __call__(self, text: str) -> Permit:
        """Return the verified permit.

        Raises:
            FrameRefused: The permit is refused, with a code that leaves the connection open.
        """
        cost = 1 + len(text) // _CHARACTERS_PER_PERMIT
        if not self._bucket.take(cost, self._clock.now().instant):
            reason = f"a client may show {PERMITS_PER_SECOND_MAX} permits a second; slow down"
            raise FrameRefused(ErrorCode.RATE_LIMITED, reason, retry_after_ms=REQUESTS_COOLDOWN_MS)
        try:
            return self._verifier.verify_permit(text)
        except TokenRefused as refused:
            is_temporary = refused.code is ErrorCode.UNAVAILABLE
            code = refused.code if is_temporary else ErrorCode.FORBIDDEN
            raise FrameRefused(code, refused.message) from refused


class Provider:
    """An identity provider and its keys: public ones, a secret that it shares, or both.

    A provider serves many applications, and its users can often influence claims. So the namespace
    comes from the configuration alone, and a scope counts only if the configuration lists it.

    Raises:
        ConfigError: A setting is missing or invalid.
    """

    def __init__(self, config: IdentityProvider, secret: bytes | None = None) -> None:
        if not config.jwks and secret is None:
            raise ConfigError(
                "idp_jwks", "", "an identity provider needs --idp-jwks or --idp-key-file"
            )
        for name in ("issuer", "audience", "user_claim", "audience_claim"):
            if not getattr(config, name):
                option = f"--idp-{name.replace('_', '-')}"
                raise ConfigError(f"idp_{name}", "", f"an identity provider needs {option}")
        self._audiences = [config.audience, *filter(None, config.other_audiences)]
        if PERMIT_AUDIENCE in self._audiences:
            raise ConfigError("idp_audience", PERMIT_AUDIENCE, "is the audience of permits")
        if not is_namespace(config.namespace):
            raise ConfigError("idp_ns", config.namespace, f"must be {NAMESPACE_RULE}")
        if config.verified_email and config.allow_unverified:
            raise ConfigError("idp_allow_unverified", True, "contradicts --idp-verified-email")  # noqa: FBT003
        for scope in config.scopes:
            if scope not in tuple(Scope):
                raise ConfigError("idp_scope", scope, f"must be one of {', '.join(Scope)}")
        self._config = config
        self.issuers = [config.issuer, *filter(None, config.other_issuers)]
        self.secrets = [] if secret is None else secret_keys(secret, "idp_key", "--idp-jwks")
        self.keys = KeyCache("idp_jwks", config.jwks) if config.jwks else None

    def warnings(self) -> Iterator[str]:
        """Yield the likely mistakes in the settings. Call this after a load of the keys."""
        if self.keys is not None and self.keys.issuer not in ("", *self.issuers):
            yield (
                f"--idp-issuer is {self._config.issuer!r}, but the provider's discovery document "
                f"has {self.keys.issuer!r}; tokens with that issuer are refused"
            )

    def identity(self, payload: bytes) -> Identity:
        """Return the bearer of a correctly signed token. Call this within `naming_the_claim`."""
        config = self._config
        given = msgspec.json.decode(payload, type=dict[str, object])
        user = given.get(config.user_claim)
        if not isinstance(user, str):
            raise ValueError(f"{config.user_claim} must be a string that names the user")  # noqa: TRY004
        if config.user_claim in _PROOFS or config.verified_email:
            self._check_verified(given)
        if config.audience_claim not in given:
            raise ValueError(
                f"it lacks `{config.audience_claim}`; if another claim names the application, "
                "start the gateways with --idp-audience-claim"
            )
        replaced = {
            "sub": identifier(user, what=config.user_claim),
            "aud": given[config.audience_claim],
            "ns": config.namespace,
            "scope": " ".join(self._scopes(given)),
        }
        claims = msgspec.convert(given | replaced, Claims)
        claims.check(
            "token",
            audiences=self._audiences,
            issuers=self.issuers,
            audience_claim=config.audience_claim,
        )
        return claims.identity(is_open=config.open)

    def _check_verified(self, given: Mapping[str, object]) -> None:
        config = self._config
        claim = config.user_claim if config.user_claim in _PROOFS else "email"
        proofs = [name for name in _PROOFS[claim] if given.get(name) is not None]
        for name in proofs:
            # Some providers send a boolean as text or as a number.
            if str(given[name]).lower() not in ("true", "1"):
                raise ValueError(f"{name} is false: the {claim} is not verified")
        if (config.verified_email or config.needs_proof) and not proofs:
            raise ValueError(f"{_PROOFS[claim][0]} must be true; see CHANGELOG.md#verify-addresses")

    def _scopes(self, given: Mapping[str, object]) -> list[str]:
        config = self._config
        claimed: list[object] = []
        for value in map(given.get, config.scope_claims):
            if isinstance(value, str):
                claimed += value.split(" ")
            elif isinstance(value, list):
                claimed += value
        return [
            scope
            for scope in config.scopes
            if config.scope_prefix + scope.removeprefix("presence:") in claimed
        ]


def _not_valid(kind: str) -> TokenRefused:
    # It fits the 123 bytes of a WebSocket's reason for closing.
    cause = "it is malformed, unsigned, or signed with another key; check the backend's key"
    return TokenRefused(
        ErrorCode.UNAUTHORIZED, f"the {kind} is not valid for this gateway: {cause}"
    )


def _parsed(token: str, kind: str, characters_max: int) -> _Signed:
    """Return the parts of a well-formed token. They are read once, whatever the number of keys."""
    if len(token) > characters_max:
        raise TokenRefused(
            ErrorCode.UNAUTHORIZED,
            f"the {kind} has {len(token)} characters; at most {characters_max} are allowed",
        )
    with contextlib.suppress(*_PARSE_ERRORS):
        parts = jwt.api_jws.decode_complete(token, options={"verify_signature": False})
        text = token.rpartition(".")[0].encode()
        return _Signed(parts["header"], parts["payload"], parts["signature"], text)
    raise _not_valid(kind)


def _mended(payload: bytes) -> bytes:
    """Replace half a character in a profile. In an id, that could make two users one."""
    if b"\\ud" not in payload.lower():
        return payload
    claims = json.loads(payload)
    if isinstance(claims, dict) and PROFILE_FIELD in claims:
        claims[PROFILE_FIELD] = with_whole_characters(claims[PROFILE_FIELD])
    try:
        return json.dumps(claims, ensure_ascii=False).encode()
    except UnicodeEncodeError as error:
        raise ValueError(LONE_SURROGATE) from error


def _unverified(signed: _Signed) -> _Unverified | None:
    """Return the claims of a token that may be signed with a private key."""
    if signed.header.get("alg") in PUBLIC_ALGORITHMS:
        with contextlib.suppress(msgspec.DecodeError, *_PARSE_ERRORS):
            return msgspec.json.decode(_mended(signed.payload), type=_Unverified)
    return None


def _dev_identity(token: str) -> Identity:
    prefix = next((p for p in (OPEN_PREFIX, OPEN_SERVER_PREFIX) if token.startswith(p)), None)
    if prefix is None:
        raise TokenRefused(ErrorCode.UNAUTHORIZED, _NO_KEY)
    read = identifier if prefix == OPEN_SERVER_PREFIX else user_id
    try:
        user = read(token.removeprefix(prefix), what="user")
    except FrameRefused as refused:
        raise TokenRefused(ErrorCode.UNAUTHORIZED, refused.message) from refused
    scopes = tuple(Scope) if prefix == OPEN_SERVER_PREFIX else ()
    return Identity(DEFAULT_NAMESPACE, UserId(user), scopes=scopes)

"""Turns the token of an identity provider into an identity.

A provider serves many applications, and its users can often influence claims. So the namespace
comes from the configuration alone, and a scope counts only if the configuration lists it.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Final

import msgspec

from presence_actors.config import IdentityProvider
from presence_actors.core.scopes import Scope
from presence_actors.core.vocabulary import Identity
from presence_actors.edge.auth.claims import NAMESPACE_RULE, PERMIT_AUDIENCE, Claims, is_namespace
from presence_actors.edge.auth.key_cache import KeyCache
from presence_actors.edge.auth.keys import secret_keys
from presence_actors.errors import ConfigError
from presence_actors.wire.identifiers import identifier

__all__ = ["Provider"]

#: The claims that say whether `email` is verified: that of OpenID Connect, and that of Entra ID.
_EMAIL_PROOFS: Final = ("email_verified", "xms_edov")


class Provider:
    """An identity provider and its keys: public ones, a secret that it shares, or both.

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
        if self._config.user_claim == "email" and not self._config.verified_email:
            yield (
                f"a token without {' or '.join(_EMAIL_PROOFS)} logs in as its email address, "
                "which may not be its user's; refuse such tokens with --idp-verified-email"
            )

    def identity(self, payload: bytes) -> Identity:
        """Return the bearer of a correctly signed token. Call this within `naming_the_claim`."""
        config = self._config
        given = msgspec.json.decode(payload, type=dict[str, object])
        user = given.get(config.user_claim)
        if not isinstance(user, str):
            raise ValueError(f"{config.user_claim} must be a string that names the user")  # noqa: TRY004
        if config.user_claim == "email" or config.verified_email:
            self._check_email(given)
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
        return claims.identity(closed=not config.open)

    def _check_email(self, given: Mapping[str, object]) -> None:
        proofs = [name for name in _EMAIL_PROOFS if given.get(name) is not None]
        for name in proofs:
            # Some providers send a boolean as text or as a number.
            if str(given[name]).lower() not in ("true", "1"):
                raise ValueError(f"{name} is false: the email address is not verified")
        if self._config.verified_email and not proofs:
            raise ValueError(f"{' or '.join(_EMAIL_PROOFS)} must be true")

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

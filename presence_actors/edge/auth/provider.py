"""Turns the token of an identity provider into an identity.

A provider serves many applications, and its users can often influence claims. So the namespace
comes from the configuration alone, and a scope counts only if the configuration lists it.
"""

from __future__ import annotations

import msgspec

from presence_actors.config import IdentityProvider
from presence_actors.core.scopes import Scope
from presence_actors.core.vocabulary import Identity
from presence_actors.edge.auth.claims import NAMESPACE_RULE, PERMIT_AUDIENCE, Claims, is_namespace
from presence_actors.edge.auth.key_cache import KeyCache
from presence_actors.errors import ConfigError
from presence_actors.wire.identifiers import identifier

__all__ = ["Provider"]


class Provider:
    """An identity provider and its keys.

    Raises:
        ConfigError: A setting is missing or invalid.
    """

    def __init__(self, config: IdentityProvider) -> None:
        for name in ("jwks", "issuer", "audience", "user_claim"):
            if not getattr(config, name):
                option = f"--idp-{name.replace('_', '-')}"
                raise ConfigError(f"idp_{name}", "", f"an identity provider needs {option}")
        if config.audience == PERMIT_AUDIENCE:
            raise ConfigError("idp_audience", config.audience, "is the audience of permits")
        if not is_namespace(config.namespace):
            raise ConfigError("idp_ns", config.namespace, f"must be {NAMESPACE_RULE}")
        for scope in config.scopes:
            if scope not in tuple(Scope):
                raise ConfigError("idp_scope", scope, f"must be one of {', '.join(Scope)}")
        self._config = config
        self.issuer = config.issuer
        self.keys = KeyCache("idp_jwks", config.jwks)

    def identity(self, payload: bytes) -> Identity:
        """Return the bearer of a correctly signed token. Call this within `naming_the_claim`."""
        config = self._config
        given = msgspec.json.decode(payload, type=dict[str, object])
        user = given.get(config.user_claim)
        if not isinstance(user, str):
            raise ValueError(f"{config.user_claim} must be a string that names the user")  # noqa: TRY004
        if config.user_claim == "email" and given.get("email_verified") in (False, "false"):
            raise ValueError("email_verified is false")
        scope = given.get("scope")
        claimed = scope.split(" ") if isinstance(scope, str) else scope
        granted = [one for one in config.scopes if isinstance(claimed, list) and one in claimed]
        replaced = {
            "sub": identifier(user, what=config.user_claim),
            "ns": config.namespace,
            "scope": " ".join(granted),
        }
        claims = msgspec.convert(given | replaced, Claims)
        claims.check("token", audience=config.audience, issuer=config.issuer)
        return claims.identity(closed=not config.open)

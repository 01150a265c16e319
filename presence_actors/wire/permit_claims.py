"""Reads claims of a token or permit without verifying it. The results must never grant anything."""

import base64
from typing import Final

import msgspec

from presence_actors.core.ids import DEFAULT_NAMESPACE
from presence_actors.core.instants import WallMs

PERMIT_AUDIENCE: Final = "presence-permit"
#: Later than any real `exp`, and small enough to convert to milliseconds.
_EXPIRY_S_MAX: Final = 10**11


class _Claims(msgspec.Struct, frozen=True):
    aud: str | list[str] = ""
    exp: float | None = None
    sub: object = None
    role: object = None
    ns: object = None


def _claims_of(token: str) -> _Claims:
    try:
        _, payload, _ = token.split(".")
        return msgspec.json.decode(base64.urlsafe_b64decode(payload + "=="), type=_Claims)
    except ValueError, msgspec.DecodeError, RecursionError:
        return _Claims()


def is_permit(token: str) -> bool:
    """Return whether a token claims to be a permit, which decides how it is verified."""
    audience = _claims_of(token).aud
    return PERMIT_AUDIENCE in ([audience] if isinstance(audience, str) else audience)


def is_legacy_key(token: str) -> bool:
    """Return whether a token is a Supabase project's key in its older form: a JWT for no user."""
    claims = _claims_of(token)
    return claims.role in ("anon", "service_role") and not (claims.sub or claims.aud)


def namespace_of(token: str) -> str:
    """Return the namespace that a token claims. It is empty for the default one."""
    namespace = _claims_of(token).ns
    return namespace if isinstance(namespace, str) and namespace != DEFAULT_NAMESPACE else ""


def expiry_of(permit: str) -> WallMs | None:
    """Return when a permit claims to expire, or None if that cannot be read."""
    seconds = _claims_of(permit).exp
    return None if seconds is None or abs(seconds) > _EXPIRY_S_MAX else WallMs(int(seconds * 1_000))

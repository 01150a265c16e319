"""Checks the claims of a correctly signed token or permit."""

import contextlib
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Final

import msgspec

from presence_actors.core.entries import Meta
from presence_actors.core.grants import Grants, Names, Permit, Scope, known_scopes
from presence_actors.core.ids import DEFAULT_NAMESPACE, Namespace, UserId
from presence_actors.core.instants import WallMs
from presence_actors.core.limits import ISSUER_AHEAD_MS_MAX, PERMISSION_MS_MAX
from presence_actors.core.vocabulary import ErrorCode, Identity
from presence_actors.errors import PresenceError
from presence_actors.signing.claims import (
    AUDIENCE,
    LIFETIME_RULE,
    NAMESPACE_RULE,
    PermissionClaims,
    is_namespace,
)
from presence_actors.wire.permit_claims import PERMIT_AUDIENCE
from presence_actors.wire.validation import FrameRefused, check_profile, identifier, user_id

#: Expiry beyond this (the year 10889) is a mistake, and does not fit a stamp.
_EXPIRY_S_MAX: Final = ((1 << 48) - 1) // 1000


class TokenRefused(PresenceError):
    """Raised for an invalid token. `code` and `message` are safe to send to any client.

    With the code `unavailable`, the same token may be accepted later. `bearer` is the user of a
    token whose only fault is that it has expired.
    """

    definite = True

    def __init__(self, code: ErrorCode, message: str, bearer: Identity | None = None) -> None:
        super().__init__()
        self.bearer = bearer
        self.code = code
        self.message = message

    def __str__(self) -> str:
        return self.message


class Claims(PermissionClaims, frozen=True):
    """The claims that the gateway uses. Call the methods within `naming_the_claim`."""

    sub: str
    aud: str | list[str]
    iat: float
    exp: float
    nbf: float = 0
    ns: str = DEFAULT_NAMESPACE
    scope: str = ""
    iss: object = None
    jti: object = None
    ephemeral: bool = False
    #: Not `profile`, which OpenID's tokens have for another purpose and must stay private.
    presence_profile: Meta | None = None

    def check(
        self,
        kind: str,
        *,
        audiences: Sequence[str],
        issuers: Sequence[str],
        audience_claim: str = "aud",
    ) -> None:
        """Check that the claims hold here and now. Without `issuers`, any issuer is accepted."""
        if self.exp > _EXPIRY_S_MAX or self.iat > _EXPIRY_S_MAX:
            raise ValueError("exp and iat are seconds since 1970, and not milliseconds")
        if self.exp <= time.time():
            bearer = None
            with contextlib.suppress(ValueError, FrameRefused):
                self._check_others(audiences, issuers, audience_claim)
                user = UserId(identifier(self.sub, what="sub"))
                bearer = Identity(Namespace(self.ns), user, issued=_wall(self.iat))
            error = f"the {kind} has expired; get a new one"
            raise TokenRefused(ErrorCode.TOKEN_EXPIRED, error, bearer)
        self._check_others(audiences, issuers, audience_claim)

    def _check_others(
        self, audiences: Sequence[str], issuers: Sequence[str], audience_claim: str
    ) -> None:
        if max(self.iat, self.nbf) > time.time() + ISSUER_AHEAD_MS_MAX / 1_000:
            raise ValueError("iat or nbf is in the future: check the issuer's clock")
        claimed = [self.aud] if isinstance(self.aud, str) else self.aud
        audience = next((one for one in audiences if one in claimed), None)
        if audience is None:
            raise ValueError(f"{audience_claim} must be {_either(audiences)}, or a list with it")
        other = AUDIENCE if audience == PERMIT_AUDIENCE else PERMIT_AUDIENCE
        if other in claimed:
            raise ValueError(f'{audience_claim} must not have both "{audience}" and "{other}"')
        if issuers and self.iss not in issuers:
            raise ValueError(f"iss must be {_either(issuers)}")
        if not is_namespace(self.ns):
            raise ValueError(f"ns must be {NAMESPACE_RULE}")
        if self.presence_profile:
            check_profile(self.presence_profile)

    def identity(self, *, is_open: bool) -> Identity:
        """Return the bearer of a login token. See `TokenVerifier` for `is_open`."""
        scopes = known_scopes(self.scope.split(" "))
        grants = self._short_lived_grants(Names.matching)
        if grants is None and not is_open and Scope.READ not in scopes:
            grants = Grants()
        return Identity(
            Namespace(self.ns),
            UserId((identifier if scopes else user_id)(self.sub, what="sub")),
            _wall(self.exp),
            scopes,
            grants,
            _wall(self.iat),
            self._token_id(),
            self.ephemeral,
            self.presence_profile,
            self.keeps(Names.matching),
            self.visible_in(Names.matching),
        )

    def permit(self) -> Permit:
        """Return what a permit opens."""
        grants = self._short_lived_grants(Names.literal)
        if grants is None:
            raise ValueError("it has neither rooms nor users")
        return Permit(
            namespace=Namespace(self.ns),
            user=UserId(identifier(self.sub, what="sub")),
            issued=_wall(self.iat),
            expires=_wall(self.exp),
            grants=grants,
            token_id=self._token_id(),
            profile=self.presence_profile,
            keeps=self.keeps(Names.literal),
            visible_in=self.visible_in(Names.literal),
        )

    def _short_lived_grants(self, names: Callable[[Iterable[str]], Names]) -> Grants | None:
        grants = self.grants(names)
        if grants is not None and (self.exp - self.iat) * 1_000 > PERMISSION_MS_MAX:
            raise ValueError(f"exp is too long after iat: {LIFETIME_RULE}")
        return grants

    def _token_id(self) -> str:
        return str(self.jti) if isinstance(self.jti, str | int) else ""


@contextlib.contextmanager
def naming_the_claim(kind: str) -> Iterator[None]:
    """Turn the error about a claim of a correctly signed token or permit into `TokenRefused`."""
    signed = f"the {kind} has the right signature, but "
    try:
        yield
    except FrameRefused as refused:
        raise TokenRefused(ErrorCode.UNAUTHORIZED, signed + refused.message) from refused
    except (msgspec.DecodeError, ValueError, RecursionError) as error:
        raise TokenRefused(ErrorCode.UNAUTHORIZED, f"{signed}{error}") from error


def _either(values: Iterable[str]) -> str:
    return " or ".join(f'"{value}"' for value in values)


def _wall(seconds: float) -> WallMs:
    return WallMs(int(max(seconds, 0) * 1_000))

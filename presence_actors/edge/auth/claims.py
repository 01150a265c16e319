"""The claims of tokens and permits, and the rules that they must meet."""

from __future__ import annotations

import contextlib
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Final

import msgspec
from msgspec import UNSET, UnsetType

from presence_actors.core.grants import Grants, Names, Permit, Scope, known_scopes
from presence_actors.core.ids import Namespace, UserId
from presence_actors.core.instants import WallMs
from presence_actors.core.limits import ISSUER_AHEAD_MS_MAX, PERMISSION_MS_MAX
from presence_actors.core.vocabulary import ErrorCode, Identity
from presence_actors.errors import PresenceError
from presence_actors.wire.permit_claims import PERMIT_AUDIENCE
from presence_actors.wire.validation import ROOM, FrameRefused, identifier, room_topic

__all__ = [
    "AUDIENCE",
    "DEFAULT_NAMESPACE",
    "LIFETIME_RULE",
    "NAMESPACE_RULE",
    "Claims",
    "TokenRefused",
    "is_namespace",
    "naming_the_claim",
    "permission_claims",
]

LIFETIME_RULE: Final = (
    f"permits and tokens with permissions live at most {PERMISSION_MS_MAX // 86_400_000} days"
)

AUDIENCE: Final = "presence"
DEFAULT_NAMESPACE: Final = Namespace("default")
_NAMESPACE_CHARACTERS: Final = frozenset(
    "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789_.-"
)
_NAMESPACE_CHARACTERS_MAX: Final = 64
NAMESPACE_RULE: Final = f"1 to {_NAMESPACE_CHARACTERS_MAX} of A-Z a-z 0-9 _ . -"
#: Expiry beyond this (the year 10889) is a mistake, and does not fit a stamp.
_EXPIRY_S_MAX: Final = ((1 << 48) - 1) // 1000


class Rooms(msgspec.Struct, frozen=True, forbid_unknown_fields=True, omit_defaults=True):
    """The claim ``rooms``. An unknown key is refused: it may be a misspelt permission."""

    join: tuple[str, ...] = ()
    watch: tuple[str, ...] = ()
    say: tuple[str, ...] = ()


class PermissionClaims(msgspec.Struct, frozen=True, kw_only=True):
    """Both claims. A missing one is `UNSET`; null is malformed, so it never opens everything."""

    rooms: Rooms | UnsetType = UNSET
    users: tuple[str, ...] | UnsetType = UNSET

    def grants(self, names: Callable[[Iterable[str]], Names]) -> Grants | None:
        """Return what the claims open, or None if both are missing.

        Args:
            names: `Names.matching` for a login token, `Names.literal` for a permit.

        Raises:
            FrameRefused: A name is invalid.
        """
        if self.rooms is UNSET and self.users is UNSET:
            return None
        rooms = Rooms() if self.rooms is UNSET else self.rooms
        users = () if self.users is UNSET else self.users
        return Grants(
            join=names(_room_names(rooms.join, "rooms.join")),
            watch=names(_room_names(rooms.watch, "rooms.watch")),
            say=names(_room_names(rooms.say, "rooms.say")),
            users=names(identifier(one, what=f"users[{i}]") for i, one in enumerate(users)),
        )


def permission_claims(
    join: Iterable[str] | None,
    watch: Iterable[str] | None,
    say: Iterable[str] | None,
    users: Iterable[str] | None,
) -> dict[str, object]:
    """Return the claims for a new token or permit. An empty list is a claim, and None is not.

    Raises:
        FrameRefused: A name is invalid.
        TypeError: A list is given as one string.
    """
    if any(isinstance(names, str) for names in (join, watch, say, users)):
        raise TypeError("join, watch, say and users are lists of names, and not strings")
    rooms = Rooms(tuple(join or ()), tuple(watch or ()), tuple(say or ()))
    claims = PermissionClaims(
        rooms=UNSET if join is None and watch is None and say is None else rooms,
        users=UNSET if users is None else tuple(users),
    )
    claims.grants(Names.literal)
    plain: dict[str, object] = msgspec.to_builtins(claims)
    return plain


def _room_names(written: Iterable[str], claim: str) -> list[str]:
    return [
        room_topic(one, what=f"{claim}[{i}]").removeprefix(ROOM) for i, one in enumerate(written)
    ]


class TokenRefused(PresenceError):
    """Raised for an invalid token. `code` and `message` are safe to send to any client.

    With the code `unavailable`, the same token may be accepted later.
    """

    definite = True

    def __init__(self, code: ErrorCode, message: str) -> None:
        super().__init__()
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

    def check(
        self,
        kind: str,
        *,
        audiences: Sequence[str],
        issuers: Sequence[str],
        audience_claim: str = "aud",
    ) -> None:
        """Check that the claims hold here and now. Without `issuers`, any issuer is accepted."""
        now = time.time()
        if self.exp > _EXPIRY_S_MAX or self.iat > _EXPIRY_S_MAX:
            raise ValueError("exp and iat are seconds since 1970, and not milliseconds")
        if self.exp <= now:
            raise TokenRefused(ErrorCode.TOKEN_EXPIRED, f"the {kind} has expired; get a new one")
        if max(self.iat, self.nbf) > now + ISSUER_AHEAD_MS_MAX / 1_000:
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

    def identity(self, *, closed: bool) -> Identity:
        """Return the bearer of a login token. See `TokenVerifier` for `closed`."""
        scopes = known_scopes(self.scope.split(" "))
        grants = self._short_lived_grants(Names.matching)
        if grants is None and closed and Scope.READ not in scopes:
            grants = Grants()
        return Identity(
            Namespace(self.ns),
            UserId(identifier(self.sub, what="sub")),
            _wall(self.exp),
            scopes,
            grants,
            _wall(self.iat),
            self._token_id(),
            self.ephemeral,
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


def is_namespace(namespace: str) -> bool:
    """Return whether a text meets `NAMESPACE_RULE`."""
    return 0 < len(namespace) <= _NAMESPACE_CHARACTERS_MAX and _NAMESPACE_CHARACTERS.issuperset(
        namespace
    )


def _either(values: Iterable[str]) -> str:
    return " or ".join(f'"{value}"' for value in values)


def _wall(seconds: float) -> WallMs:
    return WallMs(int(max(seconds, 0) * 1_000))

"""Mints tokens and permits. The key is a secret, or a private key in PEM."""

from __future__ import annotations

import contextlib
import time
from collections.abc import Iterable, Iterator, Mapping
from typing import Final

import jwt
import msgspec

from presence_actors.core.entries import PROFILE_FIELD, Meta
from presence_actors.core.grants import Scope, known_scopes
from presence_actors.core.ids import room_name
from presence_actors.core.limits import PERMISSION_MS_MAX
from presence_actors.errors import UsageError
from presence_actors.signing.claims import (
    AUDIENCE,
    DEFAULT_NAMESPACE,
    KEEP_CLAIM,
    LIFETIME_RULE,
    NAMESPACE_RULE,
    VISIBLE_CLAIM,
    is_namespace,
    named_rooms,
    permission_claims,
)
from presence_actors.signing.keys import signing_key
from presence_actors.wire.permit_claims import PERMIT_AUDIENCE
from presence_actors.wire.validation import (
    ROOM,
    FrameRefused,
    check_profile,
    identifier,
    plain_value,
    with_whole_characters,
)

__all__ = [
    "KEY_REMEDY",
    "OPEN_PREFIX",
    "OPEN_SERVER_PREFIX",
    "PERMIT_CHARACTERS_MAX",
    "TOKEN_CHARACTERS_MAX",
    "checked_profile",
    "mint",
    "mint_permit",
]

#: The prefix of a user's token at an open gateway.
OPEN_PREFIX: Final = "dev:"
#: The prefix of an app server's token at an open gateway. Grants every scope.
OPEN_SERVER_PREFIX: Final = "dev-server:"
TOKEN_CHARACTERS_MAX: Final = 8 * 1024
#: Fits 1,000 UUIDs, and leaves room for the rest of a 64 kB frame.
PERMIT_CHARACTERS_MAX: Final = 60 * 1024
#: For all that an open gateway cannot do.
KEY_REMEDY: Final = "give a key, also on a laptop: presence serve --jwt-key-file FILE"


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
    ephemeral: bool = False,
    profile: Mapping[str, object] | None = None,
    keep: Iterable[str] | None = None,
    visible_in: Iterable[str] | None = None,
) -> str:
    """Return a token for a user. Without a key, return one for an open gateway.

    Scopes make it an app server's token. An open gateway grants such a token every scope.
    With any of `join`, `watch`, `say` and `users`, even an empty one, the token opens only what
    they name. A `*` at the end of a name stands for anything. An `ephemeral` user, such as a guest,
    leaves no record. The `profile` appears in the user's entries in rooms. In the rooms to `keep`,
    triggers count her while she is invisible. In those of `visible_in`, she is then an ordinary
    member.

    Raises:
        ConfigError: The key is unusable.
        UsageError: A name is invalid, or the token would never be valid.
    """
    with _as_usage_error():
        user, kept = identifier(user, what="user"), _hiding_claims(keep, visible_in)
        permissions = permission_claims(join, watch, say, users)
    granted = known_scopes(scopes)
    claims = _new_claims(user, ttl_ms, namespace, issuer, token_id, permissions, profile)
    if key is None:
        if namespace != DEFAULT_NAMESPACE:
            raise UsageError(
                f"namespace {namespace!r}: an open gateway has the namespace "
                f"{DEFAULT_NAMESPACE!r} only",
                remedy=KEY_REMEDY,
            )
        if permissions or token_id:
            raise UsageError(
                "a token for an open gateway has no permissions and no id", remedy=KEY_REMEDY
            )
        if ephemeral:
            raise UsageError("a token for an open gateway cannot be ephemeral", remedy=KEY_REMEDY)
        if profile:
            raise UsageError("a token for an open gateway has no profile", remedy=KEY_REMEDY)
        if kept:
            raise UsageError(
                "a token for an open gateway has no keep and no visible_in", remedy=KEY_REMEDY
            )
        return (OPEN_SERVER_PREFIX if granted else OPEN_PREFIX) + user
    if ephemeral:
        claims["ephemeral"] = True
    if granted:
        claims["scope"] = " ".join(granted)
    return _signed({**claims, **kept, "aud": AUDIENCE}, key, TOKEN_CHARACTERS_MAX)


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
    profile: Mapping[str, object] | None = None,
    keep: Iterable[str] | None = None,
    visible_in: Iterable[str] | None = None,
) -> str:
    """Return a permit that opens exactly these rooms and users to the sessions of `user`.

    In the rooms to `join`, the keys of `profile` override those of the token's profile. In those of
    them to `keep`, triggers count the user while she is invisible. In those of `visible_in`, she is
    then an ordinary member.

    Raises:
        ConfigError: The key is unusable.
        UsageError: A name is invalid, or the permit would never be valid.
    """
    with _as_usage_error():
        user, kept = identifier(user, what="user"), _hiding_claims(keep, visible_in)
        join = join if isinstance(join, str | None) else [*join]
        permissions = permission_claims(join, watch, say, users)
        named = named_rooms(kept.get(KEEP_CLAIM, ()), KEEP_CLAIM)
        if others := {*named} - {*named_rooms(join or (), "join")}:
            room, shown = min(others), named_rooms(kept.get(VISIBLE_CLAIM, ()), VISIBLE_CLAIM)
            verb = "shows her in" if room in shown else "keeps"
            error = f"the permit {verb} {room!r}, but does not open it"
            raise UsageError(error, remedy="name that room in join too")
    if not permissions:
        raise UsageError("the permit opens nothing", remedy="name a room or a user")
    if profile and join is None:
        raise UsageError("a permit's profile shows only in its rooms", remedy="name a room to join")
    claims = _new_claims(user, ttl_ms, namespace, issuer, token_id, permissions, profile)
    return _signed({**claims, **kept, "aud": PERMIT_AUDIENCE}, key, PERMIT_CHARACTERS_MAX)


def _hiding_claims(
    keep: Iterable[str] | None, visible_in: Iterable[str] | None
) -> dict[str, list[str]]:
    """Return both claims. Visible rooms are kept too, since 0.4.0 reads only that claim."""
    kept, visible = (
        named_rooms(keep or (), KEEP_CLAIM),
        named_rooms(visible_in or (), VISIBLE_CLAIM),
    )
    claims = {KEEP_CLAIM: dict.fromkeys([*kept, *visible]), VISIBLE_CLAIM: visible}
    return {
        claim: [room_name(ROOM + name) for name in names]
        for claim, names in claims.items()
        if names
    }


def checked_profile(profile: Mapping[str, object]) -> Meta:
    """Return a profile as plain JSON values. Raise `UsageError` if gateways would refuse it."""
    try:
        plain = with_whole_characters(
            msgspec.to_builtins({**profile}, str_keys=True, enc_hook=plain_value)
        )
        with _as_usage_error():
            check_profile(plain, "the profile")
    except (TypeError, UnicodeError, RecursionError) as error:
        raise UsageError(f"the profile cannot be written as a JSON object: {error}") from error
    return plain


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
    profile: Mapping[str, object] | None,
) -> dict[str, object]:
    if not is_namespace(namespace):
        raise UsageError(f"namespace {namespace!r}: give {NAMESPACE_RULE}")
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
    if profile:
        claims[PROFILE_FIELD] = checked_profile(profile)
    return claims


def _signed(claims: dict[str, object], key: bytes, characters_max: int) -> str:
    signer = signing_key(key)
    token = jwt.encode(claims, signer, algorithm=signer.algorithm_name)
    if len(token) > characters_max:
        raise UsageError(
            f"the result has {len(token)} characters; gateways take at most {characters_max}",
            remedy="divide the names among several permits",
        )
    return token

"""Mints tokens and permits. The key is a secret, or a private key in PEM."""

import contextlib
import time
from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping
from typing import Final

import jwt
import msgspec
from msgspec import UNSET, UnsetType

from presence_actors.core.entries import PROFILE_FIELD, Meta
from presence_actors.core.grants import Names, Scope, known_scopes
from presence_actors.core.ids import DEFAULT_NAMESPACE
from presence_actors.core.limits import PERMISSION_MS_MAX
from presence_actors.errors import UsageError
from presence_actors.signing.claims import (
    AUDIENCE,
    LIFETIME_RULE,
    NAMESPACE_RULE,
    Literals,
    PermissionClaims,
    Rooms,
    is_namespace,
)
from presence_actors.signing.keys import signing_key
from presence_actors.signing.names import Name, Prefix, names_in, require_plain
from presence_actors.wire.permit_claims import PERMIT_AUDIENCE
from presence_actors.wire.validation import (
    FrameRefused,
    check_profile,
    identifier,
    plain_value,
    user_id,
    with_whole_characters,
)

#: The prefix of a user's token in development mode.
OPEN_PREFIX: Final = "dev:"
#: The prefix of an app server's token in development mode. Grants every scope.
OPEN_SERVER_PREFIX: Final = "dev-server:"
TOKEN_CHARACTERS_MAX: Final = 8 * 1024
#: Fits 1,000 UUIDs, and leaves room for the rest of a 64 kB frame.
PERMIT_CHARACTERS_MAX: Final = 60 * 1024
#: For all that development mode cannot do.
KEY_REMEDY: Final = "give a key, also on a laptop: presence serve --jwt-key-file FILE"
#: The lists that apply to an invisible user. No refusal would tell that one has lost its pattern.
_WHILE_HIDDEN: Final = ("keep", "visible_in")

NameList = Iterable[Name] | UnsetType | None


def mint(  # noqa: PLR0913  # one for each claim
    user: str,
    *,
    key: bytes | None,
    ttl_ms: int = 3_600_000,
    namespace: str = DEFAULT_NAMESPACE,
    issuer: str | None = None,
    scopes: Iterable[Scope] = (),
    join: NameList = UNSET,
    watch: NameList = UNSET,
    say: NameList = UNSET,
    users: NameList = UNSET,
    groups: NameList = UNSET,
    token_id: str | None = None,
    ephemeral: bool = False,
    profile: Mapping[str, object] | None = None,
    keep: NameList = UNSET,
    visible_in: NameList = UNSET,
) -> str:
    """Return a token for a user, as `Backend.token` does. Without a key, one for development mode.

    Scopes make it an app server's token. In development mode, such a token has every scope.

    Raises:
        ConfigError: The key is unusable.
        UsageError: A name is invalid, or the token would never be valid.
    """
    lists = _lists(
        join=join,
        watch=watch,
        say=say,
        users=users,
        groups=groups,
        keep=keep,
        visible_in=visible_in,
    )
    for what in _WHILE_HIDDEN:
        for name in lists.get(what, ()):
            require_plain(name, what)
    named = _named(lists, has_patterns=True)
    with _as_usage_error():
        user = identifier(user, what="user") if scopes else user_id(user, what="user")
        permissions = named.grants(Names.matching)
        kept = [named.keeps(Names.matching), named.visible_in(Names.matching)]
    granted = known_scopes(scopes)
    claims = _new_claims(user, ttl_ms, namespace, issuer, token_id, named, profile)
    if key is None:
        if namespace != DEFAULT_NAMESPACE:
            raise UsageError(
                f"namespace {namespace!r}: development mode has the namespace "
                f"{DEFAULT_NAMESPACE!r} only",
                remedy=KEY_REMEDY,
            )
        if permissions or token_id:
            raise UsageError(
                "a token for development has no permissions and no id", remedy=KEY_REMEDY
            )
        if ephemeral:
            raise UsageError("a token for development cannot be ephemeral", remedy=KEY_REMEDY)
        if profile:
            raise UsageError("a token for development has no profile", remedy=KEY_REMEDY)
        if any(kept):
            raise UsageError(
                "a token for development has no keep and no visible_in", remedy=KEY_REMEDY
            )
        return (OPEN_SERVER_PREFIX if granted else OPEN_PREFIX) + user
    if ephemeral:
        claims["ephemeral"] = True
    if granted:
        claims["scope"] = " ".join(granted)
    return _signed({**claims, "aud": AUDIENCE}, key, TOKEN_CHARACTERS_MAX)


def mint_permit(  # noqa: PLR0913  # one for each claim
    user: str,
    *,
    key: bytes,
    ttl_ms: int = 3_600_000,
    namespace: str = DEFAULT_NAMESPACE,
    issuer: str | None = None,
    join: NameList = UNSET,
    watch: NameList = UNSET,
    say: NameList = UNSET,
    users: NameList = UNSET,
    groups: NameList = UNSET,
    token_id: str | None = None,
    profile: Mapping[str, object] | None = None,
    keep: NameList = UNSET,
    visible_in: NameList = UNSET,
) -> str:
    """Return a permit for the sessions of a user, as `Backend.permit` does. Raises like `mint`."""
    lists = _lists(
        join=join,
        watch=watch,
        say=say,
        users=users,
        groups=groups,
        keep=keep,
        visible_in=visible_in,
    )
    named = _named(lists, has_patterns=False)
    with _as_usage_error():
        user, permissions = user_id(user, what="user"), named.grants(Names.literal)
        kept, shown = named.keeps(Names.literal), named.visible_in(Names.literal)
    for verb, rooms in (("shows her in", shown), ("keeps", kept)):
        for room in rooms.exact if rooms else ():
            if permissions is None or room not in permissions.join:
                error = f"the permit {verb} {room!r}, but does not open it"
                raise UsageError(error, remedy="name that room in join too")
    if permissions is None:
        raise UsageError("the permit opens nothing", remedy="name a room, a user or a group")
    if profile and "join" not in lists:
        raise UsageError("a permit's profile shows only in its rooms", remedy="name a room to join")
    claims = _new_claims(user, ttl_ms, namespace, issuer, token_id, named, profile)
    return _signed({**claims, "aud": PERMIT_AUDIENCE}, key, PERMIT_CHARACTERS_MAX)


def _lists(**given: NameList) -> dict[str, list[Name]]:
    """Return the lists that are given. None, as from a failed look-up, is an empty one."""
    return {
        what: [] if names is None else names_in(names, what)
        for what, names in given.items()
        if names is not UNSET
    }


def _named(lists: Mapping[str, list[Name]], *, has_patterns: bool) -> PermissionClaims:
    """Return the claims for lists of names. An empty list is a claim too, and opens nothing.

    Where gateways read patterns, a name that looks like one goes into a claim of its own.
    """
    written, literal = defaultdict[str, list[str]](list), defaultdict[str, list[str]](list)
    for what, names in lists.items():
        for name in names:
            text = name if isinstance(name, str) else name.text
            if not isinstance(name, Prefix):
                (literal if has_patterns and text.endswith("*") else written)[what].append(text)
            elif has_patterns:
                written[what].append(f"{text}*")
            else:
                error = f"{what} has a Prefix, and a permit takes only names"
                raise UsageError(error, remedy="list them, or put the Prefix into the token")
    rooms = {what: tuple(written[what]) for what in Rooms.__struct_fields__ if what in lists}
    more = {what: tuple(names) for what, names in literal.items()}
    return PermissionClaims(
        rooms=Rooms(**rooms) if rooms else UNSET,
        users=tuple(written["users"]) if "users" in lists else UNSET,
        presence_groups=tuple(written["groups"]) if "groups" in lists else UNSET,
        presence_keep=tuple(written["keep"]),
        presence_visible_in=tuple(written["visible_in"]),
        presence_literal=Literals(**more) if more else UNSET,
    )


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
    named: PermissionClaims,
    profile: Mapping[str, object] | None,
) -> dict[str, object]:
    if not is_namespace(namespace):
        raise UsageError(f"namespace {namespace!r}: give {NAMESPACE_RULE}")
    if ttl_ms < 1_000:  # noqa: PLR2004  # claims are in whole seconds
        raise UsageError(f"ttl {ttl_ms} ms: give at least 1s")
    if named.has_permissions and ttl_ms > PERMISSION_MS_MAX:
        raise UsageError(f"ttl {ttl_ms} ms: {LIFETIME_RULE}")
    now = int(time.time())
    claims: dict[str, object] = {
        "sub": user,
        "iat": now,
        "exp": now + ttl_ms // 1_000,
        "ns": namespace,
        **msgspec.to_builtins(named, enc_hook=plain_value),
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

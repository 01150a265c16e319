"""`presence token | permit`: commands that sign as an app server does."""

from functools import partial
from typing import Annotated

import typer
from msgspec import UNSET, UnsetType

from presence_actors.cli.act.fields import parse_fields
from presence_actors.cli.act.gateways import KEY_VARIABLE, KeyFile, LocalZone, Namespace, find_key
from presence_actors.cli.output import console
from presence_actors.config import parse_duration
from presence_actors.core.grants import Scope
from presence_actors.errors import UsageError
from presence_actors.signing.names import NAMES_STEP, Exact, Name, Prefix

_SCOPES = {scope.value.removeprefix("presence:"): scope for scope in Scope}

Ttl = Annotated[str, typer.Option(description="How long it is valid.")]
Join = Annotated[
    list[str] | None, typer.Option(description="A room to join and watch; repeatable.")
]
Watch = Annotated[list[str] | None, typer.Option(description="A room to watch; repeatable.")]
Say = Annotated[list[str] | None, typer.Option(description="A room to broadcast in; repeatable.")]
WatchUser = Annotated[list[str] | None, typer.Option(description="A user to watch; repeatable.")]
Group = Annotated[list[str] | None, typer.Option(description="A group to watch; repeatable.")]
Keep = Annotated[
    list[str] | None,
    typer.Option(description="A room in which triggers count her while invisible; repeatable."),
]
VisibleIn = Annotated[
    list[str] | None,
    typer.Option(description="A room that shows her even while invisible; repeatable."),
]
TokenId = Annotated[str | None, typer.Option("--id", description="An id (jti) to revoke it by.")]
Profile = Annotated[
    list[str] | None,
    typer.Option(description="A field of the signed profile, key=value; repeatable."),
]


def register(app: typer.Typer) -> None:
    """Add this module's commands."""
    app.command()(token)
    app.command()(permit)


def token(  # noqa: PLR0913  # each is an option
    user: Annotated[str, typer.Argument(description="User that the token identifies.")],
    *,
    ttl: Ttl = "1h",
    namespace: Namespace = "default",
    key_file: KeyFile = None,
    zone: LocalZone = None,
    scope: Annotated[
        list[str] | None,
        typer.Option(description=f"For an app server: {', '.join(_SCOPES)}; repeatable."),
    ] = None,
    join: Join = None,
    watch: Watch = None,
    say: Say = None,
    watch_user: WatchUser = None,
    group: Group = None,
    token_id: TokenId = None,
    ephemeral: Annotated[
        bool,
        typer.Option("--ephemeral", description="For a guest: store no last seen and no intent."),
    ] = False,
    profile: Profile = None,
    keep: Keep = None,
    visible_in: VisibleIn = None,
    patterns: Annotated[
        bool | None,
        typer.Option(
            "--patterns/--literal",
            description="Whether a * at the end of a name stands for anything.",
        ),
    ] = None,
) -> None:
    """Print a token signed with the gateways' key, for a user or (--scope) an app server.

    The token opens only what it names. Names are literal, unless you give --patterns.
    """
    from presence_actors.signing.tokens import mint

    ttl_ms = parse_duration("--ttl", ttl)
    scopes = [_scope(name) for name in scope or []]
    for name in [*(keep or ()), *(visible_in or ())] if patterns is None else ():
        if name.endswith("*"):
            remedy = f"say what is meant with --patterns or --literal; {NAMES_STEP}"
            raise UsageError(f"the room {name!r} ends in *", remedy=remedy)
    named = partial(_names, as_patterns=bool(patterns))
    key = find_key(key_file, zone)
    bearer = mint(
        user,
        key=key,
        ttl_ms=ttl_ms,
        namespace=namespace,
        scopes=scopes,
        join=named(join),
        watch=named(watch),
        say=named(say),
        users=named(watch_user),
        groups=named(group),
        token_id=token_id,
        ephemeral=ephemeral,
        profile=parse_fields("--profile", profile),
        keep=named(keep),
        visible_in=named(visible_in),
    )
    if key is None:
        console(stderr=True).print(
            f"no key (${KEY_VARIABLE} or --key-file): this token is valid only in "
            "development mode (--dev)"
        )
    print(bearer, flush=True)  # noqa: T201  # for `$(...)`


def permit(  # noqa: PLR0913  # each is an option
    user: Annotated[str, typer.Argument(description="User that may show the permit.")],
    *,
    ttl: Ttl = "1h",
    namespace: Namespace = "default",
    key_file: KeyFile = None,
    zone: LocalZone = None,
    join: Join = None,
    watch: Watch = None,
    say: Say = None,
    watch_user: WatchUser = None,
    group: Group = None,
    token_id: TokenId = None,
    profile: Profile = None,
    keep: Keep = None,
    visible_in: VisibleIn = None,
) -> None:
    """Print a permit that opens exactly what it names, in addition to a user's token."""
    from presence_actors.signing.tokens import mint_permit

    ttl_ms = parse_duration("--ttl", ttl)
    key = find_key(key_file, zone)
    if key is None:
        raise UsageError("a permit needs a key", remedy=f"give --key-file, or set ${KEY_VARIABLE}")
    named = partial(_names, as_patterns=False)
    signed = mint_permit(
        user,
        key=key,
        ttl_ms=ttl_ms,
        namespace=namespace,
        join=named(join),
        watch=named(watch),
        say=named(say),
        users=named(watch_user),
        groups=named(group),
        token_id=token_id,
        profile=parse_fields("--profile", profile),
        keep=named(keep),
        visible_in=named(visible_in),
    )
    print(signed, flush=True)  # noqa: T201  # for `$(...)`


def _names(given: list[str] | None, *, as_patterns: bool) -> list[Name] | UnsetType:
    if not given:
        return UNSET
    return [Prefix(n[:-1]) if as_patterns and n.endswith("*") else Exact(n) for n in given]


def _scope(name: str) -> Scope:
    found = _SCOPES.get(name.removeprefix("presence:"))
    if found is None:
        raise UsageError(f"--scope {name!r}", remedy=f"give one of {', '.join(_SCOPES)}")
    return found

"""`presence token | permit`: commands that sign as an app server does."""

from typing import Annotated

import typer

from presence_actors.cli.act.fields import parse_fields
from presence_actors.cli.act.gateways import KEY_VARIABLE, KeyFile, LocalZone, Namespace, find_key
from presence_actors.cli.output import console
from presence_actors.cli.quantities import parse_or_warn
from presence_actors.core.grants import Scope
from presence_actors.errors import UsageError

_SCOPES = {scope.value.removeprefix("presence:"): scope for scope in Scope}

Ttl = Annotated[str, typer.Option(help="How long it is valid.")]
Join = Annotated[list[str] | None, typer.Option(help="A room to join and watch; repeatable.")]
Watch = Annotated[list[str] | None, typer.Option(help="A room to watch; repeatable.")]
Say = Annotated[list[str] | None, typer.Option(help="A room to broadcast in; repeatable.")]
WatchUser = Annotated[list[str] | None, typer.Option(help="A user to watch; repeatable.")]
Keep = Annotated[
    list[str] | None,
    typer.Option(help="A room in which triggers count her while invisible; repeatable."),
]
VisibleIn = Annotated[
    list[str] | None,
    typer.Option(help="A room that shows her even while invisible; repeatable."),
]
TokenId = Annotated[str | None, typer.Option("--id", help="An id (jti) to revoke it by.")]
Profile = Annotated[
    list[str] | None, typer.Option(help="A field of the signed profile, key=value; repeatable.")
]


def register(app: typer.Typer) -> None:
    """Add this module's commands."""
    app.command()(token)
    app.command()(permit)


def token(  # noqa: PLR0913  # each is an option
    user: Annotated[str, typer.Argument(help="User that the token identifies.")],
    *,
    ttl: Ttl = "1h",
    namespace: Namespace = "default",
    key_file: KeyFile = None,
    zone: LocalZone = None,
    scope: Annotated[
        list[str] | None,
        typer.Option(help=f"For an app server: {', '.join(_SCOPES)}; repeatable."),
    ] = None,
    join: Join = None,
    watch: Watch = None,
    say: Say = None,
    watch_user: WatchUser = None,
    token_id: TokenId = None,
    ephemeral: Annotated[
        bool, typer.Option("--ephemeral", help="For a guest: store no last seen and no intent.")
    ] = False,
    profile: Profile = None,
    keep: Keep = None,
    visible_in: VisibleIn = None,
) -> None:
    """Print a token signed with the gateways' key, for a user or (--scope) an app server.

    With rooms or users, the token opens only those. A * at the end of a name stands for anything.
    """
    from presence_actors.signing.tokens import mint

    ttl_ms = parse_or_warn("--ttl", ttl)
    scopes = [_scope(name) for name in scope or []]
    key = find_key(key_file, zone)
    bearer = mint(
        user,
        key=key,
        ttl_ms=ttl_ms,
        namespace=namespace,
        scopes=scopes,
        join=join,
        watch=watch,
        say=say,
        users=watch_user,
        token_id=token_id,
        ephemeral=ephemeral,
        profile=parse_fields("--profile", profile),
        keep=keep,
        visible_in=visible_in,
    )
    if key is None:
        console(stderr=True).print(
            f"no key (${KEY_VARIABLE} or --key-file): this token is valid only at an "
            "open gateway on this machine"
        )
    print(bearer, flush=True)  # noqa: T201  # for `$(...)`


def permit(  # noqa: PLR0913  # each is an option
    user: Annotated[str, typer.Argument(help="User that may show the permit.")],
    *,
    ttl: Ttl = "1h",
    namespace: Namespace = "default",
    key_file: KeyFile = None,
    zone: LocalZone = None,
    join: Join = None,
    watch: Watch = None,
    say: Say = None,
    watch_user: WatchUser = None,
    token_id: TokenId = None,
    profile: Profile = None,
    keep: Keep = None,
    visible_in: VisibleIn = None,
) -> None:
    """Print a permit that opens exactly these rooms and users, in addition to a user's token."""
    from presence_actors.signing.tokens import mint_permit

    ttl_ms = parse_or_warn("--ttl", ttl)
    key = find_key(key_file, zone)
    if key is None:
        raise UsageError("a permit needs a key", remedy=f"give --key-file, or set ${KEY_VARIABLE}")
    signed = mint_permit(
        user,
        key=key,
        ttl_ms=ttl_ms,
        namespace=namespace,
        join=join,
        watch=watch,
        say=say,
        users=watch_user,
        token_id=token_id,
        profile=parse_fields("--profile", profile),
        keep=keep,
        visible_in=visible_in,
    )
    print(signed, flush=True)  # noqa: T201  # for `$(...)`


def _scope(name: str) -> Scope:
    found = _SCOPES.get(name.removeprefix("presence:"))
    if found is None:
        raise UsageError(f"--scope {name!r}", remedy=f"give one of {', '.join(_SCOPES)}")
    return found

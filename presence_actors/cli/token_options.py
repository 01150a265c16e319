"""The options of `presence up` that decide which tokens gateways accept."""

from pathlib import Path
from typing import Annotated, Any, Final

import typer

from presence_actors.config import IdentityProvider

_PROVIDER: Final = "Identity provider"

JwtKeyFile = Annotated[
    Path | None,
    typer.Option(help="File with the key of client tokens, 32 bytes or more, mode 0600."),
]
JwtOldKeyFile = Annotated[
    Path | None, typer.Option(help="File with a second such key, accepted during a change.")
]
JwtPublicKeys = Annotated[
    str,
    typer.Option(
        metavar="FILE|URL", help="Public keys of your own tokens and permits: a JWKS, or PEM."
    ),
]
Closed = Annotated[
    bool, typer.Option("--closed", help="A token without permissions opens no room and no user.")
]
IdpJwks = Annotated[
    str | None,
    typer.Option(metavar="FILE|URL", help="The provider's keys.", rich_help_panel=_PROVIDER),
]
IdpIssuer = Annotated[
    str | None, typer.Option(help="The required claim iss.", rich_help_panel=_PROVIDER)
]
IdpAudience = Annotated[
    str | None, typer.Option(help="The required claim aud.", rich_help_panel=_PROVIDER)
]
IdpUserClaim = Annotated[
    str | None,
    typer.Option(help="The claim that names the user; default sub.", rich_help_panel=_PROVIDER),
]
IdpNamespace = Annotated[
    str | None,
    typer.Option("--idp-ns", help="The namespace of its users.", rich_help_panel=_PROVIDER),
]
IdpOpen = Annotated[
    bool,
    typer.Option(
        "--idp-open",
        help="Its tokens without permissions open the whole namespace.",
        rich_help_panel=_PROVIDER,
    ),
]
IdpScope = Annotated[
    list[str] | None,
    typer.Option(help="A scope that its tokens may carry; repeatable.", rich_help_panel=_PROVIDER),
]


def key_source(option: str) -> str:
    """Return an address as it is, and a file as a path that ignores the working folder.

    Links stay unresolved, so that replacing one changes the keys.
    """
    from presence_actors.edge.auth.key_cache import is_address

    if not option or is_address(option):
        return option
    return str(Path(option).expanduser().absolute())


def identity_provider(**options: Any) -> IdentityProvider | None:  # noqa: ANN401  # its fields
    """Return the provider if any of its options is given. `TokenVerifier` validates it."""
    given = {name: value for name, value in options.items() if value not in (None, False, [])}
    if not given:
        return None
    given["jwks"] = key_source(given.get("jwks", ""))
    given["scopes"] = sorted(
        {"presence:" + name.removeprefix("presence:") for name in given.get("scopes", ())}
    )
    return IdentityProvider(**{"issuer": "", "audience": "", **given})

"""`presence explain`: says why a user has the status that watchers see."""

from typing import Annotated

import msgspec
import typer

from presence_actors.cli.act.gateways import (
    KeyFile,
    LocalZone,
    Namespace,
    Url,
    find_gateways,
    get_from_any,
)
from presence_actors.cli.output import console, print_json
from presence_actors.core.explanation import Explanation
from presence_actors.core.grants import Scope
from presence_actors.core.ids import BACKEND_USER
from presence_actors.errors import PresenceError, UsageError


def register(app: typer.Typer) -> None:
    """Add this module's command."""
    app.command()(explain)


def explain(
    user: Annotated[str, typer.Argument(description="User to explain.")],
    *,
    watcher: Annotated[
        str | None, typer.Option("--as", description="Explain what this user sees, with blocks.")
    ] = None,
    url: Url = None,
    token: Annotated[
        str | None,
        typer.Option(description=f"Token with the scope {Scope.EXPLAIN}. Default: a new one."),
    ] = None,
    key_file: KeyFile = None,
    zone: LocalZone = None,
    namespace: Namespace = "default",
    as_json: Annotated[bool, typer.Option("--json", description="Print JSON.")] = False,
) -> None:
    """Say why a user has her status or has left a room: sessions, triggers, refusals and more."""
    from presence_actors.cli.act.rendering import explanation_lines
    from presence_actors.signing.tokens import mint

    if token is not None and namespace != "default":
        raise UsageError("--ns and --token", remedy="leave out --ns: a token has its namespace")
    query = {"user": _name(user, "user")}
    if watcher is not None:
        query["watcher"] = _name(watcher, "--as")
    gateways = find_gateways(url, key_file, zone)
    bearer = token or mint(
        BACKEND_USER, key=gateways.key, namespace=namespace, scopes=[Scope.EXPLAIN]
    )
    try:
        body = get_from_any(gateways.urls, "/v1/explain", query, bearer)
    except UsageError as error:
        if token is None and gateways.key is None:
            raise UsageError(str(error), remedy="give --key-file or --token") from error
        raise
    try:
        explanation = msgspec.json.decode(body, type=Explanation)
    except msgspec.DecodeError as error:
        raise PresenceError(f"the gateway sent an unexpected response: {error}") from error
    if as_json:
        print_json(explanation)
        return
    console().print("\n".join(explanation_lines(explanation)))


def _name(text: str, what: str) -> str:
    from presence_actors.wire.validation import FrameRefused, identifier

    try:
        return identifier(text, what=what)
    except FrameRefused as refused:
        raise UsageError(refused.message) from refused

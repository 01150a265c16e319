"""`presence watch | set | join | who`: commands that act as a client."""

from __future__ import annotations

import asyncio
import time
from collections.abc import AsyncIterator, Coroutine
from typing import TYPE_CHECKING, Annotated

import typer

from presence_actors.cli.act.fields import parse_fields
from presence_actors.cli.act.gateways import (
    KeyFile,
    LocalZone,
    Namespace,
    Token,
    Url,
    connected,
    find_gateways,
    get_topic,
    mint_token,
    no_gateway,
    token_factory,
)
from presence_actors.cli.output import console, print_json
from presence_actors.cli.quantities import parse_end
from presence_actors.config import parse_duration
from presence_actors.core.grants import Scope
from presence_actors.core.ids import BACKEND_USER
from presence_actors.errors import PresenceError, Unavailable, UsageError

if TYPE_CHECKING:
    from presence_actors.client import Event

_out = console()

For = Annotated[
    str | None, typer.Option("--for", description="Exit after this time, such as 10s or 5m.")
]


def register(app: typer.Typer) -> None:
    """Add this module's commands."""
    app.command()(watch)
    app.command(name="set")(set_intent)
    app.command()(join)
    app.command()(who)


def watch(  # noqa: PLR0913  # each is an option
    users: Annotated[list[str], typer.Argument(description="Users to watch.")],
    *,
    url: Url = None,
    token: Token = None,
    me: Annotated[str | None, typer.Option("--as", description="User whose blocks apply.")] = None,
    key_file: KeyFile = None,
    zone: LocalZone = None,
    namespace: Namespace = "default",
    duration: For = None,
    as_json: Annotated[
        bool, typer.Option("--json", description="Print one line of JSON per event.")
    ] = False,
) -> None:
    """Show the status of users, then every change. Watching makes nobody online."""
    seconds = _seconds(duration)
    gateways = find_gateways(url, key_file, zone)
    bearer = token or token_factory(me or BACKEND_USER, gateways.key, namespace, [Scope.READ])

    async def run() -> None:
        from presence_actors.cli.act.rendering import event_fields, statuses_table
        from presence_actors.cli.act.watching import watching

        async with watching(gateways.urls, bearer, users) as (statuses, events):
            if as_json:
                for status in statuses:
                    print_json(event_fields(status))
            else:
                _out.print(statuses_table({status.user: status for status in statuses}))
            await _print_events(events, seconds, as_json=as_json)

    _run(run())


def set_intent(  # noqa: PLR0913  # each is an option
    user: Annotated[str, typer.Argument(description="User to set the status for.")],
    status: Annotated[
        str, typer.Argument(description="away, dnd, invisible, or online to clear the status.")
    ],
    *,
    text: Annotated[str, typer.Option(description="Status text.")] = "",
    emoji: Annotated[str, typer.Option(description="Status emoji.")] = "",
    until: Annotated[
        str | None,
        typer.Option(description="Clear the status after a duration (30m, 1h30m, 2d) or at 17:30."),
    ] = None,
    url: Url = None,
    token: Token = None,
    key_file: KeyFile = None,
    zone: LocalZone = None,
    namespace: Namespace = "default",
) -> None:
    """Replace a user's status on all devices, even invisible."""
    from msgspec import UNSET

    from presence_actors.cli.act.watching import backend_with

    statuses = ("online", "away", "dnd", "invisible")
    if status not in statuses:
        raise UsageError(f"status {status!r}", remedy=f"choose one of {', '.join(statuses)}")
    end = UNSET if until is None else parse_end("--until", until, int(time.time() * 1000))
    gateways = find_gateways(url, key_file, zone)
    bearer = token or mint_token(user, gateways.key, namespace)

    async def run() -> None:
        try:
            backend = backend_with(gateways.urls, bearer)
            await backend.set_intent(user, status, text=text, emoji=emoji, until=end)
        except Unavailable as error:
            raise no_gateway(gateways.urls, error.what) from error
        ending = "" if until is None else f" {'until' if ':' in until else 'for'} {until}"
        shown = "has no manual status" if status == "online" else f"shows {status}{ending}"
        _out.print(f"{user} {shown}")

    _run(run())


def join(  # noqa: PLR0913  # each is an option
    room: Annotated[str, typer.Argument(description="Room name, such as lobby.")],
    *,
    me: Annotated[str, typer.Option("--as", description="User to join as.")],
    device: Annotated[str, typer.Option(description="Device to join from.")] = "desktop",
    status: Annotated[str, typer.Option(description="online, away or dnd.")] = "online",
    meta: Annotated[
        list[str] | None,
        typer.Option(description="Metadata visible to others, key=value; repeatable."),
    ] = None,
    url: Url = None,
    token: Token = None,
    key_file: KeyFile = None,
    zone: LocalZone = None,
    namespace: Namespace = "default",
    duration: For = None,
) -> None:
    """Join a room and show its members and changes, until Ctrl-C or --for."""
    fields = parse_fields("--meta", meta)
    seconds = _seconds(duration)
    gateways = find_gateways(url, key_file, zone)
    bearer = token or token_factory(me, gateways.key, namespace)

    async def run() -> None:
        from presence_actors.cli.act.listing import entries_table

        async with connected(gateways.urls, bearer, device=device, status=status) as client:
            events = client.events()
            joined = await client.join(room, meta=fields)
            events.clear()
            table = entries_table(joined.entries.values(), joined.view.unreachable)
            _out.print(f"in {joined.topic} now:")
            _out.print(table)
            await _print_events(events, seconds)

    _run(run())


def who(
    room: Annotated[str, typer.Argument(description="Room name, such as lobby.")],
    *,
    url: Url = None,
    token: Token = None,
    key_file: KeyFile = None,
    zone: LocalZone = None,
    namespace: Namespace = "default",
    as_json: Annotated[bool, typer.Option("--json", description="Print JSON.")] = False,
) -> None:
    """List the current members of a room, over HTTP."""
    import msgspec

    from presence_actors.cli.act.listing import entries_table
    from presence_actors.core.effects import TopicAnswer

    gateways = find_gateways(url, key_file, zone)
    gateway, key = gateways.urls[0], gateways.key
    bearer = token or (
        None if key is None else mint_token(BACKEND_USER, key, namespace, [Scope.READ])
    )

    pages: list[TopicAnswer] = []
    while not pages or pages[-1].next is not None:
        page = pages[-1].next if pages else None
        body = get_topic(gateway, room, bearer, page=page)
        try:
            pages.append(msgspec.json.decode(body, type=TopicAnswer))
        except msgspec.DecodeError as error:
            raise PresenceError(f"{gateway} sent an unexpected response: {error}") from error
    answer = msgspec.structs.replace(
        pages[0],
        entries=[entry for page in pages for entry in page.entries],
        unreachable=[ref for page in pages for ref in page.unreachable],
        next=None,
    )
    if as_json:
        print_json(answer)
        return
    _out.print(entries_table(answer.entries, answer.unreachable))
    if answer.quality != "complete":
        silent = f", silent: {', '.join(answer.silent)}" if answer.silent else ""
        _out.print(f"the view is {answer.quality}{silent}")


async def _print_events(
    events: AsyncIterator[Event], seconds: float | None, *, as_json: bool = False
) -> None:
    """Print each event until the time is up."""
    from presence_actors.cli.act.listing import clock
    from presence_actors.cli.act.rendering import event_fields, line_of
    from presence_actors.client import Status

    #: {user: the last status line printed for that user}.
    printed: dict[str, str | None] = {}
    try:
        async with asyncio.timeout(seconds):
            async for event in events:
                if as_json:
                    print_json(event_fields(event))
                    continue
                line = line_of(event)
                if isinstance(event, Status):
                    if printed.get(event.user) == line:
                        continue  # Only the user's devices changed.
                    printed[event.user] = line
                if line is not None:
                    _out.print(f"{clock(int(time.time() * 1000))} {line}")
    except TimeoutError:
        return


def _seconds(duration: str | None) -> float | None:
    return None if duration is None else parse_duration("--for", duration) / 1000


def _run(work: Coroutine[None, None, None]) -> None:
    asyncio.run(work)

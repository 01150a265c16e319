"""`presence demo`: reads the options, and runs the show."""

import contextlib
import os
import secrets
import sys
from pathlib import Path
from typing import Annotated, Final

import typer

from presence_actors.config import parse_duration
from presence_actors.errors import ConfigError
from presence_actors.lab.demo.script import PEOPLE_MAX

_SEEDS: Final = 10_000
#: More zones would overload a machine with a few cores.
_ZONES_MAX: Final = 3
_PLAIN_WIDTH: Final = 160


def register(app: typer.Typer) -> None:
    """Add the `demo` command to `app`."""
    app.command()(demo)


def demo(  # one for each option
    *,
    duration: Annotated[
        str | None,
        typer.Option("--for", description="Duration, such as 20s. Default: until Ctrl-C."),
    ] = None,
    people: Annotated[int, typer.Option(ge=1, le=PEOPLE_MAX, description="Number of users.")] = 36,
    port: Annotated[
        int, typer.Option(description="Port of the first gateway; the others and the page follow.")
    ] = 4000,
    zones: Annotated[
        int,
        typer.Option(ge=1, le=_ZONES_MAX, description="Number of clusters that form the service."),
    ] = 2,
    seed: Annotated[
        int | None, typer.Option(description="The same seed repeats the same actions.")
    ] = None,
    table: Annotated[bool, typer.Option(description="Show a live table on a terminal.")] = True,
    drama: Annotated[
        bool, typer.Option(description="Cut, heal and kill a node, unless a visitor acts first.")
    ] = True,
    opens: Annotated[
        bool,
        typer.Option("--open/--no-open", description="On a desktop, open the page in a browser."),
    ] = True,
) -> None:
    """Start two zones with simulated users, and a page on which you can cut them apart."""
    for_s: float | None = None
    if duration is not None:
        for_s = parse_duration("--for", duration) / 1_000
        if for_s <= 0:
            raise ConfigError("--for", duration, "must be greater than zero")
    from rich.console import Console  # keeps --help fast

    from presence_actors.lab.demo.show import Plan, run  # loads Ray

    # Without a desktop, Python would start a text browser in the demo's own terminal.
    has_desktop = sys.platform != "linux" or any(map(os.getenv, ("DISPLAY", "WAYLAND_DISPLAY")))
    plan = Plan(
        for_s=for_s,
        people=people,
        zones=zones,
        port=port,
        seed=secrets.randbelow(_SEEDS) if seed is None else seed,
        table=table and sys.stdout.isatty(),
        drama=drama,
        opens=opens and has_desktop and sys.stdout.isatty(),
    )
    # The console keeps the real stdout, and other output is discarded. Otherwise Ray would print
    # its own message about the killed gateway.
    console = Console(file=sys.stdout, highlight=False)
    if not console.is_terminal:
        # A file or pipe has no width limit, so avoid truncating lines.
        console.width = _PLAIN_WIDTH
    with Path(os.devnull).open("w") as devnull, contextlib.redirect_stdout(devnull):
        run(plan, console)

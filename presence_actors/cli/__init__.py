"""The command line: `presence --help`.

Each module of this package registers its commands. What they need (Ray, a server, a client) is
imported by the command that needs it, so that `--help` comes at once.
"""

import signal
import sys
from importlib import metadata
from typing import Annotated, Final

import typer

from presence_actors import demo
from presence_actors.cli import cluster, faults, sim, up, users, zones
from presence_actors.errors import ConfigError, PresenceError, UsageError

#: For what the caller got wrong; 1 is for what went wrong.
_USAGE_STATUS: Final = 2
_INTERRUPTED_STATUS: Final = 130
#: That of a program that SIGPIPE has ended. The signal itself would end us for a lost socket, too.
_UNREAD_STATUS: Final = 128 + signal.SIGPIPE

app = typer.Typer(
    name="presence",
    no_args_is_help=True,
    pretty_exceptions_enable=False,
)
up.register(app)
cluster.register(app)
faults.register(app)
users.register(app)
zones.register(app)
sim.register(app)
demo.register(app)


def _print_version(asked: bool) -> None:  # noqa: FBT001  # as typer calls it
    if asked:
        typer.echo(f"presence-actors {metadata.version('presence-actors')}")
        raise typer.Exit


@app.callback()
def options(
    *,
    version: Annotated[  # its callback has done it
        bool,
        typer.Option("--version", callback=_print_version, is_eager=True, help="Show the release."),
    ] = False,
) -> None:
    """Online presence on Ray: who is here, on which device, in which room."""


def main() -> None:
    """Run a command; an expected failure is one line on standard error."""
    # Asked to end, end in order: what was started half is taken down again.
    signal.signal(signal.SIGTERM, lambda number, _frame: sys.exit(128 + number))
    try:
        app()
    except (ConfigError, UsageError) as error:
        _say(error)
        sys.exit(_USAGE_STATUS)
    except PresenceError as error:
        _say(error)
        sys.exit(1)
    except KeyboardInterrupt:
        sys.exit(_INTERRUPTED_STATUS)
    except SystemExit as end:
        # Both rich and click say 1 when nobody reads on, as in `presence status | head -2`.
        if isinstance(end.__context__, BrokenPipeError):
            sys.exit(_UNREAD_STATUS)
        raise


def _say(error: PresenceError) -> None:
    # One line whatever the error quotes.
    print("presence:", " ".join(str(error).split()), file=sys.stderr)  # noqa: T201

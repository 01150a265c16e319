"""The `presence` command line.

Start with `main` below; each command module has a `register` function. Commands import Ray, the
server and the client lazily, so that `--help` stays fast. An expected failure must print one line
and no stack trace. The tests are in `tests/unit/cli` and `tests/integration/cli`.
"""

import gc
import signal
import sys
from typing import Annotated, Any, Final

import typer
from typer.core import TyperGroup

from presence_actors.cli.act import client_commands, explain, tokens
from presence_actors.cli.examine import logs, status
from presence_actors.cli.examine import logs as pseudonyms
from presence_actors.cli.run import changes, configuration, faults, lifecycle, link_keys, recovery
from presence_actors.cli.run import changes as zones
from presence_actors.errors import ConfigError, PresenceError, UsageError
from presence_actors.lab import demo
from presence_actors.lab.bench import command as bench
from presence_actors.lab.capacity import command as plan
from presence_actors.lab.experiments import command as experiment
from presence_actors.lab.sim import command as sim

#: Exit status for a usage error. Other failures exit with 1.
_USAGE_STATUS: Final = 2
_INTERRUPTED_STATUS: Final = 130
#: Exit status of a program killed by SIGPIPE. The signal itself stays ignored, because a closed
#: socket would also raise it.
_BROKEN_PIPE_STATUS: Final = 128 + signal.SIGPIPE
#: Imports create many objects and no garbage, so frequent collections only slow a command's start.
_COLLECT_AFTER_OBJECTS: Final = 50_000

#: The commands under each heading of `presence --help`, in order.
_SECTIONS: Final = {
    "Get started": ("demo", "up", "status", "down"),
    "Act as a user": ("watch", "who", "join", "set"),
    "Diagnose": ("doctor", "explain", "logs", "webhooks", "pseudonym"),
    "Change a cluster": ("config", "scale", "restart", "drain", "drain-zone", "retire-zone"),
    "Back up and recover": ("backup", "restore", "remove-machine", "open-shards"),
    "Tokens and keys": ("token", "permit", "cert", "secret"),
    "Inject faults": ("cut", "heal", "fault"),
    "Simulate and measure": ("sim", "experiment", "bench", "plan"),
}


class _Commands(TyperGroup):
    """Arranges the commands by `_SECTIONS`, whichever module has registered them."""

    def __init__(self, *, commands: dict[str, Any], **options: Any) -> None:  # noqa: ANN401
        arranged = {}
        for heading, names in _SECTIONS.items():
            for name in names:
                arranged[name] = commands[name]
                arranged[name].rich_help_panel = heading
        super().__init__(commands=arranged | commands, **options)


app = typer.Typer(
    cls=_Commands,
    name="presence",
    no_args_is_help=True,
    pretty_exceptions_enable=False,
)
lifecycle.register(app)
changes.register(app)
status.register(app)
lifecycle.register_cluster(app)
configuration.register(app)
logs.register(app)
recovery.register(app)
faults.register(app)
client_commands.register(app)
explain.register(app)
tokens.register(app)
zones.register_zones(app)
recovery.register_machines(app)
pseudonyms.register_pseudonyms(app)
link_keys.register(app)
link_keys.register_secret(app)
sim.register(app)
experiment.register(app)
bench.register(app)
plan.register(app)
demo.register(app)


def _print_version(requested: bool) -> None:  # noqa: FBT001  # typer passes it positionally
    if requested:
        from importlib import metadata

        typer.echo(f"presence-actors {metadata.version('presence-actors')}")
        raise typer.Exit


@app.callback()
def options(
    *,
    version: Annotated[  # handled by its callback
        bool,
        typer.Option("--version", callback=_print_version, is_eager=True, help="Show the version."),
    ] = False,
) -> None:
    """Online presence on Ray: track users, their devices and their rooms."""


def main() -> None:
    """Run a command. Print an expected failure as one line on standard error."""
    gc.set_threshold(_COLLECT_AFTER_OBJECTS)
    # Turn SIGTERM into an exception, so that a half-started cluster is cleaned up.
    signal.signal(signal.SIGTERM, lambda number, _frame: sys.exit(128 + number))
    try:
        app()
    except (ConfigError, UsageError) as error:
        _print_error(error)
        sys.exit(_USAGE_STATUS)
    except PresenceError as error:
        _print_error(error)
        sys.exit(1)
    except KeyboardInterrupt:
        sys.exit(_INTERRUPTED_STATUS)
    except SystemExit as end:
        # Both rich and click exit with 1 on a broken pipe, as in `presence status | head -2`.
        if isinstance(end.__context__, BrokenPipeError):
            sys.exit(_BROKEN_PIPE_STATUS)
        raise


def _print_error(error: PresenceError) -> None:
    # Print one line even if the error quotes text with line breaks.
    print("presence:", " ".join(str(error).split()), file=sys.stderr)  # noqa: T201

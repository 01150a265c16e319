"""Assembles the command line. No other module of the service imports the laboratory."""

import re
from typing import Annotated, Any, Final

import typer
from typer.core import TyperGroup

from presence_actors.cli.act import client_commands, console, explain, tokens
from presence_actors.cli.examine import logs, status
from presence_actors.cli.run import (
    changes,
    configuration,
    faults,
    lifecycle,
    link_keys,
    recovery,
    serve,
)
from presence_actors.config import refuse_removed
from presence_actors.errors import UsageError
from presence_actors.lab.bench import command as bench
from presence_actors.lab.capacity import command as plan
from presence_actors.lab.demo import command as demo
from presence_actors.lab.experiments import command as experiment
from presence_actors.lab.sim import command as sim

#: The commands under each heading of `presence --help`, in order.
_SECTIONS: Final = {
    "Get started": ("demo", "serve", "up", "status", "down"),
    "Act as a user": ("watch", "who", "join", "set"),
    "Diagnose": ("console", "doctor", "explain", "logs", "webhooks", "pseudonym"),
    "Change a cluster": (
        "deploy",
        "config",
        "scale",
        "restart",
        "drain",
        "drain-zone",
        "retire-zone",
    ),
    "Back up and recover": ("backup", "restore", "remove-machine", "open-shards"),
    "Tokens and keys": ("token", "permit", "cert", "secret"),
    "Inject faults": ("cut", "heal", "fault"),
    "Simulate and measure": ("sim", "experiment", "bench", "plan"),
}

_REMOVED_FROM_SIM = re.compile("--(no-)?(hosts|gateways|app|disks)")


class _Commands(TyperGroup):
    """Arranges the commands by `_SECTIONS`, whichever module has registered them."""

    def __init__(self, *, commands: dict[str, Any], **options: Any) -> None:  # noqa: ANN401
        arranged = {}
        for heading, names in _SECTIONS.items():
            for name in names:
                arranged[name] = commands[name]
                arranged[name].rich_help_panel = heading
        super().__init__(commands=arranged | commands, **options)

    def parse_args(self, ctx: Any, args: list[str]) -> list[str]:  # noqa: ANN401  # private types
        _tidy_help(self, ctx)
        return super().parse_args(ctx, args)

    def invoke(self, ctx: Any) -> Any:  # noqa: ANN401  # private types
        try:
            return super().invoke(ctx)
        except Exception as error:
            # Typer's error for an unknown flag has this attribute, and a private class.
            option = getattr(error, "option_name", "")
            if ctx.invoked_subcommand == "sim" and _REMOVED_FROM_SIM.fullmatch(option):
                step = "see CHANGELOG.md#narrow-a-simulated-run-in-its-schedule"
                raise UsageError(f"{option} is gone", remedy=step) from None
            refuse_removed([option])
            raise


def _tidy_help(command: Any, context: Any) -> None:  # noqa: ANN401
    """Keep Typer from showing a type for a switch, and from breaking lines as the source does."""
    command.help = re.sub(r"(?<=\S)\n(?=\S)", " ", command.help or "")
    for parameter in command.get_params(context):
        if getattr(parameter, "is_flag", False):
            parameter.metavar = ""
    for subcommand in getattr(command, "commands", {}).values():
        _tidy_help(subcommand, context)


app = typer.Typer(
    cls=_Commands,
    name="presence",
    no_args_is_help=True,
    pretty_exceptions_enable=False,
)
serve.register(app)
lifecycle.register(app)
changes.register(app)
status.register(app)
configuration.register(app)
logs.register(app)
recovery.register(app)
faults.register(app)
client_commands.register(app)
console.register(app)
explain.register(app)
tokens.register(app)
link_keys.register(app)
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
        typer.Option(
            "--version", callback=_print_version, is_eager=True, description="Show the version."
        ),
    ] = False,
) -> None:
    """Online presence on Ray: track users, their devices and their rooms.

    Commands exit with 1 after a failure, 2 for invalid usage, 141 for a closed pipe, and 130 after
    Ctrl-C. `serve` and `demo` end that way, with 0.
    """

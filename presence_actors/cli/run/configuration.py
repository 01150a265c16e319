"""`presence config show | check`: prints or validates a configuration, and starts nothing."""

from __future__ import annotations

import sys
from typing import TYPE_CHECKING, Annotated

import typer

from presence_actors.cli.cluster_access import attach, state_folder_of
from presence_actors.cli.options.config_file import config_text
from presence_actors.cli.options.flags import with_cluster_options
from presence_actors.cli.options.table import OPTIONS
from presence_actors.cli.options.values import GivenOptions, Value, values_of
from presence_actors.cli.output import say, warn

if TYPE_CHECKING:
    from presence_actors.actors.settings import Settings


def register(app: typer.Typer) -> None:
    """Add this module's commands."""
    group = typer.Typer(no_args_is_help=True, description="Show or check a configuration.")
    group.command()(with_cluster_options(show))
    group.command()(with_cluster_options(check))
    app.add_typer(group, name="config")


def show(
    given: GivenOptions,
    *,
    running: Annotated[
        bool, typer.Option("--running", description="Show that of the running cluster instead.")
    ] = False,
) -> None:
    """Print the configuration that `presence up` would use, as a file for --config.

    Secrets appear only as the paths of their files.
    """
    address = given.address
    if running:
        settings = attach(given.zone, address).settings()
        state = state_folder_of(given.zone).read()
        if address is None and state is not None and state.is_external:
            address = state.address
    else:
        settings = given.settings(read_secrets=False)
    sys.stdout.write(settings_text(settings, address))


def settings_text(settings: Settings, address: str | None) -> str:
    """Return the configuration file that starts a cluster with these settings."""
    files = {name: Value(path) for name, path in settings.key_files.items()}
    unnamed = [
        f"# {option.name}: the cluster has this secret, and not from a file\n"
        for option in OPTIONS
        if option.load and option.name not in (*files, "secret_file")
        if getattr(settings, option.field)
    ]
    return "".join(unnamed) + config_text(
        values_of(settings) | files | {"address": Value(address or "")}
    )


def check(given: GivenOptions) -> None:
    """Check options and key files as `presence up` does, without starting anything.

    Ports are checked unless the zone is running or --address is given.
    """
    from presence_actors.actors.control.preconditions import require_startable

    settings = given.settings()
    with given.located_errors():
        require_startable(settings, state_folder_of(given.zone), given.address)
    print_warnings(given, settings)
    say(f"the configuration of zone {given.zone} is valid")


def print_warnings(given: GivenOptions, settings: Settings) -> None:
    """Print the likely mistakes in valid options. This fetches public keys as a gateway does.

    A failed fetch is no error: a provider's outage must not keep a cluster from starting.

    Raises:
        ConfigError: A key or an option for tokens is invalid.
    """
    import asyncio

    from presence_actors.actors.control.preconditions import unread_records_warnings
    from presence_actors.edge.auth.tokens import TokenVerifier

    verifier = TokenVerifier.of(settings.config, *settings.token_keys)
    verifier.check_files()
    config, about_records = settings.config, list[str]()
    if given.address is None:
        about_records += unread_records_warnings(config, state_folder_of(config.zone))
    for warning in (*about_records, *asyncio.run(verifier.probe())):
        warn(f"warning: {warning}")

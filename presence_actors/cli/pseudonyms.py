"""`presence pseudonym`: finds out which user a line of the log is about."""

from typing import Annotated

import typer

from presence_actors.cli.cluster_access import Zone, state_dir_of
from presence_actors.cli.output import say
from presence_actors.errors import UsageError


def register(app: typer.Typer) -> None:
    """Add this module's command."""
    app.command()(pseudonym)


def pseudonym(
    users: Annotated[list[str], typer.Argument(metavar="USER...", help="The users' ids.")],
    *,
    namespace: Annotated[str, typer.Option(help="The users' namespace.")] = "default",
    zone: Zone = "a",
) -> None:
    """Print the keyed hashes under which the running cluster logs these users."""
    from presence_actors.actors.state_folder import LINK_SECRET_FILE, StateFolder, command_for
    from presence_actors.actors.zone_secret import parse_secret
    from presence_actors.links.cluster_secret import ClusterSecret
    from presence_actors.runtime.pseudonyms import Pseudonyms

    folder = StateFolder(state_dir_of(zone))
    if folder.read() is None:
        raise UsageError(
            f"no cluster {zone} is running here",
            remedy=f"use the machine that ran: {command_for(zone, 'up')}",
        )
    secret = ClusterSecret.decode(parse_secret(folder.read_link_secret(), LINK_SECRET_FILE))
    pseudonyms = Pseudonyms(secret.hashing)
    for user in users:
        say(f"{pseudonyms.of(f'{namespace}/{user}')} {user}")

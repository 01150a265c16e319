"""`presence remove-machine | open-shards`: an operator's word on what a cluster cannot know."""

from typing import Annotated

import typer

from presence_actors.cli.cluster_access import Address, Zone, attach
from presence_actors.cli.output import report_unreached, say


def register(app: typer.Typer) -> None:
    """Add this module's commands."""
    app.command(name="remove-machine")(remove_machine)
    app.command(name="open-shards")(open_shards)


def remove_machine(
    machine: Annotated[str, typer.Argument(help="Its address, as `presence status` names it.")],
    *,
    zone: Zone = "a",
    address: Address = None,
) -> None:
    """Declare a lost machine switched off for good, which ends the doubt about its users."""
    cluster = attach(zone, address)
    report_unreached(cluster.remove_machine(machine))
    grace_s = cluster.config.knobs.lost_grace_ms / 1_000
    say(f"machine {machine} is removed: its users leave unless they return within {grace_s:g} s")


def open_shards(*, zone: Zone = "a", address: Address = None) -> None:
    """Let the shards that lack their records serve. Their invisible users and blocks are lost."""
    opened = attach(zone, address).open_shards()
    if opened:
        say(f"opened without their records: shard {', '.join(map(str, opened))}")
    else:
        say(f"no shard of zone {zone} waits for its records")

"""`presence retire-zone | cut | heal`: what concerns two zones."""

from typing import TYPE_CHECKING, Annotated

import typer

from presence_actors.cli.cluster import (
    Address,
    Zone,
    attach,
    report_untold,
    say,
    state_dir_of,
    visited,
)
from presence_actors.errors import PresenceError, UsageError

if TYPE_CHECKING:
    from presence_actors.actors.state_folder import ClusterState, StateFolder


def register(app: typer.Typer) -> None:
    """Add this module's commands."""
    app.command(name="retire-zone")(retire_zone)
    app.command()(cut)
    app.command()(heal)


def retire_zone(
    retired: Annotated[str, typer.Argument(metavar="ZONE", help="The zone to give up.")],
    *,
    zone: Zone = "a",
    address: Address = None,
    undo: Annotated[bool, typer.Option("--undo", help="Expect it again.")] = False,
) -> None:
    """Give up a zone that will not come back: its people leave."""
    cluster = attach(zone, address)
    if undo:
        report_untold(cluster.restore_zone(retired))
        say(f"zone {zone} expects zone {retired} again")
        return
    report_untold(cluster.retire_zone(retired))
    say(f"zone {retired} is retired in zone {zone}: its people leave")


def cut(
    source: Annotated[str, typer.Argument(help="A zone of this machine, such as a.")],
    target: Annotated[str, typer.Argument(help="Another one.")],
) -> None:
    """Cut two zones of this machine apart, silently (both up --faults)."""
    _require_faults(source)
    theirs = _require_faults(target)
    cluster = attach(source, None)
    report_untold(cluster.cut_zone(target, theirs.config.workers))
    say(f"zones {source} and {target} are cut apart; join them again: presence heal")


def heal() -> None:
    """End all faults in all zones of this machine that take any (up --faults)."""
    from presence_actors.actors.state_folder import states_folder
    from presence_actors.actors.zone_join import zones_of

    healed: list[str] = []
    failures: list[str] = []
    for folder in zones_of(states_folder()):
        zone = folder.path.name
        try:
            if _heal_zone(folder):
                healed.append(zone)
        except PresenceError as error:
            # The others are not to stay cut for it.
            failures.append(f"zone {zone} is not healed: {error}")
    if healed:
        say(f"healed: {', '.join(healed)}")
    if failures:
        raise PresenceError(" | ".join(failures))
    if not healed:
        raise UsageError(
            "no cluster of this machine takes faults", remedy="start one with: presence up --faults"
        )


def _heal_zone(folder: "StateFolder") -> bool:
    """Whether there is a cluster that takes faults; they are ended then."""
    state = folder.read()
    if state is None or not state.config.faults:
        return False
    with visited(state.config.zone) as cluster:
        report_untold(cluster.heal())
    return True


def _require_faults(zone: str) -> "ClusterState":
    from presence_actors.actors.state_folder import StateFolder, command_for

    state = StateFolder(state_dir_of(zone)).read()
    if state is None:
        raise UsageError(
            f"no zone {zone} was started on this machine",
            remedy=f"start it with: {command_for(zone, 'up --faults')}",
        )
    if not state.config.faults:
        raise UsageError(
            f"zone {zone} takes no faults",
            remedy=f"start it with: {command_for(zone, 'up --faults')}",
        )
    return state

"""`presence fault | cut | heal`: inject faults into links and clocks, and between zones."""

from __future__ import annotations

import contextlib
from typing import TYPE_CHECKING, Annotated, Final

import typer

from presence_actors.cli.cluster_access import Address, Zone, attach, attached_to, state_folder_of
from presence_actors.cli.output import report_unreached, say
from presence_actors.cli.quantities import parse_share
from presence_actors.config import parse_duration
from presence_actors.errors import ConfigError, PresenceError, UsageError

if TYPE_CHECKING:
    from presence_actors.actors.local.state_folder import ClusterState, StateFolder

fault_app = typer.Typer(
    no_args_is_help=True, description="Inject faults into links and clocks (needs up --faults)."
)

#: Stamps from a fast clock disturb the cluster for this long after the fault is healed.
_CLOCK_OFFSET_MS_MAX: Final = 60_000


def register(app: typer.Typer) -> None:
    """Add this module's commands."""
    app.add_typer(fault_app, name="fault")
    app.command(name="cut")(cut_zones)
    app.command(name="heal")(heal_zones)


OneWay = Annotated[bool, typer.Option("--one-way", description="Only from source to target.")]
Source = Annotated[str, typer.Argument(description="An actor, such as w0 or g1.")]
Target = Annotated[str, typer.Argument(description="The actor at the other end.")]


@fault_app.command()
def cut(
    source: Source,
    target: Target,
    *,
    one_way: OneWay = False,
    zone: Zone = "a",
    address: Address = None,
) -> None:
    """Silently drop all frames between two actors."""
    _require_actors_elsewhere(zone, source, target)
    report_unreached(attach(zone, address).cut(source, target, one_way=one_way))
    _print_heal_hint(zone)


@fault_app.command()
def delay(
    source: Source,
    target: Target,
    duration: Annotated[str, typer.Argument(description="Delay in each direction, such as 50ms.")],
    *,
    one_way: OneWay = False,
    zone: Zone = "a",
    address: Address = None,
) -> None:
    """Delay every frame between two actors."""
    delay_ms = parse_duration("delay", duration)
    _require_actors_elsewhere(zone, source, target)
    cluster = attach(zone, address)
    report_unreached(
        cluster.faults.inject("delay", source, target, one_way=one_way, delay_ms=delay_ms)
    )
    _print_heal_hint(zone)


@fault_app.command()
def loss(
    source: Source,
    target: Target,
    fraction: Annotated[str, typer.Argument(description="Fraction to drop, such as 5% or 0.05.")],
    *,
    one_way: OneWay = False,
    zone: Zone = "a",
    address: Address = None,
) -> None:
    """Drop a fraction of the frames between two actors."""
    share = parse_share("loss", fraction)
    _require_actors_elsewhere(zone, source, target)
    cluster = attach(zone, address)
    report_unreached(cluster.faults.inject("loss", source, target, one_way=one_way, loss=share))
    _print_heal_hint(zone)


@fault_app.command()
def clock(
    actor: Source,
    offset: Annotated[str, typer.Argument(description="How far ahead, such as 10s; at most 1m.")],
    *,
    behind: Annotated[
        bool, typer.Option("--behind", description="Set the clock back instead.")
    ] = False,
    zone: Zone = "a",
    address: Address = None,
) -> None:
    """Make the clock of an actor's process wrong."""
    offset_ms = parse_duration("offset", offset)
    if offset_ms > _CLOCK_OFFSET_MS_MAX:
        raise ConfigError("offset", offset, "must be at most 1m")
    cluster = attach(zone, address)
    report_unreached(cluster.faults.shift_clock(actor, -offset_ms if behind else offset_ms))
    _print_heal_hint(zone)


@fault_app.command()
def heal(*, zone: Zone = "a", address: Address = None) -> None:
    """Remove all faults."""
    report_unreached(attach(zone, address).heal())
    say(f"zone {zone} has no faults")


def cut_zones(
    source: Annotated[str, typer.Argument(description="A zone on this machine, such as a.")],
    target: Annotated[str, typer.Argument(description="The other zone.")],
) -> None:
    """Silently partition two zones on this machine (both need up --faults)."""
    _require_faults(source)
    theirs = _require_faults(target)
    cluster = attach(source, None)
    report_unreached(cluster.cut_zone(target, theirs.config.nodes))
    say(f"zones {source} and {target} are partitioned; reconnect them with: presence heal")


def heal_zones() -> None:
    """Remove all faults from the zones on this machine that allow them (up --faults)."""
    from presence_actors.actors.local.state_folder import states_folder, zones_of

    healed: list[str] = []
    failures: list[str] = []
    for folder in zones_of(states_folder()):
        zone = folder.path.name
        try:
            if _heal_zone(folder):
                healed.append(zone)
        except PresenceError as error:
            # One failure must not leave the other zones partitioned.
            failures.append(f"zone {zone} is not healed: {error}")
    if healed:
        say(f"healed: {', '.join(healed)}")
    if failures:
        raise PresenceError(" | ".join(failures))
    if not healed:
        raise UsageError(
            "no cluster on this machine allows faults",
            remedy="start one with: presence up --faults",
        )


def _heal_zone(folder: StateFolder) -> bool:
    """Remove a zone's faults. Return False if it has no cluster that allows faults."""
    state = folder.read()
    if state is None or not state.config.faults:
        return False
    with attached_to(state.config.zone) as cluster:
        report_unreached(cluster.heal())
    return True


def _require_faults(zone: str) -> ClusterState:
    from presence_actors.actors.local.state_folder import command_for

    state = state_folder_of(zone).read()
    if state is None:
        raise UsageError(
            f"no zone {zone} was started on this machine",
            remedy=f"start it with: {command_for(zone, 'up --faults')}",
        )
    if not state.config.faults:
        raise UsageError(
            f"zone {zone} does not allow faults",
            remedy=f"start it with: {command_for(zone, 'up --faults')}",
        )
    return state


def _print_heal_hint(zone: str) -> None:
    from presence_actors.actors.local.state_folder import command_for

    say(f"fault injected; remove it with: {command_for(zone, 'fault heal')}")


def _require_actors_elsewhere(zone: str, *names: str) -> None:
    """Check that the named actors of other zones exist, for zones started on this machine.

    The cluster itself checks the names of its own actors.
    """
    from presence_actors.actors.directory import find_seat

    for name in names:
        other, slash, _ = name.partition("/")
        if not slash or other == zone:
            continue
        state = None
        with contextlib.suppress(ConfigError, UsageError):
            state = state_folder_of(other).read()
        if state is not None:
            find_seat(state.config, name)

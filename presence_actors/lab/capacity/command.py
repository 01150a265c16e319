"""`presence plan`: sizes a cluster from measured costs."""

from __future__ import annotations

import math
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Final

import typer

from presence_actors.cli import quantities
from presence_actors.cli.output import AsJson, print_json, say
from presence_actors.config import Knobs
from presence_actors.errors import ConfigError, UsageError
from presence_actors.runtime.operator_files import plain_pem

if TYPE_CHECKING:
    from presence_actors.lab.capacity.model import Costs

_USERS_MAX: Final = 10**11
#: Clients shorten each interval between heartbeats by up to a fifth.
_HEARTBEAT_S: Final = 0.9 * Knobs().heartbeat_ms / 1_000
_COSTS_BYTES_MAX: Final = 1_000_000


def _option(metavar: str, text: str, panel: str) -> object:
    return typer.Option(metavar=metavar, description=text, rich_help_panel=panel)


_LOAD: Final = "Workload"
_HOST: Final = "Machines"


def register(app: typer.Typer) -> None:
    """Add this module's command."""
    app.command()(plan)


def plan(  # noqa: PLR0913  # one for each option
    *,
    users: Annotated[str, _option("N", "Users online at once, such as 50M.", _LOAD)],
    rooms: Annotated[str, _option("N", "Rooms per user.", _LOAD)] = "1",
    changes: Annotated[
        str, _option("RATE", "Changes per user, each of the meta in one room.", _LOAD)
    ] = "0.2/min",
    status_changes: Annotated[
        str, _option("RATE", "Changes of status per user, each in all rooms.", _LOAD)
    ] = "0",
    room_size: Annotated[str, _option("N", "Online users per room.", _LOAD)] = "20",
    devices: Annotated[str, _option("N", "Connected devices per user.", _LOAD)] = "1",
    watched: Annotated[str, _option("N", "Online users that each user watches.", _LOAD)] = "0",
    offline_watched: Annotated[
        str, _option("N", "Offline users that each user watches.", _LOAD)
    ] = "0",
    total_users: Annotated[
        str | None,
        _option("N", "Users online or not. By default in the ratio of the watched.", _LOAD),
    ] = None,
    stored_users: Annotated[
        str | None, _option("N", "Users with a last seen. By default --total-users.", _LOAD)
    ] = None,
    at_home: Annotated[
        str,
        _option("SHARE", "Of rooms' members and users' watchers, those with the same home.", _LOAD),
    ] = "0%",
    session: Annotated[str, _option("TIME", "Mean length of a session.", _LOAD)] = "1h",
    cores: Annotated[str, _option("N", "Cores of a machine.", _HOST)] = "16",
    memory: Annotated[str, _option("SIZE", "Memory of a machine.", _HOST)] = "64GB",
    network: Annotated[str, _option("SPEED", "Bandwidth of a machine.", _HOST)] = "10Gbit",
    headroom: Annotated[str, _option("SHARE", "Kept free of each limit.", _HOST)] = "30%",
    zones: Annotated[
        str | None, _option("N", "Zones. By default the fewest that suffice.", _HOST)
    ] = None,
    replicas: Annotated[str, _option("N", "Replicas of each shard in a zone.", _HOST)] = "2",
    racks: Annotated[str, _option("N", "Racks or availability zones of a zone.", _HOST)] = "3",
    costs: Annotated[
        Path | None, _option("FILE", "Costs that were measured on your machine.", _HOST)
    ] = None,
    as_json: AsJson = False,
) -> None:
    """Estimate machines, processes, memory and network, and name the bottleneck.

    Says first if one process is enough. If one zone is not, tries several, and then separate
    clusters. Exits with status 1 if nothing suffices.

    The model assumes an even load of native JSON clients with about 30 bytes of meta. Give the
    values of your peak, and plan a very large room or home separately. The headroom must cover the
    clients of a lost machine, uneven homes, and what is not counted: TLS, token checks, TCP headers
    and buffers, webhooks, HTTP requests, and records other than last seen.

    To measure the costs of your own machine, run in a checkout while it is idle:
    `python -m benchmarks.bench_plan --costs FILE`.
    """
    from presence_actors.core import limits
    from presence_actors.lab.capacity.model import Hardware, Workload
    from presence_actors.lab.capacity.report import lines_of, report_on

    online, list_max = (
        _whole("--users", users, most=_USERS_MAX),
        limits.SUBSCRIPTIONS_PER_CONNECTION_MAX,
    )
    friends = _count("--watched", watched, least=0, most=list_max)
    absent = _count("--offline-watched", offline_watched, least=0, most=list_max)
    if friends + absent > list_max:
        raise ConfigError(
            "--offline-watched", offline_watched, f"plus --watched must be at most {list_max:,}"
        )
    total = stored = _total_users(total_users, online, friends, absent)
    if stored_users is not None:
        stored = _whole("--stored-users", stored_users, least=0, most=_USERS_MAX)
    workload = Workload(
        users=online,
        rooms=_count("--rooms", rooms, least=0, most=limits.ROOMS_PER_SESSION_MAX),
        room_size=_count("--room-size", room_size, least=1, most=_USERS_MAX),
        devices=_count("--devices", devices, least=1, most=100),
        watched=friends,
        changes_per_s=_rate("--changes", changes, most=limits.REQUESTS_PER_SECOND_MAX),
        status_changes_per_s=_rate(
            "--status-changes", status_changes, most=limits.REQUESTS_PER_SECOND_MAX
        ),
        session_s=quantities.parse_span("--session", session.lower()) / 1_000,
        heartbeat_s=_HEARTBEAT_S,
        offline_watched=absent,
        offline_users=total - online,
        stored_users=stored,
        at_home=quantities.parse_share("--at-home", at_home),
    )
    hardware = Hardware(
        cores=_whole("--cores", cores, most=4_096),
        memory_bytes=quantities.parse_bytes("--memory", memory),
        network_bits_per_s=quantities.parse_bits("--network", network),
        headroom=quantities.parse_share("--headroom", headroom, bare_percent=True),
    )
    if not hardware.memory_bytes:
        raise ConfigError("--memory", memory, "must be more than 0")
    if not hardware.network_bits_per_s:
        raise ConfigError("--network", network, "must be more than 0")
    if hardware.headroom >= 1:
        raise ConfigError("--headroom", headroom, "must be below 100%")
    report = report_on(
        workload,
        hardware,
        _read_costs(costs),
        zones=None if zones is None else _whole("--zones", zones, most=limits.ZONES_MAX),
        replicas=_whole("--replicas", replicas, most=16),
        racks=_whole("--racks", racks, most=4_096),
    )
    if as_json:
        print_json(report)
    else:
        say("\n".join(lines_of(report)))
    if report.result is None and report.serve is None:
        raise typer.Exit(1)


def _total_users(text: str | None, online: int, watched: float, offline_watched: float) -> int:
    least = online + math.ceil(offline_watched)
    if text is not None:
        total = _whole("--total-users", text, most=_USERS_MAX)
        if total < least:
            raise ConfigError(
                "--total-users", text, "must be at least --users plus --offline-watched"
            )
        return total
    if not offline_watched:
        return online
    if online * offline_watched > watched * _USERS_MAX:
        raise UsageError(
            "--offline-watched needs the number of offline users",
            remedy="give --total-users, or a greater --watched",
        )
    return max(least, online + round(online * offline_watched / watched))


def _count(name: str, text: str, *, least: int, most: int) -> float:
    count = quantities.parse_count(name, text)
    if not least <= count <= most:
        raise ConfigError(name, text, f"must be from {least} to {most:,}")
    return count


def _whole(name: str, text: str, *, least: int = 1, most: int) -> int:
    _count(name, text, least=least, most=most)
    return quantities.parse_whole(name, text)


def _rate(name: str, text: str, *, most: int) -> float:
    rate = quantities.parse_rate(name, text)
    if rate > most:
        raise ConfigError(name, text, f"is per user, and must be at most {most}/s")
    return rate


def _read_costs(path: Path | None) -> Costs:
    from importlib import resources

    from presence_actors.lab.capacity.model import FILE_NAME, decode_costs

    source = path or resources.files("presence_actors.lab.capacity") / FILE_NAME
    try:
        with source.open("rb") as file:
            return decode_costs(plain_pem(file.read(_COSTS_BYTES_MAX)), name=str(source))
    except OSError as error:
        remedy = "give --costs a readable file, or leave it out"
        raise UsageError(f"cannot read {source}: {error.strerror}", remedy=remedy) from error

"""The options of `presence bench`, which measures this service beside Node.js with Redis."""

from functools import partial
from pathlib import Path
from typing import Annotated, Final

import typer

from presence_actors.lab.bench.modes import Options, Part, Routing, Workload

_QUICK: Final = typer.Option(
    "--quick", description="Fewer clients and short sections; at most 5 minutes."
)
_ONLY: Final = typer.Option(
    metavar="SYSTEM",
    description="Measure only this system: ours, ours-smallest or node-redis. Can be repeated.",
)
_WORKLOAD: Final = typer.Option(
    description="Measure only this. Default: the day and busy rooms. The capacity is the highest "
    "multiple of the day's events that one core carries. Messages are measured as with "
    "--alternate. Growth compares clusters whose users and events grow with their nodes."
)
_USERS: Final = typer.Option(
    description="Online users of the day. Default: 5000, or 1000 with --quick. In growth, those of "
    "each node: 600."
)
_NODES: Final = typer.Option(
    ge=1,
    le=8,
    description="Servers of each system in the day. Default: 2. With 1, ours is presence serve, "
    "and --together applies. In growth it can be repeated. Default: 1, 2, 4 and 8.",
)
_BESIDE: Final = typer.Option(
    metavar="FOLDER",
    description="Also measure this checkout or virtual environment, of 0.5.0 or later, in growth "
    "or the day; --together applies. This installation shows the spread of equal code. Can be "
    "repeated.",
)
_TOGETHER: Final = typer.Option(
    "--together", description="Play only the day, against all systems at once, and kill no server."
)
_FRIENDS: Final = typer.Option(ge=1, le=500, description="Friends of each user. Default: 100.")
_CELEBRITY: Final = typer.Option(
    "--celebrity", description="All watch one user, who changes every 5 s."
)
_REPEAT: Final = typer.Option(
    ge=1, description="Run the day or growth this many times, and report medians."
)
_NO_CAPS: Final = typer.Option(
    "--no-caps", description="The day's clients announce no capabilities."
)
_PROFILES: Final = typer.Option(
    "--profiles",
    description="The day's users each have a profile and an activity. Needs --only ours.",
)
# A longer run would reach the time after which idle users become away.
_WATCH: Final = typer.Option(
    ge=0,
    le=180,
    metavar="SECONDS",
    description="Watch for at least this long after the day's kill. Default: 120, or 0 "
    "with --quick.",
)
_CLIENTS: Final = typer.Option(
    description="Clients in rooms of 20. Default: 5000, or 2000 with --quick."
)
_RATE: Final = typer.Option(
    ge=1, description="Measure this many changes per second. Can be repeated."
)
_JSON: Final = typer.Option(
    "--json", metavar="FILE", description="Also write all measurements as JSON."
)
_MARKDOWN: Final = typer.Option(metavar="FILE", description="Also write the report as Markdown.")

_in_turns: Final = partial(typer.Option, rich_help_panel="Alternating")
_ALTERNATE: Final = _in_turns(
    "--alternate",
    description="Keep ours and node-redis running, and let them take turns in rooms with "
    "1000 clients. "
    "--only then names a part: idle, changes or heartbeats.",
)
_RUNS: Final = _in_turns(ge=1, description="Report medians of this many runs. Default: 3.")
_SECONDS: Final = _in_turns(
    ge=0.1, le=3_600, description="The length of a section. Default: 10, or 12 in growth."
)
_HEARTBEATS: Final = _in_turns(ge=1, description="Heartbeats per second. Default: 4000.")

_in_growth: Final = partial(typer.Option, rich_help_panel="Growth")
_ROUTING: Final = _in_growth(
    description="Measure only random friends, or only tenants with one gateway each. Default: both."
)
_PART: Final = _in_growth(
    description="Measure only simulated or only real clusters. Default: both."
)


def register(app: typer.Typer) -> None:
    """Add this module's command."""
    app.command()(bench)


def bench(  # noqa: PLR0913  # one per option
    *,
    quick: Annotated[bool, _QUICK] = False,
    only: Annotated[list[str] | None, _ONLY] = None,
    workload: Annotated[Workload | None, _WORKLOAD] = None,
    users: Annotated[int | None, _USERS] = None,
    nodes: Annotated[list[int] | None, _NODES] = None,
    beside: Annotated[list[Path] | None, _BESIDE] = None,
    together: Annotated[bool, _TOGETHER] = False,
    friends: Annotated[int | None, _FRIENDS] = None,
    celebrity: Annotated[bool, _CELEBRITY] = False,
    repeat: Annotated[int | None, _REPEAT] = None,
    no_caps: Annotated[bool, _NO_CAPS] = False,
    profiles: Annotated[bool, _PROFILES] = False,
    watch: Annotated[int | None, _WATCH] = None,
    clients: Annotated[int | None, _CLIENTS] = None,
    rate: Annotated[list[int] | None, _RATE] = None,
    seed: Annotated[int, typer.Option(description="Determines which clients change.")] = 0,
    json_file: Annotated[Path | None, _JSON] = None,
    markdown: Annotated[Path | None, _MARKDOWN] = None,
    alternate: Annotated[bool, _ALTERNATE] = False,
    runs: Annotated[int | None, _RUNS] = None,
    seconds: Annotated[float | None, _SECONDS] = None,
    heartbeats: Annotated[int | None, _HEARTBEATS] = None,
    routing: Annotated[Routing | None, _ROUTING] = None,
    part: Annotated[Part | None, _PART] = None,
) -> None:
    """Measure this service beside Node.js with Redis.

    Starts each system on this machine and gives all the same work: a day of friend lists with
    the loss of a server, then busy rooms.
    """
    options = Options(**locals())
    from presence_actors.lab.bench.runs import run

    run(options)

"""`presence experiment`: runs or sweeps an experiment, and lists, compares and judges them.

`parameters` reads flags and files, and `sweeps` expands their lists. `running` runs the trials and
writes the reports, and `printing` shows the results on the terminal.
"""

from __future__ import annotations

import inspect
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any, Final

import typer

from presence_actors.cli.options.flags import flag_of
from presence_actors.cli.options.table import Option
from presence_actors.errors import UsageError
from presence_actors.lab.experiments.command.parameters import (
    DEFAULTS,
    PARAMETERS,
    Parameter,
    experiment_of,
    in_file,
    read_file,
    read_flags,
    read_measures,
)
from presence_actors.lab.experiments.command.sweeps import sweep_of
from presence_actors.lab.experiments.fault_lines import BadLine

if TYPE_CHECKING:
    from presence_actors.lab.experiments.command.running import Output

_RULES: Final = ("fresh_ms", "ghost_limit_ms")

_What = Annotated[
    list[str],
    typer.Argument(
        metavar="WHAT",
        description="A TOML file, a topology, `custom` with --fault, `all` for every topology, or "
        "`list` to explain them. With reports: `compare A B`, or `judge A` to judge it again. "
        "A list in place of a value sweeps it, as in --for 30s,60s. A sweep can have two lists.",
        show_default=False,
    ),
]
_Out = Annotated[
    Path | None,
    typer.Option(
        metavar="DIR", description="Folder for the report. Default: a new one, report-NAME."
    ),
]
_Jobs = Annotated[
    int | None,
    typer.Option(
        ge=1,
        description="Parallel runs, on the simulator or on hosts. Default: 1, and on the simulator "
        "one per core for `all` and --repeat.",
    ),
]
_Plots = Annotated[
    bool, typer.Option(description="Draw the plots, which takes most of a short run.")
]
_Histories = Annotated[bool, typer.Option(description="Keep what each run's watchers showed.")]
_Knob = Annotated[
    list[str] | None,
    typer.Option(
        metavar="NAME=TIME",
        description="Timing setting of the service; repeatable.",
        rich_help_panel="Strategies",
    ),
]
_Sets = Annotated[
    list[str] | None,
    typer.Option(
        "--set",
        metavar="'NAME: SETTING=TIME, ...'",
        description="A named set of timing settings, to compare with the other sets; repeatable. "
        "A name alone changes no setting.",
        rich_help_panel="Strategies",
    ),
]
_Measure = Annotated[
    list[str] | None,
    typer.Option(
        metavar="NAME,...",
        description="Measures for the main table and for the plot of several reports, by key or "
        "title, such as unserved_s; `list` has all.",
    ),
]


def register(app: typer.Typer) -> None:
    """Add this package's command, with a flag for each parameter."""
    *own, knob, sets, _flags = inspect.signature(experiment, eval_str=True).parameters.values()

    def command(**by_name: Any) -> None:  # noqa: ANN401  # no flag may be called so
        experiment(**by_name)

    command.__signature__ = inspect.Signature([*own, *map(_flag, PARAMETERS), knob, sets])  # type: ignore[attr-defined]
    app.command("experiment", description=experiment.__doc__, no_args_is_help=True)(command)


def _flag(parameter: Parameter) -> inspect.Parameter:
    # The flag's own default is None, so that a file's value counts unless the flag is given.
    text = "" if parameter.is_switch else parameter.text(DEFAULTS)
    default = text and f" Default: {text}."
    option = Option(parameter.name, parameter.kind, parameter.help + default, panel=parameter.panel)
    return flag_of(option, parameter.flags)


def experiment(
    what: _What,
    *,
    out: _Out = None,
    jobs: _Jobs = None,
    plots: _Plots = True,
    histories: _Histories = True,
    measure: _Measure = None,
    knob: _Knob = None,
    sets: _Sets = None,
    **flags: object,
) -> None:
    """Break the network under several presence strategies, and report what each got wrong."""
    from presence_actors.lab.experiments.command import printing, running
    from presence_actors.lab.experiments.topologies import TOPOLOGIES

    first, *rest = what
    has_parameters = bool(knob or sets or jobs or not histories) or any(flags.values())
    output = running.Output(out, jobs, plots, histories, read_measures(measure or ()))
    match first.lower():
        case "list":
            if rest or out or measure or not plots or has_parameters:
                raise UsageError("`presence experiment list` takes no arguments")
            printing.print_catalogue()
        case "compare":
            if len(rest) < 2 or has_parameters:  # noqa: PLR2004
                raise UsageError(
                    "compare takes two or more reports, and only --out, --measure and --no-plots",
                    remedy="run `presence experiment compare FOLDER FOLDER`",
                )
            running.compare([Path(path) for path in rest], output)
        case "judge":
            rules = read_flags(flags, (), sets or ())
            if len(rest) != 1 or knob or jobs or rules.keys() - {"settings", *_RULES}:
                raise UsageError(
                    "judge takes one report, and of the parameters only --fresh and --ghost-limit",
                    remedy="run `presence experiment judge FOLDER`",
                )
            _require_no_list(rules | {"topology": "halves"}, "judge")
            running.judge(
                Path(rest[0]), {one: rules[one] for one in _RULES if one in rules}, output
            )
        case "all" if not rest:
            typed = read_flags(flags, knob or (), sets or ())
            _require_no_list(typed | {"topology": "halves"}, "all")
            running.run_all(
                [experiment_of({"topology": one, **typed}) for one in TOPOLOGIES], output
            )
        case _:
            _run_named(what, read_flags(flags, knob or (), sets or ()), output)


def _require_no_list(fields: dict[str, Any], command: str) -> None:
    if sweep := sweep_of(fields):
        raise UsageError(f"{command} cannot sweep {sweep.names[0]}", remedy="give one value")


def _run_named(what: list[str], typed: dict[str, Any], output: Output) -> None:
    """Run the experiment of a topology or a file. Flags override the file."""
    from presence_actors.lab.experiments.topologies import topology_named

    path = Path(what[0])
    if not (path.suffix or len(path.parts) > 1 or path.is_file()):
        name = topology_named(" ".join(what)).name
        _run_fields(name, {"topology": name, **typed}, output)
        return
    if len(what) > 1:
        raise UsageError(f"{what[1]} follows the file", remedy="run one experiment at a time")
    fields = read_file(path)
    measures = fields.pop("measures", ())
    output = output._replace(measures=output.measures or measures)
    settings = fields["settings"] | typed["settings"]
    try:
        _run_fields(path.stem, fields | typed | {"settings": settings}, output)
    except BadLine as error:
        if "faults" in typed or "faults" not in fields:
            raise
        raise in_file(error, path) from error


def _run_fields(name: str, fields: dict[str, Any], output: Output) -> None:
    from presence_actors.lab.experiments.command import running

    if sweep := sweep_of(fields):
        running.run_sweep(sweep, name, output)
    else:
        running.run_one(experiment_of(fields), name, output)

"""`presence experiment`: runs a partition experiment, and lists and compares experiments.

`parameters` reads flags and files, `running` runs the trials and writes the reports, and `printing`
shows the results on the terminal.
"""

import inspect
from pathlib import Path
from typing import Annotated, Any

import typer

from presence_actors.cli.options.flags import flag_of
from presence_actors.cli.options.table import Option
from presence_actors.errors import UsageError
from presence_actors.lab.experiments.command.parameters import (
    DEFAULTS,
    PARAMETERS,
    Parameter,
    experiment_of,
    read_file,
    read_flags,
)
from presence_actors.lab.experiments.definition import Experiment

_What = Annotated[
    list[str],
    typer.Argument(
        metavar="WHAT",
        help="A topology, a TOML file, `all` for every topology, `list` to explain them, or "
        "`compare A B` with the folders of reports.",
        show_default=False,
    ),
]
_Out = Annotated[
    Path | None,
    typer.Option(metavar="DIR", help="Folder for the report. Default: a new one, report-NAME."),
]
_Jobs = Annotated[
    int | None,
    typer.Option(
        min=1,
        help="Parallel runs, on the simulator or on hosts. Default: 1, and on the simulator "
        "one per core for `all` and --repeat.",
    ),
]
_Plots = Annotated[bool, typer.Option(help="Draw the plots, which takes most of a short run.")]
_Knob = Annotated[
    list[str] | None,
    typer.Option(
        metavar="NAME=TIME",
        help="Timing setting of the service; repeatable.",
        rich_help_panel="Strategies",
    ),
]


def register(app: typer.Typer) -> None:
    """Add this package's command, with a flag for each parameter."""
    *own, knob, _flags = inspect.signature(experiment).parameters.values()

    def command(**arguments: Any) -> None:  # noqa: ANN401  # by parameter
        experiment(**arguments)

    command.__signature__ = inspect.Signature([*own, *map(_flag, PARAMETERS), knob])  # type: ignore[attr-defined]
    app.command("experiment", help=experiment.__doc__, no_args_is_help=True)(command)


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
    knob: _Knob = None,
    **flags: object,
) -> None:
    """Break the network under several presence strategies, and report what each got wrong."""
    from presence_actors.lab.experiments.command import printing, running
    from presence_actors.lab.experiments.topologies import TOPOLOGIES

    first, *rest = what
    has_parameters = bool(knob or jobs or not plots) or any(flags.values())
    match first.lower():
        case "list":
            if rest or out or has_parameters:
                raise UsageError("`presence experiment list` takes no arguments")
            printing.print_catalogue()
        case "compare":
            if len(rest) < 2 or has_parameters:  # noqa: PLR2004
                raise UsageError(
                    "compare takes two or more reports, and no option but --out",
                    remedy="run `presence experiment compare FOLDER FOLDER`",
                )
            running.compare([Path(path) for path in rest], out)
        case "all" if not rest:
            typed = read_flags(flags, knob or ())
            every = [experiment_of({"topology": name, **typed}) for name in TOPOLOGIES]
            running.run_all(every, out, jobs, plots=plots)
        case _:
            name, one = _named(what, read_flags(flags, knob or ()))
            running.run_one(one, name, out, jobs, plots=plots)


def _named(what: list[str], typed: dict[str, Any]) -> tuple[str, Experiment]:
    """Return the experiment of a topology or a file, and its name. Flags override the file."""
    from presence_actors.lab.experiments.topologies import topology_named

    path = Path(what[0])
    if not (path.suffix or len(path.parts) > 1 or path.is_file()):
        name = topology_named(" ".join(what)).name
        return name, experiment_of({"topology": name, **typed})
    if len(what) > 1:
        raise UsageError(f"{what[1]} follows the file", remedy="run one experiment at a time")
    fields = read_file(path)
    settings = fields["settings"] | typed["settings"]
    return path.stem, experiment_of(fields | typed | {"settings": settings})

"""The parameters of an experiment: one table for the flags, the file, and the line that repeats."""

from __future__ import annotations

import difflib
import re
import shlex
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from decimal import Decimal
from enum import StrEnum
from functools import partial
from pathlib import Path
from typing import Any, Final

from presence_actors.cli.options.table import SWITCH, Kind
from presence_actors.cli.options.toml_file import KeyPath, plain_name, read_entries
from presence_actors.cli.options.values import KNOB, knob_values, located
from presence_actors.cli.quantities import (
    parse_choice,
    parse_rate,
    parse_share,
    parse_span,
    parse_whole,
    span_text,
)
from presence_actors.config import parse_knob
from presence_actors.errors import ConfigError, UsageError
from presence_actors.lab.experiments.definition import (
    DRAWN,
    USERS_MAX,
    Experiment,
    Strategy,
    StrategyFile,
    Target,
)
from presence_actors.lab.experiments.trace_table import ROLES
from presence_actors.lab.experiments.trace_times import FORMATS

__all__ = [
    "DEFAULTS",
    "PARAMETERS",
    "Parameter",
    "command_line",
    "experiment_of",
    "read_file",
    "read_flags",
]

#: {field of `Experiment`: value}.
Fields = dict[str, Any]

DEFAULTS: Final = Experiment(topology="")

_SETTINGS: Final = ("settings", "knobs")


def _seed(name: str, text: str) -> int:
    if not re.fullmatch(r"[0-9]{1,18}", text):
        raise ConfigError(name, text, "must be a whole number of at most 18 digits")
    return int(text)


def _per_minute(name: str, text: str) -> float:
    return round(60 * parse_rate(name, text, default_period="min"), 6)


def _span(name: str, text: str) -> int:
    return 0 if re.fullmatch(r"0+ ?(ms|s)?", text) else parse_span(name, text)


def _strategy(name: str, text: str) -> str:
    if StrategyFile.parse(text):
        return text
    try:
        return parse_choice(Strategy, name, text)
    except ConfigError as error:
        raise ConfigError(name, text, f"{error.constraint}, or FILE.py:FUNCTION") from None


def _format(name: str, text: str) -> str:
    if text not in FORMATS:
        raise ConfigError(name, text, f"must be one of {', '.join(FORMATS)}")
    return text


def _column(name: str, text: str) -> str:
    role, equals, title = (part.strip() for part in text.partition("="))
    if not equals or role.lower() not in ROLES:
        raise ConfigError(name, text, f"must be ROLE=TITLE, with one of {', '.join(ROLES)}")
    return f"{role.lower()}={title}"


def _choice(among: type[StrEnum]) -> Kind:
    return Kind(str, partial(parse_choice, among), "|".join(among))


def _text(metavar: str) -> Kind:
    return Kind(str, lambda _name, text: text, metavar)


def _several(kind: Kind, metavar: str, separator: str = ",") -> Kind:
    def read(name: str, text: str) -> tuple[Any, ...]:
        parts = [part.strip() for part in re.split(separator, text)]
        return tuple(dict.fromkeys(kind.read(name, part) for part in parts if part))

    return Kind(list[str], read, metavar, lambda values: ",".join(map(kind.write, values)))


def _plain_number(number: float, *, times: int = 1) -> str:
    return f"{(Decimal(str(number)) * times).normalize():f}"


_COUNT: Final = Kind(str, parse_whole, "N")
_SPAN: Final = Kind(str, _span, "TIME", lambda span_ms: span_text(span_ms) if span_ms else "0")
_SHARE: Final = Kind(str, parse_share, "SHARE", lambda share: f"{_plain_number(share, times=100)}%")
_RATE: Final = Kind(str, _per_minute, "RATE", lambda rate: f"{_plain_number(rate)}/min")


@dataclass(frozen=True, slots=True)
class Parameter:
    """One field of `Experiment` as users give it."""

    field: str
    kind: Kind
    panel: str
    help: str
    #: A second name, for the flag and for the file.
    alias: str = ""
    #: Whether upper and lower case differ, as in a path.
    has_case: bool = False

    @property
    def name(self) -> str:
        """Its key in a file."""
        return self.field.removesuffix("_ms")

    @property
    def flags(self) -> list[str]:
        """Its flags, the usual one first."""
        return [f"--{name.replace('_', '-')}" for name in (self.name, self.alias) if name]

    @property
    def is_switch(self) -> bool:
        """Whether its flag takes no value."""
        return self.kind is SWITCH

    @property
    def is_list(self) -> bool:
        """Whether it takes several values."""
        return isinstance(getattr(DEFAULTS, self.field), tuple)

    def text(self, experiment: Experiment) -> str:
        """Return its value in an experiment, as a flag takes it."""
        return self.kind.write(getattr(experiment, self.field))

    def read(self, name: str, given: object) -> Any:  # noqa: ANN401  # by its kind
        """Return the value of a text, a number or a list. An error uses `name`."""
        parts = given if isinstance(given, list) and self.is_list else [given]
        text = ",".join(str(part).strip() for part in parts)
        return self.kind.read(name, text if self.has_case else text.lower())


_RUN, _FAULT, _LOAD, _COMPARE, _JUDGE = "Run", "Fault", "Workload", "Strategies", "Judge"
_TRACE = "Trace"

PARAMETERS: Final = (
    Parameter("on", _choice(Target), _RUN, "Virtual time, real actors, or network namespaces."),
    Parameter("seed", Kind(str, _seed, "N"), _RUN, "Determines the users' actions."),
    Parameter("repeat", _COUNT, _RUN, "Runs, with consecutive seeds; gives medians."),
    Parameter("sites", _COUNT, _FAULT, "Number of sites; 0 for the topology's least."),
    Parameter("one_zone", SWITCH, _FAULT, "Make the sites nodes of one zone, and not zones."),
    Parameter("duration_ms", _SPAN, _FAULT, "Length of the fault.", alias="for"),
    Parameter("warm_up_ms", _SPAN, _FAULT, "Time before the fault."),
    Parameter("cool_down_ms", _SPAN, _FAULT, "Time after the heal."),
    Parameter("skew_ms", _SPAN, _FAULT, "How far the first site's clock is ahead of the last's."),
    Parameter("loss", _SHARE, _FAULT, "Frames that `lossy` drops."),
    Parameter("delay_ms", _SPAN, _FAULT, "Delay of `slow`, in each direction."),
    Parameter("period_ms", _SPAN, _FAULT, "One cut and heal of `flapping`."),
    Parameter("users", _COUNT, _LOAD, "Users. Those beyond 1,000 are loaded in bulk."),
    Parameter("actions", _RATE, _LOAD, "Actions of each user."),
    Parameter("moves", _SHARE, _LOAD, "Actions that move a device to another site."),
    Parameter("crashes", _SHARE, _LOAD, "Actions that end a session without a goodbye."),
    Parameter(
        "trace",
        _text("FILE"),
        _TRACE,
        "Sessions to play, as CSV with the columns user, start and end, and optionally site and "
        "ending. --users then is an upper limit, without a default.",
        has_case=True,
    ),
    Parameter(
        "trace_from",
        _text("TIME"),
        _TRACE,
        "Time of the trace at which the run starts. Default: its busiest part.",
        has_case=True,
    ),
    Parameter("trace_speed", _COUNT, _TRACE, "Play the trace so many times faster."),
    Parameter(
        "trace_format",
        _several(Kind(str, _format), "NAME,..."),
        _TRACE,
        f"How to read ambiguous times: {', '.join(FORMATS)}.",
    ),
    Parameter(
        "trace_columns",
        # A title may have a comma.
        _several(Kind(str, _column), "ROLE=TITLE,...", r",(?=\s*(?:\w+\s*=|,|$))"),
        _TRACE,
        f"Titles or numbers of the columns for {', '.join(ROLES)}.",
        has_case=True,
    ),
    Parameter(
        "strategies",
        _several(Kind(str, _strategy), "NAME,..."),
        _COMPARE,
        "Strategies to run. FILE.py:FUNCTION or LABEL=FILE.py:FUNCTION runs your own code.",
        alias="strategy",
        has_case=True,
    ),
    Parameter(
        "systems",
        _several(_text("ADAPTER"), "[LABEL=]ADAPTER"),
        _COMPARE,
        "Executable that runs a real system; repeatable. Changes two defaults: --on hosts "
        "--strategies ours. With --strategies '', it runs alone.",
        alias="system",
        has_case=True,
    ),
    Parameter("ttl_ms", _several(_SPAN, "TIME,..."), _COMPARE, "`ttl` runs once with each."),
    Parameter("down_after_ms", _SPAN, _COMPARE, "Silence after which `gossip` drops a site."),
    Parameter("fresh_ms", _SPAN, _JUDGE, "How old a shown status may be."),
    Parameter("ghost_limit_ms", _SPAN, _JUDGE, "How long a ghost may last during a fault."),
)

_BY_NAME: Final = {name: one for one in PARAMETERS for name in (one.name, one.alias) if name}


def read_flags(flags: Mapping[str, object], knobs: Iterable[str]) -> Fields:
    """Return the fields that flags set, given by the parameters' names, and `--knob`.

    Raises:
        ConfigError: A value is invalid.
    """
    given = [(_BY_NAME[name], value) for name, value in flags.items() if value not in (None, False)]
    fields = {one.field: one.read(one.flags[0], value) for one, value in given}
    values = knob_values(knobs, form="name=duration, such as grace_connection=5s")
    settings = {key.removeprefix(KNOB): one.value for key, one in values.items()}
    return fields | {"settings": settings}


def experiment_of(fields: Fields) -> Experiment:
    """Return the experiment that has these fields.

    Raises:
        UsageError: A field would have no effect with a trace, or without one.
    """
    has_trace = bool(fields.get("trace"))
    idle = DRAWN if has_trace else ("trace_from", "trace_speed", "trace_format", "trace_columns")
    if given := [_BY_NAME[name].flags[0] for name in idle if name in fields]:
        reason = f"{given[0]} has no effect {'with' if has_trace else 'without'} --trace"
        raise UsageError(reason, remedy="leave it out")
    defaults: Fields = {"users": USERS_MAX} if has_trace else {}
    if _is_real(fields["topology"], fields.get("systems", ())):
        defaults |= {"on": Target.HOSTS, "strategies": (Strategy.OURS,)}
    return Experiment(**(defaults | fields))


def _is_real(topology: str, systems: tuple[str, ...]) -> bool:
    from presence_actors.lab.experiments.topologies import LOSSES

    return bool(systems) or topology in LOSSES


def read_file(path: Path) -> Fields:
    """Return the fields that an experiment file sets.

    Raises:
        PresenceError: The file cannot be read, has an unknown key or an invalid value, or names no
            topology.
    """
    fields: Fields = {}
    settings: dict[str, int] = {}
    remedy = "give a file, or a topology of `presence experiment list`"
    for key_path, given, _, where in read_entries(path, "experiment file", remedy):
        is_setting = len(key_path) > 1 and plain_name(key_path[0]) in _SETTINGS
        into = settings if is_setting else fields
        try:
            field, value = (
                parse_knob(plain_name(key_path[-1]), str(given).lower())
                if is_setting
                else _read_entry(key_path, given)
            )
        except (ConfigError, UsageError) as error:
            raise located(where, error) from error
        if field in into:
            raise UsageError(f"{where}: {key_path[-1]} repeats an earlier key", remedy="remove one")
        into[field] = value
    if "topology" not in fields:
        raise UsageError(f"{path} names no topology", remedy='begin with topology = "halves"')
    if fields.get("trace"):
        fields["trace"] = str(path.parent / Path(fields["trace"]).expanduser())
    return fields | {"settings": settings}


def _read_entry(key_path: KeyPath, given: object) -> tuple[str, Any]:
    """Read a parameter. Tables such as `[workload]` only group keys."""
    from presence_actors.lab.experiments.topologies import topology_named

    name = plain_name(key_path[-1]).replace("_", "")
    if name == "topology":
        return "topology", topology_named(str(given)).name
    for known, parameter in _BY_NAME.items():
        if known.replace("_", "") == name:
            value = parameter.read(key_path[-1], given)
            if parameter.field == "strategies" and any(map(StrategyFile.parse, value)):
                # People share experiment files as data, and run them unread.
                reason = "an experiment file cannot name a strategy that is code"
                raise UsageError(reason, remedy="give it on the command line, with --strategies")
            if parameter.field == "systems":
                reason = "an experiment file cannot name an adapter, which is code"
                raise UsageError(reason, remedy="give it on the command line, with --system")
            return parameter.field, value
    close = difflib.get_close_matches(name, ["topology", *_BY_NAME], n=1)
    remedy = f"did you mean {close[0]}?" if close else "`presence experiment --help` lists them"
    raise UsageError(f"{key_path[-1]} is not a parameter of an experiment", remedy=remedy)


def command_line(experiment: Experiment) -> str:
    """Return the command that runs an experiment again."""
    words = ["presence", "experiment", experiment.topology]
    # These can have other defaults; see `experiment_of`.
    always = ["on", "seed", *["users"] * bool(experiment.trace)]
    always += ["strategies"] * bool(experiment.systems)
    for one in PARAMETERS:
        is_default = getattr(experiment, one.field) == getattr(DEFAULTS, one.field)
        if one.field in always or not is_default:
            words += [one.flags[0]] if one.is_switch else [one.flags[0], one.text(experiment)]
    for name, span_ms in sorted(experiment.settings.items()):
        words += ["--knob", f"{name}={span_text(span_ms)}"]
    return shlex.join(words)

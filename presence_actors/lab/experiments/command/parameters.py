"""The parameters of an experiment: one table for the flags, the file, and the line that repeats."""

import difflib
import re
import shlex
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass
from decimal import Decimal
from enum import StrEnum
from functools import partial
from itertools import product
from pathlib import Path
from typing import Any, Final, NamedTuple

from presence_actors.cli.options.table import SWITCH, Kind
from presence_actors.cli.options.toml_file import KeyPath, plain_name, read_entries
from presence_actors.cli.options.values import located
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
    CUSTOM,
    DRAWN,
    USERS_MAX,
    Experiment,
    Strategy,
    StrategyFile,
    Target,
)
from presence_actors.lab.experiments.fault_lines import (
    BadLine,
    read_faults,
    sites_named,
)
from presence_actors.lab.experiments.report.study import SETS, Key
from presence_actors.lab.experiments.results import MEASURES
from presence_actors.lab.experiments.trace_table import ROLES
from presence_actors.lab.experiments.trace_times import FORMATS
from presence_actors.lab.fault_language import with_compact_amounts
from presence_actors.runtime.operator_files import decode_text

#: {field of `Experiment`: value}. A value, or one of the settings, may be `Swept`. Two further
#: keys may be there: `sets`, a `Swept` of settings, and `measures`.
Fields = dict[str, Any]

DEFAULTS: Final = Experiment(topology="")

#: A plot can show two lists: one along its axis, and one as its lines or rows.
LISTS_MAX: Final = 2

_SETTINGS: Final = ("settings", "knobs")
_SETS: Final = ("sets", "set")
_MEASURES: Final = ("measures", "measure")
#: The name of a set names a folder too.
_SET_NAME: Final = re.compile(r"\w[\w-]{0,39}")
_THIRD_LIST: Final = "a third list; sweep at most two values at a time"
#: Times or shares with commas between them, in the line of a fault.
_LIST: Final = re.compile(r"\[?(?!\d+,\d+%)\b(\d[\w.%]*(?:\s*,\s*\d[\w.%]*)+)\]?")
#: The value of an argument. In a sweep it names a folder, so it cannot be `..`.
_ARGUMENT: Final = re.compile(r"[-.]?\w[\w.%+-]*")
_MIXED: Final = "mixes shares with and without %; give each value its unit, as in 0.1%, 1%"


class Swept(NamedTuple):
    """A value with lists in it. Only faults and arguments can have more than one."""

    #: What each list is of.
    names: tuple[str, ...]
    #: {a text of each list: the value with those}.
    values: dict[Key, Any]
    #: The flags and their texts, which give these lists.
    words: list[str]


class _Ambiguous(ConfigError):
    """A text can be read as one value and as a list."""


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


def _notice(name: str, text: str) -> tuple[int, int]:
    least, *most = re.split(r"-|\u2013|\.\.| to ", text, maxsplit=1)
    return parse_span(name, least), parse_span(name, most[0] if most else least)


def _notice_text(spans_ms: tuple[int, int]) -> str:
    return "-".join(dict.fromkeys(map(span_text, spans_ms)))


def _plain_lines(text: str) -> tuple[str, ...]:
    parts = (part for line in text.splitlines() for part in line.partition("#")[0].split(";"))
    return tuple(" ".join(part.split()) for part in parts if part.strip())


def _lines(_name: str, text: str) -> tuple[str, ...] | Swept:
    lines = _plain_lines(text)
    compact = enumerate(map(with_compact_amounts, lines))
    lists = [(index, found) for index, line in compact for found in _LIST.finditer(line)]
    if not lists:
        return lines
    choices = [[value.strip() for value in found[1].split(",")] for _, found in lists]
    for number, ((index, _), texts) in enumerate(zip(lists, choices, strict=True)):
        if number == LISTS_MAX or _mixes_units(texts):
            raise BadLine(
                index, lines[index], _MIXED if number < LISTS_MAX else f"has {_THIRD_LIST}"
            )

    def lines_with(key: Key) -> tuple[str, ...]:
        filled = list(lines)
        for index, found in lists:
            filled[index] = found.string
        # From the right, so that the place of an earlier list in the same line stays valid.
        for (index, found), value in reversed([*zip(lists, key, strict=True)]):
            filled[index] = filled[index][: found.start()] + value + filled[index][found.end() :]
        return tuple(filled)

    names = (f"{found.string[: found.start()]}…{found.string[found.end() :]}" for _, found in lists)
    values = {key: lines_with(key) for key in product(*choices)}
    return Swept(tuple(names), values, ["--faults", "; ".join(lines)])


def _arguments(name: str, text: str) -> tuple[str, ...] | Swept:
    given: dict[str, list[str]] = {}
    for line in _plain_lines(text):
        key, _, values = (part.strip() for part in line.partition("="))
        texts = [with_compact_amounts(one.strip()) for one in values.strip("[]").split(",")]
        if not (key.isidentifier() and all(map(_ARGUMENT.fullmatch, texts))):
            raise ConfigError(name, line, "must be NAME=VALUE, such as bound=2s or bound=1s, 2s")
        if _mixes_units(texts):
            raise ConfigError(name, line, _MIXED)
        given[key] = texts
    lists = [key for key, texts in given.items() if len(texts) > 1]
    if len(lists) > LISTS_MAX:
        raise ConfigError(name, lists[LISTS_MAX], f"is {_THIRD_LIST}")

    def joined(values: Mapping[str, list[str]]) -> tuple[str, ...]:
        return tuple(f"{key}={', '.join(texts)}" for key, texts in values.items())

    if not lists:
        return joined(given)
    swept = {
        key: joined(given | {listed: [text] for listed, text in zip(lists, key, strict=True)})
        for key in product(*(given[listed] for listed in lists))
    }
    return Swept(tuple(lists), swept, ["--arguments", "; ".join(joined(given))])


def _mixes_units(texts: list[str]) -> bool:
    """Return whether a list is like `0.1, 0.5, 1%`, whose sign may be meant for all."""
    has_bare = any(re.fullmatch(r"[\d.]*[1-9][\d.]*", text) for text in texts)
    return has_bare and any(text.endswith("%") for text in texts)


def _users(name: str, text: str) -> int:
    # 1,500 and 100,000 are plain, but 100,200 and 10,100,200 may be lists.
    if re.fullmatch(r"(?!\d,\d{3}$)\d{1,3}(,[1-9]\d\d)+", text):
        number, values = text.replace(",", ""), text.replace(",", ", ")
        raise _Ambiguous(name, text, f"may be a number or a list; write {number} or '{values}'")
    return parse_whole(name, text)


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
        return bool(self.kind.flag_type == list[str])

    def text(self, experiment: Experiment) -> str:
        """Return its value in an experiment, as a flag takes it."""
        return self.kind.write(getattr(experiment, self.field))

    def read(self, name: str, given: object) -> Any:  # noqa: ANN401  # by its kind
        """Return the value of a text, a number or a list. An error uses `name`."""
        parts = [str(part).strip() for part in (given if isinstance(given, list) else [given])]
        parts = parts if self.has_case else [part.lower() for part in parts]
        if self.is_list:
            has_lines = self.field in ("faults", "arguments")
            return self.kind.read(name, ("\n" if has_lines else ",").join(parts))
        if self.has_case or self.is_switch:  # Such a value cannot be swept.
            return self.kind.read(name, str(given).strip())
        found = _one_or_several(partial(self.kind.read, name), parts)
        if not isinstance(found, dict):
            return found
        if _mixes_units([*found]):
            raise ConfigError(name, ", ".join(found), _MIXED)
        return _swept(self.name.replace("_", " "), found, [self.flags[0], ", ".join(found)])


def _one_or_several(read: Callable[[str], Any], parts: list[str]) -> Any:  # noqa: ANN401
    """Return a value, or {text: value} for a list. A text such as 1,000 is one value."""
    if len(parts) <= 1:
        text = "".join(parts)
        try:
            return read(text)
        except _Ambiguous:
            raise
        except ConfigError:
            parts = re.split(r",\s+" if re.search(r",\s", text) else ",", text.strip("[]"))
            # 0,5 may be meant as a fraction.
            if len(parts) == 1 or not all(parts) or re.fullmatch(r"\d+,\d+\D*", text):
                raise
            try:
                return {part: read(part) for part in parts}
            except ConfigError as error:
                raise ConfigError(error.knob, text, error.constraint) from None
    return {part: read(part) for part in parts}


def _setting(name: str, parts: list[str]) -> tuple[str, int | Swept]:
    field, _ = parse_knob(name, "1s")
    found = _one_or_several(lambda text: parse_knob(name, text)[1], parts)
    if not isinstance(found, dict):
        return field, found
    return field, _swept(field.removesuffix("_ms"), found, ["--knob", f"{field}={','.join(found)}"])


def _swept(name: str, values: Mapping[str, Any], words: list[str]) -> Swept:
    return Swept((name,), {(text,): value for text, value in values.items()}, words)


def _add_to_set(sets: dict[str, dict[str, int]], name: str, *setting: str) -> None:
    """Add a set, and to it a setting, if its name and its time are given."""
    if not _SET_NAME.fullmatch(name):
        raise ConfigError("set", name, "must be a name of up to 40 letters, digits and hyphens")
    if any(name != other and name.lower() == other.lower() for other in sets):
        raise ConfigError("set", name, "differs from another name only in its case")
    settings = sets.setdefault(name, {})
    if setting:
        field, span_ms = _setting(setting[0], [*setting[1:]])
        if isinstance(span_ms, Swept) or field in settings:
            raise ConfigError(f"set {name}", setting[0], "must have one value in a set")
        settings[field] = span_ms


def _swept_sets(sets: Mapping[str, Mapping[str, int]]) -> Fields:
    """Return the field `sets`, if there are any."""
    words = []
    for name, settings in sets.items():
        texts = ", ".join(f"{field}={span_text(span_ms)}" for field, span_ms in settings.items())
        words += ["--set", f"{name}: {texts}" if texts else name]
    return {"sets": _swept(SETS, sets, words)} if sets else {}


def read_measures(texts: Iterable[str]) -> tuple[str, ...]:
    """Return the keys of measures that are given by key or by title.

    >>> read_measures(["Without service, wait_s"])
    ('unserved_s', 'wait_s')

    Raises:
        ConfigError: A measure is unknown.
    """
    keys = {plain_name(name): key for key in MEASURES for name in (MEASURES[key].title, key)}
    names = [name.strip() for text in texts for name in text.split(",")]
    for name in names:
        if plain_name(name) not in keys:
            close = difflib.get_close_matches(plain_name(name), keys, n=1)
            hint = (
                f"did you mean {keys[close[0]]}?" if close else "`presence experiment list` has all"
            )
            raise ConfigError("measure", name, f"is not a measure; {hint}")
    return tuple(dict.fromkeys(keys[plain_name(name)] for name in names))


_RUN, _FAULT, _LOAD, _COMPARE, _JUDGE = "Run", "Fault", "Workload", "Strategies", "Judge"
_TRACE = "Trace"

PARAMETERS: Final = (
    Parameter(
        "on",
        _choice(Target),
        _RUN,
        "Where ours runs: in virtual time, as real actors, or in namespaces.",
    ),
    Parameter("seed", Kind(str, _seed, "N"), _RUN, "Determines the users' actions."),
    Parameter("repeat", _COUNT, _RUN, "Runs, with consecutive seeds; gives medians."),
    Parameter(
        "faults",
        Kind(list[str], _lines, "LINE;...", "; ".join),
        _FAULT,
        "The schedule of `custom`, such as '10s cut a | b for 30s'; repeatable.",
        alias="fault",
    ),
    Parameter("sites", _COUNT, _FAULT, "Number of sites; 0 for the topology's least."),
    Parameter("one_zone", SWITCH, _FAULT, "Make the sites nodes of one zone, and not zones."),
    Parameter("zones", _COUNT, _FAULT, "Make the sites machines, and group them into zones."),
    Parameter("duration_ms", _SPAN, _FAULT, "Length of the fault.", alias="for"),
    Parameter("warm_up_ms", _SPAN, _FAULT, "Time before the fault."),
    Parameter("cool_down_ms", _SPAN, _FAULT, "Time after the heal."),
    Parameter("skew_ms", _SPAN, _FAULT, "How far the first site's clock is ahead of the last's."),
    Parameter("loss", _SHARE, _FAULT, "Frames that `lossy` drops."),
    Parameter("delay_ms", _SPAN, _FAULT, "Delay of `slow`, in each direction."),
    Parameter("period_ms", _SPAN, _FAULT, "One cut and heal of `flapping`."),
    Parameter(
        "users", Kind(str, _users, "N"), _LOAD, "Users. Those beyond 1,000 are loaded in bulk."
    ),
    Parameter("actions", _RATE, _LOAD, "Actions of each user."),
    Parameter("moves", _SHARE, _LOAD, "Actions that move a device to another site."),
    Parameter("crashes", _SHARE, _LOAD, "Actions that end a session without a goodbye."),
    Parameter("second_devices", _SHARE, _LOAD, "Users who have a second device."),
    Parameter(
        "notice_ms",
        Kind(str, _notice, "TIME[-TIME]", _notice_text),
        _LOAD,
        "Time that a device takes to notice that its site has stopped.",
    ),
    Parameter("pinned", SWITCH, _LOAD, "A device that is sent away cannot reach another site."),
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
        "Strategies to run; also ours-quick and ours-goodbye. FILE.py:FUNCTION or "
        "LABEL=FILE.py:FUNCTION runs your own code.",
        alias="strategy",
        has_case=True,
    ),
    Parameter(
        "arguments",
        Kind(list[str], _arguments, "NAME=VALUE;...", "; ".join),
        _COMPARE,
        "For the function of your own strategy; repeatable.",
        has_case=True,
    ),
    Parameter(
        "systems",
        _several(_text("ADAPTER"), "[LABEL=]ADAPTER"),
        _COMPARE,
        "Executable that runs a real system, with its arguments; repeatable. Changes two defaults: "
        "--on hosts --strategies ours. With --strategies '', it runs alone.",
        alias="system",
        has_case=True,
    ),
    Parameter("ttl_ms", _several(_SPAN, "TIME,..."), _COMPARE, "`ttl` runs once with each."),
    Parameter("down_after_ms", _SPAN, _COMPARE, "Silence after which `gossip` drops a site."),
    Parameter("fresh_ms", _SPAN, _JUDGE, "How old a shown status may be."),
    Parameter("ghost_limit_ms", _SPAN, _JUDGE, "How long a ghost may last during a fault."),
)

_BY_NAME: Final = {name: one for one in PARAMETERS for name in (one.name, one.alias) if name}


def read_flags(
    flags: Mapping[str, object], knobs: Iterable[str], sets: Iterable[str] = ()
) -> Fields:
    """Return the fields that flags set, given by the parameters' names, `--knob` and `--set`.

    Raises:
        ConfigError: A value is invalid.
    """
    given = [(_BY_NAME[name], value) for name, value in flags.items() if value not in (None, False)]
    fields = {one.field: one.read(one.flags[0], value) for one, value in given}
    settings = {}
    for text in knobs:
        name, equals, value = text.partition("=")
        if not equals:
            raise ConfigError("--knob", text, "must be name=duration, such as grace_connection=5s")
        field, settings[field] = _setting(name, [value])
    named: dict[str, dict[str, int]] = {}
    for text in sets:
        name, _, rest = (part.strip() for part in text.partition(":"))
        pairs = [part.partition("=") for part in re.split("[,;]", rest) if part.strip()]
        if "=" in name or not all(equals for _, equals, _ in pairs):
            raise ConfigError("--set", text, "must be like 'tuned: lease=9s, heartbeat=15s'")
        if name in named:
            raise ConfigError("--set", name, "is given twice")
        _add_to_set(named, name)
        for setting, _, value in pairs:
            _add_to_set(named, name, setting.strip(), value.strip())
    return fields | {"settings": settings} | _swept_sets(named)


def experiment_of(fields: Fields) -> Experiment:
    """Return the experiment that has these fields.

    Raises:
        UsageError: A field would have no effect with a trace, or without one.
    """
    has_trace, lines = bool(fields.get("trace")), fields.get("faults", ())
    idle = DRAWN if has_trace else ("trace_from", "trace_speed", "trace_format", "trace_columns")
    _refuse(fields, idle, f"{'with' if has_trace else 'without'} --trace")
    defaults: Fields = {"users": USERS_MAX} if has_trace else {}
    faults = read_faults(lines, fields.get("sites") or sites_named(lines))
    if faults and fields["topology"] == CUSTOM:
        timed = ["duration_ms"] * all(fault.end_ms for fault in faults)
        _refuse(
            fields, ["warm_up_ms", "loss", "delay_ms", "period_ms", *timed], "with these faults"
        )
    if fields.get("systems") or _is_a_loss(fields["topology"]):
        defaults |= {"on": Target.HOSTS, "strategies": (Strategy.OURS,)}
    if any(fault.kind.stops_site for fault in faults):
        defaults["strategies"] = (Strategy.OURS,)
    return Experiment(**(defaults | fields))


def _refuse(fields: Fields, idle: Iterable[str], when: str) -> None:
    if given := [_BY_NAME[one.removesuffix("_ms")].flags[0] for one in idle if one in fields]:
        raise UsageError(f"{given[0]} has no effect {when}", remedy="leave it out")


def _is_a_loss(topology: str) -> bool:
    from presence_actors.lab.experiments.topologies import LOSSES

    return topology in LOSSES


def read_file(path: Path) -> Fields:
    """Return the fields that an experiment file sets.

    Raises:
        PresenceError: The file cannot be read, has an unknown key or an invalid value, or has
            neither a topology nor faults.
    """
    fields: Fields = {}
    settings: Fields = {}
    sets: dict[str, dict[str, int]] = {}
    remedy = "give a file, or a topology of `presence experiment list`"
    for key_path, given, _, where in read_entries(path, "experiment file", remedy, tables=_SETS):
        if key_path[0] == "promise":
            continue  # The shards and users of `presence sim --schedule`.
        is_setting = len(key_path) > 1 and plain_name(key_path[0]) in _SETTINGS
        into = settings if is_setting else fields
        try:
            parts = [str(one).lower() for one in (given if isinstance(given, list) else [given])]
            if plain_name(key_path[0]) in _SETS:
                _read_set_entry(sets, key_path[1:], None if given == {} else parts)
                continue
            if is_setting:
                field, value = _setting(plain_name(key_path[-1]), parts)
            else:
                field, value = _read_entry(key_path, given)
        except BadLine as error:
            raise in_file(error, path) from error
        except (ConfigError, UsageError) as error:
            raise located(where, error) from error
        if field in into:
            raise UsageError(f"{where}: {key_path[-1]} repeats an earlier key", remedy="remove one")
        into[field] = value
    if "faults" in fields:
        fields.setdefault("topology", CUSTOM)
    if "topology" not in fields:
        remedy = 'begin with topology = "halves", or with faults = ["10s cut a | b for 30s"]'
        raise UsageError(f"{path} names no topology", remedy=remedy)
    if fields.get("trace"):
        fields["trace"] = str(path.parent / Path(fields["trace"]).expanduser())
    return fields | {"settings": settings} | _swept_sets(sets)


def _read_set_entry(
    sets: dict[str, dict[str, int]], key_path: KeyPath, parts: list[str] | None
) -> None:
    """Read what is under `sets`. An empty table has no `parts`."""
    match key_path, parts:
        case [name], None:
            _add_to_set(sets, name)
        case [name, setting], [_, *_]:
            _add_to_set(sets, name, plain_name(setting), *parts or ())
        case _:
            remedy = 'write [sets.tuned], and under it settings such as lease = "9s"'
            raise UsageError("each set must be a table of settings", remedy=remedy)


def in_file(error: BadLine, path: Path) -> ConfigError:
    """Return the error of one of a file's faults, with the file's line in place of its number."""
    entries = read_entries(path, "experiment file", "")
    entry = next(one for one in entries if plain_name(one.key_path[-1]) in ("fault", "faults"))
    given = entry.value if isinstance(entry.value, list) else [entry.value]
    rows = [" ".join(row.lower().split()) for row in decode_text(path.read_bytes()).split("\n")]
    # Each fault is looked for after the one before it, since two may be alike.
    number, column = (entry.line or 1) - 1, 0
    for text in _plain_lines("\n".join(map(str, given)).lower())[: error.index + 1]:
        while (
            number < len(rows) and (found := rows[number].partition("#")[0].find(text, column)) < 0
        ):
            number, column = number + 1, 0
        if number == len(rows):
            return ConfigError(f"{entry.where}: {error.knob}", error.value, error.constraint)
        column = found + len(text)
    return ConfigError(f"{path}, line {number + 1}: fault", error.value, error.constraint)


def _read_entry(key_path: KeyPath, given: object) -> tuple[str, Any]:
    """Read a parameter. Tables such as `[workload]` only group keys."""
    from presence_actors.lab.experiments.topologies import topology_named

    name = plain_name(key_path[-1]).replace("_", "")
    if name == "topology":
        return "topology", topology_named(str(given)).name
    if name in _MEASURES:
        return "measures", read_measures(map(str, given if isinstance(given, list) else [given]))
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
    close = difflib.get_close_matches(name, ["topology", "measure", *_BY_NAME], n=1)
    remedy = f"did you mean {close[0]}?" if close else "`presence experiment --help` lists them"
    raise UsageError(f"{key_path[-1]} is not a parameter of an experiment", remedy=remedy)


def command_line(experiment: Experiment, instead: Iterable[list[str]] = ()) -> str:
    """Return the command that runs an experiment again, with these flags in place of its own."""
    # These can have other defaults; see `experiment_of`.
    always = ["on", "seed", *["users"] * bool(experiment.trace)]
    faults = read_faults(experiment.faults, experiment.sites or sites_named(experiment.faults))
    has_stops = _is_a_loss(experiment.topology) or any(one.kind.stops_site for one in faults)
    always += ["strategies"] * bool(experiment.systems or has_stops)
    given = []
    for one in PARAMETERS:
        is_default = getattr(experiment, one.field) == getattr(DEFAULTS, one.field)
        if one.field in always or not is_default:
            given.append([one.flags[0]] if one.is_switch else [one.flags[0], one.text(experiment)])
    for name, span_ms in sorted(experiment.settings.items()):
        given.append(["--knob", f"{name}={span_text(span_ms)}"])
    for flag in instead:
        given = [*(own for own in given if _subject(own) != _subject(flag)), flag]
    words = [
        "presence",
        "experiment",
        experiment.topology,
        *(word for one in given for word in one),
    ]
    return shlex.join(words)


def _subject(words: list[str]) -> str:
    return words[1].partition("=")[0] if words[0] == "--knob" else words[0]

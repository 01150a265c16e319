"""Reads and writes the configuration file: TOML with the options, settings and limits."""

import difflib
import os
import re
import tomllib
from collections.abc import Iterable, Iterator, Mapping
from pathlib import Path
from typing import Annotated, Any, Final

import typer

from presence_actors.cli.options.kinds import OFF
from presence_actors.cli.options.table import BY_NAME, OPTIONS
from presence_actors.cli.options.values import KNOB, LIMIT, Value, Values, located, read_option
from presence_actors.config import AbuseLimits, ClusterConfig, Knobs, knob_spellings, parse_duration
from presence_actors.errors import ConfigError, UsageError
from presence_actors.runtime.saved_text import decode_text

CONFIG_VARIABLE: Final = "PRESENCE_CONFIG"
ConfigFile = Annotated[
    Path | None,
    typer.Option(
        metavar="FILE",
        envvar=CONFIG_VARIABLE,
        readable=False,
        # The default of `--zone` depends on it.
        is_eager=True,
        help="TOML file with options, settings and limits. Flags override it.",
    ),
]

_BYTES_MAX: Final = 1_000_000
_NAME_CHARACTERS_MAX: Final = 30
_ALL_LIMITS: Final = LIMIT + "all"
#: {prefix of keys: the names of its table, the usual one first}
_TABLES: Final = {KNOB: ("settings", "setting", "knobs", "knob"), LIMIT: ("limits", "limit")}
#: {prefix of keys: {name in that table: key}}. The options are outside any table.
_NAMES: Final[Mapping[str, Mapping[str, str]]] = {
    "": {option.name: option.name for option in OPTIONS}
    | {"origins": "origin", "proxies": "proxy", "idp_scopes": "idp_scope"},
    KNOB: {name: KNOB + field for name, field in knob_spellings().items()},
    LIMIT: {name: LIMIT + name for name in (*AbuseLimits.__struct_fields__, "all")},
}
_UNITS: Final = (("d", 86_400_000), ("h", 3_600_000), ("m", 60_000), ("s", 1_000), ("ms", 1))

_KEY: Final = r"""[\w\-."' ]+?"""
_HEADER: Final = re.compile(rf"\s*\[+({_KEY})\]+\s*(#.*)?")
_ASSIGNMENT: Final = re.compile(rf"\s*({_KEY})\s*=")
_SWITCH: Final = re.compile(
    r"^([ \t]*[\w.-]+[ \t]*=[ \t]*)(true|false)\b", re.IGNORECASE | re.MULTILINE
)
_AROUND_KEY: Final = re.compile(r"^[ \t\xa0]*[\w.-]+[ \t\xa0]*=[ \t\xa0]*", re.MULTILINE)
_POSITION: Final = re.compile(r"(.*) \(at (?:line (\d+), column \d+|end of document)\)", re.DOTALL)

KeyPath = tuple[str, ...]


def read_config_file(path: Path) -> Values:
    """Return the values in a file. Relative paths in it start in its folder.

    Raises:
        PresenceError: The file cannot be read, or has an unknown key or an invalid value.
    """
    text = _read_text(path)
    lines = dict(_key_lines(text))
    values: Values = {}
    spellings: dict[str, str] = {}
    for key_path, given in _leaves(_parse(path, text), ()):
        line = next((lines[part] for part in _shortened(key_path) if part in lines), None)
        where = str(path) if line is None else f"{path}, line {line}"
        spelling = ".".join(key_path)
        try:
            key = _key_of(key_path)
            value = _read(key, key_path[-1], given, path.absolute().parent)
        except (ConfigError, UsageError) as error:
            raise located(where, error) from error
        if key in spellings:
            raise UsageError(f"{where}: {spelling} repeats {spellings[key]}", remedy="remove one")
        spellings[key] = spelling if line is None else f"{spelling} of line {line}"
        # An empty text, as from a template, leaves the default.
        if value != "":
            values[key] = Value(value, where)
    if "nodes" in values and values.keys() & {"workers", "gateways"}:
        raise UsageError(
            f"{values['nodes'].where}: nodes cannot be combined with workers or gateways",
            remedy="give nodes for processes with both roles, or the others for separate ones",
        )
    if (every := values.pop(_ALL_LIMITS, None)) is not None:
        return dict.fromkeys(find_keys("", "limits"), every) | values
    return values


def configured_zone(path: Path | None = None) -> str:
    """Return the zone in a file, by default that of `$PRESENCE_CONFIG`, or the default zone.

    Other keys are not checked, so that a mistake in one cannot keep `presence down` from working.
    """
    if given := path or os.environ.get(CONFIG_VARIABLE):
        for key, value in _parse(Path(given), _read_text(Path(given))).items():
            if _plain(key) == "zone" and value != "":
                return str(value).strip().lower()
    return ClusterConfig().zone


def find_keys(flag: str, name: str) -> list[str]:
    """Return the key of an option, a setting or a limit, or all keys of a group such as `limits`.

    Raises:
        ConfigError: The name, which was given to `flag`, is unknown.
    """
    plain = _plain(name.lstrip("-"))
    groups = {"idp": [key for key in BY_NAME if key.startswith("idp_")]}
    for prefix, struct in ((KNOB, Knobs), (LIMIT, AbuseLimits)):
        groups |= {
            table: [prefix + key for key in struct.__struct_fields__] for table in _TABLES[prefix]
        }
    singles = {spelling: [key] for names in _NAMES.values() for spelling, key in names.items()}
    known = singles | groups
    del known["all"]
    if plain not in known:
        remedy = _suggestion(plain, known)
        raise ConfigError(flag, name, f"is not an option, a setting or a limit; {remedy}")
    return known[plain]


def config_text(values: Values) -> str:
    """Return a file from which `read_config_file` reads these values."""
    import tomli_w

    document: dict[str, Any] = {}
    for name in BY_NAME:
        if name in values and (value := values[name].value) != "":
            document[name] = OFF if value is None else value
    for prefix, (table, *_others) in _TABLES.items():
        document[table] = {
            key.removeprefix(prefix): _shown(prefix, given.value)
            for key, given in values.items()
            if key.startswith(prefix)
        }
    return tomli_w.dumps(document)


def _shown(prefix: str, value: int | None) -> int | str:
    if value is None:
        return OFF
    if prefix == LIMIT:
        return value
    return next(f"{value // size}{unit}" for unit, size in _UNITS if value % size == 0)


def _read_text(path: Path) -> str:
    try:
        with path.open("rb") as file:
            content = file.read(_BYTES_MAX + 1)
    except OSError as error:
        raise UsageError(
            f"the configuration file {path} cannot be read ({error.strerror})",
            remedy=f"check --config and ${CONFIG_VARIABLE}",
        ) from error
    if not content and path.is_file():
        # A rolling restart would set all that the file has given back to the defaults.
        raise UsageError(f"the configuration file {path} is empty", remedy="write it again")
    if len(content) > _BYTES_MAX:
        raise UsageError(f"{path} is too long for a configuration file")
    try:
        return decode_text(content)
    except UnicodeDecodeError as error:
        line = content.count(b"\n", 0, error.start) + 1
        raise UsageError(
            f"{path}, line {line}: the text is not Unicode", remedy="save the file as UTF-8"
        ) from error


def _parse(path: Path, text: str) -> dict[str, Any]:
    """Parse TOML, in which `True` and `FALSE` count too. An error never quotes a value."""
    # Text that is pasted from a web page has no-break spaces.
    text = _AROUND_KEY.sub(lambda found: found[0].replace("\xa0", " "), text)
    try:
        return tomllib.loads(_SWITCH.sub(lambda found: found[1] + found[2].lower(), text))
    except (ValueError, RecursionError) as error:
        found = _POSITION.fullmatch(str(error))
        if found is None:
            raise UsageError(f"{path} is not TOML ({error})") from error
        line = int(found[2] or text.rstrip().count("\n") + 1)
        key = _ASSIGNMENT.match(text.split("\n")[line - 1])
        # A key file that was given by mistake may look like a long name and `=`.
        subject = key[1] if key and len(key[1]) <= _NAME_CHARACTERS_MAX else "this line"
        if re.match("Cannot (overwrite|declare)", found[1]):
            raise UsageError(
                f"{path}, line {line}: {subject} repeats an earlier one", remedy="remove one"
            ) from error
        raise UsageError(
            f"{path}, line {line}: {subject} is not TOML ({found[1].lower()})",
            remedy='write key = value, with text and durations in straight quotes, such as "10s"',
        ) from error


def _key_lines(text: str) -> Iterator[tuple[KeyPath, int]]:
    """Yield the line of each table and key, which the parser does not report."""
    table: KeyPath = ()
    for number, line in enumerate(text.split("\n"), start=1):
        if header := _HEADER.fullmatch(line):
            table = _parts(header[1])
            yield table, number
        elif assignment := _ASSIGNMENT.match(line):
            yield table + _parts(assignment[1]), number


def _parts(dotted: str) -> KeyPath:
    return tuple(part.strip(" \"'") for part in dotted.split("."))


def _shortened(key_path: KeyPath) -> Iterator[KeyPath]:
    return (key_path[:length] for length in range(len(key_path), 0, -1))


def _leaves(table: Mapping[str, Any], parent: KeyPath) -> Iterator[tuple[KeyPath, object]]:
    for name, value in table.items():
        if isinstance(value, dict):
            yield from _leaves(value, (*parent, name))
        else:
            yield (*parent, name), value


def _plain(name: str) -> str:
    """Return a name in lower case with `_` between its words."""
    return re.sub(r"[-\s]+", "_", name.strip()).lower()


def _key_of(key_path: KeyPath) -> str:
    """Return the key for a name in the file. `port` in a table `[metrics]` is `metrics_port`."""
    first, *rest = parts = [_plain(part) for part in key_path]
    prefix = next((prefix for prefix, names in _TABLES.items() if first in names), "")
    name = "_".join(rest if prefix else parts)
    # Without the separators, `linkHost` and `LinkHost` match too.
    for known, key in _NAMES[prefix].items():
        if known.replace("_", "") == name.replace("_", ""):
            return key
    if prefix and not rest:
        remedy = f"write a line [{_TABLES[prefix][0]}], and name = value in the lines below it"
    elif (home := next((home for home in _NAMES if parts[-1] in _NAMES[home]), None)) is None:
        remedy = _suggestion(name, _NAMES[prefix])
    elif home:
        remedy = f"move it below a line [{_TABLES[home][0]}]"
    else:
        remedy = "move it above the first [table]"
    kind = {"": "an option", KNOB: "a setting", LIMIT: "a limit"}[prefix if rest else ""]
    raise UsageError(f"{'.'.join(key_path)} is not {kind}", remedy=remedy)


def _suggestion(name: str, known: Iterable[str]) -> str:
    for close in difflib.get_close_matches(name, list(known), n=1):
        return f"did you mean {close}?"
    return "`presence config show` prints the usual names"


def _read(key: str, name: str, given: object, folder: Path) -> Any:  # noqa: ANN401  # by key
    if key.startswith(KNOB):
        if isinstance(given, float) and not given.is_integer():
            raise ConfigError(name, given, 'needs a unit, such as "1.5s"')
        return parse_duration(name, str(given).lower())
    if key == "zone" and isinstance(given, str):
        given = given.lower()
    if not key.startswith(LIMIT):
        return read_option(BY_NAME[key], given, folder)
    text = str(given).strip().lower()
    if text in (OFF, "false"):
        return None
    if not re.fullmatch(r"[0-9]{1,20}", text):
        raise ConfigError(name, given, 'must be a number, or "off"')
    return int(text)

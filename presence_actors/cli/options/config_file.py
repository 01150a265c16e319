"""Reads and writes the configuration file: TOML with the options, settings and limits."""

import difflib
import os
import re
from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import Annotated, Any, Final

import typer

from presence_actors.cli.options.table import BY_NAME, OFF, OPTIONS
from presence_actors.cli.options.toml_file import Entry, KeyPath, plain_name, read_entries
from presence_actors.cli.options.values import KNOB, LIMIT, Value, Values, located
from presence_actors.cli.quantities import span_text
from presence_actors.config import (
    AbuseLimits,
    ClusterConfig,
    Knobs,
    knob_spellings,
    parse_duration,
    refuse_removed,
)
from presence_actors.errors import ConfigError, UsageError

CONFIG_VARIABLE: Final = "PRESENCE_CONFIG"
ConfigFile = Annotated[
    Path | None,
    typer.Option(
        metavar="FILE",
        envvar=CONFIG_VARIABLE,
        readable=False,
        # The default of `--zone` depends on it.
        is_eager=True,
        description="TOML file with options, settings and limits. Flags override it.",
    ),
]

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


def read_config_file(path: Path) -> Values:
    """Return the values in a file. Relative paths in it start in its folder.

    Raises:
        PresenceError: The file cannot be read, or has an unknown key or an invalid value.
    """
    values: Values = {}
    spellings: dict[str, str] = {}
    for key_path, given, line, where in _entries(path):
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
    if (every := values.pop(_ALL_LIMITS, None)) is not None:
        return dict.fromkeys(find_keys("", "limits"), every) | values
    return values


def configured_zone(path: Path | None = None) -> str:
    """Return the zone in a file, by default that of `$PRESENCE_CONFIG`, or the default zone.

    Other keys are not checked, so that a mistake in one cannot keep `presence down` from working.
    """
    if given := path or os.environ.get(CONFIG_VARIABLE):
        for entry in _entries(Path(given)):
            if [plain_name(part) for part in entry.key_path] == ["zone"] and entry.value != "":
                return str(entry.value).strip().lower()
    return ClusterConfig().zone


def find_keys(flag: str, name: str) -> list[str]:
    """Return the key of an option, a setting or a limit, or all keys of a group such as `limits`.

    Raises:
        ConfigError: The name, which was given to `flag`, is unknown.
    """
    plain = plain_name(name.lstrip("-"))
    groups = {"idp": [key for key in BY_NAME if key.startswith("idp_")]}
    for prefix, struct in ((KNOB, Knobs), (LIMIT, AbuseLimits)):
        groups |= {
            table: [prefix + key for key in struct.__struct_fields__] for table in _TABLES[prefix]
        }
    singles = {spelling: [key] for names in _NAMES.values() for spelling, key in names.items()}
    known = singles | groups
    del known["all"]
    if plain not in known:
        refuse_removed([plain])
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
    return span_text(value)


def _entries(path: Path) -> list[Entry]:
    return read_entries(path, "configuration file", f"check --config and ${CONFIG_VARIABLE}")


def _key_of(key_path: KeyPath) -> str:
    """Return the key for a name in the file. `port` in a table `[metrics]` is `metrics_port`."""
    first, *rest = parts = [plain_name(part) for part in key_path]
    prefix = next((prefix for prefix, names in _TABLES.items() if first in names), "")
    name = "_".join(rest if prefix else parts)
    # Without the separators, `linkHost` and `LinkHost` match too.
    for known, key in _NAMES[prefix].items():
        if known.replace("_", "") == name.replace("_", ""):
            return key
    refuse_removed([name])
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
        return BY_NAME[key].read(given, folder)
    text = str(given).strip().lower()
    if text in (OFF, "false"):
        return None
    if not re.fullmatch(r"[0-9]{1,20}", text):
        raise ConfigError(name, given, 'must be a number, or "off"')
    return int(text)

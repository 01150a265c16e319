"""Reads a TOML file as people write and save it, and gives each value its line."""

import re
import tomllib
from collections.abc import Container, Iterator, Mapping
from pathlib import Path
from typing import Any, Final, NamedTuple

from presence_actors.errors import UsageError
from presence_actors.runtime.operator_files import decode_text

_BYTES_MAX: Final = 1_000_000
_NAME_CHARACTERS_MAX: Final = 30
_DEPTH_MAX: Final = 32
_TOO_DEEP: Final = f"keys and values may be nested at most {_DEPTH_MAX} levels deep"

# No pattern may backtrack over a run of characters, since one line can fill the file.
_KEY: Final = r"""[\w\-."' ]++"""
_HEADER: Final = re.compile(rf"\s*+\[++({_KEY})\]++\s*+(#.*)?")
_ASSIGNMENT: Final = re.compile(rf"\s*+({_KEY})\s*+=")
#: Comments, and the four kinds of strings, even if they are not closed.
_QUOTED: Final = re.compile(
    r"#[^\n]*+"
    r'|"""(?:[^"\\]|\\.|"(?!""))*+"{0,5}'
    r"|'''(?:[^']|'(?!''))*+'{0,5}"
    r'|"(?:[^"\\\n]|\\.)*+"?'
    r"|'[^'\n]*+'?",
    re.DOTALL,
)
_SWITCH: Final = re.compile(
    r"^([ \t]*[\w.-]+[ \t]*=[ \t]*)(true|false)\b", re.IGNORECASE | re.MULTILINE
)
_AROUND_KEY: Final = re.compile(r"^[ \t\xa0]*[\w.-]+[ \t\xa0]*=[ \t\xa0]*", re.MULTILINE)
_POSITION: Final = re.compile(r"(.*) \(at (?:line (\d+), column \d+|end of document)\)", re.DOTALL)

KeyPath = tuple[str, ...]


class Entry(NamedTuple):
    """One value of a file."""

    #: The names of its tables, then its key.
    key_path: KeyPath
    value: object
    line: int | None
    #: The file and the line, for an error.
    where: str


def read_entries(path: Path, kind: str, remedy: str, tables: Container[str] = ()) -> list[Entry]:
    """Return the values in a file.

    Args:
        path: The file.
        kind: Names it in errors, such as "configuration file".
        remedy: The advice if it cannot be opened.
        tables: The top tables under which an empty table is a value too, as `{}`.

    Raises:
        UsageError: The file cannot be read, is empty, or is not TOML.
    """
    text = _read_text(path, kind, remedy)
    _require_short_keys(path, text)
    lines = dict(_key_lines(text))
    document = _parse(path, text)
    if _is_deeper(document, _DEPTH_MAX):
        raise UsageError(f"{path}: {_TOO_DEEP}")
    entries = []
    for key_path, value in _leaves(document, ()):
        if value == {} and plain_name(key_path[0]) not in tables:
            continue
        line = next((lines[part] for part in _shortened(key_path) if part in lines), None)
        where = str(path) if line is None else f"{path}, line {line}"
        entries.append(Entry(key_path, value, line, where))
    return entries


def _read_text(path: Path, kind: str, remedy: str) -> str:
    try:
        with path.open("rb") as file:
            content = file.read(_BYTES_MAX + 1)
    except OSError as error:
        raise UsageError(
            f"the {kind} {path} cannot be read ({error.strerror})", remedy=remedy
        ) from error
    if not content and path.is_file():
        # Otherwise all that the file has given would silently go back to the defaults.
        raise UsageError(f"the {kind} {path} is empty", remedy="write it again")
    if len(content) > _BYTES_MAX:
        article = "an" if kind[0] in "aeiou" else "a"
        raise UsageError(f"{path} is too long for {article} {kind}")
    try:
        return decode_text(content)
    except UnicodeDecodeError as error:
        line = content.count(b"\n", 0, error.start) + 1
        raise UsageError(
            f"{path}, line {line}: the text is not Unicode", remedy="save the file as UTF-8"
        ) from error


def _require_short_keys(path: Path, text: str) -> None:
    """Refuse a key of many parts, also in an inline table. The parser's work is their square."""
    bare = _QUOTED.sub(lambda found: "\n" * found[0].count("\n"), text)
    for number, line in enumerate(bare.split("\n"), start=1):
        if any(word.count(".") >= _DEPTH_MAX for word in re.split("[=,]", line)):
            raise UsageError(f"{path}, line {number}: {_TOO_DEEP}")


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
        name = key[1].strip() if key else ""
        subject = name if 0 < len(name) <= _NAME_CHARACTERS_MAX else "this line"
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


def _is_deeper(value: object, levels: int) -> bool:
    if not isinstance(value, dict | list):
        return False
    members = value.values() if isinstance(value, dict) else value
    return not levels or any(_is_deeper(member, levels - 1) for member in members)


def _leaves(table: Mapping[str, Any], parent: KeyPath) -> Iterator[tuple[KeyPath, object]]:
    for name, value in table.items():
        if value and isinstance(value, dict):
            yield from _leaves(value, (*parent, name))
        else:
            yield (*parent, name), value


def plain_name(name: str) -> str:
    """Return a name in lower case with `_` between its words."""
    return re.sub(r"[-\s]+", "_", name.strip()).lower()

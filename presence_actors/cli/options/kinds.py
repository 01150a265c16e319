"""The kinds of values that options take, whether they come from a flag or from a file."""

import os
import re
from collections.abc import Callable
from dataclasses import dataclass
from enum import StrEnum
from pathlib import Path
from typing import Any, Final

from presence_actors.config import NO_DATA

OFF: Final = "off"
_VARIABLE: Final = re.compile(r"\$(?:[A-Za-z_]\w*|\{[^}]+\}|\(\w+\))")
_SWITCH_WORDS: Final = {
    **dict.fromkeys(("true", "yes", "on"), True),
    **dict.fromkeys(("false", "no", OFF), False),
}


@dataclass(frozen=True)
class Kind:
    """The type of an option's flag, and how a given value becomes that of its field."""

    flag_type: Any
    #: Takes the value and the folder in which relative paths start.
    #: Raises `ValueError` with the violated constraint.
    read: Callable[[object, Path], Any]
    metavar: str | None = None


def _number(value: object, _folder: Path) -> int:
    if isinstance(value, bool) or not re.fullmatch(r"-?[0-9]{1,20}", str(value).strip()):
        raise ValueError("must be a whole number")
    return int(str(value))


def _port_or_off(value: object, folder: Path) -> int | None:
    if value is False or str(value).strip().lower() == OFF:
        return None
    try:
        return _number(value, folder)
    except ValueError:
        raise ValueError("must be a port, or off") from None


def _switch(value: object, _folder: Path) -> bool:
    switch = _SWITCH_WORDS.get(str(value).strip().lower())
    if switch is None:
        raise ValueError("must be true or false")
    return switch


def _text(value: object, _folder: Path) -> str:
    if not isinstance(value, str | Path) or "\0" in str(value):
        raise ValueError("must be text in quotes")
    return str(value).strip()


def _texts(value: object, _folder: Path) -> list[str]:
    """Read a list, or one text with commas or spaces between its items."""
    items = value.replace(",", " ").split() if isinstance(value, str) else value
    if not isinstance(items, list | tuple) or not all(isinstance(item, str) for item in items):
        raise ValueError('must be a list of texts, such as ["one", "two"]')
    return [item.strip() for item in items]


def _scopes(value: object, folder: Path) -> list[str]:
    return sorted({"presence:" + name.removeprefix("presence:") for name in _texts(value, folder)})


def _path(value: object, folder: Path) -> str:
    """Return an absolute path. Links stay unresolved, so that replacing one changes the file."""
    text = _text(value, folder)
    try:
        path = text and str((folder / Path(text).expanduser()).absolute())
    except RuntimeError:
        raise ValueError("must not start with the home of an unknown user") from None
    # Expanding it would leave behind the records in a folder that really has this name.
    if (variable := _VARIABLE.search(text)) and not os.path.lexists(path):
        raise ValueError(
            f"{variable[0]} is not expanded; write the path in full, or start it with ~"
        )
    return path


def _key_source(value: object, folder: Path) -> str:
    from presence_actors.edge.auth.key_cache import is_address

    text = _text(value, folder)
    return text if is_address(text) else _path(text, folder)


def _data(value: object, folder: Path) -> str:
    text = _text(value, folder)
    if not text:
        raise ValueError("must be a folder, or none")
    return NO_DATA if text.lower() == NO_DATA else str(Path(_path(text, folder)).resolve())


def host_or(word: str) -> Kind:
    """Return the kind that takes a host, or this word in any letter case."""

    def read(value: object, folder: Path) -> str:
        text = _text(value, folder)
        return word if text.lower() == word else text

    return Kind(str, read)


def choice(among: type[StrEnum]) -> Kind:
    """Return the kind that takes one member of an enumeration, in any letter case."""

    def read(value: object, _folder: Path) -> StrEnum:
        try:
            return among(str(value).strip().lower())
        except ValueError:
            raise ValueError(f"must be one of {', '.join(among)}") from None

    return Kind(among, read)


NUMBER: Final = Kind(int, _number)
PORT_OR_OFF: Final = Kind(str, _port_or_off, "PORT|off")
SWITCH: Final = Kind(bool, _switch)
TEXT: Final = Kind(str, _text)
TEXTS: Final = Kind(list[str], _texts)
SCOPES: Final = Kind(list[str], _scopes)
FILE: Final = Kind(Path, _path)
FOLDER: Final = Kind(Path, _path, "DIR")
KEY_SOURCE: Final = Kind(str, _key_source, "FILE|URL")
DATA: Final = Kind(str, _data, "DIR")

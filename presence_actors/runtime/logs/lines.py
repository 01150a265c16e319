"""Turns log records into text or JSON without personal data, and reads both back."""

import datetime as dt
import hashlib
import hmac
import json
import logging
import math
import re
import secrets
import traceback
from collections.abc import Iterator
from typing import Final, NamedTuple

from presence_actors.config import LogFormat

_KEY_BYTES: Final = 32
_DIGEST_BYTES: Final = 8
#: A string or bytes literal, as `repr` writes it.
_QUOTED: Final = re.compile(r"""(?<!\w)b?(?:'((?:[^'\\]|\\.)*)'|"((?:[^"\\]|\\.)*)")""")
#: A profile or an activity without its strings. Its numbers may be personal, too.
_DETAILS: Final = re.compile(r"\b(profile|activities|data)=\{[^=()]+\}")

#: The length at which a field's text is cut.
_CHARACTERS_MAX: Final = 32_000
_INDENT: Final = "    "
_FORMAT: Final = re.compile(r"(%s|[A-Z]\w+)((?: \w+=\S+)*)")
_PLACEHOLDER: Final = re.compile(r"%[-+ #0-9.]*[a-z]")
_BARE: Final = re.compile(r"[!#-<>-\[\]-~]+")
_HEAD: Final = re.compile(r"(\d{4}-\S+Z) ([A-Z]+) (\S+)\[(\d+)\] (\w+)(.*)")
_PAIR: Final = re.compile(r' (\w+)=("(?:[^"\\]|\\.)*"|\S+)')
_BLOCK: Final = re.compile(r"  (\w+):")
#: A text entry goes on while its lines are indented.
_ENTRY: Final = re.compile(r"^\S.*(?:\n  .*)*", re.MULTILINE)
_LITERAL: Final = re.compile(r'".*"|true|false|null|-?(0|[1-9]\d{0,17})(\.\d+)?')
Field = str | int | float | bool | None


class Pseudonyms:
    """Hashes names, so that a log shows which lines concern one user, but not which user.

    Args:
        secret: Processes with the same secret give a name the same pseudonym. By default, a random
            one that is never stored.
    """

    def __init__(self, secret: bytes | None = None) -> None:
        secret = secrets.token_bytes(_KEY_BYTES) if secret is None else secret
        self._key = hmac.digest(secret, b"pseudonyms in the log", "sha256")

    def of(self, name: str) -> str:
        """Return the pseudonym of a name: 16 hexadecimal digits."""
        data = name.encode(errors="backslashreplace")
        return hashlib.blake2b(data, key=self._key, digest_size=_DIGEST_BYTES).hexdigest()

    def redact(self, text: str) -> str:
        """Replace each non-empty quoted literal with its pseudonym, and cut out `_DETAILS`."""
        return _DETAILS.sub(r"\1={...}", _QUOTED.sub(self._replace, text))

    def _replace(self, literal: re.Match[str]) -> str:
        content = literal[1] or literal[2]
        return f"#{self.of(content)}" if content else literal[0]


class Entry(NamedTuple):
    """One event in the log."""

    #: In UTC, such as `2030-01-02T03:04:05.678Z`, so that the order of texts is that of times.
    time: str
    level: str
    #: The zone and the actor, such as `a/node-0`.
    process: str
    pid: int
    event: str
    fields: dict[str, Field]

    def format(self, form: LogFormat) -> str:
        """Return the entry with its final line end. In JSON it is always one line."""
        if form == LogFormat.JSON:
            head = dict(zip(self._fields[:-1], self[:-1], strict=True))
            return json.dumps(head | self.fields | head) + "\n"
        line = f"{self.time} {self.level.upper()} {self.process}[{self.pid}] {self.event}"
        blocks = ""
        for name, value in self.fields.items():
            if isinstance(value, str) and "\n" in value:
                blocks += f"  {name}:\n"
                blocks += "".join(f"{_INDENT}{_printable(row)}\n" for row in value.split("\n"))
            else:
                line += f" {name}={_word(value)}"
        return f"{line}\n{blocks}"


def entry_of(record: logging.LogRecord, process: str, pseudonyms: Pseudonyms) -> Entry:
    """Return the entry for a record. Texts that may quote users' data are redacted."""
    event, fields = _named_fields(record) or (
        "LibraryMessage",
        {"logger": record.name, "message": pseudonyms.redact(record.getMessage())},
    )
    if record.exc_info and (error := record.exc_info[1]) is not None:
        fields["trace"] = redacted_trace(error, pseudonyms)
    return Entry(
        time_text(record.created),
        record.levelname.lower(),
        process,
        record.process or 0,
        event,
        {name: _field(value) for name, value in fields.items()},
    )


def time_text(seconds: float) -> str:
    """Format seconds since 1970 like the time of an entry."""
    text = dt.datetime.fromtimestamp(seconds, dt.UTC).isoformat(timespec="milliseconds")
    return text.replace("+00:00", "Z")


def redacted_trace(error: BaseException, pseudonyms: Pseudonyms) -> str:
    """Return an error's stack trace, with pseudonyms for the quoted texts in its messages."""
    # Stack frames, which are indented, contain only source code.
    return "".join(
        part if part.startswith("  File ") else pseudonyms.redact(part)
        for part in traceback.format_exception(error)
    ).rstrip()


def parse_entries(text: str) -> Iterator[Entry]:
    """Yield the entries in a log of either format. Skip damaged lines, as from a full disk."""
    for found in _ENTRY.finditer(text):
        try:
            yield _from_json(found[0]) if found[0].startswith("{") else _from_text(found[0])
        except ValueError, KeyError, TypeError:
            continue


def _named_fields(record: logging.LogRecord) -> tuple[str, dict[str, object]] | None:
    """Return the event and the fields of a record with our format, or None for any other."""
    found = _FORMAT.fullmatch(str(record.msg))
    if found is None or not isinstance(record.args, tuple | dict):
        return None
    # `logging` unpacks a single argument that is a dictionary.
    values = iter(record.args if isinstance(record.args, tuple) else [record.args])
    event = str(next(values)) if found[1] == "%s" else found[1]
    fields: dict[str, object] = {}
    for pair in found[2].split():
        name, _, template = pair.partition("=")
        own = tuple(next(values) for _ in _PLACEHOLDER.findall(template))
        fields[name] = own[0] if template in ("%s", "%r") else _literal(template % own)
    return event, fields


def _field(value: object) -> Field:
    if value is None or isinstance(value, int):
        return value
    if isinstance(value, float) and math.isfinite(value):
        return value
    return str(value)[:_CHARACTERS_MAX]


def _word(value: Field) -> str:
    is_bare = isinstance(value, str) and _BARE.fullmatch(value) and not _LITERAL.fullmatch(value)
    return str(value) if is_bare else json.dumps(value)


def _literal(word: str) -> Field:
    value: Field = json.loads(word) if _LITERAL.fullmatch(word) else word
    return value


def _printable(text: str) -> str:
    """Escape control characters, which could forge lines or steer a terminal."""
    return "".join(one if one.isprintable() else ascii(one)[1:-1] for one in text)


def _from_json(line: str) -> Entry:
    fields = json.loads(line)
    time, level, process, pid, event = (fields.pop(name) for name in Entry._fields[:-1])
    return Entry(str(time), str(level), str(process), int(pid), str(event), fields)


def _from_text(text: str) -> Entry:
    line, *rows = text.split("\n")
    head = _HEAD.fullmatch(line)
    if head is None:
        raise ValueError(line)
    fields = {name: _literal(word) for name, word in _PAIR.findall(head[6])}
    blocks: dict[str, list[str]] = {}
    block: list[str] = []
    for row in rows:
        if opening := _BLOCK.fullmatch(row):
            block = blocks[opening[1]] = []
        else:
            block.append(row.removeprefix(_INDENT))
    fields |= {name: "\n".join(block) for name, block in blocks.items()}
    return Entry(head[1], head[2].lower(), head[3], int(head[4]), head[5], fields)

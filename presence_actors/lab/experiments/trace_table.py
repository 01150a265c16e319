"""Finds the table in an exported file, and the columns of a trace in that table."""

import csv
import io
import math
import re
import unicodedata
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from itertools import islice
from typing import Final, NamedTuple

from charset_normalizer import from_bytes

from presence_actors.errors import UsageError
from presence_actors.runtime.operator_files import decode_text

#: {role: the names of its column without `_FILLERS`, the most telling first}.
_NAMES: Final = {
    "user": "user username uid account member customer player person subscriber client email name",
    "start": "start started begin began login loggedin logon signin signedin connect connected "
    "join joined online opened from firstseen created",
    "end": "end ended stop stopped finish finished logout loggedout logoff signout signedout "
    "signoff disconnect disconnected leave left offline closed until to lastseen",
    "duration": "duration length elapsed",
    "site": "site zone region datacenter datacentre dc",
    "ending": "ending endreason endtype disconnectreason closereason logoutreason "
    "terminatecause reason",
}
ROLES: Final = tuple(_NAMES)
_FILLERS: Final = frozenset(
    "acct at date datetime dt epoch id local of session time timestamp ts unix utc".split()  # noqa: SIM905
)
_UNITS: Final = {
    **dict.fromkeys(("ms", "millis", "milliseconds"), "ms"),
    **dict.fromkeys(("s", "sec", "secs", "seconds"), "s"),
    **dict.fromkeys(("min", "mins", "minutes"), "min"),
    **dict.fromkeys(("h", "hrs", "hours"), "h"),
    "days": "days",
}
_DELIMITERS: Final = ",;\t| "
#: The largest trace. All of it is held in memory, to find its busiest part.
BYTES_MAX: Final = 32_000_000
_LINES_MAX: Final = 250_000
_TITLE_ROWS_MAX: Final = 50
#: Empty rows, and the rules and row counts that the shells of databases print.
_DECORATION: Final = re.compile(r"[-+=:`\s\x1a]*|\(?\d+ rows?\b[^\t]*")
#: Only those with one byte for each character. Under any of them ids that differ still do, whereas
#: a wrong guess of another kind would take a separator for the second half of a character.
_CODE_PAGES: Final = [*(f"cp{number}" for number in range(1250, 1259)), "cp874", "latin_1"]
_NOT_TEXT: Final = {
    b"PK\3\4": "a workbook or an archive",
    b"\xd0\xcf\x11\xe0": "a workbook",
    b"\x1f\x8b": "compressed",
    b"SQLite format": "a database",
    b"PAR1": "a Parquet file",
}

_Cells = tuple[int, list[str]]


class Row(NamedTuple):
    """One row below the header."""

    line: int
    #: By role. The roles `start date` and `end date` hold the dates of times that lack them.
    cells: dict[str, str]


class Table(NamedTuple):
    """The rows of a trace."""

    delimiter: str
    #: By role: the title of its column, and the unit that the title names, if any.
    titles: dict[str, str]
    units: dict[str, str]
    rows: list[Row]


def read_table(name: str, content: bytes, chosen: Mapping[str, str]) -> Table:
    """Return the table of a file. `chosen` is {role: title or number of its column, or ""}.

    Raises:
        UsageError: The file is no text or too large, a column is missing or unclear, or a row is
            too long.
    """
    if len(content) > BYTES_MAX or (text := _decode(name, content)).count("\n") > _LINES_MAX:
        raise UsageError(
            f"{name} is too large: "
            f"a trace may have {_LINES_MAX:,} lines and {BYTES_MAX // 10**6} MB",
            remedy="export a shorter period, a sample of the users, or fewer columns",
        )
    delimiter, header_line, titles = _find_header(name, text, chosen)
    columns = _columns(titles, chosen)
    if unclear := [role for role in ROLES if role != "user" and len(columns.get(role, ())) > 1]:
        doubts = ", and ".join(
            f"the {role} may be {' or '.join(repr(titles[at]) for at in columns[role])}"
            for role in unclear
        )
        remedy = f"choose with --trace-columns {','.join(f'{role}=TITLE' for role in unclear)}"
        raise UsageError(f"{name}, line {header_line}: {doubts}", remedy=remedy)
    places = {role: found[0] for role, found in columns.items()}
    rows = []
    for line, cells in _rows(name, text, delimiter):
        if line <= header_line or cells == titles or cells[0].startswith("# "):
            continue
        if any(cells[len(titles) :]):
            raise UsageError(
                f"{name}, line {line}: the row has {len(cells)} cells, and the table {len(titles)}",
                remedy=f"put quotes around each cell that contains {delimiter!r}",
            )
        cells.extend([""] * (len(titles) - len(cells)))
        rows.append(Row(line, {role: cells[index] for role, index in places.items()}))
    named = {role: titles[index] for role, index in places.items()}
    units = {
        role: next((_UNITS[word] for word in _words(title) if word in _UNITS), "")
        for role, title in named.items()
    }
    return Table(delimiter, named, units, rows)


def _decode(name: str, content: bytes) -> str:
    try:
        text = decode_text(content)
    except UnicodeDecodeError:
        # Excel saves in the system's code page. No threshold, since ids are in no language.
        guess = from_bytes(content, cp_isolation=_CODE_PAGES, threshold=math.inf).best()
        text = decode_text(guess.output()) if guess and b"\0" not in content else "\0"
    kind = next((kind for mark, kind in _NOT_TEXT.items() if content.startswith(mark)), None)
    if kind or "\0" in text:
        raise UsageError(f"{name} is {kind or 'not text'}", remedy="save the sessions as CSV")
    # One name may be composed in two ways, and digits may be wide.
    return unicodedata.normalize("NFKC", text)


def _rows(name: str, text: str, delimiter: str) -> Iterator[_Cells]:
    """Yield each row that has content, with its first line."""
    reader = csv.reader(io.StringIO(text), delimiter=delimiter, skipinitialspace=True)
    line = 1
    try:
        for row in reader:
            cells = [cell.replace("\ufeff", "").strip() for cell in row]
            if reader.line_num > line and text.count('"') % 2:
                raise UsageError(f"{name}, line {line}: a quote is not closed")
            if not _DECORATION.fullmatch("\t".join(cells).strip()):
                yield line, cells
            line = reader.line_num + 1
    except csv.Error as error:
        raise UsageError(f"{name}, line {line}: {error}", remedy="check its quotes") from error


def _find_header(name: str, text: str, chosen: Mapping[str, str]) -> tuple[str, int, list[str]]:
    """Return the delimiter, the line of the header and its titles. Line 0 stands for no header."""
    rows: list[tuple[str, int, list[str]]] = []
    for delimiter in _DELIMITERS:
        # The error of the right delimiter returns when all rows are read.
        with suppress(UsageError):
            top = islice(_rows(name, text, delimiter), _TITLE_ROWS_MAX)
            rows.extend((delimiter, line, cells) for line, cells in top)
    if not rows:
        raise UsageError(f"{name} has no rows", remedy="write user,start,end and a row per session")
    # Spaces come last, since a title above the table may have the right words.
    delimiter, line, titles = min(
        rows, key=lambda row: (len(_missing(row[2], chosen)), row[0] == " ", len(row[2]) == 1)
    )
    if not (missing := _missing(titles, chosen)):
        return delimiter, line, titles
    if line == rows[0][1] and any(re.match(r"\d", title) for title in titles):
        numbered = [f"column {number + 1}" for number in range(len(titles))]
        if not (missing := _missing(numbered, chosen)):
            return delimiter, 0, numbered
        example = ",".join(f"{role}={ROLES.index(role) + 1}" for role in missing)
        remedy = f"add one, or number the columns as in --trace-columns {example}"
        raise UsageError(f"{name} has no header", remedy=remedy)
    raise UsageError(
        f"{name}, line {line}: found no column for {' and '.join(missing)} among "
        f"{', '.join(map(repr, titles)):.200}",
        remedy=f"name it with --trace-columns {','.join(f'{role}=TITLE' for role in missing)}",
    )


def _missing(titles: Sequence[str], chosen: Mapping[str, str]) -> list[str]:
    found = _columns(titles, chosen)
    needed = ["user", "start", *([] if "duration" in found else ["end"])]
    needed += [role for role, title in chosen.items() if title and role not in needed]
    return [role for role in needed if role not in found]


def _columns(titles: Sequence[str], chosen: Mapping[str, str]) -> dict[str, list[int]]:
    """Return {role: the columns that fit it best}."""
    words = [_words(title) for title in titles]
    keys = [_key(some) for some in words]
    columns: dict[str, list[int]] = {}
    given = {role: _titled(titles, title) for role, title in chosen.items()}
    free = [at for at in range(len(titles)) if not any(at in some for some in given.values())]
    for role, names in _NAMES.items():
        fitting = [at for name in names.split() for at in free if keys[at] == name]
        found = given.get(role, [at for at in fitting if keys[at] == keys[fitting[0]]])
        alike = [at for at, key in enumerate(keys) if found and key == keys[found[0]]]
        if role in ("start", "end"):
            # The date may have a column of its own, for this time or for both.
            dates = [at for at in alike if "date" in words[at] and "time" not in words[at]]
            if all(at in dates for at in found):
                dates = [at for at in free if words[at] in (["date"], ["day"])]
            found = [at for at in found if at not in dates]
            columns[f"{role} date"] = dates
        if role in ("start", "end", "duration") and role not in chosen:
            # The better title is no proof: `startTime` may be the hour of `created`.
            found += [at for at in fitting if at not in alike]
        columns[role] = found
    if columns["end"] and "duration" not in chosen:
        del columns["duration"]
    elif columns["duration"]:
        del columns["end"]
    return {role: found for role, found in columns.items() if found}


def _titled(titles: Sequence[str], title: str) -> list[int]:
    """Return the columns with this title: as written, or else in any case and punctuation."""
    title = unicodedata.normalize("NFKC", title)
    exact = [at for at, one in enumerate(titles) if title and one in (title, f"column {title}")]
    letters = "".join(_words(title))
    return exact or [
        at for at, one in enumerate(titles) if letters and "".join(_words(one)) == letters
    ]


def _words(title: str) -> list[str]:
    return re.findall(r"[^\W_]+", re.sub(r"(?<=[a-z])(?=[A-Z])", " ", title).lower())


def _key(words: list[str]) -> str:
    """Return what a title says about its role: `start` for `Session start time (UTC)`."""
    if words[-2:] == ["time", "zone"]:
        return ""
    joined = "".join(word for word in words if word not in _FILLERS and word not in _UNITS)
    return re.sub(r"^(session|acct)|(id|time|date)$", "", joined)

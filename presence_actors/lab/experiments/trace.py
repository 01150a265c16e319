"""Reads a trace of sessions, and cuts out the part that a run plays.

`trace_table` finds the rows and columns, and `trace_times` reads the times. `workload` turns the
excerpt into a schedule.

* All of a trace is held in memory, so it may have 250,000 lines and 32 MB.
* A user's sessions that overlap or touch are merged, with the site of the first and the ending of
  the last. Those without a length are left out. Nobody moves or sets a status.
* Up to 1,000 users are watched, first those who come or go. Further ones who stay throughout are
  loaded in bulk.
* The names of sites are sorted and dealt in turn; `a` to `i` choose one directly.
* Dates without a zone count as written, and cannot be mixed with dates that have one.
"""

import hashlib
import re
from bisect import bisect_left
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from math import ceil
from pathlib import Path
from typing import Final, NamedTuple

from presence_actors.errors import UsageError
from presence_actors.lab.experiments.definition import LIVE_USERS_MAX, Experiment
from presence_actors.lab.experiments.fault_lines import SITES_MAX
from presence_actors.lab.experiments.results import TraceFacts
from presence_actors.lab.experiments.schedule import site_name
from presence_actors.lab.experiments.trace_table import BYTES_MAX, Row, Table, read_table
from presence_actors.lab.experiments.trace_times import Time, Times, is_time_of_day

#: The end of a session that has none.
_NEVER_MS: Final = 10**15
#: A run is nearly empty with fewer starts and ends than this, and under a tenth of the file's.
_FEW_CHANGES: Final = 50
_NO_VALUE: Final = re.compile(
    r"|[-–\u2014]+|\\n|[(<\[]?(null|none|nil|n/?a|nan|nat)[)>\]]?|#n/a|0000-00-00.*", re.IGNORECASE
)
_NO_END: Final = re.compile(r"inf(inity)?|open|active|ongoing|still .*|9999-.*", re.IGNORECASE)
#: The endings, in lower case and without spaces or hyphens. They include RADIUS's causes.
_SIGN_OFFS: Final = re.compile(
    r"(sign|signed|log|logged)(off|out)|(good)?bye|clean|normal|graceful|quit|left|leave|closed?"
    r"|(user|host)request"
)
_CRASHES: Final = re.compile(
    r"crash(ed)?|(idle|session)?timed?out|expired|drop(ped)?|abnormal|killed"
    r"|lost(carrier|service|power)?|(port|nas|user)?error|admin(reset|reboot)|nas(request|reboot)"
    r"|port(unneeded|preempted|suspended|reinit(ialized)?|(administratively)?disabled)"
    r"|serviceunavailable|callback|supplicantrestart|reauthenticationfailure"
)


class Visit(NamedTuple):
    """One session of a trace."""

    start_ms: int
    end_ms: int
    #: The trace's name for the site; empty if it has none.
    site: str
    is_crash: bool


class Excerpt(NamedTuple):
    """The sessions that reach into a run, by user, with times from the start of the run."""

    #: The users who come or go during the run, and those who are online throughout.
    acting: list[list[Visit]]
    staying: list[list[Visit]]
    facts: TraceFacts
    sha256: str


def read_trace(experiment: Experiment) -> Excerpt:
    """Return the part of an experiment's trace that its runs play.

    Raises:
        UsageError: The file cannot be read, a row is bad or ambiguous, or the part is empty.
    """
    name = experiment.trace
    try:
        with Path(name).expanduser().open("rb") as file:
            content = file.read(BYTES_MAX + 1)
    except OSError as error:
        raise UsageError(f"the trace {name} cannot be read ({error.strerror})") from error
    chosen = dict(pair.split("=", 1) for pair in experiment.trace_columns)
    table = read_table(name, content, chosen)
    reader = _Reader(name, table, experiment.trace_format)
    by_user: dict[str, list[Visit]] = {}
    for row in table.rows:
        by_user.setdefault(row.cells["user"], []).append(reader.visit(row))
    users = [merged(visits) for _, visits in sorted(by_user.items())]
    every = [visit for visits in users for visit in visits]
    if not every:
        raise UsageError(f"{name} has no session that lasts", remedy="add a row for each session")
    times = sorted(ms for one in every for ms in (one.start_ms, one.end_ms) if ms != _NEVER_MS)
    first, last = (str(Time(ms, reader.clock)) for ms in (times[0], times[-1]))
    run_ms, speed = experiment.end_ms, experiment.trace_speed
    start = experiment.trace_from
    from_ms = reader.start_ms(start) if start else _busiest_ms(every, times, run_ms * speed)
    inside = [found for visits in users if (found := _within(visits, from_ms, run_ms, speed))]
    if not inside:
        raise UsageError(
            f"{name} has no session in the run that starts at {start}",
            remedy=f"change --trace-from; the first session starts at {first}",
        )
    acting = [visits for visits in inside if not _stays(visits[0], run_ms)]
    staying = [visits for visits in inside if _stays(visits[0], run_ms)]
    lasting = sum(one.start_ms < one.end_ms for visits in by_user.values() for one in visits)
    changes = bisect_left(times, from_ms + run_ms * speed) - bisect_left(times, from_ms)
    facts = TraceFacts(
        columns=table.titles,
        sessions=len(table.rows),
        users=len(users),
        merged=lasting - len(every),
        empty=len(table.rows) - lasting,
        endless=sum(one.end_ms == _NEVER_MS for visits in by_user.values() for one in visits),
        sites=_numbered({visit.site for visit in every} - {""}),
        start=str(Time(from_ms, reader.clock)),
        users_in_run=len(inside),
        users_played=min(experiment.users, min(len(acting), LIVE_USERS_MAX) + len(staying)),
        first=first,
        last=last,
        speed=speed,
        whole_speed=(times[-1] - times[0]) // run_ms + 1,
        brief=sum(
            one.end_ms - one.start_ms < experiment.fresh_ms for visits in acting for one in visits
        ),
        few_changes=changes if changes < min(_FEW_CHANGES, len(times) / 10) else None,
    )
    return Excerpt(acting, staying, facts, hashlib.sha256(content).hexdigest())


def merged(visits: Iterable[Visit]) -> list[Visit]:
    """Join the sessions of one user that overlap or touch, and drop those without a length.

    A joined session has the site of its first part, and the ending of its last.
    """
    joined: list[Visit] = []
    for visit in sorted(one for one in visits if one.start_ms < one.end_ms):
        if not joined or visit.start_ms > joined[-1].end_ms:
            joined.append(visit)
        elif visit.end_ms > joined[-1].end_ms:
            joined[-1] = joined[-1]._replace(end_ms=visit.end_ms, is_crash=visit.is_crash)
    return joined


def _numbered(sites: set[str]) -> dict[str, int]:
    """Return the number of each site: that of its letter in a report, or else by order of name."""
    letters = {site_name(number): number for number in range(SITES_MAX)}
    if sites <= letters.keys():
        return {site: letters[site] for site in sorted(sites)}
    return {site: number for number, site in enumerate(sorted(sites))}


def _busiest_ms(visits: list[Visit], times: list[int], span_ms: int) -> int:
    """Return the start of the first span of this length with the most starts and ends."""
    first = max(range(len(times)), key=lambda at: bisect_left(times, times[at] + span_ms) - at)
    # An end at the very start of a run would not be played.
    is_start = any(visit.start_ms == times[first] for visit in visits)
    return times[first] if is_start else times[first] - 1


def _within(visits: list[Visit], from_ms: int, run_ms: int, speed: int) -> list[Visit]:
    """Return the sessions that reach into a run, in its time. Rounding never empties one."""
    return merged(
        visit._replace(
            start_ms=max(0, visit.start_ms - from_ms) // speed,
            end_ms=_NEVER_MS
            if visit.end_ms == _NEVER_MS
            else ceil((visit.end_ms - from_ms) / speed),
        )
        for visit in visits
        if visit.start_ms < from_ms + run_ms * speed and visit.end_ms > from_ms
    )


def _stays(visit: Visit, run_ms: int) -> bool:
    return visit.start_ms == 0 and visit.end_ms >= run_ms


class _Reader:
    """Turns the rows of one file into sessions."""

    def __init__(self, name: str, table: Table, formats: tuple[str, ...]) -> None:
        self._name = name
        self._units = table.units
        roles = [role for role in ("start", "end", "duration") if role in table.titles]
        texts = (_text(row, role) for row in table.rows for role in roles)
        # Semicolons are the delimiter of the countries that write a point between thousands.
        self._times = Times(texts, formats, trusts_points=table.delimiter != ";")
        #: The first time of the file, whose clock all others must have.
        self._first = ""
        self.clock = ""

    def visit(self, row: Row) -> Visit:
        """Return the session of a row."""
        where = f"{self._name}, line {row.line}:"
        for role in ("user", "start"):
            if not row.cells[role] or row.cells[role] in ("NULL", r"\N"):
                raise UsageError(f"{where} the {role} is missing", remedy="mend or remove the row")
        if row.cells["user"] in ("Total", "TOTAL", "Grand Total", "Sum"):
            raise UsageError(f"{where} a total is no session", remedy="remove the row")
        start = _text(row, "start")
        with _about(f"{where} the start", start):
            start_ms = self._moment_ms(start, "start")
        role = "end" if "end" in row.cells else "duration"
        end = _text(row, role)
        with _about(f"{where} the {role}", end):
            if _NO_VALUE.fullmatch(end) or _NO_END.fullmatch(end):
                end_ms = _NEVER_MS
            elif role == "end":
                end_ms = self._moment_ms(end, role)
            else:
                end_ms = start_ms + self._times.span_ms(end, self._units[role])
            if end_ms < start_ms:
                raise UsageError(f"is before the start {start!r}", remedy="mend or remove the row")
        site, ending = (row.cells.get(role, "") for role in ("site", "ending"))
        with _about(f"{where} the ending", ending):
            is_crash = end_ms != _NEVER_MS and _is_crash(ending)
        return Visit(start_ms, end_ms, "" if _is_null(site) else site.lower().rstrip("."), is_crash)

    def start_ms(self, text: str) -> int:
        """Return the time that `--trace-from` names."""
        with _about("--trace-from", text):
            return self._moment_ms(text, "start")

    def _moment_ms(self, text: str, role: str) -> int:
        ms, clock = self._times.moment(text, self._units[role])
        if not self.clock:
            self._first, self.clock = text, clock
        if clock != self.clock:
            raise UsageError(
                f"cannot be compared with {self._first!r} ({clock} against {self.clock})",
                remedy="write all times as seconds, or as dates with offsets, or without any",
            )
        return ms


def _text(row: Row, role: str) -> str:
    """Return a time, together with its date if that has a column of its own."""
    text, date = row.cells[role], row.cells.get(f"{role} date")
    return f"{date} {text}" if date and is_time_of_day(text) else text


def _is_null(site: str) -> bool:
    # NA is also North America.
    return site.lower() != "na" and bool(_NO_VALUE.fullmatch(site))


def _is_crash(ending: str) -> bool:
    word = re.sub(r"[-_\s]", "", ending.lower())
    if _NO_VALUE.fullmatch(ending) or _SIGN_OFFS.fullmatch(word):
        return False
    if _CRASHES.fullmatch(word):
        return True
    remedy = "write sign-off or crash, or ignore the column with --trace-columns ending="
    raise UsageError("is unknown", remedy=remedy)


@contextmanager
def _about(subject: str, text: str) -> Iterator[None]:
    """Put a subject and its text before the clause of an error."""
    try:
        yield
    except UsageError as error:
        raise UsageError(f"{subject} {text[:60]!r} {error.reason}", remedy=error.remedy) from None

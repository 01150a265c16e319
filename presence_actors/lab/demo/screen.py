"""Shows what each zone's watching client has seen: a table on a terminal, or plain lines."""

import time
from collections import Counter, deque
from collections.abc import Mapping, Sequence
from typing import Final, NamedTuple, Protocol

import msgspec
from rich.cells import cell_len
from rich.console import Console, Group
from rich.live import Live
from rich.text import Text

from presence_actors.cli.output import clean
from presence_actors.client import (
    Connected,
    Count,
    Ended,
    Event,
    GroupCounts,
    Interrupted,
    Join,
    Lagging,
    Leave,
    Members,
    Message,
    Refused,
    Snapshot,
    Status,
    Typing,
    Update,
    View,
)
from presence_actors.core.vocabulary import Entry, Quality, UserStatus
from presence_actors.lab.demo.caption import Caption
from presence_actors.lab.demo.zones import ZoneSummary

# --- what a watching client has seen --------------------------------------------------------------

#: The number of log lines to keep.
LINES_MAX: Final = 200
#: The window over which the event rate is averaged.
_RATE_S: Final = 5.0


class Line(msgspec.Struct, frozen=True):
    """One line of the log."""

    at_s: float
    text: str
    #: One of: join, leave, update, status, lost, note.
    kind: str


class Person(msgspec.Struct):
    """The observed state of one user."""

    status: Status | None = None
    #: The last status other than unreachable.
    last_status: UserStatus | None = None
    #: {ref: (topic, entry)}, across all rooms.
    entries: dict[str, tuple[str, Entry]] = {}
    last: str = ""
    last_kind: str = ""

    @property
    def rooms(self) -> list[str]:
        """The rooms that any of the user's devices is in."""
        return sorted({_short(topic) for topic, _ in self.entries.values()})


class Scene:
    """Tracks the users as one client sees them, with a log and counters.

    Args:
        people: The names of the watched users.
        zone: The zone of the watching client.
    """

    def __init__(self, people: list[str], zone: str) -> None:
        self.zone = zone
        self.people: dict[str, Person] = {name: Person() for name in people}
        self.lines: deque[Line] = deque(maxlen=LINES_MAX)
        self.joins = 0
        self.updates = 0
        self.leaves: Counter[str] = Counter()
        #: {room: unreachable zones and servers}
        self._silent: dict[str, list[str]] = {}
        self._times: deque[float] = deque()

    @property
    def silent(self) -> list[str]:
        """The whole zones and the single servers that any room reports as unreachable."""
        names = {name for names in self._silent.values() for name in names}
        return sorted(name for name in names if name.rpartition("/")[0] not in names)

    def take_status(self, status: Status) -> None:
        """Record a user's initial status, without logging an event."""
        person = self._person(status.user)
        person.status, person.last_status = status, status.status

    def take_entry(self, topic: str, entry: Entry) -> None:
        """Record an initial entry, without logging an event."""
        self._person(entry.key).entries[entry.ref] = (topic, entry)

    def handle(self, event: Event, at_s: float) -> Line | None:
        """Apply an event, and return the line that it adds to the log, if any."""
        description = self._apply(event)
        if isinstance(event, Join | Update | Leave | Status):
            self._times.append(at_s)
        if description is None:
            return None
        text, kind = description
        if isinstance(event, Join | Update | Leave | Status):
            person = self._person(event.user)
            person.last, person.last_kind = text, kind
            text = f"{event.user} {text}"
        return self.note(text, at_s, kind=kind)

    def note(self, text: str, at_s: float, *, kind: str = "note") -> Line:
        """Append a line to the log, and return it."""
        line = Line(at_s, text, kind)
        self.lines.append(line)
        return line

    def events_per_second(self, at_s: float) -> float:
        """Return the recent rate of changes to users."""
        while self._times and self._times[0] < at_s - _RATE_S:
            self._times.popleft()
        return len(self._times) / max(1.0, min(_RATE_S, at_s))

    def _person(self, user: str) -> Person:
        return self.people.setdefault(user, Person())

    def _apply(self, event: Event) -> tuple[str, str] | None:
        match event:
            case Join() | Update() | Leave():
                return self._on_room(event)
            case Status():
                return self._on_status(event)
            case View():
                return self._on_view(event)
            case Interrupted(reason=reason):
                return f"the watching client lost its connection ({reason})", "lost"
            case Connected(gateway=gateway):
                return f"the watching client is connected to {gateway}", "note"
            case Refused(topic=topic, message=message):
                return f"{topic} is refused: {message}", "lost"
            case Ended(reason=reason):
                return f"the watching client's session has ended: {reason}", "lost"
            case (
                Snapshot() | Count() | Lagging() | Message() | Typing() | GroupCounts() | Members()
            ):
                return None

    def _on_view(self, event: View) -> tuple[str, str] | None:
        before = self.silent
        # After a cut, the servers of a zone return one by one. The demo reports only the last.
        homes = {name: name.partition("/")[0] for name in event.silent}
        self._silent[event.topic] = [z if z in before else name for name, z in homes.items()]
        after = self.silent
        if before != after and after:
            since = "" if event.as_of is None else f" since {_clock(event.as_of)}"
            zones = " and ".join(after)
            return (
                f"zone {self.zone} has had no contact with {zones}{since}: users unreachable",
                "lost",
            )
        if before != after:
            return f"zone {self.zone} is in contact with {' and '.join(before)} again", "note"
        if event.quality is Quality.STARTING:
            return f"the view of {_short(event.topic)} is starting", "lost"
        return None

    def _on_room(self, event: Join | Update | Leave) -> tuple[str, str] | None:
        entry, room = event.entry, _short(event.topic)
        entries = self._person(entry.key).entries
        if isinstance(event, Leave):
            entries.pop(entry.ref, None)
            reason = event.reason or "unknown"
            self.leaves[reason] += 1
            return f"({entry.device}) leaves {room}: {reason}", "leave"
        entries[entry.ref] = (event.topic, entry)
        if isinstance(event, Join):
            self.joins += 1
            return f"({entry.device}) joins {room}", "join"
        self.updates += 1
        if entry.meta == event.previous.meta:
            # Only the device's status changed. The user's status line covers that for all rooms.
            return None
        mood = entry.meta.get("mood", "")
        return f"({entry.device}) in {room}: {mood}", "update"

    def _on_status(self, event: Status) -> tuple[str, str] | None:
        person = self._person(event.user)
        before, person.status = person.status, event
        if event.status is UserStatus.UNREACHABLE:
            # `_on_view` logs a single line for the whole zone.
            return None
        same = before is not None and (person.last_status, before.text) == (
            event.status,
            event.text,
        )
        person.last_status = event.status
        if same:
            return None
        text = f' "{event.text}"' if event.text and event.status is not UserStatus.OFFLINE else ""
        reason = f": {event.reason}" if event.reason else ""
        doubt = " (uncertain)" if event.as_of is not None else ""
        return f"is {event.status.value}{text}{reason}{doubt}", "status"


def _short(topic: str) -> str:
    return topic.removeprefix("room:")


def _clock(wall_ms: int) -> str:
    return time.strftime("%H:%M:%S", time.localtime(wall_ms / 1_000))


# --- drawing --------------------------------------------------------------------------------------

_STATUS_STYLES: Final = {
    UserStatus.ONLINE: "green",
    UserStatus.AWAY: "yellow",
    UserStatus.DND: "red",
    UserStatus.OFFLINE: "bright_black",
    UserStatus.UNREACHABLE: "magenta",
    UserStatus.UNKNOWN: "blue",
}
_KIND_STYLES: Final = {
    "join": "green",
    "leave": "red",
    "update": "cyan",
    "status": "yellow",
    "lost": "magenta",
    "note": "bold",
}
_MARKS: Final = {"join": "+", "leave": "-", "update": "~", "status": "=", "lost": "!", "note": "*"}
_PHASE_STYLES: Final = {
    "cutting": "magenta",
    "cut": "magenta",
    "waiting": "yellow",
    "killed": "red",
}
#: The widths of the columns. Those that do not fit the terminal are left out, from the right.
_STATUS_WIDTH: Final = 11
_FIRST_COLUMNS: Final = {"user": 8, "zone": 4}
_LAST_COLUMNS: Final = {"since": 16, "devices": 20, "rooms": 30, "last event": 40}
_GAP: Final = "  "
#: The log gets at least this share of the lines below the header.
_LOG_SHARE: Final = 0.3
#: How often plain output prints the state of the zones.
_SUMMARY_S: Final = 5.0


class Frame(NamedTuple):
    """All that the output shows at one moment."""

    scenes: Sequence[Scene]
    summaries: Mapping[str, ZoneSummary]
    caption: Caption
    at_s: float


class Screen(Protocol):
    """The output of the demo."""

    def start(self) -> None:
        """Prepare the output."""
        ...

    def line(self, line: Line) -> None:
        """Handle a new log line."""
        ...

    def draw(self, frame: Frame) -> None:
        """Refresh the output. Called periodically."""
        ...

    def stop(self) -> None:
        """Finish the output, and restore the terminal."""
        ...


class PlainScreen:
    """Prints one line per event."""

    def __init__(self, console: Console) -> None:
        self._console = console
        self._next_s = 0.0

    def start(self) -> None:
        """Do nothing: plain output needs no setup."""

    def line(self, line: Line) -> None:
        """Print the line."""
        self._print(line)

    def draw(self, frame: Frame) -> None:
        """Print the state of the zones at intervals."""
        scenes, summaries, _, at_s = frame
        if summaries and at_s >= self._next_s:
            self._next_s = at_s + _SUMMARY_S
            for zone, summary in summaries.items():
                self._print(Line(at_s, f"zone {zone}: {summary}", "note"))
            rate = scenes[0].events_per_second(at_s)
            self._print(Line(at_s, f"{rate:.1f} events/s", "note"))

    def stop(self) -> None:
        """Do nothing: plain output needs no cleanup."""

    def _print(self, line: Line) -> None:
        self._console.print(_line_text(line), soft_wrap=not self._console.is_terminal)


class TableScreen:
    """Draws a live table of users.

    Args:
        console: The terminal.
        url: The address of the demo's page.
        homes: The zone of each user.
        for_s: The duration of the demo, or None if it runs until interrupted.
    """

    def __init__(
        self, console: Console, *, url: str, homes: Mapping[str, str], for_s: float | None
    ) -> None:
        self._console = console
        self._url = url
        self._homes = homes
        self._for_s = for_s
        self._live = Live(console=console, screen=True, auto_refresh=False, redirect_stdout=False)

    def start(self) -> None:
        """Switch to the terminal's alternate screen."""
        self._live.start()

    def line(self, line: Line) -> None:
        """Do nothing: the next `draw` shows the log."""

    def draw(self, frame: Frame) -> None:
        """Redraw the whole screen."""
        self._live.update(Group(*self.lines(frame)), refresh=True)

    def stop(self) -> None:
        """Restore the terminal."""
        self._live.stop()

    def lines(self, frame: Frame) -> list[Text]:
        """Return the header, the users and the latest events, within the terminal's size."""
        width, height = self._console.size
        lines = self._header(frame, width)
        table = people_table(frame.scenes, self._homes, width)
        rows = max(2, int((height - len(lines) - 1) * (1 - _LOG_SHARE)))
        if len(table) > rows:
            table[rows - 1 :] = [Text(f"and {len(table) - rows + 1} more", style="bright_black")]
        lines += [*table, Text()]
        log: list[Text] = []
        for line in reversed(frame.scenes[0].lines):
            wrapped = _line_text(line).wrap(self._console, width)
            if len(lines) + len(log) + len(wrapped) > height:
                break
            log[:0] = wrapped
        return (lines + log)[:height]

    def _header(self, frame: Frame, width: int) -> list[Text]:
        scenes, summaries, caption, at_s = frame
        end = ", Ctrl-C to stop" if self._for_s is None else f" of {self._for_s:.0f} s"
        zones = (f"zone {one.zone}: {summaries.get(one.zone, 'starting')}" for one in scenes)
        texts = [
            Text.assemble(
                (f"open {self._url}/", "bold cyan"), f" to join, cut and heal   {at_s:.0f} s{end}"
            ),
            *(Text(_leading(zone, ", ", width), style="bright_black") for zone in zones),
            Text(caption.what, style=f"bold {_PHASE_STYLES.get(caption.phase, 'green')}"),
            Text(caption.why),
            Text(),
        ]
        return [line for text in texts for line in text.wrap(self._console, width)]


def people_table(scenes: Sequence[Scene], homes: Mapping[str, str], width: int) -> list[Text]:
    """Return a heading, and a line for each user as each zone sees them.

    Args:
        scenes: The view from each zone. The first also supplies the columns after the statuses.
        homes: The zone of each user.
        width: The width of the terminal.
    """
    statuses = {f"seen in {scene.zone}": _STATUS_WIDTH for scene in scenes}
    columns = _FIRST_COLUMNS | statuses | _LAST_COLUMNS
    widths = list(columns.values())
    while sum(widths) + len(_GAP) * (len(widths) - 1) > width:
        widths.pop()
    now_ms = time.time() * 1_000
    rows = [[(heading, "bold") for heading in columns]]
    for name, home in homes.items():
        person = scenes[0].people[name]
        devices = [] if person.status is None else person.status.devices
        rows.append(
            [
                (name, "" if devices else "bright_black"),
                (home, ""),
                *(_status_cell(scene.people[name].status) for scene in scenes),
                (_since(person, now_ms), ""),
                (", ".join(devices), ""),
                (", ".join(person.rooms), ""),
                (person.last, _KIND_STYLES.get(person.last_kind, "")),
            ]
        )
    return [Text(_GAP).join(map(_cell_text, row, widths, strict=False)) for row in rows]


def _status_cell(status: Status | None) -> tuple[str, str]:
    if status is None:
        return "", ""
    if status.status is UserStatus.OFFLINE and not status.certain:
        return "offline?", _STATUS_STYLES[UserStatus.UNREACHABLE]
    return status.status.value, _STATUS_STYLES[status.status]


def _cell_text(cell: tuple[str, str], width: int) -> Text:
    words, style = cell
    text = Text(_leading(clean(words), " ", width), style=style)
    text.align("left", width)
    return text


def _leading(text: str, separator: str, width: int) -> str:
    """Return as many whole parts of a text as fit.

    >>> _leading("one, two, three", ", ", 12)
    'one, two'
    """
    while cell_len(text) > width:
        text = text.rpartition(separator)[0]
    return text


def _since(person: Person, now_ms: float) -> str:
    status = person.status
    if status is None:
        return ""
    if status.as_of is not None:
        return f"as of {_ago(status.as_of, now_ms)} ago"
    if status.since is not None:
        return _ago(status.since, now_ms)
    if status.last_seen is not None:
        return f"seen {_ago(status.last_seen, now_ms)} ago"
    return ""


def _ago(then_ms: float, now_ms: float) -> str:
    seconds = max(0, round((now_ms - then_ms) / 1_000))
    return f"{seconds} s" if seconds < 60 else f"{seconds // 60} min"  # noqa: PLR2004


def _line_text(line: Line) -> Text:
    text = Text(f"{line.at_s:6.1f} ", style="bright_black")
    text.append(f"{_MARKS[line.kind]} {clean(line.text)}", style=_KIND_STYLES[line.kind])
    return text

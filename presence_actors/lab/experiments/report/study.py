"""Arranges one or several reports as the rows and columns that the terminal and the page show."""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from enum import StrEnum
from functools import cached_property
from typing import Final, NamedTuple

from presence_actors.lab.experiments.results import Leave, Outcome, Report, ranked

#: What tells a report from the others of its study: its name, or its value of each swept list.
type Key = tuple[str, ...]

_APP_COLUMNS: Final = (
    "wrong_actions",
    "wait_s",
    "unreported_share",
    "served_share",
    "unserved_s",
    "right_share",
)
#: {a measure: the nearest one in a report of an earlier version}.
_EARLIER: Final = {"wrong_actions": "false_offlines", "wait_s": "leave_s"}
#: Every connection takes a moment, so less time without service is not worth a plot.
_UNSERVED_S_MIN: Final = 1
#: The name of the list whose values are named sets of settings.
SETS: Final = "set of settings"
#: By the word before the swept value in the line of a fault.
_IN_A_LINE: Final = {
    "for": "Length of the fault",
    "every": "Period of the fault",
    "until": "End of the fault",
    "loss": "Loss",
    "delay": "Delay",
}


class Kind(StrEnum):
    """The command that made a study. The value is the name of its files."""

    EXPERIMENT = "report"
    SWEEP = "sweep"
    COMPARISON = "compare"
    TOPOLOGIES = "index"


class Row(NamedTuple):
    """One system in one report."""

    key: Key
    outcome: Outcome


def folder_of(key: Key) -> str:
    """Return the folder of one report of a sweep, relative to that of the sweep."""
    return "/".join(value.replace("/", "-per-") for value in key)


@dataclass(frozen=True)
class Study:
    """The reports that are shown together."""

    kind: Kind
    #: What each part of a key is a value of, such as "duration". For a list in the line of a fault,
    #: it is that line with "…" in place of the list.
    names: tuple[str, ...]
    reports: Mapping[Key, Report]
    #: The keys of the measures that the user has chosen, if any.
    chosen: tuple[str, ...] = ()
    #: The line that repeats a sweep.
    command: str = ""
    #: {topology: why it did not run}.
    left_out: Mapping[str, str] = field(default_factory=dict)

    @classmethod
    def of(cls, report: Report, chosen: tuple[str, ...] = ()) -> Study:
        """Return the study of a single experiment."""
        return cls(Kind.EXPERIMENT, (), {(): report}, chosen)

    @property
    def first(self) -> Report:
        """The first report."""
        return next(iter(self.reports.values()))

    @property
    def has_folders(self) -> bool:
        """Whether each report has a page of its own, in `folder_of` its key."""
        return self.kind in (Kind.SWEEP, Kind.TOPOLOGIES)

    @property
    def heads(self) -> list[str]:
        """A short title for each of the `names`."""
        heads = [*map(_head, self.names)]
        return heads if len(set(heads)) == len(heads) else [*self.names]

    @cached_property
    def outcomes(self) -> list[Outcome]:
        """Those of all reports."""
        return [outcome for report in self.reports.values() for outcome in report.outcomes]

    @cached_property
    def sections(self) -> list[list[Row]]:
        """The rows of a sweep by system, and otherwise by report, with the best system first."""
        if self.kind is not Kind.SWEEP:
            return [
                [Row(key, outcome) for outcome in ranked(report.outcomes)]
                for key, report in self.reports.items()
            ]
        by_label: dict[str, list[Row]] = {}
        for key, report in self.reports.items():
            for outcome in report.outcomes:
                by_label.setdefault(outcome.label, []).append(Row(key, outcome))
        return [*by_label.values()]

    @cached_property
    def columns(self) -> list[str]:
        """The measures of the main table."""
        return [*self.chosen] or self._recorded(_APP_COLUMNS)

    @property
    def plotted(self) -> list[str]:
        """The measures of a plot of several reports."""
        unserved_s = max(outcome.median("unserved_s") or 0 for outcome in self.outcomes)
        usual = ["wrong_actions", "wait_s", *["unserved_s"] * (unserved_s >= _UNSERVED_S_MIN)]
        return [*self.chosen] or self._recorded(usual)

    @cached_property
    def leaves(self) -> list[Leave]:
        """The kinds of leave that have a wait in some run."""
        return [
            kind
            for kind in Leave
            if any(outcome.estimates.get(kind.wait_key) for outcome in self.outcomes)
        ]

    @property
    def common_lines(self) -> list[str]:
        """The lines of faults that all reports have, and then those that are swept."""
        reports = self.reports.values()
        same = [line for line in self.first.lines if all(line in other.lines for other in reports)]
        return same + [name for name in self.names if "…" in name]

    def _recorded(self, keys: Iterable[str]) -> list[str]:
        """Return the keys that some report has, and a substitute for one that a report lacks."""
        return [
            *dict.fromkeys(
                found
                for key in keys
                for outcome in self.outcomes
                if (found := key if key in outcome.estimates else _EARLIER.get(key, key))
                in outcome.estimates
            )
        ]


def _head(name: str) -> str:
    before, is_line, _ = name.lower().partition("…")
    if not is_line:
        return name.replace("_", " ").capitalize()
    return _IN_A_LINE.get(before.strip().rpartition(" ")[2], "Time of the event")

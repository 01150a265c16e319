"""Describes the results of an experiment. `report.json` is a `Report`.

A field can be added with a default. Any other change needs a new `REPORT_VERSION`, and reports of
all earlier versions must still open. Version 1 has no strategy `gossip-marked`, no marked findings,
and of `OFFLINE_COUNTS` only `false_offlines`. Version 2 has no strategies from files, no failures
and no trace. Version 3 has no real systems and no `APP_MEASURES`, and its `longest_ghost_s` counts
from the leave. Version 4 has no `SERVICE_MEASURES`, no `waits_ms` and only five `APP_MEASURES`,
which leave out a user's leave at a site that had acted wrongly on her. Version 5 has no
`DETECTOR_MEASURES`, no two faults on one link, and a verdict for every strategy. Version 6 has no
`LEAVE_MEASURES`, and calls a run valid in which an app acted wrongly. A report of any version may
lack `right_share`, which `read_report` then derives.
"""

import statistics
from collections.abc import Iterable
from enum import StrEnum
from math import comb
from typing import Final

import msgspec

from presence_actors.lab.experiments.definition import Experiment, Strategy, Target
from presence_actors.lab.experiments.schedule import (
    History,
    Layout,
    Schedule,
    SiteFault,
    watched_sites,
)

REPORT_VERSION: Final = 7

#: The phases of a run, by the time of an action.
PHASES: Final = ("before", "during", "after")


class Verdict(StrEnum):
    """The judgement of a run. Several runs get the first of these that one of them has."""

    #: A `Rule` was broken.
    INVALID = "invalid"
    #: No rule was broken, but an app acted on a present user. The rules excuse a device that stays
    #: away for longer than the service waits, so by them alone, shorter waits would cost nothing.
    ACTED_WRONGLY = "acted wrongly"
    VALID = "valid"
    #: Nothing went wrong, but no fault took effect either.
    UNKNOWN = "unknown"


class Leave(StrEnum):
    """The way in which a user's last device left. The wait for each has another cause."""

    SIGNED_OFF = "signed_off"
    #: Its connection broke without a goodbye, while its server ran.
    BROKEN = "broken"
    #: It was on a machine that was lost, and never came back.
    VANISHED = "vanished"

    @property
    def count_key(self) -> str:
        """The measure that counts these leaves."""
        return f"{self}_leaves"

    @property
    def wait_key(self) -> str:
        """The measure of the mean wait for them."""
        return f"{self}_wait_s"


class Rule(StrEnum):
    """A way to be invalid. The rules are the same for all strategies."""

    #: A site reported the leave of a user who had not left, without a mark.
    FALSE_OFFLINE = "false offline"
    #: A site showed a user who had left as present, for longer than the limit.
    GHOST = "ghost"
    #: A site showed an outdated status although the network had been whole for a while.
    LOST_UPDATE = "lost update"
    #: The network was healed, and a site still doubted a user at the end.
    NO_AGREEMENT = "no agreement"


class Measure(msgspec.Struct, frozen=True):
    """Explains one of a run's measures. Less is better, except for what is right or served."""

    title: str
    #: "s", "B", "%" or "" for a count.
    unit: str
    meaning: str


APP_MEASURES: Final = {
    "wrong_actions": Measure(
        "Wrong actions", "", "Times that an app acted on the certain offline of a present user"
    ),
    "wrong_action_s": Measure(
        "They stand for", "s", "The mean time until a wrong action was undone, or the user left"
    ),
    "mistake_rate": Measure(
        "Wrong actions per hour",
        "",
        "Wrong actions for each hour in which one site watched one present user, from the fault on",
    ),
    "leaves": Measure(
        "Leaves", "", "The leaves during the fault, which are the same for all systems"
    ),
    "wait_s": Measure(
        "Wait",
        "s",
        "The mean time from a leave until the app acted. One that was never reported counts until "
        "the user returned or the run ended",
    ),
    "leave_s": Measure(
        "Leave to offline", "s", "The mean time from a leave to a certain offline, if there was one"
    ),
    "median_leave_s": Measure("Median leave", "s", "Half of those times were no longer"),
    "p90_leave_s": Measure("9 of 10 leaves", "s", "Nine in ten of those times were no longer"),
    "longest_leave_s": Measure("Slowest leave", "s", "The longest time to a certain offline"),
    "unreported_share": Measure(
        "Never reported",
        "%",
        "Of the leaves during the fault, the share without a certain offline before the user "
        "returned or the run ended",
    ),
}
LEAVE_MEASURES: Final = {
    Leave.SIGNED_OFF.count_key: Measure("Sign-offs", "", "The leaves with a goodbye"),
    Leave.SIGNED_OFF.wait_key: Measure("Wait after a sign-off", "s", "The mean wait for those"),
    Leave.BROKEN.count_key: Measure(
        "Broken connections", "", "The leaves without a goodbye, from a server that kept running"
    ),
    Leave.BROKEN.wait_key: Measure(
        "Wait after a broken connection", "s", "The mean wait for those, with the grace period"
    ),
    Leave.VANISHED.count_key: Measure(
        "Vanished users", "", "The leaves of users who were on a lost machine, and never came back"
    ),
    Leave.VANISHED.wait_key: Measure(
        "Wait after vanishing", "s", "The mean wait for those who vanished with their machine"
    ),
}
DETECTOR_MEASURES: Final = {
    "remote_mistake_rate": Measure(
        "Mistakes per hour",
        "",
        "Wrong actions for each hour of the fault in which one site watched one user at another",
    ),
    "detection_s": Measure(
        "Detection",
        "s",
        "The mean time from a leave, or from the loss of the site with which the user vanished, "
        "until another site reported it",
    ),
    "longest_detection_s": Measure("Slowest detection", "s", "The longest such time"),
}
SERVICE_MEASURES: Final = {
    "logins": Measure("Logins", "", "The sign-ins during the fault"),
    "served_share": Measure(
        "Logins served", "%", "Of those, the share that a server accepted within the time `fresh`"
    ),
    "unserved_s": Measure(
        "Without service", "s", "The mean time during the fault in which a device had no server"
    ),
}
MEASURES: Final = (
    APP_MEASURES
    | DETECTOR_MEASURES
    | SERVICE_MEASURES
    | {
        "agree_s": Measure(
            "Time to agree",
            "s",
            "From the heal until every site has shown every user's true status",
        ),
        "false_offlines": Measure(
            "False offlines",
            "",
            "Leaves that a site reported without a mark, for a user who had stayed",
        ),
        "marked_false_offlines": Measure(
            "Marked false offlines", "", "Such leaves with a mark of doubt, which break no rule"
        ),
        "missed_arrivals": Measure(
            "Missed arrivals",
            "",
            "Other times that a site showed a present user as offline without a mark, as after a "
            "sign-in behind a cut",
        ),
        "marked_missed_arrivals": Measure(
            "Marked missed arrivals", "", "Such times with a mark of doubt"
        ),
        "ghosts": Measure("Ghosts", "", "Times that a site kept showing a user who had left"),
        "longest_ghost_s": Measure(
            "Longest ghost", "s", "The longest time for which one was shown"
        ),
        "lost_updates": Measure(
            "Lost updates", "", "Outdated statuses that a site showed while the network was whole"
        ),
        "right_share": Measure(
            "Right and certain",
            "%",
            "Of what sites showed during the fault, the share that was right and had no mark",
        ),
        "wrong_share": Measure(
            "Wrong",
            "%",
            "Of what sites showed during the fault, the share that was wrong and unmarked",
        ),
        "doubt_share": Measure(
            "In doubt", "%", "Of what sites showed during the fault, the share marked as uncertain"
        ),
        "events_per_change": Measure(
            "Events per change",
            "",
            "Changes at a watcher, marks of doubt included, per true change",
        ),
        "repair_bytes": Measure(
            "Repair", "B", "Bytes between sites from the heal until they agree"
        ),
        "steady_bytes_per_s": Measure("Steady traffic", "B", "Bytes per second before the fault"),
    }
    | LEAVE_MEASURES
)

#: The measures that count how often a present user was shown offline, as (unmarked, marked).
OFFLINE_COUNTS: Final = (
    ("false_offlines", "marked_false_offlines"),
    ("missed_arrivals", "marked_missed_arrivals"),
)


class Finding(msgspec.Struct, frozen=True, kw_only=True):
    """All violations of one rule with one cause."""

    rule: Rule
    count: int
    #: The strategy's own account, as a clause.
    cause: str
    #: The longest violation, as sentences with its user, sites and times.
    example: str


class Latency(msgspec.Struct, frozen=True, kw_only=True):
    """The time from a change until another site shows it, for the changes of one phase."""

    #: Pairs of a change and another site that showed it, and pairs in which it never did because
    #: the user changed again or the run ended.
    shown: int
    missed: int
    p50_ms: int | None
    p99_ms: int | None


class Series(msgspec.Struct, frozen=True, kw_only=True):
    """A run over time. Item N of a list is for the time N x `step_ms`."""

    step_ms: int
    #: The live users who are present in truth.
    truth: list[int]
    #: For each site, the users that it shows as present, and those that it shows in doubt.
    present: list[list[int]]
    doubted: list[list[int]]
    #: Pairs of a site and a user that are wrong in this way. Stale is any other wrong status.
    false_offline: list[int]
    ghosts: list[int]
    stale: list[int]
    #: In the step that ends at this time: true changes, the mean of the changes at a watcher, and
    #: bytes between sites.
    changes: list[int]
    events: list[float]
    traffic: list[int]


class RunResult(msgspec.Struct, frozen=True, kw_only=True):
    """The judgement and the measures of one strategy under one seed."""

    seed: int
    #: None in an outcome without a verdict.
    verdict: Verdict | None
    findings: list[Finding]
    #: The false offlines with a mark, which leave the verdict alone. None in version 1.
    marked_findings: list[Finding] | None = None
    fault_hits: int
    #: By the keys of `MEASURES`. None if there is nothing to measure, as with no heal. A key is
    #: absent if the report's version did not record it.
    measures: dict[str, float | None]
    #: The difference to repair: the users who acted during the fault.
    changed_users: int
    #: Milliseconds from the heal until the sites agreed on 0, 1, ... 100 % of the users. It ends
    #: early if they never agreed on all, and is empty if there was no heal.
    agreement_ms: list[int]
    #: For each leave and each watched site, the time until the app acted, or None if it never did.
    waits_ms: list[int | None] | None = None
    #: By `PHASES`.
    latency: dict[str, Latency]
    #: Only in an outcome's first run.
    series: Series | None = None


class Estimate(msgspec.Struct, frozen=True, kw_only=True):
    """The median of a measure over runs, and a distribution-free interval for that median."""

    median: float
    low: float
    high: float
    #: The probability that such an interval holds the true median; 0 for a single run.
    confidence: float
    #: The runs that had a value.
    runs: int


def has_promise(strategy: Strategy | None) -> bool:
    """Return whether it gets a verdict. The rules state our promise, which no other has made."""
    return strategy in (Strategy.OURS, Strategy.OURS_QUICK)


class Outcome(msgspec.Struct, frozen=True, kw_only=True):
    """All runs of one strategy with one set of parameters."""

    #: Unique in a report, such as "ours" or "ttl 30s".
    label: str
    #: None for a strategy from a file, and for a real system.
    strategy: Strategy | None
    #: One sentence with the strategy's parameters.
    description: str
    #: Models run in virtual time, wherever ours runs.
    on: Target
    #: None unless `has_promise`.
    verdict: Verdict | None
    #: By the keys of `MEASURES`. None if no run had a value.
    estimates: dict[str, Estimate | None]
    runs: list[RunResult]

    @property
    def shown_verdict(self) -> Verdict | None:
        """The verdict, without the one that a report before version 6 has for a rival."""
        return self.verdict if has_promise(self.strategy) else None

    def median(self, key: str) -> float | None:
        """Return the median of a measure, if there is one."""
        found = self.estimates.get(key)
        return None if found is None else found.median


class Failure(msgspec.Struct, frozen=True, kw_only=True):
    """The first failure of a strategy from a file, or of an adapter. It then has no outcome."""

    label: str
    seed: int
    error: str
    #: The lines of the file that led to it, the innermost last, or an adapter's standard error.
    calls: list[str]


class TraceFacts(msgspec.Struct, frozen=True, kw_only=True):
    """How a trace was read, and which part was played. It holds no ids of users."""

    #: {role: the title of its column}.
    columns: dict[str, str]
    #: In the whole file.
    sessions: int
    users: int
    #: The sessions that were joined to an earlier one, that had no length, and that had no end.
    merged: int
    empty: int
    endless: int
    #: {the trace's name of a site: its number}. A run takes it modulo its number of sites.
    sites: dict[str, int]
    #: The time of the trace at which a run starts, as `--trace-from` takes it.
    start: str
    #: The users with a session during a run, and those of them that it plays.
    users_in_run: int
    users_played: int
    #: The first and the last time in the file. Earlier reports lack these and all that follow.
    first: str = ""
    last: str = ""
    #: `--trace-speed`, and the speed at which a run would play the whole file.
    speed: int = 1
    whole_speed: int = 1
    #: The sessions of a run that last less than `fresh_ms`, so that a strategy may miss them.
    brief: int = 0
    #: The starts and ends during a run, if it is nearly empty although the file is not.
    few_changes: int | None = None


class Provenance(msgspec.Struct, frozen=True, kw_only=True):
    """Identifies the code that made a report."""

    release: str
    #: Ends in "-dirty" with uncommitted changes. Empty if built without a git checkout.
    commit: str
    #: The line that repeats the experiment.
    command: str
    #: {path as in `command`: SHA-256} of the strategies' files and the trace.
    files: dict[str, str] = {}


class Report(msgspec.Struct, frozen=True, kw_only=True):
    """The results of one experiment. On the simulator, equal experiments give equal reports."""

    version: int = REPORT_VERSION
    experiment: Experiment
    provenance: Provenance
    #: One sentence on the topology.
    description: str
    #: The schedule. Only the users' actions differ between seeds.
    layout: Layout
    clocks_ms: tuple[int, ...]
    faults: tuple[SiteFault, ...]
    fault_ms: int
    heal_ms: int | None
    end_ms: int
    #: {verb: count} in the first run.
    actions: dict[str, int]
    outcomes: list[Outcome]
    failures: list[Failure] = []
    trace: TraceFacts | None = None
    #: The faults as an experiment's file would have them. Empty before version 5.
    lines: tuple[str, ...] = ()

    @property
    def watched_sites(self) -> list[int]:
        """The sites whose watchers were judged."""
        return watched_sites(self.layout, self.faults)


class Recording(msgspec.Struct, frozen=True, kw_only=True):
    """All that the judge needs of a run."""

    version: int = REPORT_VERSION
    experiment: Experiment
    schedule: Schedule
    history: History


_RIGHT_SHARE_MIN: Final = 10
_SERVED_SHARE_MIN: Final = 50


def says_too_little(outcome: Outcome) -> bool:
    """Return whether it reported no leave, was hardly ever right and certain, or refused most."""
    reports_none = bool(outcome.median("unreported_share")) and outcome.median("leave_s") is None
    served = outcome.median("served_share")
    refuses = served is not None and served < _SERVED_SHARE_MIN
    return reports_none or refuses or (outcome.median("right_share") or 0) < _RIGHT_SHARE_MIN


def ranked(outcomes: Iterable[Outcome]) -> list[Outcome]:
    """Order by wrong actions, then by the wait. Silence causes no wrong action, and comes last."""

    def rank(one: Outcome) -> tuple[float, ...]:
        unreported = one.median("unreported_share") or 0
        if says_too_little(one):
            return 1, unreported, -(one.median("right_share") or 0)
        # Earlier reports have no wait over all leaves.
        waits = (one.median("wait_s") or 0, unreported, one.median("leave_s") or 0)
        return 0, one.median("wrong_actions") or 0, *waits

    return sorted(outcomes, key=rank)


def right_share(wrong_share: float, doubt_share: float) -> float:
    """Return the percentage of answers that were neither wrong nor in doubt."""
    # The two can exceed 100, because a belief that is replaced at once counts for a millisecond.
    return round(max(0.0, 100 - wrong_share - doubt_share), 3)


_CONFIDENCE: Final = 0.95


def estimate(values: Iterable[float | None]) -> Estimate | None:
    """Return the median of the values that exist, or None if there are none.

    The interval runs from the k-th smallest to the k-th largest value, for the largest k that gives
    95 % confidence. Below six values no k does, and it is the whole range: 94 % for five.

    This assumes nothing about the distribution of the runs.
    """
    ordered = sorted(value for value in values if value is not None)
    count = len(ordered)
    if not count:
        return None

    def confidence(rank: int) -> float:
        # The interval misses if fewer than `rank` values fall on one side of the true median.
        return 1 - 2 * sum(comb(count, fewer) for fewer in range(rank)) / (1 << count)

    rank = 1
    while confidence(rank + 1) >= _CONFIDENCE:
        rank += 1
    return Estimate(
        median=round(statistics.median(ordered), 3),
        low=ordered[rank - 1],
        high=ordered[-rank],
        confidence=round(confidence(rank), 3),
        runs=count,
    )

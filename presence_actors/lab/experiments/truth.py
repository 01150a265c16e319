"""What was true of each user, by the schedule, and what each site showed, by a history."""

from bisect import bisect_right
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from itertools import permutations
from typing import Final, NamedTuple

from presence_actors.lab.experiments.definition import Experiment
from presence_actors.lab.experiments.schedule import (
    Action,
    Belief,
    DeviceKey,
    History,
    Schedule,
    SiteFaultKind,
    Status,
    Verb,
)

# The truth.

_TRUE: Final = [status for status in Status if not status.is_doubt]


class Span(NamedTuple):
    """The times from `start_ms` up to, but not including, `end_ms`."""

    start_ms: int
    end_ms: int


class Period(NamedTuple):
    """A span in which a user has one true status."""

    start_ms: int
    end_ms: int
    status: Status
    #: The action that began it; None for the initial status.
    action: Action | None
    #: From this time on a server could know the status. After a crash, the grace period runs first.
    evident_ms: int
    #: The sites at which the user acted in this period.
    sites: tuple[int, ...] = ()


@dataclass(frozen=True, slots=True)
class Truth:
    """The true status of one user throughout a run."""

    user: int
    periods: list[Period]
    #: The spans in which the device had no network. No server can tell whether such a user is
    #: present, so any status is accepted.
    cut_off: list[Span]
    fresh_ms: int
    #: If the user has two devices, the truth of each.
    devices: tuple[Truth, ...] = ()

    def index_at(self, at_ms: int) -> int:
        """Return the index of the period at a time."""
        return bisect_right(self.periods, at_ms, key=lambda period: period.start_ms) - 1

    def is_current(self, status: Status, at_ms: int) -> bool:
        """Return whether a status is true, or its end is not evident yet."""
        index = self.index_at(at_ms)
        period = self.periods[index]
        return status is period.status or (
            at_ms < period.evident_ms and status is self.periods[index - 1].status
        )

    def accepted(self, status: Status) -> list[Span]:
        """Return the spans in which a site may show a status."""
        if self.devices:
            # A site's news of the two devices may differ in age.
            lower = [one for one in _TRUE if one.rank <= status.rank]
            return [
                Span(max(one.start_ms, two.start_ms), min(one.end_ms, two.end_ms))
                for deciding, other in permutations(self.devices)
                for two in [span for below in lower for span in other.accepted(below)]
                for one in deciding.accepted(status)
                if overlap_ms(one, two)
            ]
        ends = [period.evident_ms for period in self.periods[1:]] + [self.periods[-1].end_ms]
        return self.cut_off + [
            Span(period.start_ms, end_ms + self.fresh_ms)
            for period, end_ms in zip(self.periods, ends, strict=True)
            if period.status is status
        ]

    def stayed(self, start_ms: int, last_ms: int) -> bool:
        """Return whether the user was present at all times from `start_ms` to `last_ms`."""
        periods = self.periods[self.index_at(start_ms) : self.index_at(last_ms) + 1]
        return all(period.status is not Status.OFFLINE for period in periods)


def truths_of(
    experiment: Experiment,
    schedule: Schedule,
    excused: Mapping[DeviceKey, list[Span]] | None = None,
) -> list[Truth]:
    """Return the truth of each live user. The last period includes the run's last moment.

    In its `excused` spans, a device counts as one without a network.
    """
    actions: list[list[Action]] = [[] for _ in schedule.initial]
    for action in schedule.actions:
        actions[action.user].append(action)
    grace_ms, fresh_ms = experiment.knobs.grace_connection_ms, experiment.fresh_ms

    def of_device(user: int, device: int) -> Truth:
        site = None if device else schedule.initial[user]
        own = [action for action in actions[user] if action.device == device]
        cut_off = _cut_off(site, own, schedule, fresh_ms) + (excused or {}).get((user, device), [])
        return Truth(user, _periods(site, own, grace_ms, schedule.end_ms + 1), cut_off, fresh_ms)

    def of_user(user: int) -> Truth:
        if not any(action.device for action in actions[user]):
            return of_device(user, 0)
        first, second = of_device(user, 0), of_device(user, 1)
        periods = _periods(schedule.initial[user], actions[user], grace_ms, schedule.end_ms + 1)
        return Truth(user, periods, first.cut_off + second.cut_off, fresh_ms, (first, second))

    return [of_user(user) for user in range(len(schedule.initial))]


def _periods(site: int | None, actions: list[Action], grace_ms: int, end_ms: int) -> list[Period]:
    periods = [Period(0, end_ms, Status.OFFLINE if site is None else Status.ONLINE, None, 0)]
    statuses, evident_ms = {0: periods[0].status}, {}
    for action in actions:
        statuses[action.device] = action.status
        evident_ms[action.device] = action.at_ms + (grace_ms if action.verb is Verb.CRASH else 0)
        status = max(statuses.values(), key=lambda one: one.rank)
        if status is not periods[-1].status:
            periods[-1] = periods[-1]._replace(end_ms=action.at_ms)
            periods.append(Period(action.at_ms, end_ms, status, action, max(evident_ms.values())))
        periods[-1] = periods[-1]._replace(sites=(*periods[-1].sites, action.site))
    return periods


def _cut_off(
    initial: int | None, actions: list[Action], schedule: Schedule, fresh_ms: int
) -> list[Span]:
    def site_at(at_ms: int) -> int | None:
        last = next((action for action in reversed(actions) if action.at_ms <= at_ms), None)
        if last is None:
            return initial
        return None if last.status is Status.OFFLINE else last.site

    return [
        Span(fault.start_ms, (fault.end_ms or schedule.end_ms) + fresh_ms)
        for fault in schedule.faults
        if fault.kind is SiteFaultKind.CLIENT_CUT and site_at(fault.start_ms) == fault.site
    ]


def without(span: Span, others: list[Span]) -> list[Span]:
    """Return the parts of a span that none of the others covers."""
    parts, start_ms = [], span.start_ms
    for other in sorted(others):
        if other.start_ms >= span.end_ms:
            break
        if other.start_ms > start_ms:
            parts.append(Span(start_ms, other.start_ms))
        start_ms = max(start_ms, other.end_ms)
    return [*parts, Span(start_ms, span.end_ms)] if start_ms < span.end_ms else parts


def overlap_ms(one: Span, other: Span) -> int:
    """Return the length of the time that two spans share."""
    return max(0, min(one.end_ms, other.end_ms) - max(one.start_ms, other.start_ms))


# Views: a history by user and site.


@dataclass(frozen=True, slots=True)
class View:
    """All that one site showed for one user. The first belief is the one at time 0."""

    beliefs: list[Belief]
    end_ms: int

    @property
    def site(self) -> int:
        """The site of the watcher."""
        return self.beliefs[0].site

    def index_at(self, at_ms: int) -> int:
        """Return the index of the belief at a time."""
        return bisect_right(self.beliefs, at_ms, key=lambda belief: belief.at_ms) - 1

    def shown_at(self, at_ms: int) -> Status:
        """Return the status that the site showed at a time."""
        return self.beliefs[self.index_at(at_ms)].shown

    def spans(self) -> Iterator[tuple[Belief, Span]]:
        """Yield each belief with its span.

        A belief that was replaced within its millisecond still lasts for one, because the watcher
        got an event for it.
        """
        ends = [belief.at_ms for belief in self.beliefs[1:]] + [self.end_ms]
        for belief, end_ms in zip(self.beliefs, ends, strict=True):
            yield belief, Span(belief.at_ms, max(end_ms, belief.at_ms + 1))


def views_of(schedule: Schedule, history: History) -> list[list[View]]:
    """Return the views of each live user, in the order of the watched sites."""

    def initial(user: int, site: int) -> View:
        shown = Status.OFFLINE if schedule.initial[user] is None else Status.ONLINE
        why = "no change had arrived since the start"
        return View([Belief(0, site, user, shown, why)], schedule.end_ms + 1)

    sites = schedule.watched_sites
    positions = {site: position for position, site in enumerate(sites)}
    views = [[initial(user, site) for site in sites] for user in range(len(schedule.initial))]
    for belief in history.beliefs:
        beliefs = views[belief.user][positions[belief.site]].beliefs
        if belief.at_ms == 0:
            beliefs[0] = belief
        elif belief.at_ms <= schedule.end_ms and belief.shown is not beliefs[-1].shown:
            beliefs.append(belief)
    return views

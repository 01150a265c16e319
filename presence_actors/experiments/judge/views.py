"""Arranges a history by user and site."""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Iterator
from dataclasses import dataclass

from presence_actors.experiments.history import Belief, History
from presence_actors.experiments.judge.truth import Span
from presence_actors.experiments.schedule import Schedule, Status

__all__ = ["View", "views_of"]


@dataclass(frozen=True, slots=True)
class View:
    """All that one site showed for one user. The first belief is the one at time 0."""

    beliefs: list[Belief]
    end_ms: int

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
    """Return the views of each live user, by site."""

    def initial(user: int, site: int) -> View:
        shown = Status.OFFLINE if schedule.initial[user] is None else Status.ONLINE
        why = "no change had arrived since the start"
        return View([Belief(0, site, user, shown, why)], schedule.end_ms + 1)

    sites = range(schedule.layout.sites)
    views = [[initial(user, site) for site in sites] for user in range(len(schedule.initial))]
    for belief in history.beliefs:
        beliefs = views[belief.user][belief.site].beliefs
        if belief.at_ms == 0:
            beliefs[0] = belief
        elif belief.at_ms <= schedule.end_ms and belief.shown is not beliefs[-1].shown:
            beliefs.append(belief)
    return views

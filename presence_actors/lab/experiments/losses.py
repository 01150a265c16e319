"""Adapts the drawn actions of a device to sites that are paused, killed or lose their power.

A device at such a site needs the experiment's time to notice, and then moves to one that runs. So
all systems lose and regain their devices at the same moments, whatever their own clients would do.
A new connection is led to a running site, as a load balancer would.

A system may send a device away from its site. No schedule knows where that device is, so the driver
asks `Strays` during the run.
"""

import math
from collections import deque
from collections.abc import Mapping, Sequence
from random import Random
from typing import Final

from msgspec.structs import replace

from presence_actors.lab.experiments.definition import Experiment
from presence_actors.lab.experiments.schedule import (
    Action,
    DeviceKey,
    Schedule,
    SiteFault,
    Status,
    Stranded,
    Verb,
)

#: Of the devices at a site that is killed or loses its power, this share never returns.
_VANISHING: Final = 0.25
#: It counts as crashed so long after the loss.
VANISHES_MS: Final = 1_000
#: A device that has moved waits at least this long before its next action.
_PAUSE_MS: Final = 2_000
#: After a restart, a site gets no new connections for this long, if another can take them.
_BOOT_MS: Final = 30_000


class Journey:
    """The actions of one device through the stops of a run, and its times without a server.

    Args:
        experiment: Has the time to notice, and says whether devices are pinned.
        sites: All sites.
        stops: The faults that stop a site, in order of their start.
        first: The device's state at time 0.
        drawn: What it would do without those faults.
        random: Its own generator.
    """

    def __init__(
        self,
        experiment: Experiment,
        sites: range,
        stops: Sequence[SiteFault],
        first: Action,
        drawn: Sequence[Action],
        random: Random,
    ) -> None:
        self._experiment, self._stops, self._random = experiment, stops, random
        self._sites, self._last, self._drawn = sites, first, deque(drawn)
        #: {stopped site: where this device goes instead}.
        self._refuges: dict[int | None, int] = {}
        self.actions: list[Action] = []
        self.stranded: list[Stranded] = []
        for stop in stops:
            self._act_until(stop.start_ms)
            self._meet(stop)
        self._act_until(experiment.end_ms)

    def _act_until(self, end_ms: int) -> None:
        while self._drawn and (action := self._drawn[0]).at_ms < end_ms:
            site = self._last.site
            if action.verb in (Verb.SIGN_IN, Verb.MOVE):
                site = self._led_to(action.site, action.at_ms)
            self._last = replace(self._drawn.popleft(), site=site)
            self.actions.append(self._last)

    def _led_to(self, site: int, at_ms: int) -> int:
        is_back = bool(self.stranded) and self.stranded[-1].end_ms == at_ms
        if self._experiment.pinned and is_back:
            return site
        best = self._best(at_ms, at_ms)
        return next(one for one in (site, self._refuges.get(site), *best) if one in best)

    def _best(self, start_ms: int, last_ms: int) -> list[int]:
        """Return the sites that take connections throughout a span, or else the first to return."""
        ready_ms = dict.fromkeys(self._sites, float(start_ms))
        for stop in self._stops:
            if stop.site is not None and stop.start_ms <= last_ms:
                back_ms = (stop.end_ms or math.inf) + _BOOT_MS * stop.kind.is_loss_of_site
                ready_ms[stop.site] = max(ready_ms[stop.site], back_ms)
        return [site for site, at_ms in ready_ms.items() if at_ms == min(ready_ms.values())]

    def _meet(self, stop: SiteFault) -> None:
        least_ms, most_ms = self._experiment.notice_ms
        last, start_ms, end_ms = self._last, stop.start_ms, stop.end_ms or self._experiment.end_ms
        best = self._best(start_ms, start_ms + most_ms)
        site = self._refuges[stop.site] = best[self._random.randrange(len(best))]
        if last.status is Status.OFFLINE or last.site != stop.site:
            return
        if stop.kind.is_loss_of_site and self._random.random() < _VANISHING:
            crash = replace(last, verb=Verb.CRASH, status=Status.OFFLINE)
            self._drawn = deque([replace(crash, at_ms=start_ms + VANISHES_MS)])
            return
        at_ms = start_ms + self._random.randint(least_ms, most_ms)
        if self._experiment.pinned or site == last.site:
            at_ms, site = max(at_ms, end_ms), last.site
        if not stop.kind.is_loss_of_site and end_ms <= at_ms:  # Its connection has survived.
            self.stranded.append(Stranded(start_ms, end_ms, last.user, last.device))
            return
        self.stranded.append(Stranded(start_ms, at_ms, last.user, last.device))
        delay_ms = max(most_ms, at_ms - start_ms) + _PAUSE_MS
        later = (replace(one, at_ms=one.at_ms + delay_ms) for one in self._drawn)
        self._drawn = deque([replace(last, at_ms=at_ms, verb=Verb.MOVE, site=site), *later])


class Strays:
    """Moves the devices that a stopped site serves, although the schedule has them at another."""

    def __init__(self, schedule: Schedule) -> None:
        self._schedule = schedule
        self._stops = [fault for fault in schedule.faults if fault.kind.stops_site]
        #: Of each device, its last action, and when it last connected by an action.
        self._last = {
            (user, 0): (Action(0, user, Verb.SIGN_IN, site, Status.ONLINE), 0)
            for user, site in enumerate(schedule.initial)
            if site is not None
        }
        self.stranded: list[Stranded] = []

    def note(self, action: Action) -> None:
        """Take note of an action that the driver carries out."""
        connects = action.verb in (Verb.SIGN_IN, Verb.MOVE)
        self._last[action.key] = action, action.at_ms if connects else self._last[action.key][1]

    def take_moves(self, now_ms: int, serving: Mapping[DeviceKey, int | None]) -> list[Action]:
        """Return the moves that are due. `serving` has the site that has accepted each device."""
        stops = {stop.site: stop for stop in self._stops if stop.holds_at(now_ms)}
        running = [site for site in range(self._schedule.layout.sites) if site not in stops]
        moves = []
        for key, site in serving.items() if stops and running else ():
            if (stop := stops.get(site)) is None or key not in self._last:
                continue
            last, connected_ms = self._last[key]
            if last.site == site or last.status is Status.OFFLINE or connected_ms > stop.start_ms:
                continue
            random = Random(f"{self._schedule.seed}/{key}/{stop.start_ms}")
            if now_ms >= stop.start_ms + random.randint(*self._schedule.notice_ms):
                refuge = last.site if last.site in running else random.choice(running)
                moves.append(replace(last, at_ms=now_ms, verb=Verb.MOVE, site=refuge))
                self._last[key] = last, now_ms
                self.stranded.append(Stranded(stop.start_ms, now_ms, *key))
        return moves

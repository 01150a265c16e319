"""Draws the schedule of a run from an experiment and a seed, or takes its actions from a trace.

The load is an open loop: actions have fixed times, whatever a strategy does with them. Each user
has a generator of its own, so more users or a longer run leave the earlier actions unchanged.
"""

from collections.abc import Iterator, Mapping, Sequence
from random import Random
from typing import Final

from presence_actors.lab.experiments.definition import Experiment
from presence_actors.lab.experiments.losses import Journey
from presence_actors.lab.experiments.schedule import (
    Action,
    Schedule,
    SiteFault,
    SiteFaultKind,
    Status,
    Verb,
)
from presence_actors.lab.experiments.topologies import faults_of, layout_of
from presence_actors.lab.experiments.trace import Excerpt, Visit, merged

_PRESENT_AT_START: Final = 0.8
#: Of the actions that are neither moves nor crashes, the share of sign-offs. The rest set a status.
_SIGN_OFFS: Final = 0.3
#: A move has a change of status this long before and after it, so that two sites write one user in
#: quick succession.
_AROUND_MOVE_MS: Final = 400
#: The least time between two draws of a user's action.
_PAUSE_MS: Final = 2_000
_PRESENT: Final = (Status.ONLINE, Status.AWAY, Status.DND)


def draw_schedule(experiment: Experiment, seed: int, excerpt: Excerpt | None = None) -> Schedule:
    """Return the schedule of one run. With an excerpt, the users' actions are those of the trace.

    Raises:
        ConfigError: A parameter is invalid.
        UsageError: The topology is unknown.
    """
    layout = layout_of(experiment.check())
    sites = range(layout.sites)
    faults, end_ms = faults_of(experiment), experiment.end_ms
    cuts = [fault for fault in faults if fault.kind is SiteFaultKind.CLIENT_CUT]
    users: Sequence[_User | _TracedUser]
    seconds: list[_User | None] = []
    if excerpt is None:
        users = drawn = [
            _User(experiment, Random(f"{seed}/{user}"), user, sites, cuts)
            for user in range(experiment.live_users)
        ]
        seconds = [_second_device(experiment, seed, one, sites, cuts) for one in drawn]
    else:
        users = [
            _TracedUser(experiment, visits, user, sites, cuts, excerpt.facts.sites)
            for user, visits in enumerate(_live_users(experiment, seed, excerpt))
        ]
    initial = tuple(user.site if user.status is Status.ONLINE else None for user in users)
    stops = [fault for fault in faults if fault.kind.stops_site]
    journeys = []
    for one in (*users, *filter(None, seconds)):
        status = Status.OFFLINE if one.device else one.status
        first = Action(0, one.user, Verb.SIGN_IN, one.site, status, one.device)
        random = Random(f"{seed}/{one.user}/loss" + "/second" * one.device)
        journeys.append(Journey(experiment, sites, stops, first, list(one.act(end_ms)), random))
    actions = [action for journey in journeys for action in journey.actions]
    skew_ms = experiment.skew_ms
    return Schedule(
        seed=seed,
        layout=layout,
        clocks_ms=tuple(skew_ms // 2 - skew_ms * site // sites[-1] for site in sites),
        faults=faults,
        end_ms=end_ms,
        initial=initial,
        bulk_users=experiment.users - experiment.live_users,
        actions=tuple(sorted(actions, key=lambda action: (action.at_ms, action.user))),
        stranded=tuple(one for journey in journeys for one in journey.stranded),
        pinned=experiment.pinned,
        notice_ms=experiment.notice_ms,
    )


def _second_device(
    experiment: Experiment, seed: int, first: _User, sites: range, cuts: Sequence[SiteFault]
) -> _User | None:
    """Return a user's second device, which starts at another site, if she has one."""
    random = Random(f"{seed}/{first.user}/second")
    if random.random() >= experiment.second_devices:
        return None
    second = _User(experiment, random, first.user, sites, cuts, device=1)
    second.site = random.choice([site for site in sites if site != first.site])
    return second


class _User:
    """Draws the actions of one device of a user."""

    def __init__(
        self,
        experiment: Experiment,
        random: Random,
        user: int,
        sites: range,
        client_cuts: Sequence[SiteFault],
        device: int = 0,
    ) -> None:
        self._experiment = experiment
        self._random = random
        self.user, self.device = user, device
        self._sites = sites
        self._client_cuts = client_cuts
        self.site = user % len(sites)
        self.status = Status.ONLINE if random.random() < _PRESENT_AT_START else Status.OFFLINE

    def act(self, end_ms: int) -> Iterator[Action]:
        """Yield the actions. The last one leaves every site time to show it before `end_ms`."""
        experiment, random = self._experiment, self._random
        at_ms = int(random.random() * _PAUSE_MS)
        if self.device and self.status is Status.ONLINE:
            # Only first devices are connected before the run.
            self.status, at_ms = Status.OFFLINE, at_ms + 1
            if not self._is_cut_off(self.site, at_ms):
                yield from self._do(Verb.SIGN_IN, self.site, at_ms)
                at_ms += _PAUSE_MS
        if not experiment.actions:
            return
        last_ms = end_ms - experiment.fresh_ms - _PAUSE_MS
        grace_ms = experiment.knobs.grace_connection_ms
        gap_ms = 60_000 / experiment.actions - _PAUSE_MS
        while (at_ms := at_ms + int(random.expovariate(1) * gap_ms)) < last_ms:
            verb, site = self._choose()
            is_late_crash = verb is Verb.CRASH and at_ms + grace_ms > last_ms
            if not (is_late_crash or self._is_cut_off(site, at_ms)):
                yield from self._do(verb, site, at_ms)
                if verb is Verb.CRASH:
                    # Otherwise the old session and a new one would count as two devices.
                    at_ms += grace_ms + experiment.fresh_ms
            at_ms += _PAUSE_MS

    def _choose(self) -> tuple[Verb, int]:
        experiment, random = self._experiment, self._random
        if self.status is Status.OFFLINE:
            return Verb.SIGN_IN, random.choice(self._sites)
        draw = random.random()
        if draw < experiment.moves:
            return Verb.MOVE, random.choice([site for site in self._sites if site != self.site])
        if draw < experiment.moves + experiment.crashes:
            return Verb.CRASH, self.site
        return Verb.SIGN_OFF if random.random() < _SIGN_OFFS else Verb.SET, self.site

    def _is_cut_off(self, target: int, at_ms: int) -> bool:
        """Return whether an action needs a site whose devices have no network around that time."""
        sites = (target,) if self.status is Status.OFFLINE else (target, self.site)
        return any(
            cut.site in sites
            and cut.start_ms - _PAUSE_MS <= at_ms
            and (cut.end_ms is None or at_ms < cut.end_ms + self._experiment.fresh_ms)
            for cut in self._client_cuts
        )

    def _do(self, verb: Verb, site: int, at_ms: int) -> list[Action]:
        match verb:
            case Verb.SIGN_IN:
                return [self._step(at_ms, verb, site, Status.ONLINE)]
            case Verb.SIGN_OFF | Verb.CRASH:
                return [self._step(at_ms, verb, site, Status.OFFLINE)]
            case Verb.SET:
                return [self._set(at_ms)]
            case Verb.MOVE:
                return [
                    self._set(at_ms),
                    self._step(at_ms + _AROUND_MOVE_MS, verb, site, self.status),
                    self._set(at_ms + 2 * _AROUND_MOVE_MS),
                ]

    def _set(self, at_ms: int) -> Action:
        status = self._random.choice([other for other in _PRESENT if other is not self.status])
        return self._step(at_ms, Verb.SET, self.site, status)

    def _step(self, at_ms: int, verb: Verb, site: int, status: Status) -> Action:
        self.site, self.status = site, status
        return Action(at_ms, self.user, verb, site, status, self.device)


def _live_users(experiment: Experiment, seed: int, excerpt: Excerpt) -> list[list[Visit]]:
    """Return the sessions of each live user. If not all fit, those who act go first, by lot."""
    random = Random(f"{seed}/trace")
    users: list[list[Visit]] = []
    for group in (excerpt.acting, excerpt.staying):
        count = min(len(group), experiment.live_users - len(users))
        users += [group[index] for index in sorted(random.sample(range(len(group)), count))]
    return users


class _TracedUser:
    """Repeats the sessions of one user of a trace."""

    def __init__(
        self,
        experiment: Experiment,
        visits: list[Visit],
        user: int,
        sites: range,
        client_cuts: Sequence[SiteFault],
        numbers: Mapping[str, int],
    ) -> None:
        self.user, self.device = user, 0
        self._sites = {visit.site: numbers.get(visit.site, user) % len(sites) for visit in visits}

        def postponed(at_ms: int, site: str) -> int:
            # A device without a network can tell no server, so it acts once it has reconnected.
            for cut in client_cuts:
                back_ms = (cut.end_ms or experiment.end_ms) + experiment.fresh_ms
                if cut.site == self._sites[site] and at_ms >= max(1, cut.start_ms - _PAUSE_MS):
                    return max(at_ms, back_ms)
            return at_ms

        self._visits = merged(
            Visit(postponed(start_ms, site), postponed(end_ms, site), site, is_crash)
            for start_ms, end_ms, site, is_crash in visits
        )
        is_online = bool(self._visits) and self._visits[0].start_ms == 0
        self.site = self._sites[visits[0].site]
        self.status = Status.ONLINE if is_online else Status.OFFLINE

    def act(self, end_ms: int) -> Iterator[Action]:
        """Yield the actions before `end_ms`."""
        for visit in self._visits:
            site = self._sites[visit.site]
            if 0 < visit.start_ms < end_ms:
                yield Action(visit.start_ms, self.user, Verb.SIGN_IN, site, Status.ONLINE)
            if visit.end_ms < end_ms:
                verb = Verb.CRASH if visit.is_crash else Verb.SIGN_OFF
                yield Action(visit.end_ms, self.user, verb, site, Status.OFFLINE)

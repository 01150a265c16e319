"""Decides from a seed what each user does, and computes what each client must then believe.

`raw/load/beliefs.cjs` computes the same checksums from the frames that the clients read.
"""

import functools
import math
import random
from collections import Counter, deque
from collections.abc import Iterable
from typing import Final, Literal

import msgspec

from presence_actors.lab.bench.plan import DayPlan

_OFFLINE, _ONLINE, _AWAY = 1, 2, 3
_CODES: Final = {"offline": _OFFLINE, "online": _ONLINE, "away": _AWAY}
_MODULUS: Final = 2**32
_VISITOR_FRIENDS: Final = 500
#: At a server that survives the kill.
_CELEBRITY_SEAT: Final = 1
#: The share of the seats that one period may use.
_SEATS_MAX: Final = 0.8


class Session(msgspec.Struct, frozen=True, kw_only=True):
    """One visit. Users are numbers, and each has at most one session at a time."""

    user: int
    server: int
    friends: list[int]
    rooms: list[str]


class Event(msgspec.Struct, frozen=True):
    """What a session does. A change toggles between online and away."""

    at_s: float
    action: Literal["start", "change", "bye", "drop"]
    #: An index into the schedule's sessions.
    session: int


class Period(msgspec.Struct, frozen=True):
    """Events in the order of their times, which count from the period's start."""

    seconds: float
    events: list[Event]

    @property
    def count(self) -> int:
        """The changes and new sessions."""
        return sum(one.action in ("change", "start") for one in self.events)


class Schedule(msgspec.Struct, frozen=True, kw_only=True):
    """The work of one run. The first `plan.users` sessions start before the warm-up."""

    plan: DayPlan
    sessions: list[Session]
    warm_up: Period
    day: Period
    storm: Period
    #: The checksum of each online client, in the order of their starts.
    after_day: list[int]
    after_storm: list[int]


def make_schedule(plan: DayPlan, seed: int) -> Schedule:
    """Return the schedule of a plan."""
    world = Population(plan, seed)
    warm_up = world.advance(plan.warm_up_s)
    day = world.advance(plan.seconds, dropped_share=plan.dropped_share)
    after_day = world.checksums()
    # Without arrivals, every `offline` of an online user is false, however soon it is sent.
    storm = world.advance(plan.storm_s, has_churn=False)
    return Schedule(
        plan=plan,
        sessions=world.sessions,
        warm_up=warm_up,
        day=day,
        storm=storm,
        after_day=after_day,
        after_storm=world.checksums(),
    )


class Population:
    """The true state. A seat is a server and two rooms, which pass from session to session."""

    def __init__(self, plan: DayPlan, seed: int) -> None:
        self._plan = plan
        self._rng = rng = random.Random(seed)
        accounts, homes = plan.users * plan.accounts_per_user, plan.nodes if plan.homes else 1
        #: For each home: its accounts, and those that are offline. Without homes, all share one.
        self._accounts = [range(home, accounts, homes) for home in range(homes)]
        self._unseen = [deque(rng.sample(one, len(one))) for one in self._accounts]
        self._celebrities = [self._unseen[0][-1 - _CELEBRITY_SEAT]] * plan.celebrity
        self._statuses = [_OFFLINE] * accounts
        self._second_places = rng.sample(range(plan.users // homes), plan.users // homes)
        self.sessions: list[Session] = []
        self._seats = [self._start(seat) for seat in range(plan.users)]

    def _start(self, seat: int) -> int:
        plan, homes = self._plan, len(self._accounts)
        place, home = divmod(seat, homes)
        user = self._unseen[home].pop()
        drawn = self._celebrities + self._rng.sample(self._accounts[home], plan.friends + 1)
        friends = [other for other in dict.fromkeys(drawn) if other != user][: plan.friends]
        places = {"a": place, "b": self._second_places[place]}
        rooms = [f"room:{kind}{at // plan.room_size * homes + home}" for kind, at in places.items()]
        self._statuses[user] = _ONLINE
        server = seat % plan.nodes
        self.sessions.append(Session(user=user, server=server, friends=friends, rooms=rooms))
        return len(self.sessions) - 1

    def add_visitors(self) -> range:
        """Add sessions that watch the accounts that a server has not seen. Return their places.

        They stand for the sessions of earlier hours, of which a server may have kept something.
        """
        first, online = len(self.sessions), [self.sessions[at] for at in self._seats]
        for server in range(self._plan.nodes):
            seen = {friend for one in online if one.server == server for friend in one.friends}
            rest = [one for one in self._accounts[server % len(self._accounts)] if one not in seen]
            for at in range(0, len(rest), _VISITOR_FRIENDS):
                user, friends = (
                    len(self._statuses) + len(self.sessions),
                    rest[at:][:_VISITOR_FRIENDS],
                )
                self.sessions.append(Session(user=user, server=server, friends=friends, rooms=[]))
        return range(first, len(self.sessions))

    def advance(
        self, seconds: float, *, has_churn: bool = True, dropped_share: float = 0
    ) -> Period:
        """Return the next events. A seat has at most one, so the period must be short."""
        plan, rng = self._plan, self._rng
        changes = math.ceil(plan.users * seconds / plan.change_interval_s)
        ends = math.ceil(plan.users * seconds / plan.session_s) if has_churn else 0
        # The first ends are the dropped ones, so that their grace periods end within the period.
        drops = round(ends * dropped_share)
        times = sorted((rng.uniform(0, seconds), at < ends) for at in range(ends + changes))
        seats = [one for one in range(plan.users) if not plan.celebrity or one != _CELEBRITY_SEAT]
        turns = list(zip(times, rng.sample(seats, len(times)), strict=True))
        if plan.celebrity:
            gap_s = plan.celebrity_interval_s
            count = math.ceil(seconds / gap_s)
            turns += [((at * gap_s, False), _CELEBRITY_SEAT) for at in range(count)]
        events = []
        for (at_s, is_end), seat in sorted(turns):
            session = self._seats[seat]
            user = self.sessions[session].user
            if is_end:
                events.append(Event(at_s, "drop" if drops > 0 else "bye", session))
                drops -= 1
                self._statuses[user] = _OFFLINE
                self._unseen[seat % len(self._unseen)].appendleft(user)
                self._seats[seat] = self._start(seat)
                events.append(Event(at_s, "start", self._seats[seat]))
            else:
                events.append(Event(at_s, "change", session))
                self._statuses[user] = _AWAY if self._statuses[user] == _ONLINE else _ONLINE
        return Period(seconds, events)

    def rush(self, seconds: float, multiple: float) -> Period:
        """Return a period with this multiple of the usual events. All sessions end with `bye`."""
        usual_s, plan = seconds * multiple, self._plan
        parts = math.ceil(usual_s * (1 / plan.change_interval_s + 1 / plan.session_s) / _SEATS_MAX)
        events = [
            Event((part * usual_s / parts + one.at_s) / multiple, one.action, one.session)
            for part in range(parts)
            for one in self.advance(usual_s / parts).events
        ]
        return Period(seconds, events)

    def checksums(self) -> list[int]:
        """Return what each online client must believe, in the order of their starts."""
        hashes = [_hash(user * 8 + status) for user, status in enumerate(self._statuses)]
        online = [self.sessions[at] for at in sorted(self._seats)]
        rooms: Counter[str] = Counter()
        for session in online:
            rooms.update(dict.fromkeys(session.rooms, hashes[session.user]))
        return [
            _combined(
                sum(hashes[one] for one in session.friends), map(rooms.__getitem__, session.rooms)
            )
            for session in online
        ]


def checksum_of(*lists: Iterable[tuple[str, str]]) -> int:
    """Return the checksum of the users and statuses in a client's friend list, and in its rooms."""
    friends, *rooms = (
        sum(_hash(int(user[1:]) * 8 + _CODES.get(status, 0)) for user, status in one)
        for one in lists
    )
    return _combined(friends, rooms)


def _combined(friends: int, rooms: Iterable[int]) -> int:
    return functools.reduce(lambda total, room: (_hash(total) + room) % _MODULUS, rooms, friends)


def _hash(value: int) -> int:
    for factor in (0x9E3779B1, 0x85EBCA6B):
        value = value * factor % _MODULUS
        value ^= value >> 15
    return value

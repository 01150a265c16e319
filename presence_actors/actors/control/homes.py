"""Decides at which gateways each home belongs, and which clients move there in a round.

Homes are placed largest first, and each stays where it is while it fits. So it is the small ones
that make room. A home that fits at no gateway is cut into equal parts, as few as will do.

Every limit has a gap below it, down to which a correction goes. Otherwise the clients that come and
go would keep homes moving.

Users who watch each other are cheapest at one gateway. Names are hashed with a secret to 4,096
homes, which bounds all tables. To reach one gateway, a URL gets a *route*, which the supervisor has
seen the proxy lead there, and the gateway's name, by which a sibling on a shared port hands the
socket over.

Rejected designs: if clients hashed their home into the first URL, a single large tenant would
arrive at one gateway, and a page would need its token before it dials. Passing frames between
gateways doubles the work at the sockets.

The price: most first connections of a client with a home take a second handshake. A browser
remembers the way for later pages.
"""

import math
from collections import Counter
from collections.abc import Iterator, Mapping
from typing import Final, NamedTuple

from presence_actors.core.homes import HOMES, Home, Move
from presence_actors.core.ids import NodeName

#: A gateway may have this share more than the mean, or so many clients.
_SLACK: Final = 0.2
_SLACK_CLIENTS: Final = 10
#: The shares of the slack that are used when a home is cut, and after a gateway has been relieved.
_SLACK_OF_A_CUT: Final = 0.5
_SLACK_OF_A_RELIEF: Final = 0.15
#: A gateway that lacks so many times the slack gets homes from all others, as a new one should.
_SLACKS_LACKING: Final = 1.5
#: A part of so many clients overloads no gateway, however empty the others are.
_PART_MIN: Final = 50
#: A home that needs more than this share of the gateways gets all, and no client is sent on.
_EVERYWHERE: Final = 0.75
#: A part is filled up if it lacks this share, and so many times what chance explains.
_PART_LACKING: Final = 0.25
_DEVIATIONS: Final = 3
#: The most that a gateway sends away in a round: this share of its clients, or so many.
_SHARE_MAX: Final = 0.1
_CLIENTS_MAX: Final = 100
#: How far the first home to be moved advances in a round. It has no common factor with `HOMES`.
_STRIDE: Final = 1_567

_Counts = Mapping[NodeName, int]


class Placed(NamedTuple):
    """The result of a round."""

    #: Where the new clients of each home belong.
    places: dict[Home, list[NodeName]]
    moves: dict[NodeName, list[Move]]
    #: The clients of each gateway once all homes are in place.
    loads: dict[NodeName, int]


class HomePlanner:
    """Keeps the places from round to round. A new one takes them from where the clients are."""

    def __init__(self) -> None:
        self._places: dict[Home, list[NodeName]] = {}
        self._rounds = 0

    def plan(self, loads: _Counts, sizes: Mapping[NodeName, Mapping[Home, int]]) -> Placed:
        """Return the plan of this round.

        Args:
            loads: All clients of each gateway that takes homes.
            sizes: Those of each home among them.
        """
        homes: dict[Home, Counter[NodeName]] = {}
        for gateway in loads:
            for home, count in sizes[gateway].items():
                homes.setdefault(home, Counter())[gateway] = count
        homeless = {name: load - sum(sizes[name].values()) for name, load in loads.items()}
        before = {home: self._places_before(home, counts, loads) for home, counts in homes.items()}
        packing = _Packing(homeless, [(homes[home].total(), at) for home, at in before.items()])
        # By their parts. Otherwise homes of about one size would take turns at being cut.
        # One that is new and at most gateways has not been cut, but has yet to meet.
        parts = {
            home: homes[home].total()
            / (len(at) if home in self._places or 2 * len(at) <= len(loads) else 1)
            for home, at in before.items()
        }
        self._places = {
            home: packing.place(homes[home].total(), before[home])
            for home in sorted(homes, key=lambda home: (-parts[home], home))
        }
        placed = Placed({}, {name: [] for name in loads}, packing.loads())
        traffic = _Traffic(loads, placed.loads, packing.slack, packing.limit)
        # Each round begins elsewhere, so that clients who cannot move hold up nobody for long.
        self._rounds += 1
        for home in sorted(homes, key=lambda home: (home + self._rounds * _STRIDE) % HOMES):
            places = self._places[home]
            leaving = _leaving(homes[home], places, loads, packing.limit)
            placed.places[home] = [name for name in places if name not in leaving]
            for source, to, clients in _paired(leaving, homes[home], places):
                if clients := traffic.take(source, to, clients):
                    placed.moves[source].append(Move(home, to, clients))
        return placed

    def _places_before(self, home: Home, counts: _Counts, loads: _Counts) -> list[NodeName]:
        """Return the gateways that a home has, the one with most of its clients first."""
        names = [name for name in self._places.get(home, ()) if name in loads]
        if not names:
            most = max(counts.values())
            names = [name for name, count in counts.items() if 2 * count > most]
            names = names[home % len(names) :] + names[: home % len(names)]
        return sorted(names, key=lambda name: -counts.get(name, 0))


class _Packing:
    """Fills the gateways home by home.

    Args:
        homeless: The clients of each gateway that have no home.
        homes: The size and the gateways of each home so far.
    """

    def __init__(self, homeless: _Counts, homes: list[tuple[int, list[NodeName]]]) -> None:
        #: The load of each gateway with the homes that are placed, and with the others too.
        self._taken = {name: float(count) for name, count in homeless.items()}
        self._expected = dict(self._taken)
        for size, places in homes:
            for name in places:
                self._expected[name] += size / len(places)
        self._mean = sum(self._expected.values()) / len(homeless)
        self.slack = max(_SLACK * self._mean, _SLACK_CLIENTS)
        self.limit = self._mean + self.slack
        self._relieved = self._mean + _SLACK_OF_A_RELIEF * self.slack
        is_any_lacking = min(self._expected.values()) < self._mean - _SLACKS_LACKING * self.slack
        self._caps = dict.fromkeys(homeless, self._relieved if is_any_lacking else self.limit)

    def loads(self) -> dict[NodeName, int]:
        return {name: round(load) for name, load in self._taken.items()}

    def place(self, size: int, before: list[NodeName]) -> list[NodeName]:
        """Return the gateways of a home that is no larger than those before it."""
        for name in before:
            if self._expected[name] > self.limit:
                self._caps[name] = self._relieved
            self._expected[name] -= size / len(before)
        count = self._count_parts(size, before)
        part = size / count
        places = [name for name in before if self._may_stay(name, part)][:count]
        if len(places) < count:
            others = [name for name in (*before, *self._taken) if name not in places]
            others = sorted(dict.fromkeys(others), key=lambda name: self._rank(name, part))
            places += others[: count - len(places)]
        for name in places:
            self._taken[name] += part
            self._expected[name] += part
        return places

    def _count_parts(self, size: int, before: list[NodeName]) -> int:
        if size <= _PART_MIN:
            return 1
        fewest = self._parts_within(size, self.limit, (1 + _SLACK) * _PART_MIN)
        most = self._parts_within(size, self._mean + _SLACK_OF_A_CUT * self.slack, _PART_MIN)
        count = len(before) if fewest <= len(before) <= most + (most > 1) else most
        # One more part moves fewer clients than a whole part does, with all that it displaces.
        room = self.limit - max(self._taken[name] for name in before)
        if 1 < count == len(before) <= most and size / count > room >= size / (count + 1):
            count += 1
        return len(self._taken) if count > max(1, _EVERYWHERE * len(self._taken)) else count

    def _parts_within(self, size: int, limit: float, part_min: float) -> int:
        for count, load in enumerate(sorted(self._taken.values()), start=1):
            if size / count <= max(limit - load, part_min):
                return count
        return len(self._taken)

    def _may_stay(self, name: NodeName, part: float) -> bool:
        """Of the homes that would relieve a gateway the largest go, so that few have to."""
        if self._taken[name] + part > self.limit:
            return False
        if self._expected[name] + part <= self._caps[name]:
            return True
        leaves_a_gap = self._expected[name] < 2 * self._mean - self._relieved
        return leaves_a_gap or min(self._expected.values()) + part > self._relieved

    def _rank(self, name: NodeName, part: float) -> tuple[float, float]:
        """Prefer a gateway at which the part fits, and then one that has to give up least."""
        return max(self._taken[name] + part, self.limit), self._expected[name]


def _leaving(
    counts: Counter[NodeName], places: list[NodeName], loads: _Counts, limit: float
) -> dict[NodeName, int]:
    """Return how many clients of a home each gateway has too many."""
    leaving = {name: count for name, count in counts.items() if name not in places}
    part = math.ceil(counts.total() / len(places))
    chance = max(_PART_LACKING * part, _DEVIATIONS * math.sqrt(part))
    is_any_lacking = any(part - counts[name] > chance for name in places)
    for name in places:
        if counts[name] > part and (is_any_lacking or loads[name] > limit):
            leaving[name] = counts[name] - part
    return leaving


def _paired(
    leaving: _Counts, counts: Counter[NodeName], places: list[NodeName]
) -> Iterator[tuple[NodeName, NodeName, int]]:
    """Share the leaving clients among the parts, by what each lacks."""
    part = math.ceil(counts.total() / len(places))
    lacking = Counter({name: part - counts[name] for name in places})
    for source, count in leaving.items():
        left = count
        for to, room in lacking.most_common():
            if (clients := min(left, room)) > 0:
                lacking[to] -= clients
                left -= clients
                yield source, to, clients


class _Traffic:
    """Limits what a gateway sends in a round, and what it gets before its own clients have left."""

    def __init__(self, loads: _Counts, planned: _Counts, slack: float, limit: float) -> None:
        self._out = {name: max(int(_SHARE_MAX * n), _CLIENTS_MAX) for name, n in loads.items()}
        self._room = {
            name: math.ceil(min(planned[name] + slack / 2, max(planned[name] + 1, limit))) - load
            for name, load in loads.items()
        }

    def take(self, source: NodeName, to: NodeName, clients: int) -> int:
        """Return how many of these clients may move, and count them."""
        clients = max(0, min(clients, self._out[source], self._room[to]))
        self._out[source] -= clients
        self._room[to] -= clients
        self._room[source] += clients // 2  # Not all may be fit to move.
        return clients

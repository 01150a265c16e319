"""Decides how many clients each gateway sends away, so that all have about as many.

Behind a proxy, a client that is sent away lands at any gateway, also at her old one. So no round
relies on where its clients go: each counts anew, and moves a small share. If that does not level
the gateways, the emptier ones are out of the clients' reach, and ever longer pauses follow.

The clients of homes can be sent to one particular gateway. `homes` plans their moves first, and the
others level what that leaves.
"""

import heapq
import math
from collections.abc import Mapping
from typing import Final, NamedTuple

from presence_actors.actors.control.homes import HomePlanner
from presence_actors.actors.takeover_reports import SeatState
from presence_actors.core.homes import Home, HomePlan, Way
from presence_actors.core.ids import NodeName
from presence_actors.core.instants import Instant

#: How often to call `Leveller.plan`.
ROUND_MS: Final = 15_000
#: The clients of a round leave over this time, so that they are back before the next count.
_SPREAD_MS: Final = 12_000
#: The most that a gateway sends away in a round, as a share of its clients.
_SHARE_MAX: Final = 0.1

#: Levelling begins if a gateway is so far above the mean, and goes on while one is so far.
_BEGIN: Final = 0.2
_GO_ON: Final = 0.1
#: Clients that arrive at random leave a gateway off the mean by about its square root. It takes so
#: many times that, and so many clients, to begin.
_DEVIATIONS: Final = 3.5
_CLIENTS_MIN: Final = 10

#: A pause follows so many rounds that have not cut the unevenness by this share.
_ROUNDS_IN_VAIN: Final = 3
_PROGRESS: Final = 0.05
_PAUSE_MS_FIRST: Final = 60_000
_PAUSE_MS_MAX: Final = 8 * 3_600_000
_PAUSE_GROWTH: Final = 4
#: The length of `Shed.to`.
_URLS_MAX: Final = 16

#: A plan for homes outlasts one round that is left out.
_PLAN_MS: Final = 40_000
#: The new clients of one home that all gateways send on in a round, as a share of the mean load,
#: and that each may send on in any case.
_REDIRECTS_SHARE: Final = 0.125
_REDIRECTS_MIN: Final = 64


class Shed(NamedTuple):
    """An order for a gateway. The other fields are the arguments of its `shed`."""

    gateway: NodeName
    clients: int
    spread_ms: int
    #: The URLs that the clients are to try first, in turns. A URL may have several turns.
    to: tuple[str, ...]
    homes: HomePlan | None = None


class Leveller:
    """Plans the rounds. Its state only limits the moves, so a new supervisor may start afresh."""

    def __init__(self) -> None:
        self._homes = HomePlanner()
        self._gateways: list[NodeName] = []
        #: Whether the last round found the gateways uneven.
        self._was_uneven = False
        #: The unevenness at the last progress. None unless clients are being moved.
        self._least: float | None = None
        self._rounds_in_vain = 0
        self._pause_ms = _PAUSE_MS_FIRST
        self._paused_until: Instant | None = None

    def plan(
        self,
        states: Mapping[NodeName, SeatState | None],
        urls: Mapping[NodeName, str],
        now: Instant,
        *,
        ways: Mapping[NodeName, Way] | None = None,
        sizes: Mapping[NodeName, Mapping[Home, int]] | None = None,
        moves_homeless: bool = True,
    ) -> list[Shed]:
        """Return the orders of this round.

        Args:
            states: The state of each gateway of the zone; None if it has not answered.
            urls: The URL that clients have of each gateway.
            now: The time.
            ways: How a client reaches each gateway, where that is known.
            sizes: The clients of each home at each gateway.
            moves_homeless: Whether to level the clients without a home too.
        """
        loads = _loads(states)
        sizes, homeless = sizes or {}, dict(loads)
        plans = self._plan_homes(loads, ways or {}, sizes)
        for name in plans:
            homeless[name] -= sum(sizes[name].values())
        orders = self._plan_homeless(loads if moves_homeless else {}, homeless, urls, now)
        orders = [one._replace(homes=plans.pop(one.gateway, None)) for one in orders]
        return orders + [Shed(name, 0, _SPREAD_MS, (), plan) for name, plan in plans.items()]

    def _plan_homes(
        self,
        loads: dict[NodeName, int],
        ways: Mapping[NodeName, Way],
        sizes: Mapping[NodeName, Mapping[Home, int]],
    ) -> dict[NodeName, HomePlan]:
        """Return the plan for each gateway that takes homes, and put its outcome into `loads`."""
        ways = {name: ways[name] for name in loads if name in ways and name in sizes}
        if len(ways) <= 1 or not any(sizes.values()):
            return {}
        placed = self._homes.plan({name: loads[name] for name in ways}, sizes)
        loads.update(placed.loads)
        mean = sum(placed.loads.values()) / len(ways)
        redirects_max = max(_REDIRECTS_MIN, int(_REDIRECTS_SHARE * mean / len(ways)))
        return {
            name: HomePlan(ways, placed.places, redirects_max, _PLAN_MS, moves)
            for name, moves in placed.moves.items()
        }

    def _plan_homeless(
        self,
        loads: Mapping[NodeName, int],
        homeless: Mapping[NodeName, int],
        urls: Mapping[NodeName, str],
        now: Instant,
    ) -> list[Shed]:
        if not loads:
            self._was_uneven = False
            return []
        if list(loads) != self._gateways:
            self._gateways, self._least, self._paused_until = list(loads), None, None
            self._pause_ms = _PAUSE_MS_FIRST
        mean = sum(loads.values()) / len(loads)
        was_uneven, self._was_uneven = self._was_uneven, _is_uneven(loads, mean)
        excess = {
            name: min(int(load - mean), math.ceil(_SHARE_MAX * load), homeless[name])
            for name, load in loads.items()
            if load - mean > max(_GO_ON * mean, 2) and homeless[name] > 0
        }
        if not excess:
            self._least, self._paused_until, self._pause_ms = None, None, _PAUSE_MS_FIRST
            return []
        is_paused = self._paused_until is not None and now < self._paused_until
        if self._least is None and (is_paused or not (was_uneven and self._was_uneven)):
            return []
        if not self._note_progress(math.dist(loads.values(), [mean] * len(loads)) / mean, now):
            return []
        return _orders(excess, loads, urls)

    def _note_progress(self, unevenness: float, now: Instant) -> bool:
        """Return whether moving clients still helps. If not, begin a pause."""
        self._rounds_in_vain += 1
        if self._least is None or unevenness < (1 - _PROGRESS) * self._least:
            self._least, self._rounds_in_vain = unevenness, 0
        if self._rounds_in_vain < _ROUNDS_IN_VAIN:
            return True
        self._least, self._paused_until = None, Instant(now + self._pause_ms)
        self._pause_ms = min(_PAUSE_GROWTH * self._pause_ms, _PAUSE_MS_MAX)
        return False


def _loads(states: Mapping[NodeName, SeatState | None]) -> dict[NodeName, int]:
    """Return the connections of each gateway but the drained ones; nothing if one is in trouble."""
    loads: dict[NodeName, int] = {}
    for name, state in sorted(states.items()):
        if state is not None and state.is_draining and not state.connections:
            continue
        if state is None or state.is_draining or not state.is_ready:
            return {}
        loads[name] = state.connections
    return loads


def _is_uneven(loads: Mapping[NodeName, int], mean: float) -> bool:
    """Return whether a gateway has too many clients, and chance does not explain the spread."""
    above, below = max(loads.values()) - mean, mean - min(loads.values())
    chance = max(_CLIENTS_MIN, _DEVIATIONS * math.sqrt(mean))
    return above > _BEGIN * mean and max(above, below) > chance


def _orders(
    excess: Mapping[NodeName, int], loads: Mapping[NodeName, int], urls: Mapping[NodeName, str]
) -> list[Shed]:
    """Give each turn to the gateway that is emptiest after the earlier ones."""
    emptiest = sorted((float(load), name) for name, load in loads.items() if name not in excess)
    orders = []
    for gateway, clients in excess.items():
        turns, to = min(clients, _URLS_MAX), []
        for _ in range(turns):
            load, name = emptiest[0]
            heapq.heapreplace(emptiest, (load + clients / turns, name))
            to.append(urls[name])
        orders.append(Shed(gateway, clients, _SPREAD_MS, tuple(to)))
    return orders

"""Draws the users of a plan, with their devices, gateways and behaviours, and its app server."""

from __future__ import annotations

from random import Random
from typing import Final

from presence_actors.core.ids import NodeName, zone_of
from presence_actors.core.limits import HTTP_LEASE_MS_MIN
from presence_actors.sim.plan import AppServer, Behaviour, Persona, Plan, is_gateway
from presence_actors.sim.workload import ROOMS

__all__ = ["WARM_UP_MS", "draw_app_server", "draw_personas", "has_app_server"]

#: The initial users arrive within this time, and faults begin after it.
WARM_UP_MS: Final = 8_000
_USERS: Final = tuple(f"user{number}" for number in range(9))
_TWIN: Final = "twin"
_CELEBRITY: Final = "celebrity"
#: The users that a watcher subscribes to.
_WATCHED: Final = (*_USERS, _TWIN, _CELEBRITY)
_BIG_ROOM: Final = "room:big"
#: The sizes of a flash crowd, a big room and a celebrity's audience, in plans that have them.
_CROWD: Final = 12
_MEMBERS: Final = 24
_FANS: Final = 12
#: A plan has an app server if its seed ends in one of these digits.
_WITH_APP_SERVER: Final = (6, 7, 9)
#: The longest single outage of an app server.
_OUTAGE_MS_MAX: Final = 12_000
_MUTE: Final = 0.3


def has_app_server(seed: int) -> bool:
    """Return whether a seed has an app server, as three in ten do.

    The digits avoid the regression seeds of plan version 2, which must run without one.
    """
    return seed % 10 in _WITH_APP_SERVER


def draw_app_server(plan: Plan) -> AppServer:
    """Draw an app server from a separate generator, so that users and faults are unaffected."""
    random = Random(f"{plan.seed}/app server")
    outages: list[tuple[int, int, bool]] = []
    at_ms = WARM_UP_MS
    while (at_ms := at_ms + int(random.expovariate(1 / 60_000))) < plan.span_ms:
        outages.append((at_ms, random.randrange(500, _OUTAGE_MS_MAX), random.random() < _MUTE))
        at_ms += _OUTAGE_MS_MAX
    return AppServer(
        begins_ms=WARM_UP_MS,
        pace_ms=random.choice([4_000, 10_000, 25_000]),
        users=list(_USERS),
        http_devices=random.choice([0, 1, 2]),
        rooms=list(ROOMS),
        lease_ms=random.randrange(HTTP_LEASE_MS_MIN, 2 * HTTP_LEASE_MS_MIN),
        debounce_ms=random.randrange(200, 1_500),
        outages=outages,
    )


def draw_personas(plan: Plan, random: Random) -> list[Persona]:
    """Draw a watcher per gateway, steady users, active users and, at random, large groups."""
    population = _Population(plan, random)
    population.add_watchers()
    population.add_steady()
    population.add_active()
    population.add_groups()
    return population.personas


class _Population:
    """Collects personas as they are drawn."""

    def __init__(self, plan: Plan, random: Random) -> None:
        self._random = random
        self._span_ms = plan.span_ms
        self._gateways = [name for name in plan.hosts if is_gateway(name)]
        self.personas: list[Persona] = []

    def _add(self, user: str, behaviour: Behaviour, **fields: object) -> None:
        random = self._random
        defaults: dict[str, object] = {
            "device": random.choice(["desktop", "mobile", "web"]),
            "gateways": self._in_one_zone(random.sample(self._gateways, len(self._gateways))),
            "arrives_ms": random.randrange(WARM_UP_MS),
            "rooms": random.sample(ROOMS, random.choice([1, 1, 2])),
            "pace_ms": random.choice([6_000, 12_000, 20_000]),
        }
        persona = Persona(
            index=len(self.personas),
            user=user,
            behaviour=behaviour,
            **{**defaults, **fields},  # type: ignore[arg-type]
        )
        self.personas.append(persona)

    def _in_one_zone(self, order: list[NodeName]) -> list[NodeName]:
        """Return the gateways in the zone of the first one. A client uses only one zone."""
        return [name for name in order if zone_of(name) == zone_of(order[0])]

    def add_watchers(self) -> None:
        """Add a watcher of all rooms and regular users at each gateway."""
        for gateway in self._gateways:
            others = [other for other in self._gateways if other != gateway]
            self._add(
                f"watcher-{gateway}",
                Behaviour.WATCHER,
                gateways=self._in_one_zone([gateway, *others]),
                rooms=list(ROOMS),
                watches=list(_WATCHED),
                arrives_ms=0,
                pace_ms=90_000,
            )

    def add_steady(self) -> None:
        """Add users that are always present, one of them with two devices."""
        for user in _USERS[:3]:
            self._add(user, Behaviour.STEADY)
        self._add(_USERS[2], self._random.choice([Behaviour.STEADY, Behaviour.SPAMMER]))

    def add_active(self) -> None:
        """Add the remaining users, with a mix of behaviours that varies by run."""
        random = self._random
        behaviours = [
            Behaviour.CHURNER,
            Behaviour.HOPPER,
            Behaviour.CHOOSER,
            Behaviour.SPAMMER,
            Behaviour.FUGITIVE,
        ]
        weights = [random.random() for _ in behaviours]
        for user in _USERS[3:]:
            (behaviour,) = random.choices(behaviours, weights)
            for _ in range(random.choice([1, 1, 2])):
                self._add(user, behaviour)

    def add_groups(self) -> None:
        """Add, each at random: twins, a flash crowd, a big room, and a celebrity with fans."""
        random = self._random
        if random.random() < 0.4:  # noqa: PLR2004
            order = random.sample(self._gateways, len(self._gateways))
            # Twins use different gateways if there are two, possibly in different zones.
            for first in (order, order[::-1]):
                self._add(
                    _TWIN, Behaviour.TWIN, gateways=self._in_one_zone(first), rooms=[_BIG_ROOM]
                )
        if random.random() < 0.3:  # noqa: PLR2004
            at = random.randrange(WARM_UP_MS, max(WARM_UP_MS + 1, self._span_ms))
            for number in range(_CROWD):
                arrives = at + number * 7
                self._add(f"crowd{number}", Behaviour.CROWD, rooms=[_BIG_ROOM], arrives_ms=arrives)
        if random.random() < 0.15:  # noqa: PLR2004
            for number in range(_MEMBERS):
                self._add(f"member{number}", Behaviour.MEMBER, rooms=[_BIG_ROOM], pace_ms=60_000)
        if random.random() < 0.15:  # noqa: PLR2004
            self._add(_CELEBRITY, Behaviour.CELEBRITY, pace_ms=2_000)
            for number in range(_FANS):
                self._add(f"fan{number}", Behaviour.FAN, watches=[_CELEBRITY], pace_ms=40_000)

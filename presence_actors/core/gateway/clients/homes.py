"""Counts the clients of each home, and sends a new one on to its home's gateway.

Only a client without a session is sent on at its `hello`, and only once. So no return takes longer,
and nobody goes in circles. `shedding` moves the others later.

A client that was sent says so in its next `hello`. If that arrives at another gateway than was
meant, the way does not work for this home, and its clients here count as having none for a while.
"""

import hashlib
from collections import Counter
from typing import Final

from presence_actors.core.gateway.state import GatewayState
from presence_actors.core.homes import HOMES, TO, Home, HomePlan, label_of, via_of
from presence_actors.core.ids import DEFAULT_NAMESPACE, Namespace, NodeName, name_of
from presence_actors.core.instants import Instant
from presence_actors.core.vocabulary import HOMES_CAP, Goaway, Hello

_REASON: Final = "this client's home is at another gateway"
#: The pause after a client has gone astray. It grows while that recurs.
_PAUSE_MS_FIRST: Final = 60_000
_PAUSE_MS_MAX: Final = 8 * 3_600_000
_PAUSE_GROWTH: Final = 4
#: After so long without a pause, the next is the first again.
_FORGIVEN_MS: Final = 3_600_000
_NO_PLAN: Final = HomePlan({}, {}, redirects_max=0, lasts_ms=0)


class Homes:
    """The homes of this gateway's clients, and the latest plan."""

    def __init__(self, gateway: GatewayState) -> None:
        self._gateway = gateway
        self._name = name_of(gateway.node)
        self._own_via = f"{TO}={label_of(self._name)}"
        self._clients: Counter[Home] = Counter()
        self._plan = _NO_PLAN
        self._plan_until = gateway.now.instant
        #: The new clients that were sent on under this plan.
        self._redirects: Counter[Home] = Counter()
        #: The end and the length of each home's latest pause.
        self._pauses: dict[Home, tuple[Instant, int]] = {}

    def add(self, namespace: Namespace, hello: Hello) -> Home | None:
        """Count a client, and return its home."""
        if (home := self._home_of(namespace, hello)) is not None:
            self._clients[home] += 1
        return home

    def remove(self, home: Home) -> None:
        """Stop counting a client."""
        self._clients[home] -= 1
        if not self._clients[home]:
            del self._clients[home]

    def sizes(self) -> dict[Home, int]:
        """Return the number of clients of each home that can be moved."""
        return {home: count for home, count in self._clients.items() if not self._is_paused(home)}

    def follow(self, plan: HomePlan | None) -> None:
        """Replace the plan."""
        self._plan, self._redirects = plan or _NO_PLAN, Counter()
        self._plan_until = self._gateway.after(self._plan.lasts_ms)

    def is_planned(self, home: Home | None) -> bool:
        """Return whether the plan decides where the clients of this home go."""
        return home is not None and bool(self._places(home))

    def redirect(self, namespace: Namespace, hello: Hello) -> Goaway | None:
        """Return the answer to a `hello` that belongs elsewhere, and note one that went astray."""
        if (home := self._home_of(namespace, hello)) is None:
            return None
        places = self._places(home)
        if not places or self._name in places:
            return None
        if hello.via and hello.via.rpartition("&")[2] != self._own_via:
            self._pause(home)
        if hello.via or hello.session or self._gateway.upstreams.health.has_silence:
            return None
        if self._redirects[home] >= self._plan.redirects_max:
            return None
        self._redirects[home] += 1
        return self.goaway(home, places[int(self._gateway.rng.random() * len(places))])

    def goaway(self, home: Home, to: NodeName) -> Goaway:
        """Return the frame that sends a client of this home to a gateway of the plan."""
        way = self._plan.ways[to]
        return Goaway(reason=_REASON, gateways=[way.url], via=via_of(to, way, home))

    def way_back(self, home: Home | None) -> str:
        """Return the query for a client's next connection, if it should return to this gateway."""
        if home is None:
            return ""
        places, ways = self._places(home), self._plan.ways
        is_here = self._name in places and len(places) < len(ways)
        return via_of(self._name, ways[self._name], home) if is_here else ""

    def _home_of(self, namespace: Namespace, hello: Hello) -> Home | None:
        """Return a client's home, if any. Without the key, nobody can aim at another tenant's."""
        if (not hello.home and namespace == DEFAULT_NAMESPACE) or HOMES_CAP not in hello.caps:
            return None
        name = f"{namespace}/{hello.home}".encode()
        digest = hashlib.blake2s(name, digest_size=4, key=self._gateway.home_key).digest()
        return Home(int.from_bytes(digest) % HOMES)

    def _places(self, home: Home) -> list[NodeName]:
        plan = self._plan
        if self._gateway.now.instant >= self._plan_until or self._is_paused(home):
            return []
        return plan.places.get(home) or [[*plan.ways][home % len(plan.ways)]]

    def _is_paused(self, home: Home) -> bool:
        return home in self._pauses and self._gateway.now.instant < self._pauses[home][0]

    def _pause(self, home: Home) -> None:
        ended, last_ms = self._pauses.get(home, (None, 0))
        is_again = ended is not None and self._gateway.now.instant < ended + _FORGIVEN_MS
        pause_ms = min(_PAUSE_GROWTH * last_ms, _PAUSE_MS_MAX) if is_again else _PAUSE_MS_FIRST
        self._pauses[home] = (self._gateway.after(pause_ms), pause_ms)

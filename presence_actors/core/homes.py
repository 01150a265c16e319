"""What the supervisor tells gateways about homes; see `actors.control.homes`.

A *home* is a number here. A gateway derives it from the namespace and the name that a client gives.
"""

from collections.abc import Sequence
from typing import Final, NamedTuple, NewType

import msgspec

from presence_actors.core.ids import NodeName

#: Names share so many homes. That bounds every table, whatever clients send.
HOMES: Final = 4_096
#: The parameters of a socket's URL: one for a proxy to hash, and one that names the gateway.
ROUTE: Final = "route"
TO: Final = "to"

Home = NewType("Home", int)


class Way(NamedTuple):
    """How clients reach one gateway."""

    url: str
    #: Behind a proxy: values of `ROUTE` that lead there. Several share the load after its loss.
    routes: Sequence[int] = ()


class Move(NamedTuple):
    """So many clients of a home are to go to another gateway."""

    home: Home
    to: NodeName
    clients: int


class HomePlan(msgspec.Struct, frozen=True):
    """Where homes belong, and what one gateway does about that in a round."""

    #: The gateways that take homes.
    ways: dict[NodeName, Way]
    #: Where the new clients of each home with clients belong.
    places: dict[Home, list[NodeName]]
    #: The most new clients of one home to send on. Otherwise a rush would all reach one gateway.
    redirects_max: int
    #: How long the plan holds unless another follows.
    lasts_ms: int
    moves: list[Move] = []


def label_of(gateway: str) -> str:
    """Return a gateway's value of `TO`.

    >>> label_of("a/g3")
    'g3'
    """
    return gateway.rpartition("/")[2]


def via_of(gateway: NodeName, way: Way, home: Home) -> str:
    """Return the query with which the clients of a home reach a gateway.

    >>> via_of(NodeName("a/g3"), Way("wss://presence.example", [7, 12]), Home(5))
    'route=12&to=g3'
    """
    route = f"{ROUTE}={way.routes[home % len(way.routes)]}&" if way.routes else ""
    return f"{route}{TO}={label_of(gateway)}"

"""The routing of new connections, and the addresses of clients behind proxies."""

import asyncio
from collections.abc import Callable

import pytest

from presence_actors.core.ids import ConnectionId
from presence_actors.edge.driver.arrivals import FairQueue
from presence_actors.edge.sockets.listener import PortRouter, Proxies
from presence_actors.edge.sockets.websocket import Admitted, Refused, UpgradeRequest
from presence_actors.errors import ConfigError
from tests.unit.edge.sockets.test_websocket import HEAD


class Wire(asyncio.Transport):
    """A fake transport."""

    def __init__(self) -> None:
        super().__init__({"peername": ("192.0.2.7", 1234)})
        self.protocols: list[asyncio.BaseProtocol] = []
        self.aborted = asyncio.Event()

    def set_protocol(self, protocol: asyncio.BaseProtocol) -> None:
        self.protocols.append(protocol)

    def abort(self) -> None:
        self.aborted.set()

    def is_closing(self) -> bool:
        return self.aborted.is_set()


class Http(asyncio.Protocol):
    """A fake HTTP protocol that records its transport and data."""

    def __init__(self) -> None:
        self.transport: asyncio.BaseTransport | None = None
        self.heard: list[bytes] = []

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = transport

    def data_received(self, data: bytes) -> None:
        self.heard.append(data)


ADMITTED = Admitted(None, lambda _conn: ConnectionId(1), lambda _code, _reason: False)


class House:
    """A router, and a record of the connections that it has routed."""

    def __init__(self, *, judged: Admitted | Refused = ADMITTED, head_ms: int = 10_000) -> None:
        self.judged = judged
        self.asked: list[str | None] = []
        self.taken: list[tuple[asyncio.Transport, str, bytes, Admitted]] = []
        self.http: list[Http] = []
        self.router = PortRouter(
            {"/ws": self.judge},
            take_socket=lambda *taken: self.taken.append(taken),
            http=self.make_http,
            fair_queue=FairQueue(per_turn=2),
            proxies=Proxies(["203.0.113.0/24"]),
            on_expired=lambda _request: b"",
            head_ms=head_ms,
        )

    def judge(self, request: UpgradeRequest) -> Admitted | Refused:
        """Record the client's address, and return the preset decision."""
        self.asked.append(request.remote)
        return self.judged

    def make_http(self) -> Http:
        """Create and record an HTTP protocol."""
        self.http.append(Http())
        return self.http[-1]

    def arrive(self, *pieces: bytes) -> Wire:
        """Open a connection, and feed it these chunks."""
        wire, arrival = Wire(), self.router()
        arrival.connection_made(wire)
        for piece in pieces:
            memoryview(arrival.get_buffer(-1))[: len(piece)] = piece
            arrival.buffer_updated(len(piece))
        return wire


def play(story: Callable[[], None]) -> None:
    """Run a scenario in an event loop, which the router's timeout needs."""

    async def run() -> None:
        story()

    asyncio.run(run())


def test_an_admitted_upgrade_is_handed_over_with_its_trailing_data() -> None:
    """The head may arrive in any number of chunks."""

    def story() -> None:
        house, data = House(), HEAD.encode() + b"\x81\x80"
        wire = house.arrive(data[:3], data[3:40], data[40:])
        assert house.taken == [(wire, "A" * 22 + "==", b"\x81\x80", ADMITTED)]
        assert (house.asked, house.http, house.router.waiting) == (["192.0.2.7"], [], set())

    play(story)


def test_a_refused_request_goes_to_http_which_gives_the_answer() -> None:
    """The request is replayed from its first byte."""

    def story() -> None:
        house, data = House(judged=Refused(403, "forbidden", "no")), HEAD.encode()
        wire = house.arrive(data[:7], data[7:])
        (http,) = house.http
        assert (http.transport, http.heard, wire.protocols) == (wire, [data], [http])
        assert (house.taken, house.router.waiting) == ([], set())

    play(story)


def test_other_requests_go_to_http_once_their_head_is_complete() -> None:
    """No upgrade check runs."""

    def story() -> None:
        house, head = House(), b"POST /v1/x HTTP/1.1\r\nHost: here\r\n\r\n"
        house.arrive(head[:1], head[1:12])
        assert house.http == []
        house.arrive(head[:12], head[12:] + b"body")
        assert house.http[0].heard == [head + b"body"]
        house.arrive(HEAD.replace("/ws", "/").encode())
        assert len(house.http) == 2
        assert house.asked == []

    play(story)


async def test_a_silent_connection_times_out() -> None:
    """A connection that has already closed is not aborted."""
    house = House(head_ms=1)
    wire = house.arrive(b"GET /ws")
    gone, arrival = Wire(), house.router()
    arrival.connection_made(gone)
    arrival.connection_lost(None)
    assert house.router.waiting == {wire}
    await asyncio.wait_for(wire.aborted.wait(), 10)
    assert not gone.aborted.is_set()


@pytest.mark.parametrize("start", [b"P", b"GET / HTTP/1.1\r\nHost: ", b"\x16\x03\x01", b"{}"])
def test_s_slow_an_incomplete_head_times_out(start: bytes) -> None:
    """Otherwise a client could keep a socket by sending one byte."""

    async def story() -> None:
        house = House(head_ms=1)
        await asyncio.wait_for(house.arrive(start).aborted.wait(), 10)

    asyncio.run(story())


def test_closing_the_router_aborts_unrouted_connections() -> None:
    """No other component would close them."""

    def story() -> None:
        house = House()
        wire = house.arrive(b"GET /ws")
        house.router.close()
        assert wire.aborted.is_set()
        assert house.arrive(b"GET /healthz HTTP/1.1\r\n\r\n").aborted.is_set()
        assert house.http == []

    play(story)


async def test_a_connection_closed_while_queued_is_not_routed() -> None:
    """Its socket is gone, although `connection_lost` may not have run yet."""
    house, data = House(), HEAD.encode()
    wires = [house.arrive(data) for _ in range(3)]
    wires[2].abort()
    for _ in range(3):
        await asyncio.sleep(0)
    assert [taken[0] for taken in house.taken] == wires[:2]
    assert house.http == []


PROXIES = Proxies(["10.0.0.0/8", "2001:db8:1::/48"])


@pytest.mark.parametrize(
    ("peer", "forwarded", "client"),
    [
        pytest.param("192.0.2.7", [], "192.0.2.7", id="no proxy"),
        pytest.param("192.0.2.7", ["198.51.100.1"], "192.0.2.7", id="an untrusted proxy"),
        pytest.param("10.0.0.5", ["192.0.2.7"], "192.0.2.7", id="a proxy"),
        pytest.param("10.0.0.5", ["1.1.1.1, 192.0.2.7"], "192.0.2.7", id="a forged entry"),
        pytest.param("10.0.0.5", ["192.0.2.7, 10.1.1.1"], "192.0.2.7", id="two proxies"),
        pytest.param("10.0.0.5", ["1.1.1.1", "192.0.2.7"], "192.0.2.7", id="two headers"),
        pytest.param("10.0.0.5", ["192.0.2.7:5123"], "192.0.2.7", id="with a port"),
        pytest.param("2001:db8:1::1", ["[2001:db8:2::7]:80"], "2001:db8:2::/64", id="of version 6"),
        pytest.param("::ffff:192.0.2.7", [], "192.0.2.7", id="a client of version 4 in 6"),
        pytest.param("::ffff:10.0.0.5", ["192.0.2.7"], "192.0.2.7", id="4 in 6"),
        pytest.param("127.0.0.1", ["192.0.2.7"], "192.0.2.7", id="a proxy on this machine"),
        pytest.param("10.0.0.5", [], "", id="no header"),
        pytest.param("10.0.0.5", ["unknown"], "", id="an unknown client"),
        pytest.param("10.0.0.5", ["10.0.0.9"], "", id="a proxy for itself"),
        pytest.param(None, ["192.0.2.7"], "", id="a connection that is gone"),
    ],
)
def test_the_client_is_the_last_untrusted_address(
    peer: str | None, forwarded: list[str], client: str
) -> None:
    """An empty string means that the address is unknown."""
    assert PROXIES.client(peer, forwarded) == client


def test_an_invalid_network_is_refused() -> None:
    """The error names the setting and gives an example."""
    with pytest.raises(ConfigError, match=r"proxies = '10\.0\.0\.1/8'.* such as 10\.0\.0\.0/8"):
        Proxies(["10.0.0.1/8"])

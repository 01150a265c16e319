"""Nodes whose gateways use the link between their workers, over loopback."""

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from itertools import count

import pytest

from presence_actors.actors.directory import Directory, Seat, WorkerEntry
from presence_actors.actors.seats.process import HostEvent, SeatRuntime
from presence_actors.actors.settings import Secret, Settings
from presence_actors.config import ClusterConfig
from presence_actors.core.events import MessagesReceived
from presence_actors.core.ids import name_of
from presence_actors.core.messages import Beat
from presence_actors.links.link import FROM_PARTNER, TO_PARTNER
from tests.integration.links.nodes import SECRET, STEP_SECONDS, Node, Play

pytestmark = pytest.mark.sockets

VERSIONS = count(1)


class Hosted:
    """A seat that queues the messages for its machine."""

    def __init__(self, role: str, index: int) -> None:
        settings = Settings(config=ClusterConfig(), link_secret=Secret(SECRET))
        seat = Seat("a", role, index)
        self.process = SeatRuntime(seat=seat, settings=settings, ray_node="", link_host="127.0.0.1")
        self.process.drive(self, lambda: None)
        self.name = name_of(self.process.node)
        self.received: asyncio.Queue[MessagesReceived] = asyncio.Queue()

    def start(self) -> None:
        """Do nothing: there is no timer."""

    def close(self) -> None:
        """Do nothing: there is no machine."""

    def post(self, event: HostEvent) -> None:
        if isinstance(event, MessagesReceived):
            self.received.put_nowait(event)

    def sockets(self) -> list[str]:
        """Return the peers to which this seat has a connection of its own."""
        return [one.name for one in self.process.sample_links().links if one.writes]


@asynccontextmanager
async def two_nodes(*, paired: int = 2) -> AsyncIterator[list[Hosted]]:
    """Yield w0, g0, w1 and g1. Seats that are not paired name no partner."""
    seats = [Hosted(role, index) for index in range(2) for role in ("worker", "gateway")]
    for worker, gateway in [seats[:2], seats[2:]][:paired]:
        worker.process.pair_with(gateway.process)
        gateway.process.pair_with(worker.process)
    try:
        for seat in seats:
            await seat.process.start()
        yield seats
    finally:
        # The gateways go first, since they would dial a worker whose shared link closes.
        for seat in (*seats[1::2], *seats[::2]):
            await seat.process.close()


def publish(seats: list[Hosted]) -> None:
    """Give the seats a directory with both workers."""
    described = [seat.process.describe() for seat in seats[::2]]
    directory = Directory(
        version=next(VERSIONS),
        workers=tuple(WorkerEntry(one.name, one.node, "", one.link_address) for one in described),
    )
    for seat in seats:
        seat.process.set_directory(directory)


async def until(condition: Callable[[], bool]) -> None:
    async with asyncio.timeout(STEP_SECONDS):
        while not condition():  # noqa: ASYNC110  # no event to await
            await asyncio.sleep(0.005)


async def exchange(w0: Hosted, g0: Hosted, w1: Hosted, g1: Hosted) -> None:
    """Check that each seat reaches the seats of the other node that it talks to, as itself."""
    pairs = [(g0, w1), (w1, g0), (g1, w0), (w0, g1), (w0, w1), (w1, w0)]
    for number, (sender, receiver) in enumerate(pairs):
        sender.process.send(receiver.name, [Beat(number, [])])
        async with asyncio.timeout(STEP_SECONDS):
            event = await receiver.received.get()
        assert event == MessagesReceived(sender.process.node, [Beat(number, [])])
        (link,) = (one for one in sender.process.inspect().links if one.name == receiver.name)
        assert (link.open, link.node, link.trouble) == (True, receiver.process.node, None)


async def test_two_nodes_have_one_link(play: Play) -> None:
    async with two_nodes() as seats:
        publish(seats)
        await until(lambda: [*map(Hosted.sockets, seats)] == [["a/w1"], [], ["a/w0"], []])
        await exchange(*seats)
        w0, g0, w1, g1 = seats
        before = sum(link.writes for link in w0.process.sample_links().links)
        g0.process.send(w1.name, [Beat(1, [])])
        w0.process.send(g1.name, [Beat(2, [])])
        await asyncio.sleep(0)
        assert sum(link.writes for link in w0.process.sample_links().links) == before + 1
        await g1.process.close()
        await w1.process.close()
        await until(lambda: not any(link.open for link in g0.process.sample_links().links))


async def test_a_worker_that_names_no_gateway_is_dialled(play: Play) -> None:
    async with two_nodes(paired=1) as seats:
        publish(seats)
        await until(lambda: [len(seat.sockets()) for seat in seats] == [2, 1, 3, 2])
        await exchange(*seats)


@pytest.mark.parametrize("kind", [FROM_PARTNER, TO_PARTNER])
@pytest.mark.parametrize(("peer", "partner"), [("b/w1/01", "b/g1/01"), ("b/w1/01", "a/g1/01")])
async def test_a_link_with_another_zone_carries_no_frame_of_a_gateway(
    play: Play, peer: str, partner: str, kind: int
) -> None:
    worker, gateway, other = Node("a/w0/01"), Node("a/g0/01"), Node(peer)
    worker.hub.carry(gateway.hub)
    other.hub.carry(Node(partner).hub)
    async with worker, other:
        other.hub.set_targets({"a/w0": worker.address})
        await other.change()
        await worker.change()
        assert not gateway.hub.is_linked(name_of(peer))
        other.hub._links["a/w0"].send(b"frame", kind)
        assert (await worker.change())[2].startswith("malformed")
        assert worker.frames.empty()
        assert gateway.frames.empty()

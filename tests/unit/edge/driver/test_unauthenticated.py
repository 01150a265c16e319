"""Limits, timeouts and frame queues of unauthenticated connections."""

import asyncio

from presence_actors.core.ids import ConnectionId
from presence_actors.edge.driver.arrivals import FairQueue, UnauthenticatedClients
from presence_actors.edge.driver.connection import Client
from presence_actors.edge.driver.limits import EdgeLimits
from tests.unit.edge.driver.test_driver import FakeConn


class Hall:
    """Unauthenticated clients, with their handled frames and timeouts."""

    def __init__(self) -> None:
        self.heard: list[tuple[int, str | bytes]] = []
        self.missed: list[int] = []
        self.fair_queue = FairQueue(1)
        self.clients = UnauthenticatedClients(
            self.fair_queue, lambda client, frame: self.heard.append((client.id, frame))
        )

    def enters(self, number: int, address: str = "192.0.2.1") -> Client:
        """Add a client with a timeout of zero."""
        client = Client(ConnectionId(number), FakeConn([], "a"), address=address)
        self.clients.note(client)
        self.clients.expect(client, 0, lambda late: self.missed.append(late.id))
        return client


async def turns() -> None:
    """Let the event loop run a few iterations."""
    for _ in range(6):
        await asyncio.sleep(0)


async def test_the_queued_frames_of_a_client_are_handled_together() -> None:
    """Frames keep their order, and so do clients."""
    hall = Hall()
    first, second, third = (hall.enters(number) for number in (1, 2, 3))
    hall.clients.received(first, "a")
    hall.clients.received(second, "b")
    hall.clients.received(third, "c")
    hall.clients.received(second, "d")
    assert hall.heard == [(1, "a")]
    await turns()
    assert hall.heard == [(1, "a"), (2, "b"), (2, "d"), (3, "c")]
    assert len(hall.fair_queue) == 0


async def test_a_silent_client_times_out_and_a_queued_one_does_not() -> None:
    """Time spent in the gateway's queue is not the client's fault."""
    hall = Hall()
    silent, quick, waiting = (hall.enters(number) for number in (1, 2, 3))
    hall.clients.received(quick, "a")
    hall.clients.settle(quick)
    waiting.queued_frames = ["b"]
    assert silent.deadline is not None
    await turns()
    assert hall.missed == [1]


async def test_a_full_frame_queue_is_handled_at_once() -> None:
    """This bounds the memory per connection."""
    hall = Hall()
    hall.clients.received(hall.enters(1), "a")
    talker = hall.enters(2)
    for _ in range(100):
        hall.clients.received(talker, "b")
        assert len(talker.queued_frames or ()) < 20
    assert len(hall.heard) > 80
    await turns()
    assert len(hall.heard) == 101


async def test_s_preauth_there_is_a_limit_for_an_address_and_for_all() -> None:
    """An empty address is exempt from the limit per address, and `settle` is idempotent."""
    hall = Hall()
    limits = EdgeLimits(unauthenticated_per_address_max=1, unauthenticated_max=3)
    first = hall.enters(1)
    assert hall.clients.refusal("192.0.2.1", limits) is not None
    assert hall.clients.refusal("192.0.2.2", limits) is None
    hall.enters(2, "")
    assert hall.clients.refusal("", limits) is None
    hall.enters(3, "")
    assert hall.clients.refusal("", limits) is not None
    for _ in range(2):
        hall.clients.settle(first)
    assert len(hall.clients) == 2
    assert hall.clients.refusal("192.0.2.1", limits) is None

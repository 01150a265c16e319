"""Lag, measured as the growth of a client's backlog above its minimum."""

import asyncio
from collections.abc import Callable

from presence_actors.core.events import ClientCaughtUp, ClientLagging
from presence_actors.core.ids import ConnectionId
from presence_actors.edge.driver.connection import Client
from presence_actors.edge.driver.delivery import SlowReaderDetector
from presence_actors.edge.driver.limits import EdgeLimits
from tests.unit.edge.driver.test_driver import FakeConn

LIMITS = EdgeLimits(lag_bytes_max=100, unsent_bytes_max=1_000)


class Reader:
    """One client, and the events posted about it."""

    def __init__(self) -> None:
        self.told: list[ClientLagging | ClientCaughtUp] = []
        self.slow_readers = SlowReaderDetector(self.told.append)
        self.conn = FakeConn([], "a")
        self.client = Client(ConnectionId(1), self.conn, address="192.0.2.1")
        self.client.registered = True

    def waits(self, *sizes: int) -> list[bool]:
        """Set each backlog size in turn, and return whether the client was too slow at each."""
        found: list[bool] = []
        for size in sizes:
            self.conn.unsent_bytes = size
            found.append(self.slow_readers.is_too_slow(self.client, LIMITS))
        return found


def play(story: Callable[[Reader], None]) -> None:
    """Run a scenario in an event loop, which the catch-up timer needs."""

    async def run() -> None:
        reader = Reader()
        story(reader)
        reader.slow_readers.stop()

    asyncio.run(run())


def test_a_large_snapshot_that_is_read_slowly_is_not_lag() -> None:
    """This holds while the client reads at least as fast as changes arrive."""

    def story(reader: Reader) -> None:
        assert not any(reader.waits(5_000, 4_900, 4_980, 3_000, 3_099, 200, 280, 0))
        assert reader.told == []

    play(story)


def test_a_client_that_reads_nothing_lags_after_a_fixed_number_of_bytes() -> None:
    """The size of the first batch does not matter, and the lag is reported once."""

    def story(reader: Reader) -> None:
        assert not any(reader.waits(5_000, 5_100))
        assert reader.told == []
        assert not any(reader.waits(5_101, 5_200, 6_000))
        assert reader.told == [ClientLagging(reader.client.id)]

    play(story)


def test_lag_is_measured_from_the_smallest_backlog() -> None:

    def story(reader: Reader) -> None:
        reader.waits(5_000, 3_000, 3_100)
        assert reader.told == []
        reader.waits(3_101)
        assert reader.told == [ClientLagging(reader.client.id)]

    play(story)


def test_replies_alone_can_exceed_the_backlog_limit() -> None:
    """The machine sends only replies to a lagging client."""

    def story(reader: Reader) -> None:
        assert reader.waits(10, 500, 1_010, 1_011) == [False, False, False, True]

    play(story)


def test_a_snapshot_does_not_count_as_lag() -> None:
    """A second room's snapshot is added on top of the first."""

    def story(reader: Reader) -> None:
        reader.waits(900)
        reader.slow_readers.excuse([reader.client, None], LIMITS)
        assert not any(reader.waits(9_000, 9_100))
        assert reader.told == []
        reader.waits(9_101)
        assert reader.told == [ClientLagging(reader.client.id)]

    play(story)


def test_repeated_unread_snapshots_count_as_lag() -> None:
    """Otherwise a client could fill the gateway's memory by requesting them."""

    def story(reader: Reader) -> None:
        gone = [False]
        for size in range(500, 3_100, 500):
            reader.slow_readers.excuse([reader.client], LIMITS)
            gone = reader.waits(size)
        assert reader.told == [ClientLagging(reader.client.id)]
        assert gone == [True]

    play(story)


def test_a_client_has_caught_up_when_its_backlog_is_empty() -> None:
    """Lag is then measured from a new baseline."""

    def story(reader: Reader) -> None:
        reader.waits(10, 111, 1)
        reader.slow_readers._check_caught_up(after_ms=1)
        assert reader.told == [ClientLagging(reader.client.id)]
        reader.conn.unsent_bytes = 0
        reader.slow_readers._check_caught_up(after_ms=1)
        assert reader.told[1:] == [ClientCaughtUp(reader.client.id)]
        assert not any(reader.waits(800, 900))
        assert len(reader.told) == 2

    play(story)

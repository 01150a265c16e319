"""The client for programs without an event loop, against real gateways in another thread."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Iterator
from typing import Any

import pytest

from presence_actors import Connected, Join, Leave, Unavailable, Update, UsageError
from presence_actors.client import blocking
from presence_actors.edge.auth.tokens import mint
from tests.integration.free_ports import first_of_free_ports
from tests.integration.polling import until
from tests.integration.small_cluster import SmallCluster

pytestmark = [pytest.mark.sockets]


class Served:
    """A small cluster whose loop runs in a thread, so that a test may block."""

    def __init__(self, **options: Any) -> None:
        self._options = options
        self.urls: list[str] = []
        self.loop = asyncio.new_event_loop()
        self._started = threading.Event()
        self._end = asyncio.Event()
        self._thread = threading.Thread(target=self._run)
        self._thread.start()
        assert self._started.wait(30)

    def _run(self) -> None:
        self.loop.run_until_complete(self._serve())
        self.loop.close()

    async def _serve(self) -> None:
        async with SmallCluster(**self._options) as self.cluster:
            self.urls = self.cluster.urls
            self._started.set()
            await self._end.wait()

    def kill(self, index: int) -> None:
        """Ends a gateway without a word."""
        asyncio.run_coroutine_threadsafe(self.cluster.kill(index), self.loop).result(20)

    def stop(self) -> None:
        """Ends all."""
        self.loop.call_soon_threadsafe(self._end.set)
        self._thread.join()


@pytest.fixture
def served() -> Iterator[Served]:
    """Two gateways."""
    found = Served()
    yield found
    found.stop()


def test_two_programs_see_each_other_come_change_and_leave(served: Served) -> None:
    """Every call waits until it is so, and the stream gives what changed."""
    with blocking.connect(served.urls[0], "dev:alice") as alice:
        room = alice.join("lobby", meta={"mood": "curious"})
        with blocking.connect(served.urls[1], "dev:bob", device="mobile") as bob:
            theirs = bob.join("lobby")
            until(lambda: set(theirs.who()) == {"alice", "bob"}, within_s=5, what="bob sees both")
            assert bob.user == "bob"
            joined = room.stream.get(timeout_s=20)
            assert isinstance(joined, Join)
            assert joined.entry.device == "mobile"
            theirs.update(task=42)
            changed = room.stream.get(timeout_s=20)
            assert isinstance(changed, Update)
            assert changed.entry.meta == {"task": 42}
        left = next(iter(room))
        assert isinstance(left, Leave)
        assert left.reason == "left"
        with pytest.raises(TimeoutError):
            room.stream.get(timeout_s=0.05)


def test_a_watch_tells_what_a_user_shows(served: Served) -> None:
    """Statuses of others, through another gateway."""
    with (
        blocking.connect(served.urls[0], "dev:alice") as alice,
        blocking.connect(served.urls[1], "dev:bob") as bob,
    ):
        watch = alice.watch(["bob"])
        bob.set_status("away")
        # The two are at different gateways: that bob came may still be under way.
        if (status := watch.stream.get(timeout_s=20).status) == "online":
            status = watch.stream.get(timeout_s=20).status
        assert status == "away"
        bob.set_intent("dnd", text="in a meeting")
        assert watch.stream.get(timeout_s=20).text == "in a meeting"


def test_it_comes_back_while_the_program_does_something_else(served: Served) -> None:
    """The gateway is killed; the next one continues the session."""
    with blocking.connect(served.urls, "dev:alice") as alice:
        alice.join("lobby")
        session = alice.session
        events = alice.events()
        served.kill(0)
        while not isinstance(event := events.get(timeout_s=20), Connected):
            pass
        assert event.gateway == "a/g1"
        assert event.resumed
        assert alice.session == session


def test_a_reader_in_another_thread_ends_when_the_client_closes(served: Served) -> None:
    """Closing wakes who waits, and the loop over the room just ends."""
    heard: list[object] = []
    with blocking.connect(served.urls[0], "dev:alice") as alice:
        room = alice.join("lobby")
        reader = threading.Thread(target=lambda: heard.extend(room))
        reader.start()
        room.replace({"mood": "calm"})
    reader.join(20)
    assert not reader.is_alive()
    assert all(isinstance(event, Update) for event in heard)


def test_a_reader_that_is_busy_with_an_event_hears_the_rest_when_the_client_has_closed(
    served: Served,
) -> None:
    """What had come is given out; then the loop over the room ends."""
    heard: list[object] = []
    is_busy, is_closed = threading.Event(), threading.Event()

    def read() -> None:
        for event in room:
            heard.append(event)
            is_busy.set()
            assert is_closed.wait(20)

    with (
        blocking.connect(served.urls, "dev:bob") as bob,
        blocking.connect(served.urls, "dev:alice") as alice,
    ):
        room = alice.join("lobby")
        others = alice.events()
        reader = threading.Thread(target=read)
        reader.start()
        theirs = bob.join("lobby")
        assert is_busy.wait(20)
        theirs.update(mood="calm")
        while not isinstance(others.get(timeout_s=20), Update):
            pass
    is_closed.set()
    reader.join(20)
    assert not reader.is_alive()
    assert [type(event) for event in heard] == [Join, Update]


def test_who_asks_while_another_thread_closes_the_client_is_told(served: Served) -> None:
    """However close the two are: nobody waits for an answer that cannot come."""
    ends: list[str] = []

    def ask(room: blocking.Room) -> None:
        try:
            while True:
                room.who()
        except UsageError as error:
            ends.append(str(error))

    for _ in range(5):
        ends.clear()
        with blocking.connect(served.urls, "dev:alice") as alice:
            room = alice.join("lobby")
            threads = [threading.Thread(target=ask, args=(room,), daemon=True) for _ in range(3)]
            for thread in threads:
                thread.start()
        for thread in threads:
            thread.join(20)
        assert len(ends) == len(threads)
        assert all("the client is closed" in end for end in ends)


def test_a_closed_client_says_so() -> None:
    """Before it is opened, after it was closed, and if it never could be."""
    client = blocking.connect("ws://127.0.0.1:1", "dev:alice")
    with pytest.raises(UsageError, match="not open"):
        client.join("lobby")
    client.close()
    nobody = f"ws://127.0.0.1:{first_of_free_ports(1)}"
    lost = blocking.connect(nobody, "dev:alice", timeout_s=0.3)
    with pytest.raises(Unavailable):
        lost.open()
    with pytest.raises(UsageError, match="closed"):
        lost.set_status("away")
    with pytest.raises(UsageError, match="before"):
        lost.open()
    before = threading.active_count()
    lost.close()
    assert threading.active_count() == before


@pytest.mark.slow
def test_a_connection_outlives_its_tokens_if_there_is_somebody_to_ask_for_more() -> None:
    """The function may wait: it is called beside the client's own loop."""
    key = b"thirty-two bytes that guard none"
    asked = threading.Semaphore(0)

    def token() -> str:
        assert threading.current_thread().name != "presence-client"
        asked.release()
        # A renewal has a tenth of this time to arrive.
        return mint("alice", key=key, ttl_ms=8_000)

    served = Served(token_key=key)
    try:
        with (
            blocking.connect(served.urls[1], mint("bob", key=key)) as bob,
            blocking.connect(served.urls[0], token) as alice,
        ):
            heard = bob.observe("lobby").stream
            alice.join("lobby")
            assert isinstance(heard.get(timeout_s=20), Join)
            events = alice.events()
            # The third token is asked for after the end of the first.
            for _ in range(3):
                assert asked.acquire(timeout=20)
            for stream in (events, heard):
                with pytest.raises(TimeoutError):
                    stream.get(timeout_s=0.1)
    finally:
        served.stop()

"""The client for programs without an event loop, against real gateways in another thread."""

import subprocess
import sys
import threading
from collections.abc import Iterator

import pytest

from presence_actors import Connected, Join, Leave, Unavailable, Update, UsageError
from presence_actors.client import blocking
from presence_actors.embedded import Server
from presence_actors.signing.tokens import mint
from tests.integration.free_ports import first_of_free_ports
from tests.integration.polling import until
from tests.integration.quick_zone import QUICK
from tests.project_files import ROOT

pytestmark = [pytest.mark.sockets]


@pytest.fixture
def served() -> Iterator[Server]:
    """Two open gateways."""
    with Server(nodes=2, token_key=None, knobs=QUICK) as server:
        yield server


@pytest.mark.slow
def test_two_programs_see_each_other_come_change_and_leave(served: Server) -> None:
    """Every call blocks until it has taken effect, and the stream yields the changes."""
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


@pytest.mark.slow
def test_a_watch_reports_status_changes(served: Server) -> None:
    """The watched user is connected to another gateway."""
    with (
        blocking.connect(served.urls[0], "dev:alice") as alice,
        blocking.connect(served.urls[1], "dev:bob") as bob,
    ):
        watch = alice.watch(["bob"])
        bob.set_status("away")
        # The two use different gateways, so bob's `online` status may still be in flight.
        if (status := watch.stream.get(timeout_s=20).status) == "online":
            status = watch.stream.get(timeout_s=20).status
        assert status == "away"
        bob.set_intent("dnd", text="in a meeting")
        assert watch.stream.get(timeout_s=20).text == "in a meeting"


@pytest.mark.slow
def test_the_client_reconnects_in_the_background(served: Server) -> None:
    """The gateway is killed; the next one continues the session."""
    with blocking.connect(served.urls, "dev:alice") as alice:
        alice.join("lobby")
        session = alice.session
        events = alice.events()
        served.kill_gateway(0)
        while not isinstance(event := events.get(timeout_s=20), Connected):
            pass
        assert event.gateway == "a/g1"
        assert event.resumed
        assert alice.session == session


def test_a_reader_in_another_thread_ends_when_the_client_closes(served: Server) -> None:
    """Closing wakes the blocked reader, and its loop over the room ends normally."""
    received: list[object] = []
    with blocking.connect(served.urls[0], "dev:alice") as alice:
        room = alice.join("lobby")
        reader = threading.Thread(target=lambda: received.extend(room))
        reader.start()
        room.replace({"mood": "calm"})
    reader.join(20)
    assert not reader.is_alive()
    assert all(isinstance(event, Update) for event in received)


def test_a_busy_reader_gets_the_buffered_events_after_close(
    served: Server,
) -> None:
    """The buffered events are returned, then the loop over the room ends."""
    received: list[object] = []
    is_busy, is_closed = threading.Event(), threading.Event()

    def read() -> None:
        for event in room:
            received.append(event)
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
    assert [type(event) for event in received] == [Join, Update]


@pytest.mark.slow
def test_a_call_raises_when_another_thread_closes_the_client(served: Server) -> None:
    """Whatever the timing, no thread blocks on a response that cannot arrive."""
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


def test_calls_on_a_closed_client_raise() -> None:
    """Covers a client that is not yet open, and one that was closed by a failed connect."""
    client = blocking.connect("ws://127.0.0.1:1", "dev:alice")
    with pytest.raises(UsageError, match="not open"):
        client.join("lobby")
    client.close()
    unused_url = f"ws://127.0.0.1:{first_of_free_ports(1)}"
    lost = blocking.connect(unused_url, "dev:alice", timeout_s=0.3)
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
def test_a_token_function_keeps_the_connection_open_past_token_expiry() -> None:
    """The token function may block, because it runs outside the client's event loop."""
    key = b"thirty-two bytes that guard none"
    asked = threading.Semaphore(0)

    def token() -> str:
        assert threading.current_thread().name != "presence-client"
        asked.release()
        # A renewal has a tenth of this time to arrive.
        return mint("alice", key=key, join=["lobby"], ttl_ms=8_000)

    served = Server(nodes=2, token_key=key, knobs=QUICK).start()
    try:
        with (
            blocking.connect(served.urls[1], mint("bob", key=key, watch=["lobby"])) as bob,
            blocking.connect(served.urls[0], token) as alice,
        ):
            received = bob.observe("lobby").stream
            alice.join("lobby")
            assert isinstance(received.get(timeout_s=20), Join)
            events = alice.events()
            # The third token is requested after the first has expired.
            for _ in range(3):
                assert asked.acquire(timeout=20)
            for stream in (events, received):
                with pytest.raises(TimeoutError):
                    stream.get(timeout_s=0.1)
    finally:
        served.stop()


WITHOUT_THE_SERVICE = """
import sys

sys.modules.update(crdt=None, numpy=None, ray=None)  # Importing them now raises.
from presence_actors import *
from presence_actors.client import blocking

for encoding in ("json", "msgpack"):
    with blocking.connect(sys.argv[1], "dev:bob", encoding=encoding, knobs=Knobs().check()) as bob:
        assert "alice" in bob.join("lobby").who()
        assert "alice" in bob.watch(["alice"]).statuses
"""


@pytest.mark.slow
def test_a_client_needs_no_crdt_numpy_or_ray(served: Server) -> None:
    """The blocking client runs the asyncio one, so this covers both."""
    with blocking.connect(served.urls[0], "dev:alice") as alice:
        room = alice.join("lobby")
        until(lambda: "alice" in room.who(), within_s=5, what="alice has joined")
        command = [sys.executable, "-c", WITHOUT_THE_SERVICE, served.urls[0]]
        subprocess.run(command, cwd=ROOT, check=True, timeout=60)

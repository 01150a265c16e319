"""The order in which the driver writes to, flushes and closes fake connections."""

import asyncio
from functools import partial

import pytest

from presence_actors.config import Knobs
from presence_actors.core.effects import CloseClient, Deliver, GatewayEffect, PassOn
from presence_actors.core.events import (
    ClientCaughtUp,
    ClientLagging,
    ClientSent,
    DeadlineReached,
    DrainRequested,
    GatewayEvent,
    HeartbeatsReceived,
    RefusalSent,
)
from presence_actors.core.ids import ConnectionId, Namespace, Topic, UserId
from presence_actors.core.instants import Instant, Now
from presence_actors.core.messages import Said
from presence_actors.core.vocabulary import (
    Hello,
    Identity,
    Ok,
    Ping,
    Pong,
    ServerMessage,
    Snap,
    Sub,
)
from presence_actors.edge.auth.tokens import TokenVerifier
from presence_actors.edge.driver import delivery
from presence_actors.edge.driver.connection import FlushOnlyConn
from presence_actors.edge.driver.driver import GatewayDriver
from presence_actors.edge.driver.frame_shares import FrameShares
from presence_actors.edge.driver.limits import EdgeLimits
from presence_actors.runtime.timers import Ticker
from presence_actors.wire.native import NativeAdapter
from presence_actors.wire.stock.channels import Introduction, Turn


class Machine:
    """Records its events, and returns preset effects."""

    backlog, patience_ms, has_lapsed, unready = 0, 2_000, False, None
    is_flooded = False
    is_awaited = staticmethod(lambda: False)

    def __init__(self) -> None:
        self.effects: list[GatewayEffect] = []
        self.events: list[GatewayEvent] = []

    def handle(self, event: GatewayEvent, _now: Now) -> list[GatewayEffect]:
        """Record the event. Return the preset effects for a drain, and none otherwise."""
        if not isinstance(event, RefusalSent):
            self.events.append(event)
        return self.effects if isinstance(event, DrainRequested) else []

    def deadline(self) -> Instant | None:
        return None


class FakeConn(FlushOnlyConn):
    """A fake connection that logs its calls."""

    def __init__(self, log: list[str], name: str) -> None:
        self._log = log
        self._name = name
        self.unsent_bytes = 0

    @property
    def is_backed_up(self) -> bool:
        return self.unsent_bytes > 0

    def write(self, data: bytes, *, binary: bool = False) -> None:
        said = repr(data) if binary else data.decode()
        self._log.append(f"{self._name} write {said}")

    def flush(self) -> None:
        self._log.append(f"{self._name} flush")

    def close(self, code: int, reason: str) -> None:
        self._log.append(f"{self._name} close {code} {reason}")

    def abort(self) -> None:
        self._log.append(f"{self._name} abort")


class CountingAdapter(NativeAdapter):
    """Counts how often it encodes."""

    def __init__(self) -> None:
        self.encoded = 0

    def encode(self, message: ServerMessage) -> bytes:
        self.encoded += 1
        return super().encode(message)


@pytest.fixture(autouse=True)
def frames_take_no_time(monkeypatch) -> None:
    """Otherwise a test that loses the CPU in one frame would use up its user's share."""
    shares = partial(FrameShares, clock=lambda: 0.0)
    monkeypatch.setattr("presence_actors.edge.driver.driver.FrameShares", shares)


def driver_of(machine: Machine, log: list[str], **limits: int) -> GatewayDriver:
    """Return the driver of an open gateway without peers."""
    return GatewayDriver(
        machine,
        verifier=TokenVerifier(None),
        send_peer=lambda _to, _messages: None,
        on_broken=lambda error: log.append(repr(error)),
        limits=EdgeLimits(**limits),
    )


def greeted(driver: GatewayDriver, conn: FakeConn, adapter: NativeAdapter) -> ConnectionId:
    """Open a connection and send hello."""
    connection = driver.opened(conn, adapter=adapter, address="127.0.0.1")
    driver.received(connection, '{"type":"hello","token":"dev:alice"}')
    return connection


async def final_log(driver: GatewayDriver, log: list[str]) -> list[str]:
    """Return the log as it is after a few iterations of the event loop, and stop the driver."""
    for _ in range(3):
        await asyncio.sleep(0)
    lines = log.copy()
    driver.stop("end of the story")
    return lines


async def test_a_message_is_encoded_once_whatever_the_number_of_clients() -> None:
    """Each connection is flushed once, however many frames it gets."""
    machine, log = Machine(), list[str]()
    driver = driver_of(machine, log)
    adapter = CountingAdapter()
    first, second = (greeted(driver, FakeConn(log, name), adapter) for name in "ab")
    machine.effects = [
        Deliver([first, second], Ok(id=1)),
        Deliver([second], Ok(id=2)),
    ]
    driver.drain("now")
    assert adapter.encoded == 2
    assert await final_log(driver, log) == [
        'a write {"type":"ok","id":1}',
        'b write {"type":"ok","id":1}',
        'b write {"type":"ok","id":2}',
        "a flush",
        "b flush",
    ]


async def test_a_broadcast_is_encoded_once_for_native_clients_and_a_slow_reader_misses_it() -> None:
    machine, log = Machine(), list[str]()
    driver = driver_of(machine, log, lag_bytes_max=100)
    adapter, conns = CountingAdapter(), [FakeConn(log, name) for name in "abc"]
    connections = [greeted(driver, conn, adapter) for conn in conns]
    conns[1].unsent_bytes = 101
    machine.effects = [PassOn(connections, Said(Topic("default/room:a"), "e", b"1"))]
    driver.drain("now")
    assert (adapter.encoded, driver.counts["broadcasts_missed"]) == (1, 1)
    frame = '{"type":"message","topic":"room:a","event":"e","payload":1}'
    assert await final_log(driver, log) == [
        f"a write {frame}",
        f"c write {frame}",
        "a flush",
        "c flush",
    ]


async def test_the_first_part_of_a_large_room_goes_before_the_next_is_encoded() -> None:
    """In a room of 100,000, a client gets entries before all 200 parts are encoded."""
    machine, log = Machine(), list[str]()
    driver = driver_of(machine, log)
    alice = greeted(driver, FakeConn(log, "a"), NativeAdapter())
    machine.effects = [
        Deliver([alice], Snap(topic="room:hall", state=[], part=0, last=False)),
        Deliver([alice], Snap(topic="room:hall", state=[], part=1, last=True)),
    ]
    driver.drain("now")
    machine.effects = []
    first = 'a write {"type":"snap","topic":"room:hall","state":[],"last":false}'
    rest = 'a write {"type":"snap","topic":"room:hall","state":[],"part":1}'
    assert await final_log(driver, log) == [first, "a flush", rest, "a flush"]


async def test_each_protocol_has_its_own_encoding() -> None:
    """A message is encoded once per adapter."""
    machine, log = Machine(), list[str]()
    driver = driver_of(machine, log)
    one, other = CountingAdapter(), CountingAdapter()
    connections = [greeted(driver, FakeConn(log, name), one) for name in "ab"]
    connections.append(greeted(driver, FakeConn(log, "c"), other))
    machine.effects = [Deliver(connections, Ok(id=1))]
    driver.drain("now")
    assert (one.encoded, other.encoded) == (1, 1)
    assert await final_log(driver, log) == [
        f'{name} write {{"type":"ok","id":1}}' for name in "abc"
    ] + [f"{name} flush" for name in "abc"]


async def test_nothing_is_written_to_a_connection_that_is_being_closed() -> None:
    """Earlier frames are still sent."""
    machine, log = Machine(), list[str]()
    driver = driver_of(machine, log)
    connection = greeted(driver, FakeConn(log, "a"), NativeAdapter())
    machine.effects = [
        Deliver([connection], Ok(id=1)),
        CloseClient(connection, 1012, "drain"),
        Deliver([connection], Ok(id=2)),
    ]
    driver.drain("now")
    driver.received(connection, '{"type":"ping"}')
    assert await final_log(driver, log) == [
        'a write {"type":"ok","id":1}',
        "a close 1012 drain",
        "a flush",
    ]


async def test_heartbeats_are_one_event_that_no_tick_overtakes() -> None:
    """Every spelling counts as a frame. Before hello, a heartbeat is refused like other frames."""
    machine, log = Machine(), list[str]()
    driver = driver_of(machine, log, arrivals_per_turn=3)
    alice, bob = (greeted(driver, FakeConn(log, name), NativeAdapter()) for name in "ab")
    stranger = driver.opened(FakeConn(log, "c"), adapter=NativeAdapter(), address="127.0.0.1")
    machine.events.clear()
    for connection in (bob, stranger, alice):
        driver.received(connection, '{"type":"ping","quiet":true}')
    driver.received(alice, '{"type": "ping", "quiet": true}')
    for _ in range(3):
        await asyncio.sleep(0)
    driver.host._on_due()
    assert machine.events == [
        ClientSent(alice, Ping(quiet=True)),
        HeartbeatsReceived([bob, alice]),
        DeadlineReached(),
    ]
    assert driver.counts["frames_in"] == 6
    assert "c close 4401 send hello first" in log
    driver.stop("end of the story")


async def test_a_sub_never_overtakes_a_hello_that_waits_for_its_turn() -> None:
    """Only one client is admitted per iteration, so the other hellos are queued."""
    machine, log = Machine(), list[str]()
    driver = driver_of(machine, log, arrivals_per_turn=1)
    clients = [greeted(driver, FakeConn(log, name), NativeAdapter()) for name in "abc"]
    for connection in clients:
        driver.received(connection, '{"type":"sub","topics":["room:lobby"]}')
    assert clients[-1] not in [event.connection for event in machine.events]
    for _ in range(10):
        await asyncio.sleep(0)
    frames = [event for event in machine.events if isinstance(event, ClientSent)]
    for connection in clients:
        own = [type(frame.message) for frame in frames if frame.connection == connection]
        assert own == [Hello, Sub]
    driver.stop("end of the story")


async def test_effects_for_a_connection_that_is_gone_are_dropped() -> None:
    """The connection may close before the machine learns of it."""
    machine, log = Machine(), list[str]()
    driver = driver_of(machine, log)
    gone = greeted(driver, FakeConn(log, "a"), NativeAdapter())
    driver.closed(gone)
    driver.closed(gone)
    machine.effects = [Deliver([gone], Ok(id=1)), CloseClient(gone, 4508, "idle")]
    driver.drain("now")
    assert driver.connections == 0
    assert await final_log(driver, log) == []


async def test_slowness_depends_on_the_backlog_before_the_batch() -> None:
    """The check runs at the first frame, so a slow client gets no part of the batch."""
    machine, log = Machine(), list[str]()
    driver = driver_of(machine, log, unsent_bytes_max=100)
    slow, quick = FakeConn(log, "slow"), FakeConn(log, "quick")
    slow.unsent_bytes, quick.unsent_bytes = 101, 100
    connections = [greeted(driver, conn, NativeAdapter()) for conn in (slow, quick)]
    for connection in connections:
        driver._clients[connection].backlog_min = 0
    # The client is already reported as lagging, so it gets only essential frames.
    driver._clients[connections[0]].lagging = True
    machine.effects = [Deliver(connections, Ok(id=1)), Deliver(connections, Ok(id=2))]
    driver.drain("now")
    assert await final_log(driver, log) == [
        "slow close 4513 too slow to read",
        'quick write {"type":"ok","id":1}',
        'quick write {"type":"ok","id":2}',
        "quick flush",
    ]


class FakeDialog:
    """A fake dialog that introduces its client on the first frame."""

    def receive(self, _data: str | bytes) -> Turn:
        """Return an introduction."""
        return Turn(introduction=Introduction(family="f", device="web", topic="room:r", meta={}))

    def on_message(self, message: ServerMessage) -> Turn:
        """Return one frame per message."""
        return Turn(frames=[NativeAdapter().encode(message)])

    def on_broadcast(self, _said: Said) -> Turn:
        """Ignore the broadcast."""
        return Turn()

    def close_code(self, code: int) -> int:
        return code

    def closed(self) -> None:
        """Do nothing."""


async def test_a_stock_client_that_is_behind_is_paced_and_not_closed() -> None:
    """As for a native client, the machine is notified when it lags and when it catches up."""
    machine, log = Machine(), list[str]()
    driver = driver_of(machine, log, lag_bytes_max=10, unsent_bytes_max=100)
    conn = FakeConn(log, "a")
    identity = Identity(Namespace("default"), UserId("gus"))
    connection = driver.opened_dialog(
        conn, dialog=FakeDialog(), identity=identity, address="127.0.0.1"
    )
    driver.received(connection, "hello")
    machine.effects = [Deliver([connection], Ok(id=1))]
    conn.unsent_bytes = 101
    driver._clients[connection].backlog_min = 0
    driver.drain("now")
    assert ClientLagging(connection) in machine.events
    conn.unsent_bytes = 0
    driver._delivery._slow_readers._check_caught_up(after_ms=1)
    assert machine.events[-1] == ClientCaughtUp(connection)
    await asyncio.sleep(0)
    assert log == ['a write {"type":"ok","id":1}', "a flush"]
    driver.stop("end of the story")


@pytest.mark.slow
async def test_a_large_fan_out_is_written_in_slices(monkeypatch: pytest.MonkeyPatch) -> None:
    """Other work runs between slices: 1,500 writes of 10 us exceed one iteration's budget."""
    machine, log = Machine(), list[str]()
    driver = driver_of(machine, log, arrivals_per_turn=2_000, admissions_burst=2_000)
    adapter = NativeAdapter()
    connections = [greeted(driver, FakeConn([], "a"), adapter) for _ in range(5)]
    flushed: list[int] = []
    monkeypatch.setattr(delivery, "monotonic", lambda: len(flushed) * 10e-6)
    for index in range(1_500):
        conn = FakeConn([], "b")
        conn.flush = lambda index=index: flushed.append(index)  # type: ignore[method-assign,misc]
        connections.append(greeted(driver, conn, adapter))
    machine.effects = [Deliver(connections, Ok(id=1))]
    driver.drain("now")
    await asyncio.sleep(0)
    assert 0 < len(flushed) <= 500
    for _ in range(10):
        await asyncio.sleep(0)
    assert flushed == list(range(1_500))


@pytest.mark.parametrize("ends", ["closed", "drain"])
async def test_frames_that_wait_for_a_batch_are_read_before_their_connection_ends(
    ends: str,
) -> None:
    """Otherwise a last change, or a `bye`, would be lost."""
    machine, log = Machine(), []
    ticker = Ticker(Knobs(batch_ms=3_600_000))
    driver = GatewayDriver(
        machine,
        verifier=TokenVerifier(None),
        send_peer=lambda _to, _messages: None,
        on_broken=log.append,
        ticker=ticker,
    )
    connection = greeted(driver, FakeConn(log, "a"), NativeAdapter())
    await asyncio.sleep(0)
    ticker._schedule._is_busy = True
    machine.events.clear()
    driver.received(connection, '{"type":"sub","topics":["room:a"]}')
    assert machine.events == []
    driver.closed(connection) if ends == "closed" else driver.drain("test")
    if ends == "closed":
        assert (machine.events, ticker.waiting) == ([], 2), "a close does not end the batch"
        ticker.catch_up()
    assert machine.events[0] == ClientSent(connection, Sub(topics=["room:a"]))


async def test_a_hello_waits_for_the_batch_with_the_frames_behind_it() -> None:
    machine, log, ticker = Machine(), [], Ticker(Knobs(batch_ms=3_600_000))
    driver = GatewayDriver(
        machine,
        verifier=TokenVerifier(None),
        send_peer=lambda _to, _messages: None,
        on_broken=log.append,
        ticker=ticker,
    )
    ticker._schedule._is_busy = True
    connection = greeted(driver, FakeConn(log, "a"), NativeAdapter())
    driver.received(connection, '{"type":"sub","topics":["room:a"]}')
    await asyncio.sleep(0)
    assert (machine.events, ticker.waiting) == ([], 2)
    ticker.catch_up()
    await asyncio.sleep(0)
    assert machine.events[2:] == [ClientSent(connection, Sub(topics=["room:a"]))]
    driver.stop("the end")


async def test_a_message_skips_the_batch_but_not_its_clients_frames_nor_an_overload() -> None:
    machine, log, ticker = Machine(), [], Ticker(Knobs(batch_ms=3_600_000))
    driver = GatewayDriver(
        machine,
        verifier=TokenVerifier(None),
        send_peer=lambda _to, _messages: None,
        on_broken=log.append,
        ticker=ticker,
    )
    ann, bob = (greeted(driver, FakeConn(log, name), NativeAdapter()) for name in "ab")
    await asyncio.sleep(0)
    ticker._schedule._is_busy = True
    machine.events.clear()
    say = '{"topic": "room:a", "event": "x", "type": "say"}'
    for connection, frame in [(ann, '{"type":"sub","topics":["room:a"]}'), (ann, say), (bob, say)]:
        driver.received(connection, frame)
    ticker._schedule.is_overloaded = True
    driver.received(bob, say)
    assert [(one.connection, one.is_batched) for one in machine.events] == [(bob, False)]
    ticker.catch_up()
    read = [(one.connection, type(one.message).__name__, one.is_batched) for one in machine.events]
    assert read[1:] == [(ann, "Sub", True), (ann, "Speak", True), (bob, "Speak", True)]
    machine.is_flooded = True
    driver.received(bob, say)
    assert (ticker.waiting, driver.counts["broadcasts_dropped"]) == (0, 1)
    driver.stop("end of the story")


@pytest.mark.parametrize("count", [20, 40])
async def test_frames_behind_a_waiting_hello_keep_their_order_up_to_a_limit(count: int) -> None:
    machine, log = Machine(), list[str]()
    machine.backlog = 1
    driver = driver_of(machine, log, backlog_max=0)
    connection = greeted(driver, FakeConn(log, "a"), NativeAdapter())
    for number in range(count):
        driver.received(connection, f'{{"type":"ping","t":{number}}}')
    assert (machine.events, driver.unauthenticated) == ([], 0)
    while driver.admission.waiting:  # noqa: ASYNC110  # until the next step
        await asyncio.sleep(0)
    sent = [one.message for one in machine.events if isinstance(one, ClientSent)]
    assert sent == ([Hello(), *(Ping(t=n) for n in range(20))] if count == 20 else [])
    assert any("close 4529" in line for line in log) == (count == 40)
    driver.stop("end of the story")


async def test_long_ticks_starve_neither_a_fan_out_nor_a_pong(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    machine, log, ticks_s = Machine(), list[str](), 0.0
    driver, adapter = driver_of(machine, log), NativeAdapter()
    monkeypatch.setattr(delivery, "monotonic", lambda: ticks_s + len(log) * 20e-6)
    conns = (FakeConn(log, str(number)) for number in range(1_500))
    connections = [driver.opened(one, adapter=adapter, address="") for one in conns]
    machine.effects = [
        Deliver(connections, Ok(id=1)),
        Deliver(connections[-1:], Pong(t=1, server_ms=1)),
    ]
    driver.drain("now")
    assert log[-1] == "1499 flush"
    await asyncio.sleep(0)
    assert driver.queue_lengths()["socket_writes"] == 1_250
    ticks_s += 0.1
    await asyncio.sleep(0)
    assert driver.queue_lengths()["socket_writes"] == 0

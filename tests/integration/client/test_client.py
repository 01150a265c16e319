"""The client against gateways on loopback: what an application sees, and what the wire carries."""

import asyncio
import functools
import gc
import socket
from collections.abc import Awaitable, Callable
from contextlib import AbstractAsyncContextManager
from typing import Any

import aiohttp
import pytest
from aiohttp import test_utils, web

from presence_actors import (
    Connected,
    Ended,
    Interrupted,
    Join,
    Knobs,
    Leave,
    PresenceClient,
    Refused,
    SessionLost,
    Status,
    Unavailable,
    Update,
    UsageError,
    UserStatus,
    connect,
)
from presence_actors.client.events import EVENTS_MAX, EventStream
from presence_actors.core.grants import Action
from presence_actors.core.instants import WallMs
from presence_actors.core.vocabulary import Err, ErrorCode, Hello, Patch, Set, Sub, Unset
from presence_actors.wire.native import SUBPROTOCOL
from tests.unit.core.session.test_machine import ConstantRng

pytestmark = [pytest.mark.sockets, pytest.mark.usefixtures("play")]

Cluster = Callable[[int], AbstractAsyncContextManager[list[Any]]]

SINCE = WallMs(1_700_000_000_000)


def client_of(gateways: list[Any], user: str = "alice", **options: Any) -> PresenceClient:
    """Return a client with short reconnect delays."""
    knobs = Knobs(reconnect_jitter_ms=100, reconnect_ms_max=200)
    return connect(
        [gateway.url for gateway in gateways],
        f"dev:{user}",
        knobs=knobs,
        timeout_s=10,
        request_timeout_s=10,
        **options,
    )


async def next_of[T](stream: EventStream[Any], kind: type[T]) -> T:
    """Return the next event of the given type."""
    async for event in stream:
        if isinstance(event, kind):
            return event
    pytest.fail(f"the stream ended before a {kind.__name__}")


async def test_two_clients_see_each_other_come_change_and_go(cluster: Cluster) -> None:
    """A join, an update and a leave of bob reach alice, each once, with what changed."""
    async with cluster(1) as gateways, client_of(gateways) as alice:
        room = await alice.join("lobby", meta={"mood": "curious"})
        assert list(room.who()) == ["alice"]
        async with client_of(gateways, "bob", device="mobile") as bob:
            bobs = await bob.join("lobby", meta={"mood": "glad", "color": "red"})
            assert list(bobs.who()) == ["alice", "bob"]
            await bobs.update(mood="busy", color=None)
            assert bobs.meta == {"mood": "busy"}
            await bob.set_status("away")
        events = [await anext(room.stream) for _ in range(4)]
    joined, updated, away, left = events
    assert isinstance(joined, Join)
    assert (joined.user, joined.entry.device) == ("bob", "mobile")
    assert isinstance(updated, Update)
    assert updated.entry.meta == {"mood": "busy"}
    assert updated.previous.meta == {"mood": "glad", "color": "red"}
    assert isinstance(away, Update)
    assert away.entry.status == "away"
    assert isinstance(left, Leave)
    assert left.reason == "left"
    assert [event async for event in room] == []


async def test_a_watch_reports_statuses_independent_of_rooms(cluster: Cluster) -> None:
    """A watch has the initial statuses, including offline ones, and then yields each change."""
    async with cluster(1) as gateways, client_of(gateways) as alice:
        names = ["bob", "user:42", "Zoe\u0308"]
        watch = await alice.watch(names)
        assert list(watch.statuses) == ["bob", "user:42", "Zo\u00eb"]
        for name in names:
            assert watch.has(name)
            assert name in watch.statuses
            assert watch.statuses[name] == watch.statuses.get(name)
            assert watch.statuses[name].status is UserStatus.OFFLINE
        async with client_of(gateways, "bob") as bob:
            await bob.set_intent("dnd", text="in a meeting")
            first, second = [await anext(watch.stream) for _ in range(2)]
        assert isinstance(first, Status)
        assert (first.user, first.status) == ("bob", "online")
        assert first.previous == UserStatus.OFFLINE
        assert (second.status, second.text) == ("dnd", "in a meeting")
        await watch.close()
        assert watch.statuses == {}
        assert gateways[0].connections[0].users == set()


async def test_a_lost_gateway_causes_an_interruption_but_no_join_or_leave(cluster: Cluster) -> None:
    """The session resumes on the next gateway: its state is resent, without joins or leaves."""
    async with cluster(2) as gateways, client_of(gateways) as alice:
        events = alice.events()
        room = await alice.join("lobby", meta={"mood": "curious"})
        await alice.join("design")
        session = alice.session
        await gateways[0].stop()
        assert (await next_of(events, Interrupted)).retry_ms < 1_000
        assert (await next_of(events, Connected)).resumed
        await room.update(mood="glad")
        hello = gateways[1].received[0]
        assert isinstance(hello, Hello)
        assert (hello.session, hello.resume) == (session, 1)
        said = [type(message) for message in gateways[1].received]
        assert said == [Hello, Set, Set, Sub, Sub, Patch]
        changed = await anext(room.stream)
        while not isinstance(changed, Update):
            assert not isinstance(changed, Join | Leave)
            changed = await anext(room.stream)
        assert changed.entry.meta == {"mood": "glad"}


async def test_a_connection_lost_during_a_pong_is_restored(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The session resumes when aiohttp raises inside `receive` while it replies to a ping."""
    pong = aiohttp.ClientWebSocketResponse.pong
    lost: list[bytes] = []

    async def lose(socket: aiohttp.ClientWebSocketResponse, message: bytes = b"") -> None:
        if not lost:
            lost.append(message)
            connection = socket._response.connection  # no public accessor
            assert connection is not None
            assert connection.transport is not None
            connection.transport.abort()
        await pong(socket, message)

    monkeypatch.setattr(aiohttp.ClientWebSocketResponse, "pong", lose)

    async with cluster(1) as gateways, client_of(gateways) as alice:
        events = alice.events()
        await gateways[0].connections[-1].socket.ping(b"are you there?")
        assert isinstance(await next_of(events, Interrupted), Interrupted)
        assert isinstance(await next_of(events, Connected), Connected)
        assert lost == [b"are you there?"]


async def test_a_dropped_connection_is_restored_automatically(cluster: Cluster) -> None:
    """After `drop`, the same session reconnects with a higher resume number."""
    async with cluster(1) as gateways, client_of(gateways) as alice:
        events = alice.events()
        session = alice.session
        await alice.drop()
        await next_of(events, Interrupted)
        assert not alice.connected
        await next_of(events, Connected)
        assert alice.session == session
        assert [hello.resume for hello in gateways[0].received_of(Hello)] == [0, 1]


async def test_a_request_outlives_the_connection_it_was_made_on(cluster: Cluster) -> None:
    """A request sent to an unresponsive gateway is answered by the next gateway."""
    async with cluster(2) as gateways, client_of(gateways) as alice:
        room = await alice.join("lobby", meta={"a": 1})
        gateways[0].is_silent = True
        asked = asyncio.create_task(room.update(b=2))
        await gateways[0].until(lambda: len(gateways[0].received_of(Patch)) == 1)
        await gateways[0].close_all(1011, "broke")
        await asked
        assert gateways[1].received[1] == Set(
            id=gateways[1].received[1].id,
            topic="room:lobby",
            meta={"a": 1, "b": 2},
            since=SINCE,
        )


async def test_a_gateway_that_does_not_answer_is_left_for_another_one(cluster: Cluster) -> None:
    """Pings without an answer: the client goes to the next gateway."""
    async with cluster(2) as gateways:
        gateways[0].heartbeat_ms = 50
        async with client_of(gateways) as alice:
            events = alice.events()
            gateways[0].is_silent = True
            interrupted = await next_of(events, Interrupted)
            assert "did not answer within 37 ms" in interrupted.reason
            assert not alice.connected
            assert (await next_of(events, Connected)).gateway == "a/g1"
            await gateways[0].until(lambda: not gateways[0].connections)


async def test_a_configured_and_advertised_gateway_is_listed_once(cluster: Cluster) -> None:
    """It is configured without the path and advertised with it, and must not be tried twice."""
    async with cluster(2) as gateways:
        gateways[0].others = [f"{gateway.url}/ws" for gateway in gateways]
        async with client_of(gateways[:1]) as alice:
            assert alice.inspect().urls == gateways[0].others


async def test_an_abandoned_client_sends_no_bye(cluster: Cluster) -> None:
    """`abandon` acts like a killed process: it sends no `Bye`, so the grace period applies."""
    async with cluster(1) as gateways:
        alice = client_of(gateways)
        await alice.open()
        await alice.join("lobby")
        await alice.abandon()
        await gateways[0].until(lambda: not gateways[0].connections)
        assert list(gateways[0].world.rooms["room:lobby"]) == ["s1/room:lobby"]
        with pytest.raises(UsageError, match="is closed"):
            await alice.set_status("away")


async def test_a_client_can_be_abandoned_while_its_connection_is_dropped(cluster: Cluster) -> None:
    """Concurrent calls of `drop` and `abandon` both return."""
    async with cluster(1) as gateways:
        alice = client_of(gateways)
        await alice.open()
        await asyncio.gather(alice.drop(), alice.abandon())


async def test_leaving_a_room_unsubscribes_from_it(cluster: Cluster) -> None:
    """`leave` removes the entry and the subscription, and ends the room's stream."""
    async with cluster(1) as gateways, client_of(gateways) as alice:
        room = await alice.join("lobby")
        await room.leave()
        assert len(gateways[0].received_of(Unset)) == 1
        assert gateways[0].connections[0].topics == set()
        assert [event async for event in room] == []
        with pytest.raises(UsageError, match="room:lobby is not joined"):
            await room.update(mood="gone")


async def test_a_room_can_be_observed_without_being_in_it(cluster: Cluster) -> None:
    """An observer sees the members, and is not listed as one."""
    async with (
        cluster(1) as gateways,
        client_of(gateways) as alice,
        client_of(gateways, "bob") as bob,
    ):
        await alice.join("lobby")
        room = await bob.observe("room:lobby")
        assert list(room.who()) == ["alice"]
        with pytest.raises(UsageError, match="not joined"):
            await room.update(mood="sly")


@pytest.mark.parametrize(
    ("code", "message"),
    [(ErrorCode.FORBIDDEN, "refused: forbidden"), (ErrorCode.TOO_MANY, "refused: too_many")],
)
async def test_a_refusal_raises_with_the_gateways_message(
    cluster: Cluster, code: ErrorCode, message: str
) -> None:
    """A refused request has no effect, and is not resent after a reconnect."""
    async with cluster(1) as gateways, client_of(gateways) as alice:
        gateways[0].refusals[Set] = code
        with pytest.raises(UsageError, match=message) as caught:
            await alice.join("lobby")
        assert caught.value.definite
        assert alice.inspect().rooms == []


async def test_a_refused_token_ends_the_attempt_at_once(cluster: Cluster) -> None:
    """The client does not retry, and the error names the remedy."""
    async with cluster(1) as gateways:
        client = connect(gateways[0].url, "forged")
        with pytest.raises(UsageError, match=r"refused the token.*presence token"):
            await client.open()


async def test_a_token_is_reused_only_if_its_attempt_reached_no_gateway(cluster: Cluster) -> None:
    """Otherwise each round through dead gateways would multiply the load on the app server."""
    calls: list[None] = []

    def token() -> str:
        calls.append(None)
        return "dev:alice"

    with socket.socket() as dead:
        dead.bind(("127.0.0.1", 0))
        async with cluster(1) as gateways:
            urls = [f"ws://127.0.0.1:{dead.getsockname()[1]}", gateways[0].url]
            async with connect(urls, token, rng=ConstantRng(0.0)) as alice:
                assert len(calls) == 1
                events = alice.events()
                await gateways[0].close_all(1011, "broke")
                await next_of(events, Connected)
                assert len(calls) == 2


async def test_a_session_that_the_gateway_ends_raises_at_every_reader(cluster: Cluster) -> None:
    """A 44xx close code is final: readers and later requests get `SessionLost`."""
    async with cluster(1) as gateways, client_of(gateways) as alice:
        room = await alice.join("lobby")
        events = alice.events()
        await gateways[0].close_all(4409, "another connection took the session")
        assert (await next_of(events, Ended)).code == 4409
        with pytest.raises(SessionLost, match="another connection took the session"):
            async for _ in room:
                pass
        with pytest.raises(SessionLost):
            await alice.set_status("away")


async def test_an_unreachable_gateway_raises_an_error_with_its_address() -> None:
    """If nothing listens, `open` raises `Unavailable` with the address within the timeout."""
    client = connect("ws://127.0.0.1:1", "dev:alice", timeout_s=0.2)
    with pytest.raises(Unavailable, match=r"127\.0\.0\.1:1"):
        await client.open()


@pytest.mark.parametrize(
    ("call", "words"),
    [
        (lambda client: client.set_status("busy"), "status is 'busy'; give one of"),
        (lambda client: client.join("x" * 200), "200 characters; at most 128"),
        (lambda client: client.join("user:bob"), "which only the gateway writes"),
        (lambda client: client.join("lobby", {"x": "y" * 5000}), "at most 4096"),
        (lambda client: client.join("lobby", {"x": object()}), "cannot be written as JSON"),
        (
            lambda client: client.join(
                "lobby", functools.reduce(lambda inner, _: {"x": inner}, range(10_000), {})
            ),
            "nested more than",
        ),
        (lambda client: client.watch(["bob", ""]), "user is empty"),
        (lambda client: client.set_intent("sleepy"), "status is 'sleepy'"),
        (lambda client: client.set_intent("away", until=1_798_054_453), "and not seconds"),
        (lambda client: client.join("lobby", {"x": float("nan")}), "a number is NaN"),
        (lambda client: client.join("lobby", {"x": [(1, -float("inf"))]}), "a number is NaN"),
    ],
)
async def test_a_bad_argument_is_refused_before_anything_is_sent(
    cluster: Cluster, call: Callable[[PresenceClient], Awaitable[object]], words: str
) -> None:
    """The error names the problem and the allowed values, and the gateway receives nothing."""
    async with cluster(1) as gateways, client_of(gateways) as alice:
        with pytest.raises(UsageError, match=words):
            await call(alice)
        assert [type(message) for message in gateways[0].received] == [Hello]


@pytest.mark.parametrize(
    ("arguments", "words"),
    [
        (("localhost:4000", "dev:alice"), "is not the address of a gateway"),
        (([], "dev:alice"), "no gateway is given"),
        (("ws://127.0.0.1:4000", ""), "the token is empty"),
    ],
)
def test_a_client_that_could_never_connect_is_refused(
    arguments: tuple[Any, str], words: str
) -> None:
    """Invalid arguments raise immediately, not after a timeout."""
    with pytest.raises(UsageError, match=words):
        connect(*arguments)


def test_an_unknown_encoding_is_refused() -> None:
    """The error lists the supported encodings."""
    with pytest.raises(UsageError, match=r"encoding is 'xml'.* json, msgpack"):
        connect("ws://127.0.0.1:4000", "dev:alice", encoding="xml")


async def test_a_reader_that_falls_far_behind_gets_an_error() -> None:
    """On overflow the events are dropped; the reader gets one error and can continue."""
    stream: EventStream[int] = EventStream("all events")
    for number in range(EVENTS_MAX + 5):
        stream.put(number)
    with pytest.raises(UsageError, match="10005 events were dropped"):
        await anext(stream)
    stream.put(7)
    assert await anext(stream) == 7


async def test_a_refused_handshake_is_reported_with_its_likely_cause() -> None:
    async with test_utils.TestServer(web.Application()) as other:
        with pytest.raises(Unavailable, match=r"HTTP 404 .*any proxy passes WebSockets"):
            await connect(str(other.make_url("/")), "dev:alice", timeout_s=0.5).open()


@pytest.mark.parametrize("end", ["abandon", "drop"])
async def test_an_abort_at_any_step_of_the_handshake_leaves_no_failed_task(end: str) -> None:
    """Ctrl-C ends a client at any moment, and asyncio would print such a task's traceback."""
    failures: list[object] = []
    asyncio.get_running_loop().set_exception_handler(lambda _, context: failures.append(context))
    answered = asyncio.Event()

    async def upgrade(request: web.Request) -> web.WebSocketResponse:
        response = web.WebSocketResponse(protocols=[SUBPROTOCOL])
        await response.prepare(request)
        answered.set()
        await response.receive()
        return response

    application = web.Application()
    application.router.add_get("/ws", upgrade)
    async with test_utils.TestServer(application) as server:
        for turns in range(6):
            answered.clear()
            client = connect(f"ws://127.0.0.1:{server.port}", "dev:alice")
            opening = asyncio.create_task(client.open())
            await answered.wait()
            for _ in range(turns):
                await asyncio.sleep(0)
            await getattr(client, end)()
            await asyncio.wait([opening], timeout=0.005)
            opening.cancel()
            await asyncio.gather(opening, return_exceptions=True)
    gc.collect()
    assert failures == []


@pytest.mark.parametrize("is_read", [False, True])
async def test_a_refusal_that_nothing_reads_is_logged_once(
    cluster: Cluster, caplog: pytest.LogCaptureFixture, *, is_read: bool
) -> None:
    async with cluster(1) as gateways, client_of(gateways) as alice:
        events = alice.events() if is_read else None
        for _ in range(2):
            await alice.join("table")
            gateways[0].connections[0].send(
                Err(
                    code=ErrorCode.FORBIDDEN,
                    message="alice may not join table",
                    topic="room:table",
                    action=Action.JOIN,
                )
            )
            await alice.set_status("online")
        if events is not None:
            assert (await next_of(events, Refused)).action == "join"
    warning = "RefusalUnhandled code=forbidden reason='alice may not join table'"
    assert caplog.messages == ([] if is_read else [warning])


@pytest.mark.parametrize(
    ("code", "logged"), [(4401, ["RefusalUnhandled code=4401 reason='why'"]), (4403, [])]
)
async def test_an_end_that_nothing_reads_is_logged_unless_it_is_a_kick(
    cluster: Cluster, caplog: pytest.LogCaptureFixture, code: int, logged: list[str]
) -> None:
    async with cluster(1) as gateways, client_of(gateways) as alice:
        await gateways[0].close_all(code, "why")
        with pytest.raises(SessionLost):
            await alice.set_status("away")
    assert caplog.messages == logged


async def test_a_room_that_was_left_is_not_complete(cluster: Cluster) -> None:
    async with cluster(1) as gateways, client_of(gateways) as alice:
        await (room := await alice.join("lobby")).leave()
        assert room.view.quality == "partial"


@pytest.mark.parametrize("end", ["kick", "close", "abandon"])
async def test_nothing_is_certain_after_the_end(cluster: Cluster, end: str) -> None:
    async with cluster(1) as gateways, client_of(gateways) as alice:
        room, watch = await alice.join("lobby"), await alice.watch(["bob"])
        assert (room.view.quality, watch.statuses["bob"].certain) == ("complete", True)
        if end == "kick":
            await gateways[0].close_all(4403, "why")
            assert not (await anext(aiter(watch))).certain
        else:
            await getattr(alice, end)()
        assert (room.view.quality, watch.statuses["bob"].certain) == ("partial", False)

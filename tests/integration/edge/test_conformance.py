"""Conformance with RFC 6455, for each socket library on each event loop.

The cases follow the Autobahn test suite, as far as it applies to the gateway's protocols: framing,
pings, reserved bits, opcodes, fragments, UTF-8, closing, limits.
"""

import asyncio

import pytest

from presence_actors.config import SocketLibrary
from presence_actors.core.effects import Deliver, PingSocket
from presence_actors.core.events import (
    ClientConnected,
    ClientDisconnected,
    ClientSent,
    SocketAnswered,
)
from presence_actors.core.limits import CLIENT_FRAME_BYTES_MAX
from presence_actors.core.vocabulary import Ok, Ping
from presence_actors.edge.driver.limits import EdgeLimits
from tests.integration.edge.raw_socket import (
    BINARY,
    CLOSE,
    CONTINUATION,
    FINAL,
    PING,
    PONG,
    TEXT,
    RawSocket,
    frame,
    text,
)
from tests.integration.edge.scripted import STEP_SECONDS, Gateway, Play, witness

pytestmark = pytest.mark.sockets

QUESTION = b'{"type":"ping","t":5}'


async def expect_failure(gateway: Gateway, *sent: bytes, code: int) -> None:
    """Check that sending this closes the connection with `code`, and affects no other client."""
    async with witness(gateway):
        raw = await RawSocket.open(gateway)
        for data in sent:
            raw.send(data)
        assert await raw.end() == code
        assert (await gateway.machine.until(ClientDisconnected)).orderly is False


# -------------------------------------------------------------------------------------- framing


@pytest.mark.parametrize("size", [21, 125, 126, 127, 65_535, CLIENT_FRAME_BYTES_MAX])
async def test_a_text_of_any_length_is_read(play: Play, size: int) -> None:
    """Covers each length encoding, and the largest accepted size."""
    async with Gateway() as gateway, witness(gateway):
        raw = await RawSocket.open(gateway)
        raw.send(frame(FINAL | TEXT, QUESTION.ljust(size)))
        assert b'"t":5' in (await raw.frame()).payload


async def test_a_frame_that_comes_in_single_bytes_is_read(play: Play) -> None:
    """Header, mask and payload may arrive separately."""
    async with Gateway() as gateway:
        raw = await RawSocket.open(gateway)
        await raw.send_slowly(frame(FINAL | TEXT, QUESTION.ljust(300)))
        assert b'"t":5' in (await raw.frame()).payload


async def test_a_binary_message_is_distinguished_from_text(play: Play) -> None:
    """Both unfragmented and fragmented, it is a bad frame in a protocol of texts."""
    async with Gateway() as gateway, witness(gateway):
        raw = await RawSocket.open(gateway)
        pieces = frame(BINARY, QUESTION[:4]) + frame(FINAL | CONTINUATION, QUESTION[4:])
        for message in (frame(FINAL | BINARY, QUESTION), pieces):
            raw.send(message)
            answer = (await raw.frame()).payload
            assert b"bad_frame" in answer
            assert b"binary" in answer
        assert await raw.is_served()


@pytest.mark.parametrize(
    "wrong",
    [
        *(
            pytest.param(frame(FINAL | bits << 4 | TEXT, QUESTION), id=f"reserved bits {bits:03b}")
            for bits in range(1, 8)
        ),
        *(
            pytest.param(frame(FINAL | opcode, QUESTION), id=f"opcode {opcode:#x}")
            for opcode in (*range(3, 8), *range(11, 16))
        ),
        pytest.param(frame(FINAL | PING, b"x" * 126), id="a ping of 126 bytes"),
        pytest.param(frame(FINAL | CLOSE, b"\x03\xe8" + b"x" * 124), id="a close of 126 bytes"),
        pytest.param(frame(PING), id="a ping in pieces"),
        pytest.param(frame(FINAL | CONTINUATION, b"x"), id="a piece without a beginning"),
        pytest.param(frame(TEXT, b"x") + frame(FINAL | TEXT, b"y"), id="a text within a text"),
    ],
)
async def test_a_frame_that_breaks_the_protocol_ends_the_connection(
    play: Play, wrong: bytes
) -> None:
    """The close code is 1002, as the standard requires. Other clients are unaffected."""
    async with Gateway() as gateway:
        await expect_failure(gateway, wrong, code=1002)
        assert Ping(t=5) not in [sent.message for sent in gateway.machine.told(ClientSent)]


@pytest.mark.parametrize(
    "wrong",
    [
        pytest.param(frame(FINAL | TEXT, QUESTION, mask=b""), id="not masked"),
        *(
            pytest.param(frame(FINAL | CLOSE, code.to_bytes(2, "big")), id=f"code {code}")
            for code in (0, 1006, 5000, 65_535)
        ),
    ],
)
async def test_picows_rejects_violations_that_aiohttp_tolerates(
    play: Play, sockets: SocketLibrary, wrong: bytes
) -> None:
    """These harm only their sender, so aiohttp's leniency is acceptable."""
    if sockets is SocketLibrary.AIOHTTP:
        pytest.skip("aiohttp takes frames without a mask, and codes that never stand in a frame")

    async with Gateway() as gateway:
        await expect_failure(gateway, wrong, code=1002)


@pytest.mark.parametrize("size", [CLIENT_FRAME_BYTES_MAX + 1, 1 << 40])
async def test_an_oversized_frame_is_refused_by_its_header(play: Play, size: int) -> None:
    """A client that keeps sending can still read the close frame."""
    async with Gateway() as gateway:
        head = bytes((FINAL | TEXT, 0xFF)) + size.to_bytes(8, "big") + bytes(4)
        await expect_failure(gateway, head, b"x" * 500_000, code=1009)


async def test_input_after_an_invalid_frame_is_discarded(play: Play) -> None:
    """A client may keep sending until the connection closes."""
    async with Gateway() as gateway:
        raw = await RawSocket.open(gateway)
        raw.send(frame(FINAL | 3, b""))
        for _ in range(50):
            raw.send(text(QUESTION.decode()))
        assert await raw.end() == 1002
        await gateway.machine.until(ClientDisconnected)
        assert gateway.driver.connections == 0


# ---------------------------------------------------------------------------------------- pings


@pytest.mark.parametrize("payload", [b"", b"hello", b"\x00\xff\xfe", b"x" * 125])
async def test_a_ping_is_answered_with_its_payload(play: Play, payload: bytes) -> None:
    """Any payload is echoed, up to the standard's limit."""
    async with Gateway() as gateway:
        raw = await RawSocket.open(gateway)
        raw.send(3 * frame(FINAL | PING, payload))
        for _ in range(3):
            assert await raw.frame() == (FINAL | PONG, payload)


async def test_an_unsolicited_pong_is_ignored(play: Play) -> None:
    """It may serve as a one-way heartbeat."""
    async with Gateway() as gateway:
        raw = await RawSocket.open(gateway)
        raw.send(frame(FINAL | PONG, b"unasked"))
        assert await raw.is_served()


async def test_the_machine_can_ping_and_is_told_of_one_pong(play: Play) -> None:
    """So a client cannot cause events with further pongs."""
    async with Gateway() as gateway:
        raw = await RawSocket.open(gateway)
        assert await raw.is_served()
        (connection,) = [one.connection for one in gateway.machine.told(ClientConnected)]
        gateway.perform(PingSocket(connection))
        assert await raw.frame() == (FINAL | PING, b"")
        raw.send(2 * frame(FINAL | PONG, b""))
        assert await raw.is_served()
        assert gateway.machine.told(SocketAnswered) == [SocketAnswered(connection)]


# ------------------------------------------------------------------------------------- fragments


@pytest.mark.parametrize("count", [2, 5, 21])
async def test_a_fragmented_text_is_reassembled(play: Play, count: int) -> None:
    """Fragments may be empty, and interleaved with pings."""
    async with Gateway() as gateway:
        raw = await RawSocket.open(gateway)
        size = len(QUESTION) // count
        cuts = [QUESTION[n * size : (n + 1) * size] for n in range(count - 1)]
        last = QUESTION[(count - 1) * size :]
        raw.send(frame(TEXT, cuts[0]))
        for index, piece in enumerate(cuts[1:]):
            raw.send(frame(FINAL | PING, b"%d" % index) + frame(CONTINUATION, piece))
            assert await raw.frame() == (FINAL | PONG, b"%d" % index)
        raw.send(frame(CONTINUATION) + frame(FINAL | CONTINUATION, last))
        assert b'"t":5' in (await raw.frame()).payload
        assert await raw.is_served()


# ----------------------------------------------------------------------------------------- UTF-8


async def test_a_character_may_span_fragments(play: Play) -> None:
    """Only the whole text must be valid UTF-8."""
    async with Gateway() as gateway:
        raw = await RawSocket.open(gateway)
        words = '{"type":"set","id":1,"topic":"room:κόσμε😀"}'.encode()
        for index in range(len(words)):
            raw.send(frame(CONTINUATION if index else TEXT, words[index : index + 1]))
        raw.send(frame(FINAL | CONTINUATION))
        assert b'"ok"' in (await raw.frame()).payload
        assert '"topic":"room:κόσμε😀"'.encode() in words


@pytest.mark.parametrize(
    "words",
    [
        pytest.param(b"\xce\xba\xe1\xbd\xb9\xcf\x83\xce\xbc\xce\xb5\xed\xa0\x80", id="surrogate"),
        pytest.param(b"\xc0\xaf", id="overlong"),
        pytest.param(b"\xf4\x90\x80\x80", id="beyond the last character"),
        pytest.param(b"\xce", id="cut off"),
        pytest.param(b"\xff", id="no start"),
    ],
)
@pytest.mark.parametrize("pieces", [1, 2])
async def test_invalid_utf_8_closes_with_1007(play: Play, words: bytes, pieces: int) -> None:
    async with Gateway() as gateway:
        whole = frame(FINAL | TEXT, words)
        cut = frame(TEXT, words[:1]) + frame(FINAL | CONTINUATION, words[1:])
        await expect_failure(gateway, whole if pieces == 1 else cut, code=1007)


# --------------------------------------------------------------------------------------- closing


@pytest.mark.parametrize(
    "payload",
    [
        pytest.param(b"", id="no code"),
        *(
            pytest.param(code.to_bytes(2, "big") + reason, id=f"{code} {reason!r}")
            for code in (1000, 1001, 1003, 1007, 1011, 3000, 3999, 4000, 4999)
            for reason in (b"", b"bye")
        ),
        pytest.param(b"\x03\xe8" + b"x" * 123, id="the longest reason"),
    ],
)
async def test_a_client_that_closes_gets_its_answer(play: Play, payload: bytes) -> None:
    """The reply has the same code or 1000, and ends the stream. Later frames are ignored."""
    async with Gateway() as gateway:
        raw = await RawSocket.open(gateway)
        raw.send(frame(FINAL | CLOSE, payload) + text(QUESTION.decode()))
        answer = await raw.frame()
        assert answer.first == FINAL | CLOSE
        # aiohttp replies with 1000 to any close code.
        said = int.from_bytes(payload[:2], "big") if payload else None
        assert answer.code in (said, 1000)
        await gateway.machine.until(ClientDisconnected)
        assert Ping(t=5) not in [sent.message for sent in gateway.machine.told(ClientSent)]


@pytest.mark.parametrize(
    ("payload", "code"),
    [
        pytest.param(b"\x03", 1002, id="half a code"),
        *(
            pytest.param(code.to_bytes(2, "big"), 1002, id=str(code))
            for code in (999, 1004, 1005, 1016, 1100, 2000, 2999)
        ),
        pytest.param(b"\x03\xe8\xff", 1007, id="a reason that is not UTF-8"),
    ],
)
async def test_an_invalid_close_frame_gets_an_error_code(
    play: Play, payload: bytes, code: int
) -> None:
    """The disconnect does not count as orderly."""
    async with Gateway() as gateway:
        raw = await RawSocket.open(gateway)
        raw.send(frame(FINAL | CLOSE, payload))
        assert await raw.end() == code
        assert (await gateway.machine.until(ClientDisconnected)).orderly is False


async def test_the_closing_handshake_completes_when_the_client_answers(play: Play) -> None:
    """The client receives the close code, and the stream ends after its reply."""
    async with Gateway() as gateway:
        raw = await RawSocket.open(gateway)
        raw.send(text('{"type":"bye"}'))
        assert await raw.end() == 1000
        assert gateway.driver.connections == 0


async def test_a_client_that_is_closed_and_does_not_answer_is_cut_off(play: Play) -> None:
    """The timeout is `close_ms`."""
    async with Gateway(limits=EdgeLimits(close_ms=100)) as gateway:
        raw = await RawSocket.open(gateway)
        raw.send(text('{"type":"bye"}'))
        assert (await raw.frame()).first == FINAL | CLOSE
        with pytest.raises((asyncio.IncompleteReadError, ConnectionError)):
            await raw.body(1)
        assert gateway.driver.connections == 0


async def test_a_half_closed_connection_is_disconnected(play: Play) -> None:
    async with Gateway() as gateway:
        raw = await RawSocket.open(gateway)
        raw.say_no_more()
        assert (await gateway.machine.until(ClientDisconnected)).orderly is False
        assert await raw.end() in (None, 1000, 1006)


async def test_a_client_that_vanishes_is_reported_once(play: Play) -> None:
    """A reset is not an orderly disconnect."""
    async with Gateway() as gateway, witness(gateway):
        raw = await RawSocket.open(gateway)
        raw.vanish()
        assert (await gateway.machine.until(ClientDisconnected)).orderly is False
        await asyncio.sleep(0.05)
        assert len(gateway.machine.told(ClientDisconnected)) == 1


# ------------------------------------------------------------------------------- slow and greedy


async def test_a_client_that_reads_nothing_has_a_bounded_backlog_and_is_closed(play: Play) -> None:
    """The bound holds however much is sent. Other clients are unaffected."""
    limits = EdgeLimits(unsent_bytes_max=200_000, close_ms=100)
    async with Gateway(limits=limits) as gateway, witness(gateway):
        raw = await RawSocket.open(gateway)
        connection = gateway.machine.told(ClientConnected)[-1].connection
        raw.hear_nothing()
        worst = 0
        async with asyncio.timeout(STEP_SECONDS):
            while client := gateway.driver._clients.get(connection):
                gateway.perform(Deliver([connection], Ok(id="x" * 50_000)))
                worst = max(worst, client.conn.unsent_bytes)
                await asyncio.sleep(0)
        assert 0 < worst < 400_000
        assert gateway.driver.counts["too_slow"] == 1


@pytest.mark.slow
async def test_pongs_do_not_pile_up_for_a_client_that_reads_nothing(play: Play) -> None:
    """Otherwise a client could fill the gateway's memory at no cost."""
    async with Gateway() as gateway, witness(gateway):
        raw = await RawSocket.open(gateway)
        (conn,) = [
            client.conn
            for client in gateway.driver._clients.values()
            if client.id == gateway.machine.told(ClientConnected)[-1].connection
        ]
        raw.hear_nothing()
        worst = 0
        for _ in range(400):
            raw.send(100 * frame(FINAL | PING, b"x" * 125))
            await asyncio.sleep(0.001)
            worst = max(worst, conn.unsent_bytes)
        # 5 MB of pings were sent. aiohttp applies backpressure only beyond about 250 kB.
        assert worst < 300_000
        raw.vanish()

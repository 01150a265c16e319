"""Tests `LinkHub` over real TCP on loopback, on both event loops."""

import asyncio
import logging
import socket
from contextlib import suppress
from typing import Any

import pytest

from presence_actors.core.ids import NodeId
from presence_actors.errors import ConfigError, UsageError
from presence_actors.links.connection import LinkConnection
from presence_actors.links.faults import LinkFaults
from presence_actors.links.hub import LinkHub
from presence_actors.links.link import LinkLimits
from tests.integration.links.nodes import SECRET, STEP_SECONDS, Node, Play, linked_pair

pytestmark = pytest.mark.sockets


# ---------------------------------------------------------------------------------- delivery


async def test_frames_cross_both_ways_whole_and_in_order(play: Play) -> None:
    """Sends 0 bytes to 2 MB, and 500 small frames in one iteration of the event loop."""
    async with linked_pair() as (one, other):
        payloads = [b"", b"x", b"y" * 2_000_000, *(b"%d" % number for number in range(500))]
        for sender, receiver, to in ((one, other, "a/w1"), (other, one, "a/w0")):
            assert all(sender.hub.send(to, payload) for payload in payloads)
            assert [(await receiver.frame())[1] for _ in payloads] == payloads
            assert sender.info(to).frames_out == len(payloads)
            assert sender.info(to).bytes_out == sum(map(len, payloads))
        assert one.info("a/w1").frames_in == len(payloads)
        assert one.info("a/w1").dropped == 0


async def test_data_sent_on_opening_follows_the_proof(play: Play) -> None:
    """The `on_link` callback may send immediately."""
    async with Node("a/w1/01") as other, Node("a/w0/01") as one:
        for node, to in ((one, "a/w1"), (other, "a/w0")):
            hub = node.hub
            hub._on_link = lambda *_, hub=hub, to=to: hub.send(to, b"at once")
        one.hub.set_targets({"a/w1": other.address})
        assert await one.frame() == ("a/w1/01", b"at once")
        assert await other.frame() == ("a/w0/01", b"at once")


async def test_small_frames_are_batched_into_one_write(play: Play) -> None:
    """A hundred frames reach the transport together, in the next iteration of the event loop."""
    async with linked_pair() as (one, _):
        connection = next(iter(one.hub._connections))
        transport = connection._transport
        assert transport is not None
        writes: list[int] = []

        class Counting:
            """The transport, with its writes counted."""

            def __getattr__(self, name: str) -> Any:
                return getattr(transport, name)

            def writelines(self, chunks: list[bytes]) -> None:
                writes.append(len(chunks))
                transport.writelines(chunks)  # type: ignore[union-attr]

        connection._transport = Counting()  # type: ignore[assignment]
        for _ in range(100):
            one.hub.send("a/w1", b"small")
        assert writes == []
        await asyncio.sleep(0)
        assert writes == [100]
        connection._transport = transport


async def test_a_send_without_a_link_is_refused_and_counted(play: Play) -> None:
    """It neither blocks nor raises."""
    async with Node("a/w0/01") as one:
        assert not one.hub.send("a/w9", b"x")
        assert one.info("a/w9").dropped == 1
        assert not one.info("a/w9").open


async def test_a_full_queue_drops_and_counts_and_the_rest_arrives(play: Play) -> None:
    """At most 10 kB can be queued in one iteration of the event loop."""
    async with linked_pair(limits=LinkLimits(queue_bytes_max=10_000)) as (one, other):
        accepted = [one.hub.send("a/w1", b"%4d" % number * 250) for number in range(15)]
        kept = accepted.count(True)
        # Each frame has five bytes of header, so the tenth finds no room.
        assert accepted == [True] * 9 + [False] * 6
        assert one.info("a/w1").dropped == 6
        assert one.info("a/w1").bytes_dropped == 6_000
        assert [(await other.frame())[1][:4] for _ in range(kept)] == [
            b"%4d" % number for number in range(kept)
        ]
        assert one.hub.send("a/w1", b"room again")
        assert (await other.frame())[1] == b"room again"


async def test_a_frame_above_the_limit_is_dropped_and_harms_nothing(play: Play) -> None:
    """Counted like any other refusal; the link carries on."""
    async with linked_pair(limits=LinkLimits(frame_bytes_max=1_000)) as (one, other):
        assert not one.hub.send("a/w1", b"x" * 1_001)
        assert one.info("a/w1").dropped == 1
        assert one.hub.send("a/w1", b"x" * 1_000)
        assert (await other.frame())[1] == b"x" * 1_000


# --------------------------------------------------------------------------------- reconnecting


async def test_a_peer_that_starts_late_is_linked_once_it_is_there(play: Play) -> None:
    """The dialer retries while the port is closed."""
    with socket.socket() as place:
        place.bind(("127.0.0.1", 0))
        port = place.getsockname()[1]
    async with Node("a/w0/01") as one:
        one.hub.set_targets({"a/w1": ("127.0.0.1", port)})
        assert await one.failure() == "unreachable"
        async with Node("a/w1/01", port=port) as other:
            assert await one.change(1.0) == ("a/w1/01", True, "open")
            assert await other.change() == ("a/w0/01", True, "open")


async def test_a_restarted_peer_is_linked_again_under_its_new_incarnation(play: Play) -> None:
    """The hub reports that the old link closed, then that the new one opened."""
    async with Node("a/w0/01") as one:
        async with Node("a/w1/01") as first:
            one.hub.set_targets({"a/w1": first.address})
            assert await one.change() == ("a/w1/01", True, "open")
        node, is_open, reason = await one.change()
        assert (node, is_open) == ("a/w1/01", False)
        assert reason == "closing: this node is closing"
        async with Node("a/w1/02", port=first.port) as second:
            assert await one.change() == ("a/w1/02", True, "open")
            assert one.hub.send("a/w1", b"welcome")
            assert await second.frame() == ("a/w0/01", b"welcome")


async def test_a_new_incarnation_replaces_the_old_and_not_the_other_way(play: Play) -> None:
    """The newer incarnation keeps the link, and the older one is refused."""
    async with Node("a/w1/01") as other, Node("a/w0/01") as old, Node("a/w0/02") as new:
        old.hub.set_targets({"a/w1": other.address})
        assert await other.change() == ("a/w0/01", True, "open")
        new.hub.set_targets({"a/w1": other.address})
        node, is_open, reason = await other.change()
        assert (node, is_open) == ("a/w0/01", False)
        assert reason.startswith("replaced: ")
        assert await other.change() == ("a/w0/02", True, "open")
        # The older incarnation is refused just before or just after its link opens.
        while "superseded" not in (await old.change())[2]:
            pass
        assert other.info("a/w0").node == "a/w0/02"
        assert other.info("a/w0").trouble is None
        assert other.changes.empty()


def test_repeated_attempts_of_an_older_incarnation_are_logged_once(
    play: Play, caplog: pytest.LogCaptureFixture
) -> None:
    """Five refusals give one log line on the refusing side."""

    async def scenario() -> None:
        limits = LinkLimits(superseded_retry_ms=10)
        async with (
            Node("a/w1/01") as other,
            Node("a/w0/01", limits=limits) as old,
            Node("a/w0/02") as new,
        ):
            new.hub.set_targets({"a/w1": other.address})
            assert await other.change() == ("a/w0/02", True, "open")
            old.hub.set_targets({"a/w1": other.address})
            for _ in range(5):
                while "superseded" not in (await old.change())[2]:
                    pass
            assert other.changes.empty()

    with caplog.at_level(logging.WARNING):
        play(scenario)
    assert sum("from=a/w0 " in line for line in caplog.messages) == 1


async def test_a_changed_address_is_redialled_and_a_removed_target_is_closed(play: Play) -> None:
    """The old link ends in both cases, and only the changed one comes back."""
    async with linked_pair() as (one, other), Node("a/w1/02") as moved:
        one.hub.set_targets({"a/w1": moved.address})
        assert await one.change() == ("a/w1/01", False, "closing: its address changed")
        assert await one.change() == ("a/w1/02", True, "open")
        assert (await other.change())[:2] == ("a/w0/01", False)
        one.hub.set_targets({})
        assert await one.change() == ("a/w1/02", False, "closing: target removed")
        assert await moved.change() == ("a/w0/01", True, "open")
        assert (await moved.change())[:2] == ("a/w0/01", False)


async def test_targets_that_stay_keep_their_link(play: Play) -> None:
    """The same targets again change nothing."""
    async with linked_pair() as (one, other):
        one.hub.set_targets({"a/w1": other.address})
        assert one.hub.send("a/w1", b"still here")
        assert (await other.frame())[1] == b"still here"
        assert one.changes.empty()


# ------------------------------------------------------------------------- unauthenticated peers


def test_a_wrong_secret_never_opens_and_is_logged_once(
    play: Play, caplog: pytest.LogCaptureFixture
) -> None:
    """After five attempts, each side has logged one line and no link has opened."""

    async def scenario() -> None:
        limits = LinkLimits(retry_ms=10)
        async with (
            Node("a/w1/01") as other,
            Node("a/w0/01", secret=b"quite another secret", limits=limits) as one,
        ):
            one.hub.set_targets({"a/w1": other.address})
            assert [await one.failure() for _ in range(5)] == ["proof"] * 5
            assert one.changes.empty()
            assert other.changes.empty()
            assert "same secret" in (one.info("a/w1").trouble or "")

    with caplog.at_level(logging.WARNING):
        play(scenario)
    assert sum("peer=a/w1 code=proof" in line for line in caplog.messages) == 1
    assert sum("address=127.0.0.1" in line for line in caplog.messages) == 1


async def test_garbage_at_the_port_does_not_affect_open_links(play: Play) -> None:
    """A connection that sends an HTTP request is refused and closed."""
    async with linked_pair() as (one, other):
        reader, writer = await asyncio.open_connection(*other.address)
        writer.write(b"GET / HTTP/1.1\r\nHost: here\r\n\r\n")
        async with asyncio.timeout(STEP_SECONDS):
            # A reset also counts as closed.
            with suppress(ConnectionError):
                await reader.read()
        writer.close()
        with suppress(ConnectionError):
            await writer.wait_closed()
        assert one.hub.send("a/w1", b"undisturbed")
        assert (await other.frame())[1] == b"undisturbed"


async def test_handshakes_above_the_limit_are_refused(play: Play) -> None:
    """With two handshakes under way a third is closed at once; the first two are not."""
    limits = LinkLimits(handshakes_max=2, handshake_ms=60_000)
    async with Node("a/w1/01", limits=limits) as node:
        streams = [await asyncio.open_connection(*node.address) for _ in range(3)]
        async with asyncio.timeout(STEP_SECONDS):
            assert b"handshakes are under way" in await streams[2][0].read()
            streams[0][1].write(b"\0")  # A listener waits to see whether the dialer uses TLS.
            first_hello = await streams[0][0].read(5)
        assert len(first_hello) == 5
        for _, writer in streams:
            writer.close()
            with suppress(ConnectionError):
                await writer.wait_closed()


# ----------------------------------------------------------------------------------------- usage


def test_s_admin_faults_are_refused_off_loopback() -> None:
    """A hub that is reachable from the network must not inject faults."""
    for host in ("0.0.0.0", "10.1.2.3", "::", "example.org"):  # noqa: S104  # what is refused
        with pytest.raises(ConfigError, match="loopback"):
            LinkHub(
                node=NodeId("a/w0/01"),
                role="worker",
                cluster="demo",
                secret=SECRET,
                host=host,
                port=0,
                on_frame=lambda *_: None,
                faults=LinkFaults(),
            )


@pytest.mark.parametrize(
    ("change", "setting"),
    [
        ({"secret": b"short"}, "secret"),
        ({"role": "king"}, "role"),
        ({"node": NodeId("w0")}, "node"),
        ({"limits": LinkLimits(silence_ms=400)}, "silence_ms"),
        ({"limits": LinkLimits(retry_ms=0)}, "retry_ms"),
    ],
)
def test_a_hub_that_makes_no_sense_is_refused(change: dict[str, Any], setting: str) -> None:
    """The error names the setting, and never the secret."""
    settings: dict[str, Any] = {
        "node": NodeId("a/w0/01"),
        "role": "worker",
        "cluster": "demo",
        "secret": SECRET,
        "host": "127.0.0.1",
        "port": 0,
        "on_frame": lambda *_: None,
    }
    with pytest.raises(ConfigError, match=setting) as caught:
        LinkHub(**(settings | change))
    assert "short" not in str(caught.value)


async def test_a_taken_port_is_refused_in_one_line(play: Play) -> None:
    """The error names the address and what to do."""
    async with Node("a/w0/01") as one:
        with pytest.raises(ConfigError, match="cannot be listened on") as caught:
            await Node("a/w1/01", port=one.port).hub.start()
        assert str(one.port) in str(caught.value)


@pytest.mark.parametrize(
    "targets",
    [{"a/w0": ("127.0.0.1", 1)}, {"a/w1": ("127.0.0.1", 0)}, {"a/w1": ("", 5)}],
)
async def test_a_target_that_makes_no_sense_is_refused(
    play: Play, targets: dict[str, tuple[str, int]]
) -> None:
    """The node's own name, port 0 and an empty host are refused, and the targets are unchanged."""
    async with linked_pair() as (one, _):
        with pytest.raises(UsageError):
            one.hub.set_targets(targets)
        assert one.info("a/w1").open


def test_a_dial_that_times_out_as_it_succeeds_leaves_nothing_behind(
    play: Play, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    """After a stall, both are due in the same iteration of the event loop."""
    timeouts, late = list[asyncio.Timeout](), list[LinkConnection]()
    timeout, connection_made = asyncio.timeout, LinkConnection.connection_made

    def recorded(seconds: float) -> asyncio.Timeout:
        made = timeout(seconds)
        if seconds != STEP_SECONDS:
            timeouts.append(made)
        return made

    def made_late(connection: LinkConnection, transport: asyncio.BaseTransport) -> None:
        if not connection.incoming and not late:
            late.append(connection)
            timeouts[-1].reschedule(0)
        connection_made(connection, transport)

    monkeypatch.setattr(asyncio, "timeout", recorded)
    monkeypatch.setattr(LinkConnection, "connection_made", made_late)

    async def scenario() -> None:
        async with linked_pair():
            assert late[0].gone.is_set()

    play(scenario)
    assert "RuntimeError" not in caplog.text

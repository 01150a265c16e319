"""Tests `LinkHub.set_seeds`, which dials addresses without knowing the peers' names."""

import asyncio
from collections.abc import Callable

import pytest

from presence_actors.errors import UsageError
from presence_actors.links.connection import SeedInfo
from presence_actors.links.faults import LinkFaults
from presence_actors.links.link import LinkLimits
from tests.integration.links.nodes import STEP_SECONDS, Node, Play

pytestmark = pytest.mark.sockets

#: Short retry intervals keep the tests fast.
LIMITS = LinkLimits(retry_ms=10, seed_retry_ms=20)


async def until(condition: Callable[[], bool]) -> None:
    """Poll until the condition holds."""
    async with asyncio.timeout(STEP_SECONDS):
        while not condition():  # noqa: ASYNC110  # a hub has no event for an attempt that failed
            await asyncio.sleep(0.01)


async def test_a_seed_learns_the_name_of_its_peer_and_carries_frames(play: Play) -> None:
    """The link is then addressed by name, like any other."""
    async with Node("a/w1/01") as other, Node("b/w0/01") as one:
        one.hub.set_seeds([other.address])
        assert await one.change() == ("a/w1/01", True, "open")
        assert await other.change() == ("b/w0/01", True, "open")
        assert one.hub.seeds() == [SeedInfo(address=other.address, name="a/w1", open=True)]
        assert one.hub.send("a/w1", b"hello")
        assert (await other.frame())[1] == b"hello"


async def test_seeds_that_were_set_before_the_start_are_dialled(play: Play) -> None:
    one = Node("b/w0/01")
    async with Node("a/w1/01") as other:
        one.hub.set_seeds([other.address])
        assert one.hub.seeds() == [SeedInfo(address=other.address, name=None, open=False)]
        async with one:
            assert await one.change() == ("a/w1/01", True, "open")


async def test_a_seed_links_to_any_later_node_at_its_address(play: Play) -> None:
    """First a new incarnation listens there, then a different node."""
    async with Node("b/w0/01", limits=LIMITS) as one:
        first = Node("a/w1/01")
        async with first:
            one.hub.set_seeds([first.address])
            assert await one.change() == ("a/w1/01", True, "open")
        address = first.address
        assert (await one.change())[:2] == ("a/w1/01", False)
        for node in ("a/w1/02", "c/w0/01"):
            async with Node(node, port=address[1]):
                assert await one.change() == (node, True, "open")
                assert one.hub.seeds()[0].name == node.rpartition("/")[0]
            assert (await one.change())[:2] == (node, False)


async def test_a_seed_is_not_dialled_while_its_peer_is_linked(play: Play) -> None:
    """Otherwise another attempt would replace the link that the peer dialled."""
    # The peer's handshake must fit into the seed's pause, also on a busy machine.
    limits = LinkLimits(retry_ms=10, seed_retry_ms=400)
    async with Node("b/w0/01", limits=limits) as one, Node("a/w1/01", limits=limits) as other:
        one.hub.set_seeds([other.address])
        assert await one.change() == ("a/w1/01", True, "open")
        assert await other.change() == ("b/w0/01", True, "open")
        other.hub.set_targets({"b/w0": one.address})
        for connection in list(one.hub._connections):
            connection.close("closing", "for a test")
        for node in (one, other):
            assert not (await node.change())[1]
            assert (await node.change())[1]
        # Whichever side dialled first, its link is still open two retry intervals later.
        linked = one.hub._links["a/w1"]
        await asyncio.sleep(0.8)
        assert one.hub._links["a/w1"] is linked
        assert one.hub.seeds()[0].open
        assert one.changes.empty()


async def test_removed_seeds_are_not_dialled_and_their_links_stay_open(play: Play) -> None:
    """By the time that seeds are removed, the zones have each other's node names."""
    async with Node("b/w0/01", limits=LIMITS) as one:
        async with Node("a/w1/01") as other:
            one.hub.set_seeds([other.address])
            assert await one.change() == ("a/w1/01", True, "open")
            one.hub.set_seeds([])
            assert one.hub.seeds() == []
            assert one.hub.send("a/w1", b"still here")
            assert (await other.frame())[1] == b"still here"
        assert not (await one.change())[1]
        assert one.hub._seed_dialers == {}


@pytest.mark.parametrize(
    ("code", "says"),
    [
        ("shards", "has 16 shards and b/w0 has 8"),
        ("horizon", "horizon_ms = 2"),
        ("proof", "secret"),
        ("self", "own name"),
        ("zone", "is in zone b, the same as b/w0"),
        ("unreachable", "127.0.0.1:"),
    ],
)
async def test_an_unlinked_seed_reports_a_code_and_a_reason(
    play: Play, code: str, says: str
) -> None:
    secret = b"some other secret of a cluster" if code == "proof" else b"s" * 32
    name = {"self": "b/w0/02", "zone": "b/w1/01"}.get(code, "a/w1/01")
    shards = 16 if code == "shards" else 8
    async with (
        Node(name, secret=secret, shards=shards, horizon_ms=1 + (code == "horizon")) as there,
        Node("b/w0/01", secret=b"s" * 32, shards=8, horizon_ms=1) as one,
    ):
        if code == "unreachable":
            await there.hub.close()
        one.hub.set_seeds([there.address])
        await until(lambda: one.hub.seeds()[0].code == code)
        seed = one.hub.seeds()[0]
        assert not seed.open
        assert says in seed.trouble
        assert one.changes.empty()


@pytest.mark.parametrize("second", ["b/w0/02", "b/w1/02"])
async def test_a_second_zone_of_a_name_is_refused_until_the_first_has_ended(
    play: Play, second: str
) -> None:
    async with (
        Node("a/w0/01", launch="of a") as hub,
        Node("b/w0/01", launch="first") as first,
        Node(second, launch="second", limits=LIMITS) as namesake,
    ):
        first.hub.set_seeds([hub.address])
        assert await hub.change() == ("b/w0/01", True, "open")
        namesake.hub.set_seeds([hub.address])
        await until(lambda: namesake.hub.seeds()[0].code == "namesake")
        assert "second zone b, while b/w0 of the first is linked" in namesake.hub.seeds()[0].trouble
        assert (hub.changes.empty(), namesake.changes.empty()) == (True, True)
        await first.hub.close()
        assert await namesake.change() == ("a/w0/01", True, "open")


@pytest.mark.parametrize("launches", [("one", "one"), ("", "one"), ("one", "")])
async def test_a_zone_links_while_it_is_upgraded_or_taken_back(play: Play, launches) -> None:
    """A process of 0.5.0 names neither its launch nor its horizon."""
    async with (
        Node("a/w0/01", launch="of a", horizon_ms=1) as hub,
        Node("b/w0/01", launch=launches[0]) as one,
        Node("b/w1/02", launch=launches[1]) as other,
    ):
        for node in (one, other):
            node.hub.set_seeds([hub.address])
            assert await node.change() == ("a/w0/01", True, "open")


async def test_two_hubs_that_both_take_faults_meet_by_an_address(play: Play) -> None:
    """The dialer must send first, since the listener's fault gate waits for its name."""
    async with (
        Node("a/w1/01", faults=LinkFaults()) as other,
        Node("b/w0/01", faults=LinkFaults()) as one,
    ):
        one.hub.set_seeds([other.address])
        assert await one.change() == ("a/w1/01", True, "open")


@pytest.mark.parametrize("cutting", ["dialer", "listener"])
@pytest.mark.slow
async def test_a_partition_by_name_blocks_a_seed_until_it_heals(play: Play, cutting: str) -> None:
    """This covers the first attempt, when the name is unknown, and attempts after a lost link."""
    faults = {"dialer": LinkFaults(), "listener": LinkFaults()}
    async with (
        Node("a/w1/01", faults=faults["listener"], limits=LIMITS) as other,
        Node("b/w0/01", faults=faults["dialer"], limits=LIMITS) as one,
    ):
        peer = "a/w1" if cutting == "dialer" else "b/w0"
        faults[cutting].cut(peer)
        one.hub.set_seeds([other.address])
        await until(lambda: one.hub.seeds()[0].code == "late")
        assert one.changes.empty()
        faults[cutting].heal()
        assert await one.change() == ("a/w1/01", True, "open")
        faults[cutting].cut(peer)
        assert (await one.change())[2].startswith("silence: ")
        await until(lambda: one.hub.seeds()[0].code in ("late", "unreachable"))
        assert one.changes.empty()
        faults[cutting].heal()
        assert await one.change() == ("a/w1/01", True, "open")


@pytest.mark.parametrize("address", [("", 4050), ("127.0.0.1", 0), ("127.0.0.1", 65_536)])
async def test_an_address_that_makes_no_sense_is_refused(
    play: Play, address: tuple[str, int]
) -> None:
    """`set_seeds` raises immediately, instead of failing at each attempt."""
    with pytest.raises(UsageError, match="a seed cannot be dialled"):
        Node("b/w0/01").hub.set_seeds([address])


async def test_a_superseded_seed_dialer_retries_slowly(play: Play) -> None:
    """While the newer incarnation is linked, every attempt opens and closes immediately."""
    limits = LinkLimits(retry_ms=1, seed_retry_ms=1, superseded_retry_ms=60_000)
    async with (
        Node("a/w1/01") as other,
        Node("b/w0/02") as new,
        Node("b/w0/01", limits=limits) as old,
    ):
        new.hub.set_seeds([other.address])
        assert await other.change() == ("b/w0/02", True, "open")
        old.hub.set_seeds([other.address])
        while "superseded" not in (await old.change())[2]:
            pass
        await asyncio.sleep(0.1)
        assert old.changes.empty()
        (seed,) = old.hub.seeds()
        assert (seed.open, seed.code) == (False, "superseded")
        assert "b/w0/02, a newer incarnation of the same name, is linked" in seed.trouble

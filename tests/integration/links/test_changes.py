"""Processes of different releases, and with different secrets, linked over loopback."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import pytest

from presence_actors.actors.control.change_rules import (
    require_no_split,
)
from presence_actors.actors.directory import Directory, Seat
from presence_actors.actors.seats.process import HostEvent, SeatRuntime
from presence_actors.actors.settings import Secret, Settings
from presence_actors.config import ClusterConfig
from presence_actors.core.events import MessagesReceived, PeerLinked
from presence_actors.core.ids import NodeName, ZoneId
from presence_actors.core.messages import PeerMessage, ZoneReport
from presence_actors.errors import UsageError
from presence_actors.links.cluster_secret import ClusterSecret
from presence_actors.wire import peer
from tests.golden.peer_frames import PEER
from tests.integration.links.nodes import STEP_SECONDS, Play
from tests.unit.links.test_cluster_secret import AFTER, BEFORE, DURING, FIRST, THIRD

A, B = NodeName("a/w0"), NodeName("b/w0")
REPORT: list[PeerMessage] = [ZoneReport(ZoneId("b"), 1, [])]
KNOWS_B = Directory(version=1, zones=(ZoneReport(ZoneId("b"), 1, []),))
NEWEST, PREVIOUS = peer.VERSION, peer.VERSION - 1


def settings_of(secret: ClusterSecret, zone: str = "a", join: tuple[str, ...] = ()) -> Settings:
    """Return the settings of a zone."""
    config = ClusterConfig(zone=zone, join=list(join))
    return Settings(config=config, link_secret=Secret(secret.encode()))


class Worker:
    """The `Process` of a worker, which queues the events for its machine."""

    def __init__(self, settings: Settings, versions: range) -> None:
        self.process = SeatRuntime(
            seat=Seat(settings.config.zone, "worker", 0),
            settings=settings,
            ray_node="",
            link_host="127.0.0.1",
            versions=versions,
        )
        self.process.drive(self, lambda: None)
        self._events: asyncio.Queue[HostEvent] = asyncio.Queue()

    def start(self) -> None:
        """Do nothing: there is no timer."""

    def close(self) -> None:
        """Do nothing: there is no machine."""

    def post(self, event: HostEvent) -> None:
        self._events.put_nowait(event)

    async def next(self, kind: type) -> HostEvent:
        """Wait for an event of this kind."""
        async with asyncio.timeout(STEP_SECONDS):
            while not isinstance(event := await self._events.get(), kind):
                pass
        return event


@asynccontextmanager
async def two_zones(
    secrets: tuple[ClusterSecret, ClusterSecret] = (BEFORE, BEFORE),
    versions: tuple[range, range] = (peer.VERSIONS, peer.VERSIONS),
) -> AsyncIterator[tuple[Worker, Worker]]:
    """Yield the linked workers of zones a and b."""
    one = Worker(settings_of(secrets[0]), versions[0])
    await one.process.start()
    host, port = one.process.describe().link_address
    other = Worker(settings_of(secrets[1], "b", (f"{host}:{port}",)), versions[1])
    try:
        await other.process.start()
        other.process.set_directory(Directory(version=1))
        await one.next(PeerLinked)
        await other.next(PeerLinked)
        yield one, other
    finally:
        await other.process.close()
        await one.process.close()


@pytest.mark.parametrize(
    ("ours", "theirs", "common"),
    [
        (range(PREVIOUS, NEWEST + 1), range(PREVIOUS, NEWEST), PREVIOUS),
        (range(NEWEST, NEWEST + 1), range(NEWEST, NEWEST + 2), NEWEST),
        (range(PREVIOUS, NEWEST + 2), range(PREVIOUS, NEWEST + 1), NEWEST),
    ],
)
async def test_two_releases_exchange_messages_in_the_newest_common_version(
    play: Play, ours: range, theirs: range, common: int
) -> None:
    async with two_zones(versions=(ours, theirs)) as (one, other):
        for sender, receiver, name in ((one, other, B), (other, one, A)):
            sender.process.send(name, REPORT)
            assert (await receiver.next(MessagesReceived)).messages == REPORT
            assert [link.version for link in sender.process.inspect().links] == [common]


@pytest.mark.parametrize("theirs", [PREVIOUS, NEWEST])
async def test_a_new_kind_of_message_goes_only_to_a_release_that_has_it(
    play: Play, monkeypatch: pytest.MonkeyPatch, theirs: int
) -> None:
    new = PEER["gossip-delta"]
    monkeypatch.setitem(peer.INTRODUCED, type(new[0]), NEWEST)

    versions = (range(PREVIOUS, NEWEST + 1), range(PREVIOUS, theirs + 1))
    async with two_zones(versions=versions) as (one, other):
        one.process.send(B, [*new, *REPORT])
        received = (await other.next(MessagesReceived)).messages
        assert received == ([*new, *REPORT] if theirs == NEWEST else REPORT)


@pytest.mark.parametrize(
    ("ours", "theirs", "requested", "refusal"),
    [
        (BEFORE, BEFORE, DURING, None),
        (DURING, DURING, AFTER, None),
        (DURING, AFTER, AFTER, None),
        (DURING, BEFORE, BEFORE, None),
        (BEFORE, BEFORE, AFTER, "shares no link secret with the running zone a"),
        (BEFORE, BEFORE, ClusterSecret(THIRD, (THIRD, FIRST)), "shares no link secret"),
        (DURING, BEFORE, AFTER, "first restart zone b with the file that has both"),
        (DURING, ClusterSecret(FIRST, (THIRD, FIRST)), AFTER, "first restart zone b"),
        (DURING, AFTER, BEFORE, "first restart zone b"),
    ],
)
async def test_a_change_of_the_secret_is_refused_if_it_would_split_the_zones(
    play: Play,
    ours: ClusterSecret,
    theirs: ClusterSecret,
    requested: ClusterSecret,
    refusal: str | None,
) -> None:
    async with two_zones((ours, theirs)) as (one, _):
        change = (settings_of(ours), settings_of(requested), [one.process.inspect(), None])
    if refusal is not None:
        with pytest.raises(UsageError, match=refusal):
            require_no_split(*change, KNOWS_B)
        return
    require_no_split(*change, KNOWS_B)
    async with two_zones((requested, theirs)):
        pass


def test_a_zone_that_is_out_of_contact_keeps_the_old_secret_from_being_dropped() -> None:
    before, during, after = map(settings_of, (BEFORE, DURING, AFTER))
    with pytest.raises(UsageError, match=r"zone b is out of contact; .* retire-zone b"):
        require_no_split(during, after, [], KNOWS_B)
    require_no_split(before, during, [], KNOWS_B)
    require_no_split(during, after, [], Directory(zones=KNOWS_B.zones, retired=("b",)))

"""What a broken link, a sick machine and a machine's return cost an app. No operator comes.

Four machines have the shipped files, the default settings and 2,000 users. Run with `-s` to see the
figures.
"""

import asyncio
import contextlib
import resource
import sys
import time
from collections.abc import AsyncIterator
from itertools import count

import aiohttp
import pytest

from presence_actors.cli.act.gateways import mint_token
from tests.integration.machines.app import App, eventually
from tests.integration.machines.test_certainty import started
from tests.integration.machines.zone import Zone

pytestmark = [pytest.mark.ray, pytest.mark.timeout(1_200), pytest.mark.long]

USERS = [f"user{number}" for number in range(2_000)]
#: The seconds to the certain webhook of a sign-off and of a closed tab: in a calm, and 2 for noise.
QUICK_S = (2 + 2, 18 + 2)


class Visitors:
    """Every 2 s one user signs off and one closes her tab, at each of these machines in turn."""

    def __init__(self, app: App, zone: Zone, machines: list) -> None:
        self._app, self._zone, self._machines = app, zone, machines
        #: {user: when she left}, for the two ways.
        self._left: tuple[dict[str, float], ...] = ({}, {})
        #: When the watcher had a mark.
        self.marked: list[float] = []

    async def come_and_go(self) -> None:
        async with aiohttp.ClientSession() as http, asyncio.TaskGroup() as visits:
            for number in count():
                machine = self._machines[number % len(self._machines)]
                for way in range(2):
                    visits.create_task(self._visit(http, f"visitor{number}-{way}", machine, way))
                for _ in range(10):
                    await asyncio.sleep(0.2)
                    if not self._app.clients[USERS[0]].machine.status("nobody").certain:
                        self.marked.append(time.monotonic())

    async def _visit(self, http, user: str, machine, way: int) -> None:
        url = f"{self._app.url(machine)}/ws"
        async with http.ws_connect(url, protocols=["presence.v1.json"]) as socket:
            await socket.send_json(
                {"type": "hello", "token": mint_token(user, self._zone.key, "default")}
            )
            await asyncio.sleep(5)
            await socket.send_json({"type": "bye"} | ({"linger_ms": 15_000} if way else {}))
            self._left[way][user] = time.monotonic()

    def slowest_s(self, begin: float, end: float) -> list[float]:
        """Return the longest wait of each way, among those who left in this time."""
        posted = self._app.webhooks
        return [
            max(
                posted.get((user, "offline", True), float("inf")) - at
                for user, at in left.items()
                if begin <= at < end
            )
            for left in self._left
        ]


@contextlib.asynccontextmanager
async def crowded(zone: Zone, visited: list) -> AsyncIterator[tuple[App, Visitors]]:
    resource.setrlimit(resource.RLIMIT_NOFILE, 2 * resource.getrlimit(resource.RLIMIT_NOFILE)[1:])
    async with App(zone).running() as app:
        for first in range(0, len(USERS), 20):
            group = USERS[first : first + 20]
            await asyncio.gather(*map(app.sign_in, group, 5 * zone.servers, strict=False))
            await asyncio.gather(
                *(app.befriend(one, ["nobody", USERS[first - 1]]) for one in group)
            )
        await eventually(
            lambda: len(app.reported("online")) == len(USERS) and app.is_certain(),
            within_s=60,
            what="all are online, without marks",
        )
        visitors = Visitors(app, zone, visited)
        visiting = asyncio.create_task(visitors.come_and_go())
        try:
            yield app, visitors
            assert not visiting.done(), visiting.exception()
        finally:
            visiting.cancel()
        assert {*USERS}.isdisjoint(app.reported("offline") | app.seen_offline)


async def are_quick(what: str, visitors: Visitors, begin: float) -> bool:
    """Wait for the webhooks of those who have left since then, and say whether all came soon."""
    end = time.monotonic()
    await asyncio.sleep(QUICK_S[1])
    signed_off_s, closed_s = visitors.slowest_s(begin, end)
    marked_s = 0.2 * sum(begin <= at < end for at in visitors.marked)
    sys.stdout.write(
        f"\n{what}: a sign-off took up to {signed_off_s:.1f} s, and a closed tab {closed_s:.1f} s; "
        f"marks for {marked_s:.0f} of {end - begin:.0f} s\n"
    )
    return signed_off_s <= QUICK_S[0] and closed_s <= QUICK_S[1] and not marked_s


def test_leaves_are_as_quick_as_in_a_calm_while_a_link_is_broken(tmp_path) -> None:
    async def run(zone: Zone) -> None:
        async with crowded(zone, zone.servers) as (app, visitors):
            broken_at = time.monotonic()
            zone.network.cut([zone.servers[1]], [zone.servers[2]])
            await asyncio.sleep(280)
            _, status = await asyncio.to_thread(zone.status)
            assert await are_quick("a broken link", visitors, broken_at)
            assert "worker-1 has no link with a/w2" in status, status
            assert app.interrupted == set()

    with started(tmp_path, 4) as zone:
        asyncio.run(run(zone))


def test_a_broken_link_to_the_head_costs_one_restart_of_one_node(tmp_path) -> None:
    async def run(zone: Zone) -> None:
        far = zone.servers[1]
        async with crowded(zone, [one for one in zone.servers if one is not far]) as (
            app,
            visitors,
        ):
            broken_at = time.monotonic()
            zone.network.cut([zone.head], [far])
            await asyncio.sleep(80)
            assert await are_quick("a broken link to the head", visitors, broken_at)
            assert app.interrupted == set()
            zone.network.heal()
            healed_at = time.monotonic()
            await asyncio.to_thread(zone.wait_until_whole, within_s=120)
            await eventually(app.is_certain, within_s=45, what="all are back, without marks")
            marked_s = 0.2 * sum(at >= healed_at for at in visitors.marked)
            sys.stdout.write(
                f"then {len(app.interrupted)} reconnected; marks for {marked_s:.0f} s\n"
            )
            assert (len(app.interrupted), marked_s <= 45) == (len(USERS) // 4, True)

    with started(tmp_path, 4) as zone:
        asyncio.run(run(zone))


def test_leaves_are_quick_again_two_minutes_after_a_node_began_to_stall(tmp_path) -> None:
    async def stall(machine) -> None:
        script = "pkill -STOP -f '^ray::NodeActor'; sleep 4; pkill -CONT -f '^ray::NodeActor'"
        while True:
            await asyncio.gather(asyncio.to_thread(machine.run, script), asyncio.sleep(30))

    async def run(zone: Zone) -> None:
        async with crowded(zone, zone.servers[:-1]) as (app, visitors):
            stalling = asyncio.create_task(stall(zone.servers[-1]))
            await asyncio.sleep(120)
            steady_at = time.monotonic()
            await asyncio.sleep(62)
            assert await are_quick("a node that keeps stalling", visitors, steady_at)
            stalling.cancel()
            assert app.sent_away == {*USERS[3::4]}

    with started(tmp_path, 4) as zone:
        asyncio.run(run(zone))


def test_a_machine_that_returns_and_its_node_that_moves_home_cause_no_mark(tmp_path) -> None:
    async def run(zone: Zone) -> None:
        async with crowded(zone, zone.servers[:-1]) as (_, visitors):
            zone.network.cut(zone.servers[-1:], zone.servers[:-1])
            await asyncio.sleep(70)
            zone.network.heal()
            healed_at = time.monotonic()
            await asyncio.to_thread(zone.wait_until_whole, within_s=180)
            await asyncio.sleep(10)
            assert await are_quick("a machine that returns", visitors, healed_at)

    with started(tmp_path, 4) as zone:
        asyncio.run(run(zone))

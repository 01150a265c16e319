"""How soon an app can act after a loss, and what a crowd lives through. No operator comes.

The zones have the shipped files and the default settings. Run with `-s` to see the figures.
"""

import asyncio
import contextlib
import os
import random
import resource
import subprocess
import sys
import time
from collections.abc import Iterator
from itertools import combinations
from pathlib import Path

import aiohttp
import pytest

from presence_actors.cli.act.gateways import mint_token
from presence_actors.lab.experiments.real.network import Network, why_unavailable
from presence_actors.lab.sim.promise.judge import CERTAIN_MS, SETTLED_MS
from tests.integration.machines.app import App, eventually
from tests.integration.machines.conftest import require, require_programs
from tests.integration.machines.zone import Zone

pytestmark = [pytest.mark.ray, pytest.mark.timeout(900), pytest.mark.long]

#: Enough users of each kind for nearly every shard to have one.
EACH = 40
CROWD, FRIENDS = 5_000, 20


@contextlib.contextmanager
def started(folder: Path, size: int) -> Iterator[Zone]:
    require(why_unavailable())
    require_programs("redis-server", "pgrep")
    with Network(folder) as network:
        zone = Zone(network, size=size, has_webhook=True)
        zone.launch()
        # All clients have one address, as behind the proxy that the manual has an operator name.
        options = f"--machines {size} --nodes {size} --proxy {zone.outside.address}"
        zone.on_head(f"presence up --address auto --timeout 3m {options}")
        with zone.outside.entered():
            yield zone


@pytest.mark.parametrize("fault", ["power", "cut"])
@pytest.mark.parametrize("index", range(3), ids=["head", "second", "third"])
def test_an_app_can_act_soon_after_the_loss_of_any_machine(tmp_path, index, fault) -> None:
    """A machine that is cut off still reaches the clients and the receiver."""
    stay, leave, vanish = (
        [f"{kind}{n}" for n in range(EACH)] for kind in ("stay", "leave", "vanish")
    )

    async def run(zone: Zone) -> None:
        lost = zone.servers[index]
        others = [one for one in zone.servers if one is not lost]
        async with App(zone).running() as app, aiohttp.ClientSession() as http:
            sockets = []
            for number in range(EACH):
                await app.sign_in(stay[number], lost)
                await app.sign_in(leave[number], others[number % 2])
                sockets.append(
                    await http.ws_connect(f"{app.url(lost)}/ws", protocols=["presence.v1.json"])
                )
                await sockets[-1].send_json(
                    {"type": "hello", "token": mint_token(vanish[number], zone.key, "default")}
                )
            await app.sign_in("watcher", others[0])
            await app.befriend("watcher", [*stay, "nobody"])
            await eventually(
                lambda: len(app.reported("online")) > 3 * EACH, within_s=20, what="all are online"
            )
            lost_at = time.monotonic()
            lost.power_off() if fault == "power" else zone.network.cut([lost], others)
            await asyncio.sleep(5)
            await asyncio.gather(*(app.clients.pop(user).close() for user in leave))
            await asyncio.sleep(lost_at + CERTAIN_MS / 1_000 - time.monotonic())
            while time.monotonic() < lost_at + SETTLED_MS / 1_000:
                assert app.clients["watcher"].machine.status("nobody").certain
                await asyncio.sleep(0.2)
            left_s, vanished_s = (
                max(app.webhooks[user, "offline", True] for user in users) - lost_at
                for users in (leave, vanish)
            )
            sys.stdout.write(
                f"\n{lost.name}, {fault}: certain after {left_s:.0f} s and {vanished_s:.0f} s\n"
            )
            assert left_s <= CERTAIN_MS / 1_000
            assert {*stay}.isdisjoint(app.reported("offline") | app.seen_offline)
            assert app.is_certain()

    with started(tmp_path, 3) as zone:
        asyncio.run(run(zone))


def test_a_node_moves_to_a_new_machine_without_a_mark(tmp_path) -> None:
    async def run(zone: Zone) -> None:
        machine = zone.servers[-1]
        async with App(zone).running() as app:
            await app.sign_in("watcher", zone.head)
            await app.befriend("watcher", ["nobody"])
            machine.power_off()
            await asyncio.sleep(CERTAIN_MS / 1_000)
            machine.erase_disk()
            machine.address = "10.0.0.9"
            machine.power_on()
            zone.launch()
            for _ in range(300):
                assert (
                    app.clients["watcher"].machine.status("nobody").certain
                    or not app.clients["watcher"].connected
                )
                await asyncio.sleep(0.2)
            assert zone.gateways()[4003] == [machine.name]

    with started(tmp_path, 4) as zone:
        asyncio.run(run(zone))


def kill_a_node(zone: Zone) -> None:
    zone.servers[-1].run("pkill -KILL -f '^ray::NodeActor'")
    time.sleep(5)


def cut_a_machine(zone: Zone) -> None:
    zone.network.cut(zone.servers[-1:], zone.servers[:-1])
    time.sleep(90)
    zone.network.heal()


def cut_all_links(zone: Zone) -> None:
    for one, other in combinations(zone.servers, 2):
        zone.network.cut([one], [other])
    time.sleep(90)
    zone.network.heal()


def starve_the_cores(_zone: Zone) -> None:
    """Run 32 busy processes for each core, for a minute."""
    command = ["timeout", "60", "sh", "-c", "while :; do :; done"]
    count = 32 * len(os.sched_getaffinity(0))
    for hog in [subprocess.Popen(command, start_new_session=True) for _ in range(count)]:
        hog.wait()


@pytest.mark.parametrize(
    ("fault", "taken_out"),
    [(kill_a_node, 0), (cut_a_machine, 1), (cut_all_links, 4), (starve_the_cores, 1)],
)
def test_nobody_of_a_crowd_is_wronged_and_the_zone_recovers(tmp_path, fault, taken_out) -> None:
    """Ray's own processes starve the head's node more than the others, so it may be taken out."""
    users, draw = [f"user{number}" for number in range(CROWD)], random.Random(0)
    resource.setrlimit(resource.RLIMIT_NOFILE, 2 * resource.getrlimit(resource.RLIMIT_NOFILE)[1:])

    async def run(zone: Zone) -> None:
        async with App(zone).running() as app:
            groups = [users[first : first + 20] for first in range(0, CROWD, 20)]
            for group in groups:
                await asyncio.gather(*map(app.sign_in, group, 5 * zone.servers, strict=False))
            await eventually(
                lambda: len(app.reported("online")) == CROWD, within_s=60, what="all are online"
            )
            for group in groups:
                await asyncio.gather(
                    *(app.befriend(one, ["nobody", *draw.sample(users, FRIENDS)]) for one in group)
                )
            await eventually(app.is_certain, within_s=60, what="no marks before the fault")
            await asyncio.to_thread(fault, zone)
            ended_at = time.monotonic()
            await asyncio.to_thread(zone.wait_until_whole, within_s=180)
            await eventually(
                app.is_certain, within_s=SETTLED_MS / 1_000, what="all are back, without marks"
            )
            took_s = time.monotonic() - ended_at
            # Sessions that were left behind end within this time.
            await asyncio.sleep(zone.knobs.lost_grace_ms / 1_000 + 5)
            sys.stdout.write(
                f"\n{fault.__name__}: {len(app.sent_away)} sent away, {len(app.interrupted)} "
                f"reconnected, whole and certain {took_s:.0f} s after the fault\n"
            )
            assert len(app.sent_away) <= taken_out * CROWD // 4
            assert (app.reported("offline"), app.seen_offline - {"nobody"}) == (set(), set())
            assert app.is_certain()

    with started(tmp_path, 4) as zone:
        asyncio.run(run(zone))

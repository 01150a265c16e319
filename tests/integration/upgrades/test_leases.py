"""Three machines go from the long lease of release 0.2.0 to the short one."""

import re
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from presence_actors import Leave
from presence_actors.lab.experiments.real.network import Network, why_unavailable
from presence_actors.lab.sim.promise.judge import CERTAIN_MS
from tests.integration.machines.conftest import require, require_programs
from tests.integration.machines.zone import Zone
from tests.integration.polling import until
from tests.integration.upgrades.test_releases import Installation
from tests.packages import source_of
from tests.project_files import ROOT

pytestmark = [pytest.mark.ray, pytest.mark.long, pytest.mark.timeout(900)]

CERTAIN_S = CERTAIN_MS / 1_000


@pytest.fixture
def zone(tmp_path):
    require(why_unavailable())
    require_programs("redis-server", "pgrep")
    (ROOT / "build").mkdir(exist_ok=True)  # Each machine has a /tmp of its own.
    with tempfile.TemporaryDirectory(dir=ROOT / "build") as shared, Network(tmp_path) as network:
        Installation(source_of("91bcf197", Path(shared)), Path(shared, "venv"))
        zone = Zone(network)
        zone.launch()
        # Each machine has this checkout on its path, which would hide the release.
        python = f"PYTHONPATH= {shared}/venv/bin/python"
        zone.on_head(f"{python} -m presence_actors.cli up --address auto --machines 3")
        assert set(re.findall(r"LinkOpened .* version=(\d+)", zone.logs())) == {"14"}
        yield zone


def test_an_old_gateway_keeps_its_long_lease_until_it_is_upgraded(zone) -> None:
    head, second, third = zone.servers
    with (
        zone.user("eve", second) as eve,
        zone.user("bob", second) as bob,
        ThreadPoolExecutor() as pool,
    ):
        for user in (eve, bob):
            user.meet("hall", ["nobody"])

        def is_certain() -> bool:
            return eve.watch.statuses["nobody"].certain

        roll = pool.submit(zone.on_head, "presence restart --rolling --over 5s", check=False)
        until(
            lambda: zone.logs().count("ActorStarted node=a/g1") == 2,
            within_s=120,
            what="two are new",
        )
        zone.network.cut([third], [head, second, zone.outside])
        assert zone.logs().count("ActorStarted node=a/g2") == 1
        time.sleep(2 * CERTAIN_S)
        assert eve.client.connected
        assert (eve.watch.statuses["nobody"].status, is_certain()) == ("offline", False)
        zone.network.heal()
        roll.result()
        zone.wait_until_whole(within_s=180)
        until(is_certain, within_s=CERTAIN_S, what="the marks of the cut go")
        head.power_off()
        time.sleep(CERTAIN_S)
        assert is_certain()
        assert not any(isinstance(event, Leave) for event in eve.take_events())

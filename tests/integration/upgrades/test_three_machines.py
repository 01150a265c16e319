"""Three machines are upgraded from the last release, and keep their leases."""

import tempfile
import time
from pathlib import Path

import pytest

from presence_actors import Leave
from presence_actors.lab.experiments.real.network import Network, why_unavailable
from presence_actors.lab.sim.promise.judge import CERTAIN_MS
from tests.integration.machines.conftest import require, require_programs
from tests.integration.machines.zone import Zone
from tests.integration.polling import until
from tests.integration.upgrades.installation import Installation
from tests.packages import RELEASE, source_of
from tests.project_files import ROOT

pytestmark = [pytest.mark.ray, pytest.mark.long, pytest.mark.timeout(900)]

CERTAIN_S = CERTAIN_MS / 1_000


@pytest.fixture
def zone(tmp_path):
    require(why_unavailable())
    require_programs("redis-server", "pgrep")
    (ROOT / "build").mkdir(exist_ok=True)  # Each machine has a /tmp of its own.
    with tempfile.TemporaryDirectory(dir=ROOT / "build") as shared, Network(tmp_path) as network:
        Installation(source_of(RELEASE, Path(shared)), Path(shared, "venv"))
        zone = Zone(network)
        zone.launch()
        # Each machine has this checkout on its path, which would hide the release.
        python = f"PYTHONPATH= {shared}/venv/bin/python"
        zone.on_head(f"{python} -m presence_actors.cli up --address auto --machines 3")
        yield zone


def test_nobody_leaves_in_the_upgrade_and_a_lost_machine_then_ends_its_own_doubt(zone) -> None:
    head, second, _ = zone.servers
    with zone.user("eve", second) as eve, zone.user("bob", second) as bob:
        for user in (eve, bob):
            user.meet("hall", ["nobody"])

        def is_certain() -> bool:
            return eve.watch.statuses["nobody"].certain

        zone.on_head("presence restart --rolling --over 5s --closed")
        zone.wait_until_whole(within_s=180)
        until(is_certain, within_s=CERTAIN_S, what="no mark is left")
        head.power_off()
        time.sleep(CERTAIN_S)
        assert is_certain()
        assert not any(isinstance(event, Leave) for event in eve.take_events())

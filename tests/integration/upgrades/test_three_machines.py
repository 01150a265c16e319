"""Three machines are upgraded from the last release, get TLS without a stop, and go back."""

import contextlib
import itertools
import tempfile
import time
from pathlib import Path

import pytest

from presence_actors import Leave
from presence_actors.client import blocking
from presence_actors.lab.experiments.real.network import Network, why_unavailable
from presence_actors.lab.sim.promise.judge import CERTAIN_MS
from presence_actors.signing.tokens import mint
from tests.integration.machines.conftest import require, require_programs
from tests.integration.machines.zone import User, Zone
from tests.integration.polling import until
from tests.integration.upgrades.installation import Installation
from tests.packages import RELEASE, source_of
from tests.project_files import ROOT

pytestmark = [pytest.mark.ray, pytest.mark.long, pytest.mark.timeout(900)]

CERTAIN_S = CERTAIN_MS / 1_000
ROLL = "restart --rolling --over 2s"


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
        zone.old = f"{python} -m presence_actors.cli"
        zone.on_head(f"{zone.old} up --address auto --machines 3")
        yield zone


def test_nobody_leaves_in_the_upgrade_and_a_lost_machine_then_ends_its_own_doubt(zone) -> None:
    head, second, _ = zone.servers
    with zone.user("eve", second) as eve, zone.user("bob", second) as bob:
        for user in (eve, bob):
            user.meet("hall", ["nobody"])

        def is_certain() -> bool:
            return eve.watch.statuses["nobody"].certain

        zone.on_head("presence restart --rolling --over 5s --closed --trusted-network")
        zone.wait_until_whole(within_s=180)
        until(is_certain, within_s=CERTAIN_S, what="no mark is left")
        head.power_off()
        time.sleep(CERTAIN_S)
        assert is_certain()
        assert not any(isinstance(event, Leave) for event in eve.take_events())


@contextlib.contextmanager
def audience(zone):
    """Connect a user at each machine, with tokens that name nothing. Yield a check of them all."""
    urls = [f"ws://{one.address}:{4000 + index}" for index, one in enumerate(zone.servers)]
    names, numbers = ["ann", "bob", "cho"], itertools.count(1)
    with contextlib.ExitStack() as stack:
        with zone.outside.entered():
            users = [
                User(stack.enter_context(blocking.connect(url, mint(name, key=zone.key))))
                for name, url in zip(names, urls, strict=True)
            ]
        for user in users:
            user.meet("hall", names)

        def check():
            number = next(numbers)
            for user in users:
                user.room.update(number=number)

            def shown():
                entries = (entry for user in users for entry in user.room.entries.values())
                return [entry.meta.get("number") for entry in entries]

            until(lambda: shown() == [number] * 9, within_s=CERTAIN_S, what="all see each other")
            for event in (event for user in users for event in user.take_events()):
                assert not isinstance(event, Leave), event

        check()
        yield check


def refusal(zone, options=""):
    done = zone.on_head(f"presence {ROLL} {options}", check=False)
    assert done.returncode == 2, done
    return done.stderr


def test_the_operator_chooses_first_and_the_links_get_tls_without_a_stop(zone) -> None:
    with audience(zone) as check:
        before = zone.incarnations()
        both = refusal(zone)
        assert ("--open" in both, "--closed" in both, "--trusted-network" in both) == (True,) * 3
        assert "#protect-ray-and-the-links" in refusal(zone, "--open")
        assert "#name-what-a-token-opens" in refusal(zone, "--trusted-network")
        assert zone.incarnations() == before

        zone.on_head(f"presence {ROLL} --open --trusted-network --no-wait")
        assert "run 0.5.0" in refusal(zone, "--unset trusted-network")
        # The new supervisor replaces a node of 0.5.0 before its turn, and beside another.
        zone.servers[-1].run("kill -KILL $(pgrep -f '^ray::NodeActor')")
        zone.on_head(f"presence {ROLL}")
        zone.wait_until_whole(within_s=180)
        assert zone.encrypted() == {False}
        check()

        zone.on_head(f"presence {ROLL} --unset trusted-network")
        assert zone.encrypted() == {True}
        check()

        zone.on_head(f"presence {ROLL} --trusted-network")
        zone.on_head(f"{zone.old} {ROLL}")
        assert zone.encrypted() == {False}
        check()


def test_going_back_from_tls_at_once_halts_and_is_mended_without_a_leave(zone) -> None:
    zone.on_head(f"{zone.old} down && presence up --address auto --machines 3 --open")
    with audience(zone) as check:
        done = zone.on_head(f"{zone.old} {ROLL}", check=False)
        assert (done.returncode, "halted" in done.stderr) == (1, True), done
        check()
        zone.on_head(f"presence {ROLL} --open --trusted-network")
        zone.wait_until_whole(within_s=180)
        check()

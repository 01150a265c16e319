"""The judge of the promise watches three machines with default settings, and real clients.

The clients reach every machine that has power. The tests share the zone, and each leaves it whole.
"""

import asyncio
import contextlib
import time
from collections.abc import AsyncIterator, Callable, Iterator
from functools import partial
from urllib.error import HTTPError
from urllib.request import Request, urlopen

import pytest

from presence_actors.core.vocabulary import Scope
from presence_actors.lab.experiments.real.network import Machine, Network, why_unavailable
from presence_actors.lab.sim.promise.judge import Cut
from presence_actors.signing.tokens import mint
from tests.integration.machines.audience import Audience, Fault, judge
from tests.integration.machines.conftest import require, require_programs
from tests.integration.machines.zone import Zone
from tests.integration.polling import until

pytestmark = [pytest.mark.ray, pytest.mark.timeout(900), pytest.mark.long]


@pytest.fixture(scope="module")
def zone(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Zone]:
    require(why_unavailable())
    require_programs("redis-server", "pgrep")
    with Network(tmp_path_factory.mktemp("machines")) as network:
        zone = Zone(network, has_webhook=True)
        zone.start()
        yield zone


@contextlib.asynccontextmanager
async def cut_off(
    zone: Zone, audience: Audience, machine: Machine, seconds: int
) -> AsyncIterator[None]:
    """Cut a machine from the other two. Meanwhile, one more user at each gateway hides."""
    others = [one for one in zone.servers if one is not machine]
    cut = Cut([machine.address], [one.address for one in others], audience.now)
    audience.record.cuts.append(cut)
    await asyncio.to_thread(zone.network.cut, [machine], others)
    try:
        async with asyncio.TaskGroup() as meanwhile:
            meanwhile.create_task(asyncio.sleep(seconds))
            await asyncio.sleep(4)
            for one in zone.servers:
                meanwhile.create_task(audience.hide(audience.name("hider", one)))
            yield
    finally:
        await asyncio.to_thread(zone.network.heal)
    cut.end = audience.now


def cuts(zone: Zone, machine: Machine, seconds: int) -> Fault:
    async def fault(audience: Audience) -> None:
        async with cut_off(zone, audience, machine, seconds):
            pass

    return fault


def test_a_cut_of_ten_seconds_ends_nothing(zone: Zone) -> None:
    """Guarantee G1."""
    before = zone.incarnations()
    judge(zone, cuts(zone, zone.workers[-1], 10), zone.workers[-1:], settled_ms=10_000)
    assert zone.incarnations() == before


def test_a_machine_is_cut_off_for_three_minutes(zone: Zone) -> None:
    judge(zone, cuts(zone, zone.workers[-1], 180), zone.workers[-1:])


def test_the_head_is_cut_off_for_a_minute(zone: Zone) -> None:
    """Ray gives up the other two, so no machine is spared."""
    judge(zone, cuts(zone, zone.head, 60), zone.servers)


def test_a_block_behind_a_cut_holds_ten_seconds_after_its_machine_is_back(
    zone: Zone, record_property: Callable[[str, object], None]
) -> None:
    """Until then, the status reports a trouble."""
    third = zone.workers[-1]
    token = mint("backend", key=zone.key, scopes=[Scope.PRIVACY])
    block = Request(f"http://{third.address}:4002/v1/users/ann/hidden-from/eve", method="PUT")
    block.add_header("Authorization", f"Bearer {token}")
    with zone.user("ann", zone.head), zone.user("eve", zone.head) as eve:
        eve.meet("hall", ["ann"])
        raylet = third.run("pgrep -x raylet").stdout
        zone.network.cut([third], [zone.head, zone.workers[0]])
        time.sleep(10)  # Within its lease.
        # One machine of three cannot confirm it, but it is in force.
        with zone.outside.entered(), pytest.raises(HTTPError, match="503") as unconfirmed:
            urlopen(block, timeout=5)  # noqa: S310
        unconfirmed.value.close()
        time.sleep(30)
        zone.network.heal()
        until(
            lambda: third.run("pgrep -x raylet", check=False).stdout not in ("", raylet),
            within_s=60,
            what="the machine joins Ray again",
        )
        back = time.monotonic()
        is_well, _ = zone.status()
        assert not is_well or eve.watch.statuses["ann"].status == "offline"
        until(lambda: eve.watch.statuses["ann"].status == "offline", within_s=10, what="the block")
        record_property("seconds_until_in_force", round(time.monotonic() - back, 1))
    zone.wait_until_whole(within_s=90)


def test_an_operator_removes_two_of_three_machines_and_opens_their_shards(zone: Zone) -> None:
    names = [f"user{number}" for number in range(60)]

    def advice(command: str) -> bool:
        time.sleep(1)
        return f"presence {command}" in zone.on_head("presence status", check=False).stdout

    def is_taken(command: str) -> bool:
        done = zone.on_head(f"presence {command}", check=False)
        assert not done.returncode or "repeat this" in done.stdout + (done.stderr or "")
        return not done.returncode

    for machine in zone.workers:
        machine.power_off()
    for command in (f"remove-machine {machine.address}" for machine in zone.workers):
        until(partial(advice, command), within_s=90, what="the status names the command")
        until(partial(is_taken, command), within_s=30, what="Ray has given the machine up")
    assert zone.on_head(f"presence remove-machine {zone.head.address}", check=False).returncode
    until(lambda: advice("open-shards"), within_s=90, what="the status names the command")
    assert "opened without their records" in zone.on_head("presence open-shards").stdout
    with zone.user("eve", zone.head) as eve:
        eve.meet("hall", names)

        def looks() -> set[tuple[str, bool]]:
            return {(one.status, one.certain) for one in eve.watch.statuses.values()}

        until(lambda: looks() == {("offline", True)}, within_s=90, what="all shards serve")
    for machine in zone.workers:
        machine.erase_disk()
        machine.power_on()
    zone.launch()
    zone.wait_until_whole(within_s=120)

"""Four machines behind HAProxy heal without an operator, while users log in and the judge watches.

The tests share the zone. Each leaves it whole, except the last.
"""

import asyncio
import itertools
import time
from collections.abc import Callable, Iterator

import pytest

from presence_actors.cli.act.gateways import mint_token
from presence_actors.client import connect
from presence_actors.errors import Unavailable
from presence_actors.lab.experiments.real.network import Machine, Network, why_unavailable
from presence_actors.lab.sim.promise.judge import FRESH_MS, Cut
from tests.integration.machines.audience import Audience, judge
from tests.integration.machines.conftest import require, require_programs
from tests.integration.machines.zone import Zone
from tests.integration.polling import until
from tests.project_files import ROOT, text_of

pytestmark = [pytest.mark.ray, pytest.mark.timeout(900), pytest.mark.long]

PAGE = text_of(ROOT / "docs/ray.md")
KNOBS = {"unreachable_ms_max": 60_000, "heartbeat_ms": 5_000, "client_lease_ms": 15_000}
_ADDRESSES = [f"10.0.0.{number}" for number in (1, 2, 3, 4, 6, 7, 8)]
_SPARE = iter(_ADDRESSES[4:])
_LOGINS = itertools.count()


@pytest.fixture(scope="module")
def zone(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Zone]:
    require(why_unavailable())
    require_programs("redis-server", "pgrep", "haproxy", "tc")
    with Network(tmp_path_factory.mktemp("machines")) as network:
        zone = Zone(network, size=4, has_webhook=True, knobs=KNOBS)
        zone.balancer = f"ws://{zone.outside.address}:8000"
        settings = PAGE.partition("```haproxy\n")[2].partition("    server ")[0]
        for address, port in itertools.product(_ADDRESSES, range(4000, 4004)):
            settings += f"    server {address}:{port} {address}:{port}\n"
        (zone.outside.disk / "haproxy.cfg").write_text(settings)
        zone.launch()
        zone.on_head(
            f"presence up --address auto --machines 4 --nodes 4 --public-url {zone.balancer} "
            + " ".join(f"--knob {name}={value}" for name, value in KNOBS.items())
        )
        zone.outside.run("haproxy -D -f haproxy.cfg >haproxy.log 2>&1; sleep 3")
        yield zone


def heals(zone: Zone, sick: list[Machine], fault: Callable[[Audience], None]) -> None:
    """Judge a fault. From 10 s into it, each user with a replica elsewhere must get online."""
    logins: dict[int, bool] = {}

    async def log_in(user: str, at: int) -> None:
        try:
            async with asyncio.timeout(FRESH_MS / 1_000):
                async with connect(zone.balancer, mint_token(user, zone.key, "default")) as client:
                    watch = await client.watch([user])
                    while watch.statuses[user].status != "online":  # noqa: ASYNC110
                        await asyncio.sleep(0.05)
                    logins[at] = True
        except TimeoutError, Unavailable:
            logins.setdefault(at, False)

    async def keep_logging_in(audience: Audience) -> None:
        await asyncio.sleep(10)
        for user in (f"guest{number}" for number in _LOGINS):
            if audience.is_served(user):
                audience.spawn(log_in(user, audience.now))
                await asyncio.sleep(0.5)

    async def run(audience: Audience) -> None:
        audience.spawn(keep_logging_in(audience))
        await asyncio.to_thread(fault, audience)

    judge(zone, run, sick)
    assert {*logins.values()} == {True}, [at for at in logins if not logins[at]]


def says(zone: Zone, words: str) -> bool:
    time.sleep(2)
    return words in zone.on_head("presence status", check=False).stdout


@pytest.mark.parametrize("count", [1, 2])
def test_pods_are_replaced_at_new_addresses(zone: Zone, count: int) -> None:
    """One is back before Ray misses it. Two stay away until their common shards are closed."""
    pods = zone.workers[-count:]

    def fault(audience: Audience) -> None:
        for pod in pods:
            audience.power_off(pod)
        if count > 1:
            until(lambda: says(zone, "lack their records"), within_s=30, what="shards close")
            spread = 2 * [["head"]] + 2 * [["second"]]
            until(lambda: sorted(zone.gateways().values()) == spread, within_s=5, what="two each")
        for pod in pods:
            pod.address = next(_SPARE)
            pod.power_on()
        zone.launch()

    heals(zone, pods, fault)
    assert not says(zone, "files were left")
    assert "MachineRemoved" not in zone.logs(), "the folder ends the doubt, and not its lease"


def test_a_machine_is_stopped_in_order(zone: Zone) -> None:
    machine = zone.workers[0]

    def fault(_audience: Audience) -> None:
        machine.run("presence-actors/deploy/ray-node stop")
        assert "draining a/g1" in zone.logs()
        assert not says(zone, f"trouble: machine {machine.address}")
        zone.launch()

    heals(zone, [], fault)


def test_a_machine_lags(zone: Zone) -> None:
    """What it sends to the other servers waits in a queue that grows. Clients reach it at once."""
    *others, machine = zone.servers
    slow = [
        "qdisc add dev eth0 root handle 1: htb",
        "class add dev eth0 parent 1: classid 1:1 htb rate 100kbit",
        *(f"filter add dev eth0 parent 1: u32 match ip dst {o.address} flowid 1:1" for o in others),
    ]

    def fault(audience: Audience) -> None:
        cut = Cut([machine.address], [one.address for one in others], audience.now)
        audience.record.cuts.append(cut)
        machine.run("\n".join(f"tc {line}" for line in slow))
        time.sleep(18)
        was_late = audience.sees_marks()
        # All that has waited now arrives.
        machine.run("tc class change dev eth0 parent 1: classid 1:1 htb rate 1gbit")
        cut.end = audience.now
        assert was_late

    heals(zone, [machine], fault)


def test_a_machine_vanishes_for_good(zone: Zone) -> None:
    heals(zone, zone.workers[-1:], lambda audience: audience.power_off(zone.workers[-1]))
    assert "MachineRemoved" in zone.logs()

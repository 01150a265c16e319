"""Machines lose power or their network under a running zone.

The tests share the zone, and each leaves it whole.
"""

import contextlib
import time
from collections.abc import Callable, Iterator

import pytest

from presence_actors.client import Ended, Interrupted, Leave, Status
from presence_actors.lab.experiments.real.network import Network, why_unavailable
from tests.integration.machines.conftest import require, require_programs
from tests.integration.machines.zone import User, Zone
from tests.integration.polling import until

pytestmark = [pytest.mark.ray, pytest.mark.slow]

#: One user for each machine, in the order of `Zone.servers`.
NAMES = ("ann", "ben", "cat")
#: Enough users for a record in every shard.
ABSENT = [f"user{number}" for number in range(100)]


@pytest.fixture(scope="module")
def zone(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Zone]:
    require(why_unavailable())
    require_programs("redis-server", "pgrep")
    with Network(tmp_path_factory.mktemp("machines")) as network:
        zone = Zone(network)
        zone.start()
        yield zone


@pytest.fixture
def users(zone: Zone) -> Iterator[dict[str, User]]:
    """Yield users that share a room and watch each other, with no unread events."""
    with contextlib.ExitStack() as stack:
        users = {
            name: stack.enter_context(zone.user(name, machine))
            for name, machine in zip(NAMES, zone.servers, strict=True)
        }
        for user in users.values():
            user.meet("hall", NAMES)
        wait_until_all_see_all(users)
        for user in users.values():
            user.take_events()
        yield users


def wait_until_all_see_all(users: dict[str, User]) -> None:
    def sees_all(user: User) -> bool:
        online = {name for name, one in user.watch.statuses.items() if one.status == "online"}
        is_complete = user.client.connected and user.room.view.quality == "complete"
        return is_complete and {*user.room.who()} == online == {*NAMES}

    until(lambda: all(map(sees_all, users.values())), within_s=30, what="all see all")


def assert_no_false_event(users: dict[str, User], *, lost: str) -> None:
    """Only the user of the lost machine may be interrupted, or be shown as unreachable."""
    for name, user in users.items():
        for event in user.take_events():
            assert not isinstance(event, Leave | Ended), f"{name}: {event}"
            if name != lost:
                assert not isinstance(event, Interrupted), f"{name}: {event}"
            if isinstance(event, Status) and event.status != "online":
                assert event.status == "unreachable", f"{name}: {event}"
                assert lost in (name, event.user), f"{name}: {event}"


def wait_for_trouble(zone: Zone, words: str) -> None:
    def is_reported() -> bool:
        status = zone.on_head("presence status", check=False)
        return status.returncode == 1 and words in status.stdout + status.stderr

    until(is_reported, within_s=20, what=f"the status says: {words}")


def test_s_ray_exp_redis_needs_a_password_and_only_the_head_reaches_it(zone: Zone) -> None:
    ping = "exec 3<>/dev/tcp/{}/6380; echo PING >&3; head -n 1 <&3"
    assert "NOAUTH" in zone.head.run(ping.format("127.0.0.1")).stdout
    assert "refused" in zone.workers[0].run(ping.format(zone.head.address), check=False).stderr
    assert (zone.head.disk / ".local/state/presence-ray").stat().st_mode & 0o077 == 0
    # This file keeps Ray from querying cloud metadata services.
    assert (zone.head.disk / "ray_bootstrap_config.yaml").exists()


def test_all_is_as_before_after_a_restart_of_the_head(
    zone: Zone, users: dict[str, User], record_property: Callable[[str, object], None]
) -> None:
    before = zone.incarnations()
    zone.head.power_off()
    users["ben"].room.update(head="off")
    until(
        lambda: users["cat"].room.who()["ben"][0].meta == {"head": "off"},
        within_s=10,
        what="a change passes without the head",
    )
    zone.head.power_on()
    began = time.monotonic()
    zone.launch()
    zone.wait_until_whole(within_s=60)
    record_property("seconds_until_whole", round(time.monotonic() - began, 1))
    wait_until_all_see_all(users)
    assert_no_false_event(users, lost="ann")
    after = zone.incarnations()
    assert {name for name in before if before[name] != after[name]} == {"worker-0", "gateway-0"}


@pytest.mark.long
def test_a_machine_that_ray_has_given_up_comes_back_by_itself(
    zone: Zone, users: dict[str, User]
) -> None:
    third = zone.workers[-1]
    zone.network.cut([third], [zone.head, zone.workers[0], zone.outside])
    wait_for_trouble(zone, f"machine {third.address} is silent")
    # The old node still runs beside the new one.
    until(lambda: len(zone.gateways()[4002]) == 2, within_s=45, what="node-2 restarts elsewhere")
    wait_for_trouble(zone, f"once Ray runs on {third.address}")
    zone.network.heal()
    zone.wait_until_whole(within_s=60)
    wait_until_all_see_all(users)
    assert_no_false_event(users, lost="cat")
    own = [[f"a.w{index}.sqlite"] for index in range(3)]
    until(lambda: zone.record_files() == own, within_s=10, what="no file is left behind")


@pytest.mark.long
def test_all_nodes_return_home_after_a_loss_of_power_everywhere(zone: Zone) -> None:
    for machine in zone.servers:
        machine.power_off()
    for machine in zone.servers:
        machine.power_on()
    zone.launch()
    zone.wait_until_whole(within_s=60)
    # A node that has moved must also stay.
    time.sleep(20)
    assert zone.gateways() == {4000: ["head"], 4001: ["second"], 4002: ["third"]}


@pytest.mark.parametrize("loss", ["machine", "redis"])
@pytest.mark.long
def test_records_survive_the_loss_of_the_head(zone: Zone, loss: str) -> None:
    for name in ABSENT:
        with zone.user(name, zone.workers[0]) as user:
            user.client.set_intent("dnd", text="in a meeting")
    until(lambda: zone.intents() == len(ABSENT), within_s=10, what="all intents are stored")
    if loss == "machine":
        zone.head.power_off()
        zone.head.erase_disk()
        zone.head.power_on()
    else:
        zone.on_head("presence-actors/deploy/ray-node stop; rm -r .local/state/presence-ray")
    zone.start()
    zone.wait_until_whole(within_s=30)
    assert zone.intents() == len(ABSENT)

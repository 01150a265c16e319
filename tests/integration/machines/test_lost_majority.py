"""Two of three machines are lost for good, and the survivor follows docs/operating.md.

It is one story, because each step needs the cluster that the step before it has left.
"""

import shutil
import sys
import time
from pathlib import Path

import pytest

from presence_actors.backend import Backend
from presence_actors.lab.experiments.real.network import Machine, Network, why_unavailable
from tests.integration.machines.conftest import require, require_programs
from tests.integration.machines.hosts import steps
from tests.integration.machines.zone import Zone
from tests.integration.polling import until

pytestmark = [pytest.mark.ray, pytest.mark.long]

#: Enough users for a record in every shard.
USERS = [f"user{number}" for number in range(100)]
#: What the launcher sets up.
PROFILE = "export PATH=~/presence-actors/deploy:$PATH"


def backend_at(zone: Zone, machine: Machine) -> Backend:
    return Backend(f"http://{machine.address}:{4000 + zone.servers.index(machine)}", key=zone.key)


def write_intents(zone: Zone, text: str) -> None:
    with zone.outside.entered(), backend_at(zone, zone.servers[-1]) as backend:
        for user in USERS:
            backend.set_intent(user, "dnd", text=text)


def read_intents(zone: Zone) -> dict[str, str]:
    with zone.outside.entered(), backend_at(zone, zone.servers[-1]) as backend:
        return {user: backend.intent(user).text for user in USERS}


def test_the_survivor_serves_again_with_its_own_records_and_those_of_the_backup(
    tmp_path: Path,
) -> None:
    require(why_unavailable())
    require_programs("redis-server", "pgrep")
    with Network(tmp_path) as network:
        zone = Zone(network)
        *lost, survivor = zone.servers
        zone.launch()
        assert "waiting until" not in zone.on_head("presence up --address auto --machines 3").stdout
        write_intents(zone, "in the backup")
        until(lambda: zone.intents() == len(USERS), within_s=10, what="a backup has all intents")
        for name in ("backup.sqlite", "presence.toml", "jwt.key"):
            shutil.copy(zone.head.disk / name, survivor.disk)
        write_intents(zone, "newer")
        is_kept = zone.served_without(lost)
        expected = {user: "newer" if is_kept(user) else "in the backup" for user in USERS}
        assert {*expected.values()} == {"newer", "in the backup"}

        with zone.user("ann", zone.head) as ann:
            ann.meet("hall", ["ann", "absent"])
            for machine in lost:
                machine.power_off()
                machine.erase_disk()
            until(lambda: "lapsed" in ready_text(survivor), within_s=30, what="the survivor lapses")

            zone.head, began = survivor, time.monotonic()
            settings = survivor.disk / "presence.toml"
            settings.write_text(f'rack_label = "rack"\n{settings.read_text()}')
            (procedure,) = steps("docs/operating.md", "Most machines are lost")
            started = zone.on_head(f"{PROFILE}\n{procedure}")
            sys.stdout.write(f"\n{started.stdout}up after {time.monotonic() - began:.0f} s\n")
            assert survivor.run("pgrep -cx raylet").stdout == "1\n"
            assert read_intents(zone) == expected
            # Its clients have yet to return, although this head has never seen the cluster run.
            with zone.outside.entered(), backend_at(zone, survivor) as backend:
                assert backend.statuses(["absent"])["absent"].status == "unknown"
            until(
                lambda: ann.client.connected and ann.watch.statuses["ann"].status == "online",
                within_s=60,
                what="a client of the lost head is back",
            )

        # Two new machines join, which share a rack.
        for machine in lost:
            machine.power_on()
            zone.launch_on(machine, labels="rack=b")
        until(
            lambda: (
                len({at for found in zone.gateways().values() for at in found}) == 3
                and zone.status()[0]
            ),
            within_s=180,
            what="a node on each machine, and no trouble",
        )
        warning = "rack b has 2 of 3 machines: after its loss the rest send all clients away"
        again = zone.on_head("presence up --address auto").stderr
        doctor = zone.on_head("presence doctor", check=False).stdout
        sys.stdout.write(again + doctor)
        assert warning in again
        assert warning in doctor
        assert zone.intents() == len(USERS)


def ready_text(machine: Machine) -> str:
    """Return the answer of the third gateway to `/readyz`."""
    ask = r"exec 3<>/dev/tcp/127.0.0.1/4002; printf 'GET /readyz HTTP/1.0\r\n\r\n' >&3; cat <&3"
    return machine.run(f"sleep 1; {ask}").stdout

"""Follows docs/production.md block by block, on a machine with a real systemd and nginx."""

import asyncio
import contextlib
import os
import resource
import shlex
import shutil
import ssl
import tempfile
from collections.abc import Iterator
from functools import partial
from pathlib import Path

import aiohttp
import psutil
import pytest

from presence_actors.lab.experiments.real.network import Network
from presence_actors.signing.tokens import mint
from presence_actors.wire.native import SUBPROTOCOL
from tests.integration.machines.conftest import require, require_programs
from tests.integration.machines.hosts import Laptop, Server, steps
from tests.integration.nginx import self_signed

pytestmark = [pytest.mark.ray, pytest.mark.long, pytest.mark.timeout(900)]

CLIENTS = 5_000
section = partial(steps, "docs/production.md")

#: Boots systemd as a container does. It gets no device or setting of the kernel to change, and of
#: this host's units only that of nginx.
_SYSTEMD = """
mount --bind -o ro /proc/sys /proc/sys
mount -t tmpfs sys /sys
mkdir -p /sys/fs/cgroup /run/dev/{shm,pts} /run/units/service.d units
mount -t cgroup2 cgroup2 /sys/fs/cgroup
cp -a /dev/{null,zero,random,urandom,fd,stdin,stdout,stderr} /run/dev
mount --bind /run/dev /dev
cd /run/units
cp /lib/systemd/system/nginx.service .
for name in sysinit basic timers; do printf '[Unit]\nDefaultDependencies=no' >$name.target; done
printf '[Unit]\nWants=timers.target nginx.service' >multi-user.target
printf "[Service]\nStandardOutput=append:$HOME/units.log" >service.d/log.conf
mount --bind /run/units /lib/systemd/system
mount --bind ~/units /etc/systemd/system
export container=test SYSTEMD_GENERATOR_PATH=/run/none SYSTEMD_UNIT_PATH=/etc/systemd/system:$PWD
exec setpriv --bounding-set=-sys_module,-sys_time,-sys_boot \
  /lib/systemd/systemd --unit=multi-user.target
"""


class SystemdServer(Server):
    def __init__(self, network: Network, wheels: Path, cgroup: Path) -> None:
        self._cgroup = cgroup
        super().__init__(network, "server", wheels)

    def boot(self) -> None:
        super().boot()
        super().run(
            f"echo 0 >$(mktemp -d -p {self._cgroup} | tee /run/cgroup)/cgroup.procs",
            "chmod 755 $(</run/cgroup)",
            f"unshare --cgroup --pid --fork --mount-proc bash -ec {shlex.quote(_SYSTEMD)} &",
            "until [ -S /run/systemd/private ]; do kill -0 $!; sleep 0.1; done",
        )

    def run(self, *scripts: str) -> str:
        script = shlex.quote("\n".join(["cd", *scripts]))
        return super().run(f"nsenter --target $(pgrep -ox systemd) --mount --pid bash -ec {script}")


@pytest.fixture
def cgroup(wheels: Path) -> Iterator[Path]:
    """Yield a new control group below that of this process, for systemd to manage."""
    roots = [one.mountpoint for one in psutil.disk_partitions(all=True) if one.fstype == "cgroup2"]
    require(None if roots else "needs control groups of version 2")
    own = Path("/proc/self/cgroup").read_text().rpartition("::")[2].strip()
    folder = tempfile.mkdtemp(prefix="presence-", dir=roots[0] + own)
    yield Path(folder)
    for group, _, _ in os.walk(folder, topdown=False):
        Path(group).rmdir()


async def hold_clients(address: str, key: bytes, certificate: Path) -> None:
    """Connect all clients. Then each must see that its neighbour is online, without a reconnect."""
    tls = ssl.create_default_context(cafile=certificate)
    arrivals, all_connected, all_served = (
        asyncio.Semaphore(20),
        asyncio.Barrier(CLIENTS),
        asyncio.Barrier(CLIENTS),
    )

    async def ping_until(barrier: asyncio.Barrier, socket: aiohttp.ClientWebSocketResponse) -> None:
        passed = asyncio.create_task(barrier.wait())
        while not (await asyncio.wait([passed], timeout=25))[0]:
            await socket.send_json({"type": "ping"})

    async def client(http: aiohttp.ClientSession, number: int) -> None:
        friends = [f"user{(number + 1) % CLIENTS}"]
        token = mint(f"user{number}", key=key, users=friends)
        async with contextlib.AsyncExitStack() as stack:
            async with arrivals:
                socket = await stack.enter_async_context(
                    http.ws_connect(
                        f"wss://{address}/ws",
                        protocols=[SUBPROTOCOL],
                        origin="https://app.example",
                        server_hostname="presence.example",
                    )
                )
                await socket.send_json({"type": "hello", "token": token})
                assert (await socket.receive_json())["type"] == "welcome"
            await ping_until(all_connected, socket)
            await socket.send_json({"type": "sub", "users": friends})
            while (await socket.receive_json()).get("status") != "online":
                pass
            await ping_until(all_served, socket)
            await socket.send_json({"type": "bye"})

    connector = aiohttp.TCPConnector(limit=0, ssl=tls)
    async with aiohttp.ClientSession(connector=connector) as http, asyncio.TaskGroup() as tasks:
        for number in range(CLIENTS):
            tasks.create_task(client(http, number))


def test_the_page_sets_up_a_server_that_holds_5000_clients(
    hosts_folder: Path, wheels: Path, cgroup: Path
) -> None:
    require_programs("nginx", "systemctl", "apt-get", "pgrep")
    _, files_max = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (files_max, files_max))
    with Network(hosts_folder) as network:
        server, laptop = SystemdServer(network, wheels, cgroup), Laptop(network)
        certificate, _ = self_signed(server.machine.disk, "presence.example")
        server.run(
            "for end in pem key; do cp presence.$end /etc/ssl/presence.example.$end; done",
            "cp presence.pem /etc/ssl/certs/$(openssl x509 -hash -noout -in presence.pem).0",
        )

        laptop.run(*section("1. Pack a release"))
        shutil.copy(laptop.clone / "build/release/presence.tar", server.machine.disk)
        server.run(*section("2. Install it"), *section("3. Configure it"))
        assert not {"pytest", "mypy"} & {*server.run("ls /opt/presence/*/.venv/bin").split()}
        (start,) = section("4. Start it")
        assert "warning" not in server.run(start)
        server.run(*section("5. Put nginx in front"))
        checked = server.run(*section("6. Check it"))
        assert "wss://presence.example" in checked
        assert "alice is offline" in checked
        server.run(*section("Upgrade"))

        key = server.run("cat /etc/presence/jwt.key").strip().encode()
        with laptop.machine.entered():
            asyncio.run(hold_clients(server.machine.address, key, certificate))
        server.run(*section("7. Take backups"))

        # The power fails, and the records are gone. The service must start by itself.
        server.machine.power_off()
        shutil.rmtree(server.machine.disk / "var/lib/presence/.local/state/presence-actors/a/data")
        server.reboot()
        server.run(start.splitlines()[-1], "systemctl is-active presence-backup.timer")
        server.run(*section("Restore a backup"))
        counts = server.run("su - presence -c 'presence backup restored.sqlite'")
        assert f"last-seen times: {CLIENTS + 1:,}" in counts

        server.run(*section("Stop"))
        assert "success" in server.run("systemctl show --property Result presence")
        assert server.service_processes() == ""

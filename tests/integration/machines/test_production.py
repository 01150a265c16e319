"""Follows docs/production.md and docs/serve.md, with a real systemd and nginx."""

import asyncio
import gc
import os
import random
import resource
import shlex
import shutil
import socket
import ssl
import sys
import tempfile
import time
from collections.abc import Iterator
from functools import cache
from pathlib import Path
from types import SimpleNamespace

import aiohttp
import psutil
import pytest

from presence_actors.backend import AsyncBackend
from presence_actors.client import connect, connector
from presence_actors.lab.experiments.real.network import Network
from presence_actors.signing.names import Prefix
from presence_actors.signing.tokens import mint
from tests.integration.machines.app import App, eventually
from tests.integration.machines.conftest import require, require_programs
from tests.integration.machines.hosts import Laptop, Server, download_wheels, steps
from tests.integration.machines.zone import WEBHOOK_PORT
from tests.integration.nginx import self_signed
from tests.packages import RELEASE, source_of
from tests.project_files import ROOT, text_of

pytestmark = [pytest.mark.ray, pytest.mark.long, pytest.mark.timeout(1_800)]

CLIENTS, HIDDEN, FRIENDS = 5_000, 150, 20
URL, DATA = "wss://presence.example", "~presence/.local/state/presence-actors/a/data"


def section(title):
    is_set_up = f"## {title}\n" in text_of(ROOT / "docs/production.md")
    return steps("docs/production.md" if is_set_up else "docs/serve.md", title)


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


def be_browsers(monkeypatch: pytest.MonkeyPatch, address: str, certificate: Path) -> None:
    """Let this one process play all devices.

    Full TLS handshakes for all would keep both cores busy for as long as the service awaits its
    clients. So they resume a recent session, as browsers do, and dial a hundred at a time.
    """
    tls, look_up = aiohttp.connector._SSL_CONTEXT_VERIFIED, socket.getaddrinfo
    dial, dials = connector._Connection._dial, asyncio.Semaphore(100)
    tls.load_verify_locations(certificate)

    @cache
    def session_of(_minute: int) -> ssl.SSLSession:
        plain = socket.create_connection((address, 443))
        with tls.wrap_socket(plain, server_hostname="presence.example") as first:
            return first.session

    def resume(*buffers, **options):
        session = session_of(time.monotonic() // 60)
        return ssl.SSLContext.wrap_bio(tls, *buffers, **options, session=session)

    async def dial_in_turn(*arguments):
        async with dials:
            return await dial(*arguments)

    monkeypatch.setattr(tls, "maximum_version", ssl.TLSVersion.TLSv1_2)
    monkeypatch.setattr(tls, "wrap_bio", resume)
    monkeypatch.setattr(connector._Connection, "_dial", dial_in_turn)
    monkeypatch.setattr("asyncio.sslproto.SSLProtocol.max_size", 4_096)  # Or 1.3 GB of buffers.
    monkeypatch.setattr(
        socket, "getaddrinfo", lambda host, *rest: look_up(address if host in URL else host, *rest)
    )
    monkeypatch.setenv("no_proxy", "*")


async def live_through(events: dict[str, list[str]], server: Server, laptop: Laptop) -> None:
    """Keep a crowd connected. Nobody may seem to leave, and no invisible user may show."""
    key = server.run("cat /etc/presence/jwt.key").strip().encode()
    users, draw = [f"user{number}" for number in range(CLIENTS)], random.Random(0)
    hidden, groups = {*users[:HIDDEN]}, [users[n : n + 20] for n in range(0, CLIENTS, 20)]

    async def sign_in(user: str) -> None:
        token = mint(user, key=key, users=[Prefix("")])
        app.clients[user] = await connect(URL, token, timeout_s=60).open()

    async with App(SimpleNamespace(outside=laptop.machine)).running() as app:
        for user in hidden:  # By the backend, since a client would say it again after a loss.
            await AsyncBackend(URL, key=key).set_intent(user, "invisible")
        for group in groups:
            await asyncio.gather(*map(sign_in, group))
        for group in groups:
            await asyncio.gather(*(app.befriend(one, draw.sample(users, FRIENDS)) for one in group))
        await eventually(
            lambda: app.reported("online") >= {*users} - hidden, within_s=60, what="webhooks"
        )
        await eventually(app.is_certain, within_s=90, what="no marks at first")
        gc.freeze()
        for name, scripts in events.items():
            began = time.monotonic()
            app.interrupted.clear()
            await asyncio.to_thread(server.run, *scripts)
            await asyncio.sleep(5)
            await eventually(app.is_certain, within_s=180, what=f"all are back after {name}")
            sys.stdout.write(f"\n{name}: certain after {time.monotonic() - began:.0f} s\n")
            await asyncio.sleep(5)  # For the webhooks.
            assert len(app.interrupted) == (0 if "running" in name else CLIENTS)
            assert len((app.seen_offline | app.reported("offline")) - hidden - {"bob"}) == 0
            assert (app.seen_present | app.reported("online")) & hidden == set()


def test_the_page_sets_up_a_server_that_holds_5000_clients(
    hosts_folder: Path, wheels: Path, cgroup: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    require_programs("nginx", "systemctl", "apt-get", "pgrep")
    _, files_max = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (files_max, files_max))
    download_wheels(wheels, source_of(RELEASE, tmp_path))
    with Network(hosts_folder) as network:
        server, laptop = SystemdServer(network, wheels, cgroup), Laptop(network)
        certificate, _ = self_signed(server.machine.disk, "presence.example")
        server.run(
            "for end in pem key; do cp presence.$end /etc/ssl/presence.example.$end; done",
            "cp presence.pem /etc/ssl/certs/$(openssl x509 -hash -noout -in presence.pem).0",
            # A Python that is not the distribution's may have certificates of its own.
            "echo 'export SSL_CERT_DIR=/etc/ssl/certs' >/etc/profile.d/certificates.sh",
        )

        laptop.run(*section("1. Pack a release"))
        shutil.copy(laptop.clone / "build/release/presence.tar", server.machine.disk)
        server.run(*section("2. Install it"), *section("3. Configure it"))
        address, toml = laptop.machine.address, "/etc/presence/presence.toml"
        server.run(
            f"sed -i '/^webhook /s|https://app.example|http://{address}:{WEBHOOK_PORT}|' {toml}"
        )
        assert not {"pytest", "mypy"} & {*server.run("ls /opt/presence/*/.venv/bin").split()}
        (start,) = section("4. Start it")
        assert "warning" not in server.run(start)
        server.run(*section("5. Put nginx in front"))
        checked = server.run(*section("6. Check it"))
        assert "wss://presence.example" in checked
        assert "alice is offline" in checked

        # Back to the last release. All clients have the laptop's address, as behind a proxy.
        source_of(RELEASE, laptop.clone)
        laptop.run("source/deploy/pack")
        server.run("mv presence.tar new.tar")
        shutil.copy(laptop.clone / "source/build/release/presence.tar", server.machine.disk)
        ready = start.splitlines()[-1]
        server.run(f"sed -i 's|^proxy = .|&\"{address}/32\", |' {toml}")
        assert "is 0.5.0-" in server.run(*section("Upgrade"), ready, "mv new.tar presence.tar")

        be_browsers(monkeypatch, server.machine.address, certificate)
        events = {
            "an upgrade": section("Upgrade"),
            "a backup and a restore while running": [
                *section("7. Take backups"),
                "su - presence -c 'presence restore /var/backups/presence/*.sqlite'",
            ],
            "kill -9": ["systemctl kill --signal KILL presence-serve"],
            "the loss of all files": [
                f"systemctl stop presence-serve; rm -r $(dirname {DATA})",
                *section("Restore a backup"),
            ],
        }
        with laptop.machine.entered():
            asyncio.run(live_through(events, server, laptop))
        server.run("sed -i /^webhook/d /etc/presence/presence.toml", *section("Change the key"))

        server.reboot()
        server.run(ready, "systemctl is-active presence-backup.timer", *section("Stop"))
        assert "success" in server.run("systemctl show --property Result presence-serve")
        assert server.service_processes() == ""

        server.run(*section("Move to Ray"))
        assert f"intents: {HIDDEN}," in server.run("su - presence -c 'presence backup all.sqlite'")
        server.run("systemctl stop presence")
        assert "success" in server.run("systemctl show --property Result presence")
        assert server.service_processes() == ""

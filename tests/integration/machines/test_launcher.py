"""A real `ray up cluster.yaml` over SSH, with the commands of docs/operating.md.

It is one story, because each step needs the installations of the steps before it.
"""

import re
from functools import partial
from pathlib import Path

import pytest

from presence_actors.cli.act.gateways import mint_token
from presence_actors.client import blocking
from presence_actors.lab.experiments.real.network import Network
from tests.integration.machines.conftest import require_programs
from tests.integration.machines.hosts import Laptop, Server, steps
from tests.integration.polling import until

pytestmark = [pytest.mark.ray, pytest.mark.long, pytest.mark.timeout(1_200)]

section = partial(steps, "docs/operating.md")


class SshServer(Server):
    def boot(self) -> None:
        super().boot()
        self.run(
            "[ -e host_key ] || ssh-keygen -q -t ed25519 -N '' -f host_key",
            "mkdir /run/sshd",
            "/usr/sbin/sshd -f /dev/null -h ~/host_key -o AuthenticationMethods=publickey",
        )

    def admit(self, public_key: str) -> None:
        self.run(
            "useradd --create-home --shell /bin/bash --password '*' presence",
            f"su - presence -c 'mkdir -m 700 .ssh; cat >.ssh/authorized_keys' <<<'{public_key}'",
            # Few of the installed modules are ever imported.
            "echo 'compile = no' >>/etc/pip.conf",
        )

    def installed(self) -> str:
        return self.run("readlink ~presence/releases/current").strip()


def running_releases(servers: list[SshServer]) -> set[str]:
    """Wait for a healthy node on each machine. Return the folders of the libraries they use."""

    def releases() -> set[str] | None:
        maps = r"sleep 1; cat /proc/$(ss -Hltnp sport {} | grep -oP 'pid=\K\d+')/maps"
        found = [
            re.search(r"releases/([^/]+)", one.machine.run(maps.format(port), check=False).stdout)
            for port, one in enumerate(servers, start=4000)
        ]
        status = "su - presence -c 'presence status'"
        if not all(found) or servers[0].machine.run(status, check=False).returncode:
            return None
        return {match[1] for match in found}

    return until(releases, within_s=60, what="each node at home, and no trouble")


def test_the_launcher_starts_upgrades_and_stops_all_machines(
    hosts_folder: Path, wheels: Path
) -> None:
    require_programs("/usr/sbin/sshd", "ssh", "rsync", "redis-server", "pgrep")
    with Network(hosts_folder) as network:
        servers = [SshServer(network, name, wheels) for name in ("head", "second", "third")]
        head, laptop = servers[0], Laptop(network)
        laptop.run(*section("Set up"), "cp jwt.key deploy/")
        key = laptop.run("cat jwt.key").strip()
        for server in servers:
            server.admit(laptop.run("cat ~/.ssh/presence_cluster.pub"))

        assert "will not be started" not in laptop.run(*section("Start"))
        copies = [one.run(f"grep -rl --exclude-dir=.venv {key} ~presence || :") for one in servers]
        assert [*map(bool, copies)] == [True, False, False]
        connect = partial(
            blocking.connect, "ws://10.0.0.3:4002", mint_token("ann", key.encode(), "default")
        )
        with laptop.machine.entered(), connect() as ann:
            ann.set_intent("dnd")
        old = head.installed()

        # The source changes, and its version does not.
        install, switch = section("Upgrade all machines")
        laptop.run("echo '# Changed.' >>presence_actors/errors.py", install)
        (new,) = {server.installed() for server in servers}
        assert new != old

        # Ray now starts from the new release. The laptop has forgotten the cluster.
        head.reboot()
        laptop.reboot()
        laptop.run(*section("The head restarts"))
        assert running_releases(servers) == {old}
        laptop.run(switch)
        assert running_releases(servers) == {new}

        # No machine signs off, so the next head finds them all alive in its Redis.
        head.run("su - presence -c 'presence down'")
        for server in servers:
            server.reboot()
        # Like a new head, this one lacks something that the launcher has installed.
        head.run("rm ~presence/releases/current")
        laptop.run(*section("The head is lost"), *section("Start"))
        with laptop.machine.entered(), connect() as ann:
            statuses = ann.watch(["ann"])
            until(lambda: statuses.statuses["ann"].status == "dnd", within_s=5, what="her intent")

        laptop.run(*section("Stop all machines"))
        # The launcher keeps its SSH connections for 10 s.
        until(
            lambda: not any(server.service_processes() for server in servers),
            within_s=10,
            what="no process is left",
        )

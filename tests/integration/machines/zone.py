"""A zone on several machines, each of which runs `deploy/ray-node`, and its users."""

import contextlib
import json
import re
import secrets
import shutil
import subprocess
import sys
import time
from collections.abc import Callable, Iterable, Iterator
from pathlib import Path
from typing import Any

from presence_actors.cli.act.gateways import mint_token
from presence_actors.client import Event, blocking
from presence_actors.config import Knobs
from presence_actors.core.shared.placement import shard_of
from presence_actors.lab.experiments.real.network import Machine, Network
from tests.integration.polling import until
from tests.project_files import ROOT

WEBHOOK_PORT = 8080
_LIST_MACHINES = """timeout 20 python -c 'import ray
ray.init("auto")
print(*(one["NodeManagerAddress"] for one in ray.nodes() if one["Alive"]))'"""


class Zone:
    """Acts as the operator. The machines share this environment, so that a start is cheap."""

    def __init__(
        self,
        network: Network,
        *,
        size: int = 3,
        has_webhook: bool = False,
        knobs: dict | None = None,
    ) -> None:
        self.knobs = Knobs(**knobs or {})
        #: The URL through which users connect, if there is one.
        self.balancer = ""
        self._has_webhook = has_webhook
        #: The operator's `RAY_AUTH_MODE`.
        self.auth_mode = "token"
        self.network = network
        self.head, *self.workers = self.servers = [
            network.add(name, {"COLUMNS": "300"})
            for name in ("head", "second", "third", "fourth")[:size]
        ]
        #: The machine of all clients.
        self.outside = network.add("outside")
        self.key = secrets.token_hex(32).encode()
        self._ray_token = secrets.token_hex(32)

    def start(self) -> None:
        """Start Ray and the cluster."""
        self.launch()
        self.on_head(f"presence up --address auto --machines {len(self.servers)}")

    def launch(self) -> None:
        """Start Ray on every machine where it does not run."""
        for machine in self.servers:
            self.launch_on(machine)

    def launch_on(self, machine: Machine, *, labels: str = "", settings: str = "") -> None:
        self._install(machine)
        role = "head" if machine is self.head else f"worker {self.head.address}"
        ray_node = "presence-actors/deploy/ray-node"
        machine.run(f"{settings} PRESENCE_RAY_LABELS={labels} {ray_node} --background {role}")

    def _install(self, machine: Machine) -> None:
        project = machine.disk / "presence-actors"
        if project.exists():
            return
        shutil.copytree(ROOT / "deploy", project / "deploy")
        (project / ".venv").symlink_to(sys.prefix)
        (machine.disk / ".ray").mkdir()
        (machine.disk / ".ray/auth_token").write_text(self._ray_token)
        if machine is self.head:
            shutil.copy(ROOT / "deploy/presence.toml", machine.disk)
            (machine.disk / "jwt.key").touch(0o600)
            (machine.disk / "jwt.key").write_bytes(self.key)
            if self._has_webhook:
                self._add_webhook(machine.disk)

    def _add_webhook(self, home: Path) -> None:
        url = f"http://{self.outside.address}:{WEBHOOK_PORT}/"
        settings = (home / "presence.toml").read_text().replace("#webhook_key", "webhook_key")
        (home / "presence.toml").write_text(f'webhook = "{url}"\n{settings}')
        (home / "webhook.key").touch(0o600)
        (home / "webhook.key").write_text(f"whsec_{secrets.token_hex(16)}")

    def on_head(self, command: str, *, check: bool = True) -> subprocess.CompletedProcess[str]:
        settings = f"export RAY_AUTH_MODE={self.auth_mode} PRESENCE_CONFIG=~/presence.toml"
        return self.head.run(f"{settings}\n{command}", check=check)

    def gateways(self) -> dict[int, list[str]]:
        """Return the machines that listen on each gateway's port."""
        found: dict[int, list[str]] = {4000 + index: [] for index in range(len(self.servers))}
        for machine in self.servers:
            listening = machine.run("ss -Hltn").stdout if machine.is_on else ""
            for port, machines in found.items():
                if f":{port} " in listening:
                    machines.append(machine.name)
        return found

    def status(self, flags: str = "") -> tuple[bool, str]:
        """Return whether `presence status` finds no trouble, and its output.

        The webhooks' receiver runs only while an `Audience` does, so their failure does not count.
        """
        done = self.on_head(f"presence status {flags}", check=False)
        troubles = re.findall(r"(?m)^trouble: (\w+)", done.stdout + done.stderr)
        return done.returncode == 0 or troubles == ["webhooks"], done.stdout

    def _seats(self) -> dict[str, Any]:
        is_well, output = self.status("--json")
        assert is_well, self.status()[1]
        return json.loads(output)

    def wait_until_whole(self, *, within_s: float) -> None:
        """Wait until each node runs at home only, if that is on, and the status has no trouble."""

        def is_whole() -> bool:
            time.sleep(0.5 if all(one.is_on for one in self.servers) else 3)
            places = zip(self.servers, self.gateways().values(), strict=True)
            if any(home.is_on and found != [home.name] for home, found in places):
                return False
            # After a cut, a machine that Ray has given up serves for a moment before Ray ends it.
            alive = self.on_head(_LIST_MACHINES, check=False).stdout.split()
            return (
                all(one.address in alive for one in self.servers if one.is_on) and self.status()[0]
            )

        until(is_whole, within_s=within_s, what="each node at home, and no trouble")

    def incarnations(self) -> dict[str, str]:
        """Return the id of each seat's incarnation."""
        return {name: seat["description"]["node"] for name, seat in self._seats().items()}

    def encrypted(self) -> set[bool]:
        """Return whether the open links use TLS: one value if they agree."""
        links = (link for seat in self._seats().values() for link in seat["links"])
        return {link["encrypted"] for link in links if link["open"]}

    def served_without(self, machines: Iterable[Machine]) -> Callable[[str], bool]:
        """Return whether a user or a room has a replica on another machine, as they are now."""
        seats = self._seats().values()
        away = {one.address for one in machines}
        views = [one["view"] for one in seats if one["description"]["host"] not in away]
        alive = {replica["shard"] for view in views for replica in view.get("replicas", ())}
        return lambda name: (
            shard_of(f"default/{'' if ':' in name else 'user:'}{name}", shards=16) in alive
        )

    def logs(self) -> str:
        return "".join(log.read_text() for one in self.servers for log in one.disk.rglob("a.log"))

    def record_files(self) -> list[list[str]]:
        """Return the names of the workers' files on each machine."""
        return [[path.name for path in one.disk.rglob("a.w*.sqlite")] for one in self.servers]

    def intents(self) -> int:
        """Return the number of intents that the cluster stores."""
        counts = json.loads(self.on_head("presence backup backup.sqlite --json").stdout)
        return counts["intents"]

    @contextlib.contextmanager
    def user(self, name: str, machine: Machine) -> Iterator[User]:
        """Connect a user to the gateway that belongs on a machine."""
        url = f"ws://{machine.address}:{4000 + self.servers.index(machine)}"
        with contextlib.ExitStack() as stack:
            with self.outside.entered():
                client = stack.enter_context(
                    blocking.connect(url, mint_token(name, self.key, "default"))
                )
            yield User(client)


class User:
    """A client, and the events that it has received."""

    def __init__(self, client: blocking.PresenceClient) -> None:
        self.client = client
        self._stream = client.events()

    def meet(self, room: str, users: Iterable[str]) -> None:
        self.room = self.client.join(room)
        self.watch = self.client.watch(users)

    def take_events(self) -> list[Event]:
        """Return the events since the last call."""
        events = []
        with contextlib.suppress(TimeoutError):
            while True:
                events.append(self._stream.get(0.05))
        return events

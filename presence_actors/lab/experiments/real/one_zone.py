"""Starts our service as one zone on several machines, with the commands of an operator."""

from __future__ import annotations

import secrets
import shlex
import subprocess
import sys
from collections.abc import Sequence
from typing import Final

from msgspec.structs import asdict

from presence_actors.actors.local.local_ray import COMMON_SETTINGS, LAUNCHER_FILE
from presence_actors.config import Knobs
from presence_actors.errors import Unavailable
from presence_actors.lab.experiments.real.network import Machine
from presence_actors.lab.experiments.real.zones import token_for
from presence_actors.lab.experiments.schedule import Progress, Schedule

__all__ = ["OneZone"]

_PORT: Final = 4000
_RAY_PORT: Final = 6379


class OneZone:
    """A node on each machine, and Ray's head on the first. It ends with the machines."""

    def __init__(
        self, schedule: Schedule, knobs: Knobs, machines: Sequence[Machine], progress: Progress
    ) -> None:
        self._schedule, self._machines = schedule, machines
        self._key = secrets.token_hex().encode()
        head, count, ray_token = machines[0], len(machines), secrets.token_hex()
        # Without this file, Ray's head would ask the metadata services of clouds.
        (head.disk / LAUNCHER_FILE).write_text("provider: {type: local}\n")
        for done, machine in enumerate(machines):
            progress("starting Ray", done / (count + 1))
            (machine.disk / ".ray").mkdir()
            (machine.disk / ".ray/auth_token").write_text(ray_token)
            role = f"--address={head.address}:{_RAY_PORT}"
            if machine is head:
                role = f"--head --port={_RAY_PORT} --include-dashboard=false --disable-usage-stats"
            own = f"--node-ip-address={machine.address} --labels=presence-machine={machine.name}"
            _run(machine, f"ray.scripts.scripts start {role} {own} --object-store-memory=100000000")
        progress("starting Ray", count / (count + 1))
        (head.disk / "jwt.key").touch(0o600)
        (head.disk / "jwt.key").write_bytes(self._key)
        changed = sorted(asdict(knobs).items() - asdict(Knobs()).items())
        _run(
            head,
            f"presence_actors.cli up --address auto --machines {count} --nodes {count} "
            f"--host 0.0.0.0 --port {_PORT} --jwt-key-file jwt.key --timeout 3m "
            + " ".join(f"--knob {name}={span_ms}ms" for name, span_ms in changed),
        )

    def url(self, site: int, user: int = 0) -> str:  # noqa: ARG002  # a site has one gateway
        """Return the URL of a site's gateway. Nodes take the machines in their order."""
        return f"ws://{self._machines[site].address}:{_PORT + site}"

    def token(self, name: str) -> str:
        """Return a token that lasts until the end of the run."""
        return token_for(name, self._key, self._schedule)


def _run(machine: Machine, module_and_arguments: str) -> None:
    settings = COMMON_SETTINGS | {"RAY_AUTH_MODE": "token", "RAY_USAGE_STATS_ENABLED": "0"}
    python = shlex.join(["env", *map("=".join, settings.items()), sys.executable, "-m"])
    try:
        machine.run(f"{python} {module_and_arguments} >start.log 2>&1")
    except (RuntimeError, subprocess.TimeoutExpired) as error:
        last = (machine.disk / "start.log").read_text().strip().rpartition("\n")[2]
        raise Unavailable(what=f"ours did not start on {machine.name}: {last}", where="") from error

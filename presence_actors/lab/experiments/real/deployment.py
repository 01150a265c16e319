"""Runs our service with one node on each machine, and starts it again on those that return."""

import secrets
import time
from collections.abc import Sequence
from pathlib import Path
from typing import Final

from presence_actors.actors.local.local_ray import LAUNCHER_FILE
from presence_actors.config import Knobs
from presence_actors.errors import Unavailable
from presence_actors.lab.experiments.real import boot
from presence_actors.lab.experiments.real.network import Machine
from presence_actors.lab.experiments.real.outages import Outages
from presence_actors.lab.experiments.real.player import Testbed
from presence_actors.lab.experiments.real.zones import token_for
from presence_actors.lab.experiments.schedule import Progress, Schedule, SiteFault

_SCRIPT_FILE: Final = "boot.sh"
_START_SECONDS: Final = 600.0
_POLL_SECONDS: Final = 0.2


class Deployment:
    """The zones of a layout, each with a Ray of its own. They end with the machines.

    Args:
        schedule: Has the layout.
        machines: The machine of each site.
        testbed: Impairs those machines.
    """

    def __init__(self, schedule: Schedule, machines: Sequence[Machine], testbed: Testbed) -> None:
        self._schedule, self._machines, self._testbed = schedule, machines, testbed
        self._heads = [machines[site] for site in boot.heads_of(schedule.layout)]
        self._token_key = secrets.token_hex()
        self._outages = Outages()

    def start(self, knobs: Knobs, progress: Progress) -> None:
        """Start all machines side by side, and wait for every zone, or raise `Unavailable`."""
        self._install(knobs)
        for machine in self._machines:
            _boot(machine)
        deadline = time.monotonic() + _START_SECONDS
        while late := [head for head in self._heads if not _up_status(head)]:
            self._require_no_failed_start()
            if time.monotonic() > deadline:
                raise _failure(late[0], f"within {_START_SECONDS:g} s")
            progress("starting Ray", 1 - len(late) / len(self._heads))
            time.sleep(_POLL_SECONDS)
        self._require_no_failed_start()

    def require_no_failed_restart(self) -> None:
        """Raise `Unavailable` if a zone of one machine could not start again.

        In a larger zone, Ray restarts the nodes, whatever `presence up` answers.
        """
        if self._schedule.layout.zone_size == 1:
            self._require_no_failed_start()

    def _require_no_failed_start(self) -> None:
        for head in self._heads:
            if (status := _up_status(head)) not in ("", "0"):
                raise _failure(head, f"(status {status})")

    def url(self, site: int, user: int = 0) -> str:  # noqa: ARG002  # a site has one gateway
        """Return the URL of a site's gateway. Nobody listens there while its node is elsewhere."""
        port = boot.gateway_port(self._schedule.layout, site)
        return f"ws://{self._machines[site].address}:{port}"

    def token(self, name: str) -> str:
        """Return a token that every zone accepts until the end of the run."""
        return token_for(name, self._token_key.encode(), self._schedule)

    def set_faults(self, faults: Sequence[SiteFault]) -> None:
        """Make exactly these faults active, and begin the start of the sites that return."""
        self._testbed.set_faults(faults)
        for site in self._outages.update(faults).returned:
            _boot(self._machines[site])

    def fault_hits(self) -> int:
        """Return the packets and the machines that faults have hit."""
        return self._testbed.fault_hits()

    def bytes_between_sites(self) -> int:
        """Return the bytes that the machines have sent to each other, Ray's too."""
        return self._testbed.bytes_between_sites()

    def _install(self, knobs: Knobs) -> None:
        layout, addresses = self._schedule.layout, [one.address for one in self._machines]
        with_redis = boot.returning_heads(layout, self._schedule.faults)
        shared = {
            boot.TOKEN_KEY_FILE: self._token_key,
            boot.LINK_SECRET_FILE: secrets.token_hex(),
            ".ray/auth_token": secrets.token_hex(),
            # Without this file, Ray's head would ask the metadata services of clouds.
            LAUNCHER_FILE: "provider: {type: local}\n",
        }
        for site, machine in enumerate(self._machines):
            script = boot.boot_script(layout, knobs, addresses, site, has_redis=site in with_redis)
            for name, text in (shared | {_SCRIPT_FILE: script}).items():
                _write_private(machine.disk / name, text)


def _write_private(path: Path, text: str) -> None:
    path.parent.mkdir(exist_ok=True)
    path.touch(0o600)
    path.write_text(text)


def _boot(machine: Machine) -> None:
    (machine.disk / boot.UP_STATUS_FILE).write_text("")
    machine.run(f"setsid --fork bash {_SCRIPT_FILE} </dev/null >>boot.log 2>&1")


def _up_status(head: Machine) -> str:
    """Return the exit status of `presence up`, or nothing while it runs."""
    return (head.disk / boot.UP_STATUS_FILE).read_text().strip()


def _failure(head: Machine, how: str) -> Unavailable:
    said = " ".join((head.disk / boot.UP_LOG_FILE).read_text().splitlines()[-3:])
    return Unavailable(what=f"ours did not start on {head.name} {how}: {said}", where="")

"""Finds out whether a node can start on a machine, and in which environment.

The code comes from one of three places: a job has brought it, it is installed at the same path on
each machine, or Ray's own environment has it.
"""

import json
import logging
import os
import shutil
import sys
from collections.abc import Collection, Mapping
from concurrent.futures import Future, ThreadPoolExecutor
from functools import partial
from pathlib import Path
from typing import Final

import msgspec
from msgspec.structs import replace
from ray.exceptions import GetTimeoutError, RayError

from presence_actors.actors.control.fitness import Fitness
from presence_actors.actors.directory import Machine
from presence_actors.actors.ray import actor_factory, context
from presence_actors.actors.release import (
    Installation,
    is_temporary,
    require_wheel_installed,
    this_installation,
    this_release,
)
from presence_actors.actors.settings import Settings
from presence_actors.core.instants import Instant
from presence_actors.errors import ConfigError, PresenceError, UsageError

_log = logging.getLogger(__name__)

_REPORT: Final = "import presence_actors.actors.release as release; release.print_installation()"
#: The exit status of a shell that does not find the program.
_NOT_FOUND: Final = 127
#: Ray's own limit for installing an environment.
_INSTALL_SECONDS: Final = 600.0
_CHECKS_MAX: Final = 32
#: By default, Ray's workers yield to all else on a machine, and links then time out.
_PRIORITY: Final = {"RAY_worker_niceness": "0"}
_REMEDY: Final = (
    "mend that; the release must come with a job, or be installed at the same path on every "
    "machine, with the cluster's Ray and Python (docs/ray.md)"
)


class MachineWatch:
    """Checks the machines that Ray lists, each in a thread of its own."""

    def __init__(self, settings: Settings) -> None:
        self._settings = settings
        self._fitness = Fitness(settings.order.machines)
        self._checks: dict[str, Future[str]] = {}
        self._threads = ThreadPoolExecutor(_CHECKS_MAX)

    def judged(
        self, machines: Mapping[str, Machine], used: Collection[str], now: Instant
    ) -> dict[str, Machine]:
        """Return the list as `Fitness.judged` does, and begin the checks that are due."""
        if not self._settings.environment:  # Our own Ray has only the machine that started it.
            return dict(machines)
        for node in [node for node, check in self._checks.items() if check.done()]:
            hindrance = self._checks.pop(node).result()
            self._fitness.note(node, hindrance, now)
            for address in (at for at in machines if hindrance and machines[at].ray_node == node):
                _log.warning("MachineAvoided machine=%s reason=%r", address, hindrance)
        judged = self._fitness.judged(machines, used, now)
        for node in (machines[at].ray_node for at in self._fitness.take_due(machines, now)):
            self._checks[node] = self._threads.submit(hindrance_on, self._settings, node)
        return judged

    def avoid(self, address: str, ray_node: str, reason: str, now: Instant) -> None:
        """Give a machine no node until it has passed a check again."""
        _log.warning("MachineAvoided machine=%s reason=%r", address, reason)
        self._fitness.note(ray_node, reason, now)


def for_this_release(settings: Settings) -> Settings:
    """Return the settings with the runtime environment for a Ray that we have not started.

    It is stored, so that a later job with other files changes nothing until a restart.

    Raises:
        PresenceError: The job runs other code than it names, or Ray would delete the records.
    """
    environment = context.job_environment() if this_release().is_shipped else {}
    environment.get("env_vars", {}).pop(actor_factory.ATTEMPT, None)
    require_wheel_installed(environment)
    if settings.data_folder is not None and is_temporary(settings.data_folder):
        raise ConfigError(
            "data",
            settings.data_folder,
            "must not be in a job's folder, which Ray deletes; give an absolute path, or none for "
            "a folder in the home of Ray's user",
        )
    environment["env_vars"] = environment.get("env_vars", {}) | _PRIORITY
    has_own = settings.has_own_environment and not this_release().is_shipped
    text = json.dumps(environment, sort_keys=True)
    return replace(settings, environment=text, has_own_environment=has_own)


def prepare_start(settings: Settings) -> tuple[Settings, dict[str, str], list[str]]:
    """Return the settings for a new cluster, {address: Ray node} of its machines, and unfit nodes.

    Raises:
        PresenceError: No machine will do, or one that will not has the data folder, and no roll
            is known that would miss its records.
    """
    settings, machines = for_this_release(settings), actor_factory.wanted_machines(settings.config)
    found: dict[str, str] | None = None
    for has_own in _environments(machines):
        trial = replace(settings, has_own_environment=has_own)
        failed = hindrances(trial, machines, is_vacant=True)
        if found is None or len(failed) < len(found):
            settings, found = trial, failed
        if not found:
            break
    for address, hindrance in (found := found or {}).items():
        folder = None if settings.remembered.roll else settings.data_folder
        # A start without its records would show invisible users.
        if len(found) == len(machines) or (
            folder and actor_factory.run_on(machines[address], os.path.isdir, folder)
        ):
            raise UsageError(f"no node can start on machine {address}: {hindrance}", remedy=_REMEDY)
    fit = {at: node for at, node in machines.items() if at not in found}
    return settings, fit, [machines[at] for at in found]


def require_ready(settings: Settings, machines: Mapping[str, str]) -> None:
    """Raise `UsageError` unless these machines, which may have nodes, can run the release."""
    for address, hindrance in hindrances(settings, machines, is_vacant=False).items():
        raise UsageError(f"no node can start on machine {address}: {hindrance}", remedy=_REMEDY)


def hindrances(
    settings: Settings, machines: Mapping[str, str], *, is_vacant: bool
) -> dict[str, str]:
    """Check the machines side by side. Return those that fail, each with the reason."""
    with ThreadPoolExecutor(len(machines) or 1) as threads:
        found = threads.map(partial(hindrance_on, settings, is_vacant=is_vacant), machines.values())
    return {address: why for address, why in zip(machines, found, strict=True) if why}


def hindrance_on(settings: Settings, machine: str, *, is_vacant: bool = True) -> str:
    """Return why a node cannot start on a Ray node, or "". Only a vacant one needs free ports."""

    # Ray sends a local function with its code, so the machine needs no package of ours.
    def check(encoded: bytes) -> str:
        try:
            from presence_actors.actors.machine_checks import hindrance_here  # noqa: PLC0415, PLW0406
        except ImportError as error:
            return f"its Python cannot load the release ({error})"
        return hindrance_here(encoded, is_vacant=is_vacant)

    try:
        missing = _missing_installation(machine) if settings.has_own_environment else ""
        if missing or (settings.has_own_environment and not is_vacant):
            return missing
        encoded = msgspec.msgpack.encode(settings)
        run = partial(actor_factory.run_on, settings=settings, timeout_s=_INSTALL_SECONDS)
        return str(run(machine, check, encoded))
    except GetTimeoutError:
        return "it has not run a task in time"
    except (RayError, ValueError) as error:
        lines = [line.strip() for line in str(error).strip().splitlines()] or [repr(error)]
        return next((one for one in reversed(lines) if one.startswith("ERROR")), lines[-1])


def hindrance_here(encoded: bytes, *, is_vacant: bool) -> str:
    """Return why a node with these settings cannot start on this process's machine, or ""."""
    # Imported lazily: it loads much of a gateway, which the supervisor has no use for.
    from presence_actors.actors.control.preconditions import require_usable_machine  # noqa: PLC0415

    settings = Settings.from_bytes(encoded)
    if this_release().digest != settings.release.digest:
        return f"{this_release().folder} has other code than release {settings.release}"
    if not is_vacant:
        return ""
    # A folder that exists may have records, which a node can read even if it cannot save.
    folder = Path(settings.data_folder or "/")
    nearest = next(filter(os.path.exists, (folder, *folder.parents)))
    # Ray cannot start a process without room for its log.
    if not shutil.disk_usage(temporary := context.temporary_folder()).free:
        return f"the disk with {temporary} is full"
    try:
        require_usable_machine(settings.config)
    except PresenceError as error:
        return str(error)
    is_usable = nearest == folder or os.access(nearest, os.W_OK | os.X_OK)
    return "" if is_usable else f"the data folder cannot be made in {nearest}"


def _environments(machines: Mapping[str, str]) -> list[bool]:
    """Return the values of `has_own_environment` to try, the better one first.

    Beside a release of `deploy/install` is the link `current`, from which Ray starts. After a
    reboot that may be another release, and the processes must not change with it.
    """

    def prefix() -> str:
        return sys.prefix

    if this_release().is_shipped:
        return [False]
    is_fixed = not (Path(sys.prefix).parent.parent / "current").is_symlink()
    is_rays = is_fixed and all(
        actor_factory.run_on(one, prefix) == prefix() for one in machines.values()
    )
    return [False] if is_rays else [True, False]


def _missing_installation(machine: str) -> str:
    """Return how a machine lacks this release at the same path, with the same Ray and Python."""

    def run(command: str) -> tuple[int, str]:
        import subprocess  # noqa: PLC0415

        return subprocess.getstatusoutput(command)  # noqa: S605  # quoted by `Release.command`

    release, ours = this_release(), this_installation()
    status, output = actor_factory.run_on(machine, run, release.command(_REPORT))
    last_line = output.rpartition("\n")[2]
    if status == _NOT_FOUND:
        return f"it has no {release.python}"
    if status:
        return f"{release.python} fails: {last_line}"
    theirs = msgspec.json.decode(last_line, type=Installation)
    if (theirs.ray, theirs.python) != (ours.ray, ours.python):
        return (
            f"{release.python} has Ray {theirs.ray} on Python {theirs.python}, and the cluster "
            f"Ray {ours.ray} on Python {ours.python}; to change either, see docs/changes.md"
        )
    if theirs.digest != ours.digest:
        return f"{release.folder} has other code than release {release}"
    return ""

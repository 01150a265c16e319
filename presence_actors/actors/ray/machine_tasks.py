"""Reaches the disks of a Ray's machines: checks the release, moves record files, reads the log."""

import sys
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any, Final, Protocol

import msgspec
from ray.exceptions import RayError

from presence_actors.actors.ray import actor_factory, connection
from presence_actors.actors.release import Installation, this_installation, this_release
from presence_actors.actors.settings import Settings
from presence_actors.config import ClusterConfig
from presence_actors.errors import UsageError
from presence_actors.runtime.logs.files import Cursor, read_after
from presence_actors.storage import moving
from presence_actors.storage.errors import DiskError
from presence_actors.storage.other_zones import FolderUse, use_of

__all__ = [
    "MachineLogs",
    "collect_files",
    "copy_file",
    "has_served",
    "move_file",
    "needs_own_environment",
    "require_installed",
    "require_machines",
    "uses_of",
]

_REPORT: Final = "import presence_actors.actors.release as release; release.print_installation()"
#: The exit status of a shell that does not find the program.
_NOT_FOUND: Final = 127


def require_machines(config: ClusterConfig) -> None:
    """Raise `UsageError` if no machine has the label that the configuration asks for."""
    if (label := config.machine_label) and not actor_factory.machine_addresses(label):
        raise UsageError(
            f"no machine of this Ray has CPUs and the label {label}",
            remedy=f"start Ray on some with --labels={label}, or correct --machine-label",
        )


def require_installed(config: ClusterConfig) -> None:
    """Check that every machine has this release at the same path, with the same Ray and Python.

    Raises:
        UsageError: A machine does not. The message names it and the difference.
    """
    machines = actor_factory.wanted_machines(config)
    with ThreadPoolExecutor() as threads:
        errors = list(threads.map(_find_error, machines, machines.values()))
    if error := next(filter(None, errors), None):
        raise error


def needs_own_environment(config: ClusterConfig) -> bool:
    """Return whether Ray may run in another environment, while all machines have this release's.

    Beside a release of `deploy/install` is the link `current`, from which Ray starts. After a
    reboot that may be another release, and the processes must not change with it.
    """

    def prefix() -> str:
        return sys.prefix

    is_fixed = not (Path(sys.prefix).parent.parent / "current").is_symlink()
    with connection.translated("a machine"):
        machines = actor_factory.wanted_machines(config).values()
        if is_fixed and all(actor_factory.run_on(one, prefix) == prefix() for one in machines):
            return False
    try:
        require_installed(config)
    except UsageError:
        return False
    return True


def has_served(settings: Settings) -> bool:
    """Return whether the data folder of a machine shows an earlier run of the zone."""
    if settings.data_folder is None:
        return False
    folder, config = Path(settings.data_folder), settings.config

    def ask(machine: str) -> object:
        return actor_factory.run_on(
            machine, moving.has_served, folder, config.zone, settings=settings
        )

    with connection.translated(f"a machine of cluster {config.zone}"), ThreadPoolExecutor() as pool:
        return any(pool.map(ask, actor_factory.wanted_machines(config).values()))


def _find_error(address: str, machine: str) -> UsageError | None:
    # Ray sends a local function with its code, so Ray's own environment needs no package of ours.
    def run(command: str) -> tuple[int, str]:
        import subprocess  # noqa: PLC0415

        return subprocess.getstatusoutput(command)  # noqa: S605  # quoted by `Release.command`

    release, ours = this_release(), this_installation()
    with connection.translated(f"machine {address}"):
        status, output = actor_factory.run_on(machine, run, release.command(_REPORT))
    last_line = output.rpartition("\n")[2]
    install = "install this release at the same path on every machine"
    if status == _NOT_FOUND:
        return UsageError(f"machine {address} has no {release.python}", remedy=install)
    if status:
        return UsageError(f"{release.python} fails on {address}: {last_line}", remedy=install)
    theirs = msgspec.json.decode(last_line, type=Installation)
    if (theirs.ray, theirs.python) != (ours.ray, ours.python):
        return UsageError(
            f"{release.python} on {address} has Ray {theirs.ray} on Python {theirs.python}, and "
            f"the cluster Ray {ours.ray} on Python {ours.python}",
            remedy="install the same there; to change either, see docs/changes.md",
        )
    if theirs.digest != ours.digest:
        return UsageError(
            f"{release.folder} on {address} has other code than release {release}", remedy=install
        )
    return None


class RunOn(Protocol):
    """Calls a function on a machine, and returns the result."""

    def __call__(self, machine: str, function: Callable[..., Any], *arguments: object) -> Any:  # noqa: ANN401
        """Block until the function has returned."""
        ...


def collect_files(
    folder: Path,
    config: ClusterConfig,
    machines: Sequence[str],
    run_on: RunOn,
    unwanted: Sequence[str] = (),
) -> None:
    """Move the zone's files from the machines without a worker to those with one.

    Only workers read files. Otherwise a cluster that starts with fewer workers than before would
    lack the records on the remaining machines, and could reveal invisible users.

    Args:
        folder: The data folder on every machine.
        config: The cluster's configuration.
        machines: The wanted machines, in the order in which they get workers.
        run_on: Calls a function on a machine.
        unwanted: The other machines that have the folder.

    Raises:
        UsageError: A file cannot be moved. It stays where it is.
    """
    used, idle = machines[: config.workers], [*machines[config.workers :], *unwanted]
    if not (used and idle):
        return
    try:
        files = {one: run_on(one, moving.list_files, folder, config.zone) for one in (*used, *idle)}
        seen = {file for machine in used for file in files[machine]}
        for place, source in enumerate(idle):
            for file in files[source]:
                if file not in seen:
                    seen.add(file)
                    move_file(folder / file.name, source, used[place % len(used)], run_on)
    except DiskError as error:
        raise UsageError(
            f"a file in {folder} cannot be moved from a machine without a worker ({error})",
            remedy="fix that, or start a worker on every machine",
        ) from error


def uses_of(folder: Path, zone: str, machines: Sequence[str], run_on: RunOn) -> list[FolderUse]:
    """Return what the data folder of each machine shows of this zone, and of others."""
    with ThreadPoolExecutor() as threads:
        return list(threads.map(lambda one: run_on(one, use_of, folder, zone), machines))


def copy_file(path: Path, source: str, target: str, run_on: RunOn) -> None:
    """Copy a file that no worker has open. The next worker that starts at `target` takes it.

    Raises:
        DiskError: The file cannot be read, or its copy stored.
    """
    content = run_on(source, moving.read_file, path.parent, path.name)
    run_on(target, moving.add_file, path.parent, path.name, content)


def move_file(path: Path, source: str, target: str, run_on: RunOn) -> None:
    """Delete a file after `copy_file`. If that fails, the file stays where it is."""
    copy_file(path, source, target, run_on)
    run_on(source, moving.remove_file, path.parent, path.name)


class MachineLogs:
    """Follows the log at one path on each machine. The cluster need not be running.

    Args:
        path: The current file.
        address: The Ray, `HOST:PORT` or `auto`.
        zone: The zone's name.
        warn: Called with a line when a machine's log becomes unreadable.
    """

    def __init__(self, path: Path, *, address: str, zone: str, warn: Callable[[str], None]) -> None:
        connection.open_to(address, zone=zone, settings={})
        self._path = path
        self._warn = warn
        self._cursors: dict[str, Cursor] = {}
        self._unreadable: set[str] = set()

    def read_more(self) -> str:
        """Return the lines since the last call, one machine after another.

        Raises:
            Unavailable: Ray does not answer.
        """
        with connection.translated("the list of Ray's machines"):
            machines = actor_factory.machine_addresses()
        return "".join(self._read(machine, node) for machine, node in machines.items())

    def _read(self, machine: str, node: str) -> str:
        text: str
        try:
            text, self._cursors[machine] = actor_factory.run_on(
                node, read_after, self._path, self._cursors.get(machine, {})
            )
        except RayError as error:
            if machine not in self._unreadable:
                cause = str(error).strip().rpartition("\n")[2]
                self._warn(f"the log on {machine} cannot be read ({cause})")
            self._unreadable.add(machine)
            return ""
        self._unreadable.discard(machine)
        return text

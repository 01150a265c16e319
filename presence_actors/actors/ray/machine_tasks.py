"""Reaches the disks of a Ray's machines: moves record files, and reads the log."""

import os
from collections.abc import Callable, Collection, Iterable, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from itertools import compress
from pathlib import Path
from typing import Any, Protocol

from ray.exceptions import RayError

from presence_actors.actors.ray import actor_factory, connection, context
from presence_actors.actors.settings import Settings
from presence_actors.config import ClusterConfig
from presence_actors.core.ids import NodeName, zone_of
from presence_actors.errors import UsageError
from presence_actors.runtime.logs.files import Cursor, read_after
from presence_actors.runtime.tcp import is_loopback
from presence_actors.storage import moving
from presence_actors.storage.errors import DiskError, FileLocked
from presence_actors.storage.other_zones import FolderUse, use_of
from presence_actors.storage.worker_disk import path_of


def require_machines(config: ClusterConfig) -> None:
    """Raise `UsageError` if no machine has the label that the configuration asks for."""
    if (label := config.machine_label) and not actor_factory.machine_addresses(label):
        raise UsageError(
            f"no machine of this Ray has CPUs and the label {label}",
            remedy=f"start Ray on some with --labels={label}, or correct --machine-label",
        )


def is_ray_exposed() -> bool:
    """Return whether this Ray listens beyond loopback, and asks its callers for no token."""
    head = context.control_address().rpartition(":")[0].strip("[]")
    if all(map(is_loopback, [head, *actor_factory.machine_addresses()])):
        return False
    # Ray's own process must say so: this one may have a token that Ray does not ask for.
    with connection.translated("this machine's Ray"):
        mode = actor_factory.run_on(context.ray_node_id(), os.getenv, "RAY_AUTH_MODE", "disabled")
    return mode.lower() in ("", "disabled")


def has_served(settings: Settings, machines: Iterable[str]) -> bool:
    """Return whether the data folder of one of these Ray nodes shows an earlier run of the zone."""
    if settings.data_folder is None:
        return False
    folder, config = Path(settings.data_folder), settings.config

    def ask(machine: str) -> object:
        return actor_factory.run_on(
            machine, moving.has_served, folder, config.zone, settings=settings
        )

    with connection.translated(f"a machine of cluster {config.zone}"), ThreadPoolExecutor() as pool:
        return any(pool.map(ask, machines))


def others_with(folder: Path, machines: Collection[str]) -> list[str]:
    """Return the other Ray nodes that have a folder, such as a head on which a job has restored."""
    others = [one for one in actor_factory.all_machines() if one not in machines]
    with ThreadPoolExecutor(len(others) or 1) as threads:
        # Not in the release's environment, which these machines may lack.
        found = threads.map(lambda one: actor_factory.run_on(one, os.path.isdir, folder), others)
        return [*compress(others, found)]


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
    used, idle = machines[: config.nodes], [*machines[config.nodes :], *unwanted]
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


def carry_files(
    folder: Path,
    worker: NodeName,
    route: tuple[str, str],
    run_on: RunOn,
    *,
    is_copy: bool = False,
    except_of: Collection[NodeName] | None = None,
) -> None:
    """Move or copy a stopped worker's file, and those fetched for it, from one machine to another.

    With `except_of`, the zone's other files go too, unless they belong to one of these workers.

    Raises:
        DiskError: A file cannot be read, or its copy stored.
    """
    own, carry = path_of(folder, worker), copy_file if is_copy else move_file
    staying = tuple(f"{path_of(folder, one).stem}." for one in except_of or ())
    for name, _ in run_on(route[0], moving.list_files, folder, zone_of(worker)):
        is_other = except_of is not None and not name.startswith(staying)
        if name == own.name:
            carry(own, *route, run_on)
        elif is_other or name.startswith(f"{own.stem}."):
            with suppress(FileLocked):  # Another worker has taken it.
                carry(folder / name, *route, run_on)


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
        return str(text)

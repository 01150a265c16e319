"""Moves record files from machines that will host no worker, and with a worker that moves.

Only workers read files. Otherwise a cluster that starts with fewer workers than before would lack
the records on the remaining machines, and could reveal invisible users.
"""

from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any, Protocol

from presence_actors.config import ClusterConfig
from presence_actors.errors import UsageError
from presence_actors.storage import moving
from presence_actors.storage.errors import DiskError

__all__ = ["collect_files", "move_file"]


class RunOn(Protocol):
    """Calls a function on a machine, and returns the result."""

    def __call__(self, machine: str, function: Callable[..., Any], *arguments: object) -> Any:  # noqa: ANN401
        """Block until the function has returned."""
        ...


def collect_files(
    folder: Path, config: ClusterConfig, machines: Sequence[str], run_on: RunOn
) -> None:
    """Move the zone's files from the machines without a worker to those with one.

    Args:
        folder: The data folder on every machine.
        config: The cluster's configuration.
        machines: All machines, in the order in which they get workers.
        run_on: Calls a function on a machine.

    Raises:
        UsageError: A file cannot be moved. It stays where it is.
    """
    used, idle = machines[: config.workers], machines[config.workers :]
    if not idle:
        return
    try:
        files = {one: run_on(one, moving.list_files, folder, config.zone) for one in machines}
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


def move_file(path: Path, source: str, target: str, run_on: RunOn) -> None:
    """Move a file that no worker has open. The next worker that starts at `target` takes it.

    Raises:
        DiskError: The file cannot be moved. It stays where it is.
    """
    content = run_on(source, moving.read_file, path.parent, path.name)
    run_on(target, moving.add_file, path.parent, path.name, content)
    run_on(source, moving.remove_file, path.parent, path.name)

"""Reads a zone's log on all machines of a Ray."""

from collections.abc import Callable
from pathlib import Path

from ray.exceptions import RayError

from presence_actors.actors import actor_factory, connection
from presence_actors.runtime.logs.files import Cursor, read_after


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

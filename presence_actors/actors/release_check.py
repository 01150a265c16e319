"""Checks that this process's release can run on every machine of its Ray."""

import sys
from concurrent.futures import ThreadPoolExecutor
from typing import Final

import msgspec

from presence_actors.actors import actor_factory, connection
from presence_actors.actors.release import Installation, this_installation, this_release
from presence_actors.errors import UsageError

__all__ = ["is_needed_at_start", "require_installed"]

_REPORT: Final = "import presence_actors.actors.release as release; release.print_installation()"
#: The exit status of a shell that does not find the program.
_NOT_FOUND: Final = 127


def require_installed() -> None:
    """Check that every machine has this release at the same path, with the same Ray and Python.

    Raises:
        UsageError: A machine does not. The message names it and the difference.
    """
    machines = actor_factory.machine_addresses()
    with ThreadPoolExecutor() as threads:
        errors = list(threads.map(_find_error, machines, machines.values()))
    if error := next(filter(None, errors), None):
        raise error


def is_needed_at_start() -> bool:
    """Return whether Ray runs in another environment, while all machines have this release's."""

    def prefix() -> str:
        return sys.prefix

    with connection.translated("a machine"):
        if all(actor_factory.run_on(one, prefix) == prefix() for one in actor_factory.machines()):
            return False
    try:
        require_installed()
    except UsageError:
        return False
    return True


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
            remedy="install the same there; to change either, see docs/takeover.md",
        )
    if theirs.digest != ours.digest:
        return UsageError(
            f"{release.folder} on {address} has other code than release {release}", remedy=install
        )
    return None

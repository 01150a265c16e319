"""Stops a local Ray when the process that owns it exits, for any reason.

A process cannot clean up if it is killed or crashes inside Ray, which happens when it is
interrupted while connecting. The watchdog is therefore a small separate process that reads a pipe
from the owner. At end of file it stops Ray, unless the owner has sent `release`.
"""

import subprocess
import sys
from pathlib import Path
from typing import Final

import msgspec

from presence_actors.actors.local.local_ray import LocalRay, stop
from presence_actors.actors.local.state_folder import StateFolder

_RELEASE: Final = b"release\n"
_END_SECONDS: Final = 30.0


class RayWatchdog:
    """Starts and controls the watchdog process.

    Args:
        state_dir: The cluster's state folder, which the watchdog clears when it stops Ray.
    """

    def __init__(self, state_dir: Path) -> None:
        self._process = subprocess.Popen(  # noqa: S603  # this interpreter, trusted arguments
            [sys.executable, "-m", __name__, str(state_dir)],
            stdin=subprocess.PIPE,
            # A separate session keeps Ctrl-C from killing the watchdog together with its owner.
            start_new_session=True,
        )

    def watch(self, ray: LocalRay) -> None:
        """Have the watchdog stop this Ray when this process exits."""
        pipe = self._process.stdin
        if pipe is not None:
            pipe.write(msgspec.json.encode(ray) + b"\n")
            pipe.flush()

    def release(self) -> None:
        """End the watchdog without stopping Ray. Safe to call twice."""
        if self._process.returncode is None:
            self._process.communicate(_RELEASE, timeout=_END_SECONDS)


def main() -> None:
    """Read the pipe until end of file, then stop Ray unless released."""
    state_dir = Path(sys.argv[1])
    lines = sys.stdin.buffer.readlines()
    if _RELEASE in lines:
        return
    for line in lines:
        stop(msgspec.json.decode(line, type=LocalRay))
    StateFolder(state_dir).forget()


if __name__ == "__main__":
    main()

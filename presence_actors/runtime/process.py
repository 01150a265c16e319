"""What a process of the service needs of the operating system."""

import contextlib
import os
import resource
import signal
from pathlib import Path
from typing import Final

#: The signals that ask for an orderly stop. Closing a terminal is one, except under `nohup`.
ENDING_SIGNALS: Final = frozenset(
    {signal.SIGINT, signal.SIGTERM}
    | (set() if signal.getsignal(signal.SIGHUP) == signal.SIG_IGN else {signal.SIGHUP})
)
#: Tried in turn. macOS may allow less than its hard limit says.
_DESCRIPTORS: Final = (65_536, 10_240)


def lower_kill_priority() -> None:
    """Undo Ray's mark that has Linux kill this process first when memory runs out.

    A process may return to the score that it has inherited without being root.
    """
    with contextlib.suppress(OSError, ValueError):
        inherited = Path(f"/proc/{os.getppid()}/oom_score_adj").read_text()
        own = Path("/proc/self/oom_score_adj")
        own.write_text(min(own.read_text(), inherited, key=int))


def raise_descriptor_limit() -> None:
    """Raise the limit on open files, which children inherit. A gateway needs one per client."""
    for count in _DESCRIPTORS:
        soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
        wanted = count if hard == resource.RLIM_INFINITY else min(hard, count)
        if soft != resource.RLIM_INFINITY and soft < wanted:
            with contextlib.suppress(ValueError, OSError):
                resource.setrlimit(resource.RLIMIT_NOFILE, (wanted, hard))

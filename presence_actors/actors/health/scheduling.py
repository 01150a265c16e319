"""Reads how Linux shares the machine with this process. Elsewhere, the figures are unknown."""

import contextlib
from functools import cache
from pathlib import Path
from typing import Final

_PROC: Final = Path("/proc")
_CONTROL_GROUPS: Final = Path("/sys/fs/cgroup")
#: The key in `cpu.stat` of control groups v2 and v1, and its units in a millisecond.
_THROTTLED: Final = {"throttled_usec": 10**3, "throttled_time": 10**6}


def cpu_wait_ms(proc: Path = _PROC) -> int | None:
    """Return how long the calling thread has been ready to run, but had no core."""
    with contextlib.suppress(OSError, ValueError, IndexError):
        return int((proc / "thread-self/schedstat").read_text().split()[1]) // 10**6
    return None


def throttled_ms(proc: Path = _PROC, groups: Path = _CONTROL_GROUPS) -> int | None:
    """Return how long a CPU quota has stopped this process's control group, over all cores."""
    try:
        path = _cpu_stat(proc, groups)
        figures = dict(map(str.split, path.read_text().splitlines())) if path else {}
        return sum(int(figures.get(key, 0)) // units for key, units in _THROTTLED.items())
    except OSError, ValueError:
        return None


@cache
def _cpu_stat(proc: Path, groups: Path) -> Path | None:
    """Find the group's file. A container may see its own group as the root."""
    folders: list[Path] = []
    for line in (proc / "self/cgroup").read_text().splitlines():
        _, controllers, group = line.split(":", 2)
        if not controllers or "cpu" in controllers.split(","):
            root = groups / "cpu" if controllers else groups
            folders += [root / group.lstrip("/"), root]
    return next(filter(Path.exists, (folder / "cpu.stat" for folder in folders)), None)


def oom_score_adj(proc: Path = _PROC) -> int:
    """Return how much the kernel prefers to kill this process when memory runs out, up to 1000."""
    with contextlib.suppress(OSError, ValueError):
        return int((proc / "self/oom_score_adj").read_text())
    return 0

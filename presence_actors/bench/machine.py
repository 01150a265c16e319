"""Describes the machine and the sources of a run, and measures how busy the machine is."""

from __future__ import annotations

import os
import platform
import re
import shutil
import subprocess
from pathlib import Path
from typing import Final

import psutil

from presence_actors.bench.results import Machine

__all__ = ["OTHER_SHARE_MAX", "busy_cpu_s", "commit_of", "cores", "this_machine"]

#: Other programs that use a larger share of a core get a warning.
OTHER_SHARE_MAX: Final = 0.1


def cores() -> int:
    """Return the number of cores that this process may use."""
    return len(os.sched_getaffinity(0))


def busy_cpu_s() -> float:
    """Return the time that those cores have run programs, or have lost to the machine's host."""
    usable = os.sched_getaffinity(0)
    times = [one for core, one in enumerate(psutil.cpu_times(percpu=True)) if core in usable]
    return sum(one.user + one.nice + one.system + one.steal for one in times)


def this_machine() -> Machine:
    """Describe this machine."""
    model = re.search(r"^model name\s*: (.+)$", Path("/proc/cpuinfo").read_text(), re.MULTILINE)
    return Machine(
        cpu=model[1] if model else platform.machine(),
        cores=cores(),
        memory_bytes=psutil.virtual_memory().total,
        kernel=f"{platform.system()} {platform.release()}",
    )


def commit_of(folder: Path) -> str | None:
    """Return the commit of a checkout or of a wheel built from one; "-dirty" marks changes."""
    if (recorded := folder / "presence_actors/COMMIT").exists():
        return recorded.read_text().strip() or None
    git = shutil.which("git")
    if git is None or not (folder / ".git").exists():
        return None
    command = [git, "describe", "--always", "--dirty", "--exclude=*"]
    done = subprocess.run(command, cwd=folder, capture_output=True, text=True, check=False)
    return done.stdout.strip() or None

"""Measures the versions and limits of this process. May block on a disk, so run it in a thread."""

import contextlib
import functools
import os
import platform
import resource
import shutil
import stat
from collections.abc import Iterable, Mapping
from importlib import metadata
from pathlib import Path
from typing import Final

import psutil

from presence_actors.actors.signals import Environment, FolderSpace
from presence_actors.runtime.private_files import judged_mode
from presence_actors.wire.peer import VERSION

_BACKLOG_FILE: Final = Path("/proc/sys/net/core/somaxconn")
#: Inside a container, this folder describes the container's own control group.
_CONTROL_GROUP: Final = Path("/sys/fs/cgroup")


def measure_environment(folders: Mapping[str, str], key_files: Iterable[str] = ()) -> Environment:
    """Return this process's environment, with the state of these folders and files."""
    free_bytes, total_bytes = memory()
    backlog_max = None
    with contextlib.suppress(OSError, ValueError):
        backlog_max = int(_BACKLOG_FILE.read_text())
    return Environment(
        release=_version("presence-actors"),
        ray=_version("ray"),
        python=platform.python_version(),
        protocol=VERSION,
        descriptors_max=resource.getrlimit(resource.RLIMIT_NOFILE)[0],
        backlog_max=backlog_max,
        memory_free_bytes=free_bytes,
        memory_total_bytes=total_bytes,
        folders={purpose: _space(path) for purpose, path in folders.items()},
        key_files=modes_of(key_files),
    )


def modes_of(paths: Iterable[str]) -> dict[str, int]:
    """Return the `judged_mode` of those paths that exist."""
    modes: dict[str, int] = {}
    for path in paths:
        with contextlib.suppress(OSError):
            modes[path] = judged_mode(Path(path).stat())
    return modes


def memory(control_group: Path = _CONTROL_GROUP) -> tuple[int, int]:
    """Return the free and the total memory of the machine, or of the container if it has less."""
    machine = psutil.virtual_memory()
    # Without a limit, the file is missing or says `max`.
    with contextlib.suppress(OSError, ValueError, KeyError):
        limit = int((control_group / "memory.max").read_text())
        used = dict(map(str.split, (control_group / "memory.stat").read_text().splitlines()))
        return min(machine.available, limit - int(used["anon"])), min(machine.total, limit)
    return machine.available, machine.total


@functools.cache
def _version(package: str) -> str:
    try:
        return metadata.version(package)
    except metadata.PackageNotFoundError:
        return "unknown"


def _space(path: str) -> FolderSpace:
    try:
        usage, mode = shutil.disk_usage(path), stat.S_IMODE(Path(path).stat().st_mode)
    except OSError as error:
        return FolderSpace(path=path, trouble=error.strerror)
    return FolderSpace(
        path=path,
        trouble=None if os.access(path, os.W_OK) else "Not writable",
        free_bytes=usage.free,
        total_bytes=usage.total,
        mode=mode,
    )

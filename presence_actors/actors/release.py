"""Identifies a release, and checks the Ray that it runs with.

Ray starts its processes with its own Python, which keeps the release that Ray was started from. A
later release gives Ray another command for them. One that a job has brought is *shipped*: Ray
installs it on each machine by itself.
"""

import contextlib
import fcntl
import hashlib
import importlib
import os
import platform
import re
import shlex
import sys
import zipfile
from collections.abc import Callable, Iterable, Mapping
from functools import cache
from importlib import metadata
from pathlib import Path, PurePath
from typing import Any, Final

import msgspec

from presence_actors.errors import UsageError

_PACKAGES: Final = ("crdt", "presence_actors")
_SOURCES: Final = (".py", ".js", ".html", ".css")
_DIGEST_BYTES: Final = 4
#: The folder of Ray's session in which it unpacks and installs what jobs bring.
_RAY_RESOURCES: Final = "runtime_resources"
IN_A_JOB: Final = "in a job's folder, which Ray deletes; give an absolute path, or a URL"
_OUR_WHEEL: Final = re.compile(
    r"\$\{?RAY_RUNTIME_ENV_CREATE_WORKING_DIR\}?/((?:\S*/)?presence_actors-\S*\.whl)"
)
#: The release on which token authentication and the required restart behaviour were verified.
_RAY_MIN: Final = (2, 60)
_RAY_MIN_TEXT: Final = ".".join(map(str, _RAY_MIN))
#: Ray's message for a version mismatch: first the cluster's versions, then this process's.
_MISMATCH: Final = re.compile(
    r"Version mismatch.*?Ray: (\S+)\s+Python: (\S+).*?Ray: (\S+)\s+Python: (\S+)", re.DOTALL
)


class Release(msgspec.Struct, frozen=True, kw_only=True):
    """An installed copy of this package. Its paths are the same on every machine."""

    version: str = ""
    #: A hash of its source files, since two builds can share a version.
    digest: str = ""
    #: The interpreter of its environment, and the folder that contains its packages.
    python: str = ""
    folder: str = ""

    def __str__(self) -> str:
        return f"{self.version} ({self.digest})"

    @property
    def is_shipped(self) -> bool:
        """Whether a job has brought it."""
        return is_temporary(self.folder)

    def command(self, code: str) -> str:
        """Return a shell command that runs Python code with this release's packages loaded.

        They are loaded first because Ray puts the caller's working folder on `sys.path`, and that
        may be a checkout of another release.
        """
        load = f"sys.path.insert(0, {self.folder!r}); import {', '.join(_PACKAGES)}"
        return shlex.join([self.python, "-P", "-c", f"import sys; {load}; del sys.path[0]; {code}"])

    def for_ray(self) -> dict[str, str]:
        """Return Ray's runtime environment. Ray appends its own script and arguments."""
        run = "import runpy; del sys.argv[0]; runpy.run_path(sys.argv[0], run_name='__main__')"
        return {"py_executable": self.command(run)}


class Installation(msgspec.Struct, frozen=True):
    """What must be equal in a release's environment on all machines."""

    digest: str
    ray: str
    python: str


@cache
def this_release() -> Release:
    """Return the release that this process runs."""
    folder = Path(__file__).resolve().parents[2]
    paths = (path.relative_to(folder) for name in _PACKAGES for path in (folder / name).rglob("*"))
    # A link such as `current` may point to another environment later. The interpreter itself is a
    # link out of the environment, and must stay unresolved.
    python = Path(sys.executable).parent.resolve() / Path(sys.executable).name
    return Release(
        version=metadata.version("presence-actors"),
        digest=_digest(paths, lambda path: (folder / path).read_bytes()),
        python=str(python),
        folder=str(folder),
    )


def _digest(paths: Iterable[PurePath], read: Callable[[PurePath], bytes]) -> str:
    digest = hashlib.blake2b(digest_size=_DIGEST_BYTES)
    for path in sorted(paths):
        if path.suffix in _SOURCES and path.parts[0] in _PACKAGES:
            digest.update(bytes(path) + read(path))
    return digest.hexdigest()


def is_temporary(path: str) -> bool:
    """Return whether a path is among the files of a job, which Ray deletes."""
    return _RAY_RESOURCES in PurePath(path).parts


def keep_installed() -> None:
    """Lock the folder of Ray's session, so that the system's cleaner spares it.

    It has the installed code, and the folder of logs, without which Ray starts no process.
    """
    for folder in Path(this_release().folder).parents:
        if folder.name == _RAY_RESOURCES:
            with contextlib.suppress(OSError):
                fcntl.flock(os.open(folder.parent, os.O_RDONLY), fcntl.LOCK_SH | fcntl.LOCK_NB)


def require_wheel_installed(environment: Mapping[str, Any]) -> None:
    """Check that this process runs the wheel that its job names, if any.

    Ray keeps an environment for each list of names. After a wheel is rebuilt under its name, an
    upgrade would otherwise report success, and leave the old code running.

    Raises:
        UsageError: The wheel in the job's folder has other code.
    """
    lists = (environment.get(tool, {}).get("packages", ()) for tool in ("pip", "uv"))
    for found in filter(None, (_OUR_WHEEL.search(name) for names in lists for name in names)):
        if not zipfile.is_zipfile(found[1]):  # The job's command has left its folder.
            continue
        with zipfile.ZipFile(found[1]) as wheel:
            digest = _digest(map(PurePath, wheel.namelist()), lambda path: wheel.read(str(path)))
        if digest != this_release().digest:
            raise UsageError(
                f"{found[1]} has changed, and Ray still runs the earlier file of that name",
                remedy="move the wheel into a new subfolder, and name it there in the job's "
                "runtime environment",
            )


def this_installation() -> Installation:
    """Return the versions that this process runs with."""
    return Installation(this_release().digest, metadata.version("ray"), platform.python_version())


def print_installation() -> None:
    """Load all that the actors need, which fails if a package is missing. Print the versions."""
    for module in ("node", "supervisor"):
        importlib.import_module(f"presence_actors.actors.{module}")
    sys.stdout.write(msgspec.json.encode(this_installation()).decode())


def version_mismatch(refusal: str, address: str) -> UsageError | None:
    """Return an error if `refusal` reports a different Ray or Python version, otherwise None.

    Args:
        refusal: Ray's error message for a failed connection.
        address: The address of that Ray.
    """
    found = _MISMATCH.search(refusal)
    if found is None:
        return None
    ray, python, our_ray, our_python = found.groups()
    if _is_too_old(ray):
        remedy = f'install a newer one there: pip install "ray>={_RAY_MIN_TEXT}"'
    elif ray != our_ray:
        remedy = f'install the same here: pip install "ray=={ray}"'
    else:
        remedy = f"install presence-actors here in an environment of Python {python}"
    return UsageError(
        f"the Ray at {address} is {ray} on Python {python}, and the one here is {our_ray} on "
        f"Python {our_python}: both must be the same (to change them, see docs/changes.md)",
        remedy=remedy,
    )


def require_ray(version: str | None = None) -> None:
    """Check that Ray is installed and recent enough.

    Args:
        version: The version to check. Defaults to the installed one, read without importing Ray.

    Raises:
        UsageError: Ray is too old or not installed.
    """
    remedy = f'install one: pip install "ray>={_RAY_MIN_TEXT}"'
    if version is None:
        try:
            version = metadata.version("ray")
        except metadata.PackageNotFoundError as error:
            raise UsageError(
                "Ray is not installed, and a cluster needs it; it has no build for Python 3.15 "
                "or for Intel Macs",
                remedy=f"use presence serve, or with Python 3.14 {remedy}",
            ) from error
    if _is_too_old(version):
        raise UsageError(
            f"Ray {version} is too old: {_RAY_MIN_TEXT} or newer is needed", remedy=remedy
        )


def _is_too_old(version: str) -> bool:
    match = re.match(r"(\d+)\.(\d+)", version)
    return match is None or (int(match[1]), int(match[2])) < _RAY_MIN

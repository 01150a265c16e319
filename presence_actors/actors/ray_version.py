"""Checks the versions of the installed Ray and of the Ray to connect to."""

import re
from importlib import metadata
from typing import Final

from presence_actors.errors import UsageError

#: The release on which token authentication and the required restart behaviour were verified.
RAY_MIN: Final = (2, 60)

#: Ray's message for a version mismatch: first the cluster's versions, then this process's.
_MISMATCH: Final = re.compile(
    r"Version mismatch.*?Ray: (\S+)\s+Python: (\S+).*?Ray: (\S+)\s+Python: (\S+)", re.DOTALL
)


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
        least = ".".join(str(part) for part in RAY_MIN)
        remedy = f'install a newer one there: pip install "ray>={least}"'
    elif ray != our_ray:
        remedy = f'install the same here: pip install "ray=={ray}"'
    else:
        remedy = f"install presence-actors here in an environment of Python {python}"
    return UsageError(
        f"the Ray at {address} is {ray} on Python {python}, and the one here is {our_ray} on "
        f"Python {our_python}: both must be the same (to change them, see docs/takeover.md)",
        remedy=remedy,
    )


def require_ray(version: str | None = None) -> None:
    """Check that Ray is installed and recent enough.

    Args:
        version: The version to check. Defaults to the installed one, read without importing Ray.

    Raises:
        UsageError: Ray is too old or not installed.
    """
    least = ".".join(str(part) for part in RAY_MIN)
    remedy = f'install one: pip install "ray>={least}"'
    if version is None:
        try:
            version = metadata.version("ray")
        except metadata.PackageNotFoundError as error:
            raise UsageError("Ray is not installed", remedy=remedy) from error
    if _is_too_old(version):
        raise UsageError(f"Ray {version} is too old: {least} or newer is needed", remedy=remedy)


def _is_too_old(version: str) -> bool:
    match = re.match(r"(\d+)\.(\d+)", version)
    return match is None or (int(match[1]), int(match[2])) < RAY_MIN

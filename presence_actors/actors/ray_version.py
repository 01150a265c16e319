"""The releases of Ray that will do, here and at the other end."""

import re
from importlib import metadata
from typing import Final

from presence_actors.errors import UsageError

#: Token authentication and the restart behaviour that we rely on, measured with it.
RAY_MIN: Final = (2, 60)

#: How Ray spells both sides when they differ: the cluster's versions first, then ours.
_MISMATCH: Final = re.compile(
    r"Version mismatch.*?Ray: (\S+)\s+Python: (\S+).*?Ray: (\S+)\s+Python: (\S+)", re.DOTALL
)


def other_release(refusal: str, address: str) -> UsageError | None:
    """The error for a Ray of another release, or on another Python; None if that is not the reason.

    Args:
        refusal: What Ray says when a process cannot connect.
        address: Of that Ray.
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
        f"Python {our_python}: both must be the same",
        remedy=remedy,
    )


def require_ray(version: str | None = None) -> None:
    """Pass if Ray is installed and new enough.

    Args:
        version: What to judge; by default the installed one, which is not imported for it.

    Raises:
        UsageError: It is too old, or not there.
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

"""Reads files with secrets."""

from pathlib import Path
from typing import Final

from presence_actors.errors import ConfigError, UsageError
from presence_actors.runtime.private_files import exposure

_BYTES_MAX: Final = 1024 * 1024


def read_secret(path: Path, option: str) -> bytes:
    """Read a secret from a private file.

    Raises:
        ConfigError: Other users have access to the file, or it is too long.
        UsageError: The file cannot be read.
    """
    try:
        with path.open("rb") as file:
            if complaint := exposure(path):
                raise ConfigError(option, str(path), complaint)
            content = file.read(_BYTES_MAX + 1)
    except OSError as error:
        raise UsageError(f"--{option} {path} cannot be read ({error.strerror})") from error
    if len(content) > _BYTES_MAX:
        raise ConfigError(option, str(path), f"has more than {_BYTES_MAX} bytes, so it is no key")
    return content.strip()

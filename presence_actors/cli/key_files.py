"""Reads files with secrets."""

from pathlib import Path
from typing import Final

from presence_actors.errors import ConfigError, UsageError

_OTHERS_MODE: Final = 0o077


def read_secret(path: Path, option: str) -> bytes:
    """Read a secret from a file that only its owner may access.

    Raises:
        ConfigError: Other users have access to the file.
        UsageError: The file cannot be read.
    """
    try:
        if path.stat().st_mode & _OTHERS_MODE:
            raise ConfigError(option, str(path), f"can be read by others; run: chmod 600 {path}")
        return path.read_bytes().strip()
    except OSError as error:
        raise UsageError(f"--{option} {path} cannot be read ({error.strerror})") from error

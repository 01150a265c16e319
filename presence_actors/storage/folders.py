"""Makes changes to folders survive a power cut. Syncing a file does not cover its name."""

import errno
import os
from pathlib import Path
from typing import Final

_OWNER_ONLY: Final = 0o700


def make_folder(folder: Path) -> None:
    """Create a folder that only its owner can use, and its parents, unless they exist."""
    missing = [one for one in (folder, *folder.parents) if not one.exists()]
    folder.mkdir(mode=_OWNER_ONLY, parents=True, exist_ok=True)
    for one in missing:
        sync_folder(one.parent)


def replace_durably(written: Path, path: Path) -> None:
    """Rename a closed file, and wait until the disk has both its content and its new name."""
    _sync(written)
    written.replace(path)
    sync_folder(path.parent)


def sync_folder(folder: Path) -> None:
    """Wait until the disk has the names in a folder."""
    try:
        _sync(folder)
    except OSError as error:
        # Some file systems cannot sync a folder, and a folder may allow writing but not reading.
        if error.errno not in (errno.EINVAL, errno.EACCES):
            raise


def _sync(path: Path) -> None:
    descriptor = os.open(path, os.O_RDONLY)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)

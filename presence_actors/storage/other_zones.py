"""Finds the records in a data folder that a zone does not read, because they are another's.

Files are named after their zone. So under a new or mistyped name, a service would start empty
beside its own records, and show its invisible users.
"""

import contextlib
import re
from pathlib import Path
from typing import Final, NamedTuple

from presence_actors.storage import tables
from presence_actors.storage.errors import DiskError, FileLocked, FileTooNew, translated_errors
from presence_actors.storage.record_file import opened_to_read

#: A worker's file, one that was moved or restored, or one that was set aside.
_RECORDS: Final = re.compile(r"([a-z0-9-]+)\.w\d+(\.\w+)*\.sqlite([.\w]*\.(damaged|missing)-\w+Z)?")
#: A worker without records deletes its file, so all else that a run leaves behind counts too.
_TRACE: Final = re.compile(r"([a-z0-9-]+)\.(w\d+\..*sqlite.*|.+\.claim|last_end)")


class FolderUse(NamedTuple):
    """What a data folder shows of one zone, and of all others."""

    #: Whether the zone has run with this folder, or is restored to it.
    is_known: bool
    #: {other zone: a file with its records that no process has open}.
    unread: dict[str, str]


def use_of(folder: Path, zone: str) -> FolderUse:
    """Look into a folder, which may be missing, and change nothing."""
    unread: dict[str, str] = {}
    for other, path in _files(folder, _RECORDS):
        if other != zone and other not in unread and _is_unread(path):
            unread[other] = path.name
    return FolderUse(any(owner == zone for owner, _ in _files(folder, _TRACE)), unread)


def zones_in(folder: Path) -> list[str]:
    """Return the zones that have files for records in a folder, without opening any."""
    return sorted({zone for zone, _ in _files(folder, _RECORDS)})


def _files(folder: Path, pattern: re.Pattern[str]) -> list[tuple[str, Path]]:
    with contextlib.suppress(OSError):
        paths = sorted(folder.iterdir())
        return [(match[1], path) for path in paths if (match := pattern.fullmatch(path.name))]
    return []


def _is_unread(path: Path) -> bool:
    try:
        with opened_to_read(path) as database, translated_errors():
            return not tables.is_empty(database)
    except FileLocked:
        return False  # Its zone is running.
    except DiskError, FileTooNew:
        return True

"""The steps that move a record file to another machine. Each runs on the machine it affects."""

import contextlib
import secrets
from pathlib import Path
from typing import NamedTuple

from presence_actors.storage.errors import FileDamaged, translated_errors
from presence_actors.storage.folders import make_folder, replace_durably
from presence_actors.storage.record_file import RecordFile
from presence_actors.storage.worker_disk import delete_record_file, files_of_zone, traces_of_loss


class FileName(NamedTuple):
    """Identifies a file. Two machines that share a folder list equal names."""

    name: str
    modified_ns: int


def list_files(folder: Path, zone: str) -> list[FileName]:
    """Return the files of a zone's workers, and the traces of lost ones, which must move too."""
    paths = (*files_of_zone(folder, zone), *traces_of_loss(folder, zone))
    with translated_errors():
        return [FileName(one.name, one.stat().st_mtime_ns) for one in paths]


def has_served(folder: Path, zone: str) -> bool:
    """Return whether a zone has run on several machines with this folder, or is restored to it."""
    with contextlib.suppress(OSError):
        return any(folder.glob(f"{zone}.*.claim")) or any(folder.glob(f"{zone}.w*.*.sqlite"))
    return False


def read_file(folder: Path, name: str) -> bytes:
    """Merge a file's log into it, and return its bytes. The receiver deals with damage."""
    with contextlib.suppress(FileDamaged):
        RecordFile(folder / name).close()
    with translated_errors():
        return (folder / name).read_bytes()


def add_file(folder: Path, name: str, content: bytes) -> None:
    """Store a file durably, under a name that belongs to no worker."""
    path = folder / Path(name).with_suffix(f".{secrets.token_hex(4)}{Path(name).suffix}")
    partial = path.with_suffix(".partial")
    with translated_errors():
        make_folder(folder)
        partial.touch(mode=0o600)
        try:
            partial.write_bytes(content)
            replace_durably(partial, path)
        finally:
            partial.unlink(missing_ok=True)


def remove_file(folder: Path, name: str) -> None:
    """Delete a file that another machine has stored."""
    with translated_errors():
        delete_record_file(folder / name)

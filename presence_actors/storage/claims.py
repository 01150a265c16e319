"""Lets a data folder show which processes have used it, and that they have ended.

A replaced pod has the volume of the old one, and another address. So that it is recognised, each
seat keeps a small locked file in its machine's folder: its *claim*. A copy of the folder must prove
nothing, because the original's machine may only be cut off:

* A claim names its own inode, which a copy of the files does not have.
* Its process keeps touching it, so a snapshot of the whole disk shows its age.
* Its process locks it, which another machine with the same folder can see.

Unless Ray runs on loopback, the claim is `ZONE.SEAT.ADDRESS.claim`, touched every 10 s. It has one
JSON object, with `version` (1), `node` (the incarnation), `address` and `inode`. A claim that is
damaged, or has another version or inode, is ignored.
"""

import contextlib
import fcntl
import os
import time
from collections.abc import Iterator
from pathlib import Path
from typing import BinaryIO, Final, Literal, NamedTuple

import msgspec

from presence_actors.core.ids import NodeId, name_of
from presence_actors.storage.folders import make_folder

_TOUCH_SECONDS: Final = 10.0
#: Linux's `FS_IOC_GETVERSION`. Two new volumes give out the same numbers, but other generations.
_GET_GENERATION: Final = 0x80087601


class Claim(NamedTuple):
    """The last incarnation of a seat that has used a folder from one address."""

    node: NodeId
    address: str
    #: When it last showed life, in Unix milliseconds.
    touched: int
    has_ended: bool


class _Content(msgspec.Struct, frozen=True):
    version: Literal[1]
    node: NodeId
    address: str
    inode: str


def keep_claim(folder: Path, node: NodeId, address: str) -> None:
    """Hold a claim until the process ends. This blocks, so give it a thread."""
    # Without a claim, the doubt lasts for its lease. The worker reports a disk that fails.
    with contextlib.suppress(OSError), claimed(folder, node, address) as path:
        while True:
            time.sleep(_TOUCH_SECONDS)
            with contextlib.suppress(OSError):
                os.utime(path)


@contextlib.contextmanager
def claimed(folder: Path, node: NodeId, address: str) -> Iterator[Path]:
    """Write and lock a claim, once the predecessor has exited."""
    make_folder(folder)
    path = folder / f"{name_of(node).replace('/', '.')}.{address}.claim"
    with path.open("ab", buffering=0) as file:
        fcntl.flock(file, fcntl.LOCK_EX)
        file.truncate(0)
        file.write(msgspec.json.encode(_Content(1, node, address, _inode_of(file))))
        os.fsync(file)
        yield path


def read_claims(folder: Path, zone: str) -> list[Claim]:
    """Return a zone's claims that were made in this very folder, and are readable."""
    claims = []
    for path in sorted(folder.glob(f"{zone}.*.claim")):
        with contextlib.suppress(OSError, ValueError), path.open("rb") as file:
            content = msgspec.json.decode(file.read(), type=_Content)
            if content.inode == _inode_of(file):
                touched = path.stat().st_mtime_ns // 1_000_000
                claims.append(Claim(content.node, content.address, touched, _is_free(file)))
    return claims


def _is_free(file: BinaryIO) -> bool:
    try:
        fcntl.flock(file, fcntl.LOCK_SH | fcntl.LOCK_NB)
    except OSError:
        return False
    return True


def _inode_of(file: BinaryIO) -> str:
    try:
        generation = fcntl.ioctl(file, _GET_GENERATION, bytes(8)).hex()
    except OSError:
        generation = str(os.fstatvfs(file.fileno()).f_fsid)
    return f"{os.fstat(file.fileno()).st_ino}:{generation}"

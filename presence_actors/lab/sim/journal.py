"""Appends simulation verdicts to a file, so that a long run survives an interruption.

Each line is JSON. The first identifies the format, the code and the options; every other line is a
verdict. A journal written by different code is refused, because its verdicts do not apply to this
code.
"""

import hashlib
import os
from itertools import chain
from pathlib import Path
from typing import Final

import msgspec

import crdt
from presence_actors.errors import UsageError
from presence_actors.lab.sim.draw import Options
from presence_actors.lab.sim.verdict import Verdict

#: The subpackages of `presence_actors` that a simulation runs, besides the top-level modules.
_PARTS: Final = ("actors/control", "core", "lab/sim", "wire")
#: Incremented whenever the fields of `_Head`, `Options` or `Verdict` change.
_VERSION: Final = 5
_REMEDY: Final = "remove it, or choose another file with --journal"


class _Format(msgspec.Struct, frozen=True):
    """The fields of the first line in every format. Format 1 did not state its version."""

    code: str
    version: int = 1


class _Head(msgspec.Struct, frozen=True):
    """The code and options that produced the verdicts."""

    version: int
    code: str
    options: Options


class Journal:
    """Loads the verdicts of a journal file and appends new ones.

    Args:
        path: The file, which is created if missing.
        options: The options shared by all runs.

    Raises:
        UsageError: The file is not a journal, is not writable, or has a different format, code or
            options.
    """

    def __init__(self, path: Path, options: Options) -> None:
        self.path = path
        #: {seed: its verdict}.
        self.verdicts: dict[int, Verdict] = {}
        head = _Head(_VERSION, code_hash(), options)
        try:
            written = path.read_bytes() if path.exists() else b""
            if written:
                # Drop a partly written last line. Its seed runs again.
                *lines, torn = written.split(b"\n")
                self._read(lines or [torn], head)
                os.truncate(path, len(written) - len(torn))
            else:
                self._write(head)
        except OSError as error:
            raise UsageError(
                f"cannot keep a journal in {path}: {error.strerror}",
                remedy="choose another file with --journal",
            ) from error

    def _read(self, lines: list[bytes], head: _Head) -> None:
        try:
            version = msgspec.json.decode(lines[0], type=_Format).version
            if version != _VERSION:
                raise UsageError(
                    f"{self.path} has format {version}, and this release reads format {_VERSION}",
                    remedy=_REMEDY,
                )
            stored = msgspec.json.decode(lines[0], type=_Head)
            if stored == head:
                verdicts = [msgspec.json.decode(line, type=Verdict) for line in lines[1:]]
                self.verdicts = {verdict.seed: verdict for verdict in verdicts}
                return
        except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as error:
            raise UsageError(f"{self.path} is not a journal: {error}", remedy=_REMEDY) from error
        what = "options" if stored.options != head.options else "code"
        raise UsageError(f"{self.path} was written with different {what}", remedy=_REMEDY)

    def add(self, verdict: Verdict) -> None:
        """Append a verdict. It stays in the file even if this process is killed afterwards."""
        self.verdicts[verdict.seed] = verdict
        self._write(verdict)

    def _write(self, one: _Head | Verdict) -> None:
        with self.path.open("ab") as file:
            file.write(msgspec.json.encode(one) + b"\n")


def code_hash() -> str:
    """Return a hash of the source code that determines the outcome of a seed."""
    ours = Path(__file__).parents[2]
    parts = (Path(crdt.__path__[0]), *(ours / part for part in _PARTS))
    files = chain(
        ours.glob("*.py"), ours.glob("lab/fault_*.py"), *(part.rglob("*.py") for part in parts)
    )
    digest = hashlib.blake2b(digest_size=16)
    for file in sorted(files):
        digest.update(file.read_bytes())
    return digest.hexdigest()

"""Verdicts in a file as they come, so that hours of seeds survive an interruption.

The first line names the code and the options, each other one is a verdict, all as JSON. Verdicts of
other code would say nothing of this one, so a file that was begun with it is refused, not mixed.
"""

from __future__ import annotations

import hashlib
import os
from itertools import chain
from pathlib import Path
from typing import Final

import msgspec

import crdt
from presence_actors.core.gateway import machine
from presence_actors.errors import UsageError
from presence_actors.sim.run import Verdict
from presence_actors.sim.swarm import Options

__all__ = ["Journal"]

#: Of `presence_actors`, what runs in a simulated world; beside them the modules at its top.
_PARTS: Final = ("core", "sim", "wire")
_OTHER: Final = "remove it, or name another file: --journal"


class _Head(msgspec.Struct, frozen=True):
    """Of what the verdicts are."""

    code: str
    options: Options
    #: Whether that code ran compiled.
    compiled: bool = False


class Journal:
    """The verdicts of a file, and those that come.

    Args:
        path: The file; made if there is none.
        options: Of all runs.

    Raises:
        UsageError: It is no journal, one of other code or options, or cannot be written.
    """

    def __init__(self, path: Path, options: Options) -> None:
        self.path = path
        #: {seed: its verdict}.
        self.verdicts: dict[int, Verdict] = {}
        head = _Head(code_hash(), options, is_compiled())
        try:
            written = path.read_bytes() if path.exists() else b""
            if written:
                # What an interruption cut in two is run again.
                *lines, torn = written.split(b"\n")
                self._read(lines or [torn], head)
                os.truncate(path, len(written) - len(torn))
            else:
                self._write(head)
        except OSError as error:
            raise UsageError(
                f"cannot keep a journal in {path}: {error.strerror}",
                remedy="name another file: --journal",
            ) from error

    def _read(self, lines: list[bytes], head: _Head) -> None:
        try:
            begun = msgspec.json.decode(lines[0], type=_Head)
            if begun == head:
                verdicts = [msgspec.json.decode(line, type=Verdict) for line in lines[1:]]
                self.verdicts = {verdict.seed: verdict for verdict in verdicts}
                return
        except (msgspec.DecodeError, UnicodeDecodeError) as error:
            raise UsageError(f"{self.path} is no journal: {error}", remedy=_OTHER) from error
        what = "options" if begun.options != head.options else "code"
        raise UsageError(f"{self.path} was begun with other {what}", remedy=_OTHER)

    def add(self, verdict: Verdict) -> None:
        """One more, which no end of this process can undo."""
        self.verdicts[verdict.seed] = verdict
        self._write(verdict)

    def _write(self, one: _Head | Verdict) -> None:
        with self.path.open("ab") as file:
            file.write(msgspec.json.encode(one) + b"\n")


def is_compiled() -> bool:
    """Whether the machines that run here were compiled from that code."""
    return not str(machine.__file__).endswith(".py")


def code_hash() -> str:
    """Names the code that decides what becomes of a seed."""
    ours = Path(__file__).parents[1]
    parts = (Path(crdt.__path__[0]), *(ours / part for part in _PARTS))
    files = chain(ours.glob("*.py"), *(part.rglob("*.py") for part in parts))
    digest = hashlib.blake2b(digest_size=16)
    for file in sorted(files):
        digest.update(file.read_bytes())
    return digest.hexdigest()

"""Finds the adapters of the real systems that an experiment names."""

import hashlib
import os
import re
import shlex
from collections.abc import Iterable
from pathlib import Path
from typing import NamedTuple

from presence_actors.errors import UsageError
from presence_actors.lab.experiments.definition import Experiment
from presence_actors.lab.experiments.own_strategy import require_free_label


class OwnSystem(NamedTuple):
    """An adapter."""

    label: str
    #: As the user wrote it, and absolute.
    given: str
    path: Path
    sha256: str
    #: They precede `serve` and `drive`.
    arguments: tuple[str, ...] = ()


def own_systems(experiment: Experiment, taken: Iterable[str]) -> list[OwnSystem]:
    """Return the adapters, or raise `UsageError` if one cannot run or has a label in `taken`."""
    found, labels = [], set(taken)
    for text in experiment.systems:
        named = re.fullmatch(r"((?:(?! -)[^=/])*[^=/ ]) *= *(.+)", text)
        command = named[2] if named else text
        given, *arguments = _words(command)
        label = named[1] if named else " ".join([Path(given).stem, *arguments])
        require_free_label(label, labels, command)
        labels.add(label)
        path = Path(given).expanduser().resolve()
        try:
            with path.open("rb") as file:
                sha256 = hashlib.file_digest(file, "sha256").hexdigest()
        except OSError as error:
            raise UsageError(f"the adapter {given} cannot be read ({error.strerror})") from error
        if not os.access(path, os.X_OK):
            raise UsageError(f"the adapter {given} is not executable", remedy="run chmod +x on it")
        found.append(OwnSystem(label, given, path, sha256, tuple(arguments)))
    return found


def _words(command: str) -> list[str]:
    """Split a command as a shell would, unless all of it names a file."""
    if os.path.isfile(os.path.expanduser(command)):  # noqa: PTH111, PTH113  # these never raise
        return [command]
    try:
        return shlex.split(command) or [command]
    except ValueError as error:
        raise UsageError(f"the adapter {command} cannot be read ({error})") from error

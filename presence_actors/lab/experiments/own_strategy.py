"""Plays a strategy from a user's file, like one of the models.

The file is read once and executed anew for each run. So the recorded hash is that of the code that
ran, and no run sees the variables of another, however the runs are spread over processes.
"""

import ast
import hashlib
import random
import re
import signal
import sys
import traceback
from collections.abc import Container, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from types import ModuleType
from typing import Final

from presence_actors.cli.quantities import parse_share
from presence_actors.config import parse_duration
from presence_actors.errors import ConfigError, UsageError
from presence_actors.lab.experiments.definition import Experiment, Strategy, StrategyFile
from presence_actors.lab.experiments.schedule import History, Progress, Schedule, StrategyFailed
from presence_actors.lab.experiments.strategies import play_model
from presence_actors.lab.experiments.strategies.model import ModelWorld, Site
from presence_actors.runtime.operator_files import read_at_most

_MODULE: Final = "__strategy__"
#: The command line ends with this status on SIGTERM, wherever the signal finds it.
_TERMINATED: Final = 128 + signal.SIGTERM
_CALLS_MAX: Final = 8
#: A longer label would leave a plot no room for its bars.
_LABEL_CHARACTERS_MAX: Final = 40


@dataclass(frozen=True, slots=True)
class OwnStrategy:
    """A function of a file, with the file's content. It can be pickled."""

    file: StrategyFile
    source: bytes

    @property
    def sha256(self) -> str:
        """The hash of the file."""
        return hashlib.sha256(self.source).hexdigest()

    @property
    def description(self) -> str:
        """The function and its file, and the first line of the file's docstring."""
        summary = ""
        with suppress(SyntaxError, ValueError):
            summary = (ast.get_docstring(ast.parse(self.source)) or "").partition("\n")[0]
        return f"{summary} From {self.file.path}:{self.file.function}.".lstrip()

    def play(self, experiment: Experiment, schedule: Schedule, progress: Progress) -> History:
        """Play a schedule in virtual time.

        Raises:
            StrategyFailed: The file's code raised an exception, or broke the interface.
        """
        try:
            start = partial(self._start, experiment.arguments)
            return play_model(start, experiment, schedule, progress)
        except (Exception, SystemExit) as error:
            if isinstance(error, SystemExit) and error.code == _TERMINATED:
                raise
            calls = [
                f"{call.filename}, line {call.lineno}, in {call.name}"
                for call in traceback.extract_tb(error.__traceback__)
                if call.filename == self.file.path
            ]
            text = f"{type(error).__name__}: {error}".removesuffix(": ")
            raise StrategyFailed(text, calls[-_CALLS_MAX:]) from error

    def _start(self, arguments: Sequence[str], world: ModelWorld) -> Sequence[Site]:
        path, function = Path(self.file.path).expanduser().resolve(), self.file.function
        if str(path.parent) not in sys.path:
            sys.path.append(str(path.parent))
        # A file that uses the module `random`, and not `world.random`, is repeatable too.
        random.seed(world.schedule.seed)
        # Dataclasses and msgspec look for the annotations of a class in its module.
        module = sys.modules[_MODULE] = ModuleType(_MODULE)
        module.__file__ = str(path)
        code = compile(self.source, self.file.path, "exec", dont_inherit=True)
        exec(code, vars(module))  # noqa: S102  # the user named the file on the command line
        if not callable(start := getattr(module, function, None)):
            raise TypeError(f"{self.file.path} has no function {function}(world)")
        given = (argument.split("=") for argument in arguments)
        sites = start(world, **{name: _value_of(text) for name, text in given})
        are_sites = isinstance(sites, Sequence) and all(isinstance(one, Site) for one in sites)
        if not (are_sites and [site.number for site in sites] == list(world.sites)):
            raise TypeError(f"{function} must return a list with a Site for each of world.sites")
        return list(sites)


def _value_of(text: str) -> object:
    """Return a number, a time in milliseconds, a percentage as a share, or else the text.

    >>> [_value_of(text) for text in ("8", "0.5", "1.5s", "20%", "nan")]
    [8, 0.5, 1500, 0.2, 'nan']
    """
    if re.match(r"-?[\d.]", text):
        for read in (int, float, partial(parse_duration, ""), partial(parse_share, "")):
            with suppress(ValueError, ConfigError):
                return read(text)
    return text


def own_strategies(experiment: Experiment) -> list[OwnStrategy]:
    """Read the files among an experiment's strategies.

    Raises:
        UsageError: A file cannot be read, or a label is taken or too long.
    """
    found: dict[str, OwnStrategy] = {}
    for file in filter(None, map(StrategyFile.parse, experiment.strategies)):
        require_free_label(file.label, found, f"{file.path}:{file.function}")
        try:
            found[file.label] = OwnStrategy(file, read_at_most(Path(file.path).expanduser(), 10))
        except OSError as error:
            reason = f"the strategy {file.path} cannot be read ({error.strerror})"
            raise UsageError(reason) from error
    return list(found.values())


def require_free_label(label: str, taken: Container[str], source: str) -> None:
    """Raise `UsageError` if a label is taken or too long."""
    remedy = f"give it another, as in mine={source}"
    if label in taken or re.sub(r"^ttl \d.*", "ttl", label) in tuple(Strategy):
        raise UsageError(f"the label {label} is taken", remedy=remedy)
    if len(label) > _LABEL_CHARACTERS_MAX:
        reason = f"the label {label} has more than {_LABEL_CHARACTERS_MAX} characters"
        raise UsageError(reason, remedy=remedy)

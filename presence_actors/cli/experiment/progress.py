"""Shows the progress of trials: a bar on a terminal, otherwise a line every ten seconds."""

from __future__ import annotations

import time
from collections.abc import Sequence
from typing import Final, Self

from rich.progress import BarColumn, Progress, TaskProgressColumn, TextColumn, TimeElapsedColumn

from presence_actors.cli.terminal import console
from presence_actors.experiments.definition import Strategy
from presence_actors.experiments.history import PLAYING
from presence_actors.experiments.runner import Trial

__all__ = ["TrialProgress"]

_BAR_COLUMNS: Final = 20
_LINE_SECONDS: Final = 10.0
#: A trial of ours takes about as long as this many trials of a model.
_WEIGHT_OF_OURS: Final = 20


class TrialProgress:
    """Shows the share of the work that is done, and the current step."""

    def __init__(self, trials: Sequence[Trial]) -> None:
        self._console = console(stderr=True)
        self._bar = Progress(
            BarColumn(bar_width=_BAR_COLUMNS),
            TaskProgressColumn(),
            TimeElapsedColumn(),
            TextColumn("{task.description}", markup=False),
            console=self._console,
            transient=True,
            refresh_per_second=4,
            disable=not self._console.is_terminal,
        )
        self._total = sum(map(_weight, trials))
        self._task = self._bar.add_task("starting", total=self._total)
        self._finished = 0
        self._printed = time.monotonic()

    def __enter__(self) -> Self:
        self._bar.start()
        return self

    def __exit__(self, *_error: object) -> None:
        if not self._bar.disable:
            self._bar.stop()

    def advance(self, trial: Trial, step: str, done: float) -> None:
        """Show the step of a running trial."""
        if step == PLAYING:
            self.show(f"{_title(trial)}: {step}", done * _weight(trial))
        else:
            # The setup's share of a trial depends on the users and the target.
            self.show(f"{_title(trial)}: {step}" + (f", {done:.0%}" if done else ""))

    def finish(self, trial: Trial) -> None:
        """Count a trial as done."""
        self._finished += _weight(trial)
        self.show(_title(trial))

    def show(self, text: str, running: float = 0) -> None:
        """Show a text, and the finished work plus this much."""
        completed = self._finished + running
        self._bar.update(self._task, description=text, completed=completed)
        if self._bar.disable and time.monotonic() - self._printed >= _LINE_SECONDS:
            self._printed = time.monotonic()
            self._console.print(f"{completed / self._total:.0%} {text}")


def _weight(trial: Trial) -> int:
    return _WEIGHT_OF_OURS if trial.contender.strategy is Strategy.OURS else 1


def _title(trial: Trial) -> str:
    return f"{trial.experiment.topology}, {trial.contender.label}, seed {trial.seed}"

"""The command line of every benchmark: runs its sections, and reports their figures."""

import argparse
import resource
import signal
import sys
import tempfile
import time
from collections.abc import Callable, Iterable, Sequence
from pathlib import Path
from typing import NamedTuple

from rich.console import Console

from presence_actors.cli.output import stages
from presence_actors.errors import PresenceError
from presence_actors.lab.bench.figures import Figure, grid_of, json_of
from presence_actors.lab.bench.results import InvalidRun, Skipped


class RunContext(NamedTuple):
    """What the runner gives to a section."""

    options: argparse.Namespace
    #: A temporary folder that all sections share.
    folder: Path
    #: Shows what is being measured.
    step: Callable[[str], None]


#: Raises `Skipped` if it cannot run on this machine, and `InvalidRun` to fail the benchmark.
Section = Callable[[RunContext], Iterable[Figure]]


class Runner(argparse.ArgumentParser):
    """The options that all benchmarks have. Add further ones, and call `run`.

    Args:
        title: The title of the table.
        sections: The sections in order. `--only` matches the names of these functions, and `--help`
            shows the docstring of their module.
        quick: The help of `--quick`. None if the benchmark has only one size.
    """

    def __init__(self, title: str, sections: Sequence[Section], *, quick: str | None) -> None:
        super().__init__(
            description=sys.modules[sections[0].__module__].__doc__,
            epilog="A baseline that is not installed is skipped. A missed aim does not fail a run.",
            formatter_class=argparse.RawDescriptionHelpFormatter,
        )
        self._title, self._sections = title, sections
        self._names = ", ".join(section.__name__ for section in sections)
        add = self.add_argument
        if quick is not None:
            add("--quick", action="store_true", help=quick)
        add("--only", default="", metavar="WORD", help=f"only matching sections: {self._names}")
        add("--json", type=Path, metavar="FILE", help="also write the figures as JSON")
        add("--markdown", type=Path, metavar="FILE", help="also write the table as Markdown")

    def run(self) -> list[Figure]:
        """Measure and report. After a failure, report the figures so far and exit with 1."""
        options = self.parse_args()
        sections = [one for one in self._sections if options.only in one.__name__]
        if not sections:
            self.error(f"--only {options.only}: no such section; use {self._names}")
        signal.signal(signal.SIGTERM, signal.default_int_handler)  # So that servers are stopped.
        _, files_max = resource.getrlimit(resource.RLIMIT_NOFILE)
        resource.setrlimit(resource.RLIMIT_NOFILE, (files_max, files_max))
        figures: list[Figure] = []
        try:
            with (
                tempfile.TemporaryDirectory(prefix="presence-bench-") as folder,
                stages("Starting") as step,
            ):
                for section in sections:
                    step(section.__name__)
                    try:
                        figures.extend(section(RunContext(options, Path(folder), step)))
                    except Skipped as reason:
                        print(f"skipping {section.__name__}: {reason}")
        except (InvalidRun, PresenceError) as error:
            sys.exit(f"{self.prog}: {error}")
        except KeyboardInterrupt:
            sys.exit(128 + signal.SIGINT)
        finally:
            if figures:
                self._report(figures, options)
        return figures

    def _report(self, figures: list[Figure], options: argparse.Namespace) -> None:
        grid = grid_of(self._title, figures)
        Console(highlight=False, markup=False).print(grid.title, grid.as_table(wraps_labels=True))
        if options.json is not None:
            options.json.write_bytes(json_of(figures))
        if options.markdown is not None:
            options.markdown.write_text(grid.as_markdown() + "\n")


def cpu_ns(call: Callable[[], object]) -> float:
    """Return the CPU time that this process spends during a call, in nanoseconds."""
    start = time.process_time_ns()
    call()
    return float(time.process_time_ns() - start)

"""`presence sim`: runs clusters with injected faults under a virtual clock, one per seed.

Each seed runs entirely in one process, so its result never depends on the number of processes.
"""

from __future__ import annotations

import gc
import json
from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from shlex import quote
from statistics import fmean
from typing import TYPE_CHECKING, Annotated, Final

import typer

from presence_actors.cli.output import console
from presence_actors.config import parse_duration
from presence_actors.errors import ConfigError, PresenceError, UsageError
from presence_actors.runtime.gc_tuning import tune_collector
from presence_actors.runtime.operator_files import decode_text, read_at_most

if TYPE_CHECKING:
    from presence_actors.lab.sim.draw import Options
    from presence_actors.lab.sim.journal import Journal
    from presence_actors.lab.sim.plan import RunPlan
    from presence_actors.lab.sim.scenario import Scenario
    from presence_actors.lab.sim.starts import Starts
    from presence_actors.lab.sim.verdict import Verdict

_LINES_SHOWN: Final = 60
_MS_PER_HOUR: Final = 3_600_000
#: Maximum number of digits in a seed.
_DIGITS_MAX: Final = 18
_SPAN_MS_MIN: Final = 90_000
#: Keeps the progress line within 80 columns, even for 10,000 seeds.
_BAR_COLUMNS: Final = 8

_SCENARIO: Final = typer.Option(
    description="What the plans aim at: `swarm` for all faults, `promise` for those of real "
    "machines, `permissions`, `changes`, `starts`, or one kind of fault."
)
_NODES: Final = typer.Option(
    "--nodes/--apart",
    description="Pair each worker with a gateway in one process. Default: by seed.",
)
_PULSE: Final = typer.Option(
    "--pulse/--no-pulse", description="Force the pulse of large zones on. Default: by seed."
)
_SPAN: Final = typer.Option(
    "--for", description="Let faults keep coming for this long; at least 90s. Default: by seed."
)

_out = console()
_err = console(stderr=True)

LEGEND: Final = """\
time line, one line per event; times are virtual milliseconds
  USER/N ...   an action of device N, which belongs to USER
  ! ...        a fault begins or ends
  * ...        a rule is broken: which, when, and what is wrong
  a/w0, a/g1   worker 0 and gateway 1 of zone a; unless they are apart, wN and gN share a process"""


def register(app: typer.Typer) -> None:
    """Add this module's command."""
    app.command()(sim)


def sim(  # noqa: PLR0913  # each is an option
    *,
    seeds: Annotated[int, typer.Option(ge=1, description="How many seeds to run.")] = 20,
    first_seed: Annotated[int, typer.Option(ge=0, description="The first seed to run.")] = 0,
    seed: Annotated[int | None, typer.Option(ge=0, description="Run only this seed.")] = None,
    seeds_from: Annotated[
        Path | None,
        typer.Option(description="Run the seeds in this file: the first word of each line."),
    ] = None,
    scenario: Annotated[str, _SCENARIO] = "swarm",
    schedule: Annotated[
        Path | None,
        typer.Option(description="Play the faults in this TOML file, as a failure prints it."),
    ] = None,
    swarm: Annotated[
        bool, typer.Option("--swarm", description="The same as --scenario swarm.")
    ] = False,
    topology: Annotated[
        str | None, typer.Option(description="Use only this partition shape.")
    ] = None,
    span: Annotated[str | None, _SPAN] = None,
    trace: Annotated[
        bool, typer.Option("--trace", description="Print the time line of --seed.")
    ] = False,
    shrink: Annotated[
        bool,
        typer.Option("--shrink", description="Also remove the users that a failure does not need."),
    ] = False,
    faults: Annotated[
        str | None, typer.Option(description="Keep only these lines of the plan, such as 0,3.")
    ] = None,
    people: Annotated[
        int | None, typer.Option(ge=1, description="Keep only this many devices.")
    ] = None,
    nodes: Annotated[bool | None, _NODES] = None,
    pulse: Annotated[bool | None, _PULSE] = None,
    jobs: Annotated[int, typer.Option(ge=1, description="Number of parallel processes.")] = 1,
    file: Annotated[
        Path | None, typer.Option("--json", description="Write the results to this file as JSON.")
    ] = None,
    journal: Annotated[
        Path | None,
        typer.Option(description="Append each verdict to this file, and skip seeds already in it."),
    ] = None,
) -> None:
    """Simulate clusters under faults, and check the promise, the permissions and the replicas."""
    from presence_actors.lab.sim.draw import Options
    from presence_actors.lab.sim.journal import Journal
    from presence_actors.lab.sim.scenario import Scenario
    from presence_actors.lab.sim.seeds import new_run

    if swarm and scenario != "swarm":
        raise UsageError("--swarm with another --scenario", remedy="give one of them")
    options = Options(scenario, topology, _span_ms(span), _numbers(faults), people, nodes, pulse)
    if schedule is not None:
        if options not in (Options(), Options("promise")) or seeds_from or journal:
            remedy = "combine it only with --seed, --trace, --shrink and --json"
            raise UsageError("--schedule has its own cluster, users and faults", remedy=remedy)
        _require_writable(file)
        plan, summary = _read_schedule(schedule, seed), Summary()
        summary.take(_execute(Scenario(plan), traces=trace))
        _report(summary, file=file, explain=partial(_explain_plan, plan, shrinks=shrink))
        return
    chosen = _chosen(seeds, first_seed, seed, seeds_from)
    first = new_run(chosen[0], options)  # Wrong options are refused before any process starts.
    if trace and seed is None:
        raise UsageError("--trace without --seed", remedy="give the seed to trace")
    _require_writable(file)
    if trace:
        _execute(first, traces=True)
    del first
    summary = _run_all(
        chosen, options, jobs, None if journal is None else Journal(journal, options)
    )
    _report(summary, file=file, explain=partial(_explain, options=options, shrinks=shrink))


def _span_ms(text: str | None) -> int | None:
    if text is None:
        return None
    if (span_ms := parse_duration("--for", text)) < _SPAN_MS_MIN:
        least = f"must be at least {_SPAN_MS_MIN // 1_000}s"
        raise ConfigError("--for", text, f"{least}: a run needs time for users and for faults")
    return span_ms


def _require_writable(file: Path | None) -> None:
    """Check that the output file is writable before a run that may take hours."""
    if file is None:
        return
    try:
        file.open("a").close()
    except OSError as error:
        raise _cannot_write(file, error) from error


def _cannot_write(file: Path, error: OSError) -> UsageError:
    return UsageError(
        f"cannot write {file}: {error.strerror}", remedy="choose another file with --json"
    )


def _write(summary: Summary, file: Path) -> UsageError | None:
    """Write the summary as JSON. Return any error, to be reported after the printed results."""
    try:
        file.write_text(json.dumps(summary.as_json(), indent=1) + "\n", encoding="utf-8")
    except OSError as error:
        return _cannot_write(file, error)
    return None


def _report(summary: Summary, *, file: Path | None, explain: Callable[[Verdict], None]) -> None:
    write_error = None if file is None else _write(summary, file)
    for verdict in summary.failed:
        explain(verdict)
    _out.print(str(summary))
    _out.print(f"{len(summary.looked)} rules were checked, {summary.looked.total():,} times in all")
    if summary.shares:
        _out.print(
            f"connected users had no mark for {fmean(summary.shares):.1%} of the time in faults"
        )
    if summary.failed:
        # A violated invariant takes precedence over a write error in the exit status.
        if write_error is not None:
            _err.print(f"presence: {write_error}")
        raise typer.Exit(1)
    if write_error is not None:
        raise write_error
    if summary.unknown == summary.seeds:
        _err.print("presence: nothing was proved: no planned fault took effect; try more seeds")
        raise typer.Exit(1)


@dataclass(slots=True)
class Summary:
    """The combined results of many runs."""

    seeds: int = 0
    virtual_ms: int = 0
    unknown: int = 0
    failed: list[Verdict] = field(default_factory=list)
    faults: Counter[str] = field(default_factory=Counter)
    #: How often each check had something to evaluate.
    looked: Counter[str] = field(default_factory=Counter)
    last_trace: str = ""
    #: The ratio of `Verdict.shown_ms` in each run that has one.
    shares: list[float] = field(default_factory=list)
    #: The seed and result of each run, for JSON output.
    runs: list[tuple[int, dict[str, object]]] = field(default_factory=list)

    def take(self, verdict: Verdict) -> None:
        """Add the verdict of one run."""
        self.seeds += 1
        self.virtual_ms += verdict.virtual_ms
        self.unknown += verdict.outcome == "unknown"
        if verdict.violation is not None:
            self.failed.append(verdict)
        self.faults.update(verdict.faults)
        self.looked.update(verdict.looked)
        self.last_trace = verdict.trace_hash
        self.runs.append((verdict.seed, {"seed": verdict.seed, "outcome": str(verdict.outcome)}))
        sure_ms, connected_ms = verdict.shown_ms
        if connected_ms:
            self.shares.append(sure_ms / connected_ms)
            self.runs[-1][1]["unmarked"] = self.shares[-1]

    def as_json(self) -> dict[str, object]:
        """Return the summary for `--json`."""
        from presence_actors.lab.commits import commit_of
        from presence_actors.lab.sim.plan import PLAN_VERSION

        return {
            "commit": commit_of(Path(__file__).parents[3]),
            "plan_version": PLAN_VERSION,
            "seeds": self.seeds,
            "failures": [
                {"seed": one.seed, "violation": str(one.violation)} for one in self.failed
            ],
            "unknown": self.unknown,
            "virtual_hours": round(self.virtual_ms / _MS_PER_HOUR, 3),
            "faults": dict(sorted(self.faults.items())),
            "checks": dict(sorted(self.looked.items())),
            "runs": [run for _, run in sorted(self.runs, key=lambda one: one[0])],
        }

    @property
    def brief(self) -> str:
        """The totals so far, short enough for the progress line."""
        return (
            f"{len(self.failed)} failed, {self.virtual_ms / _MS_PER_HOUR:.0f} h, "
            f"{self.faults.total()} faults"
        )

    def __str__(self) -> str:
        text = (
            f"{self.seeds} seeds, {len(self.failed)} failures, {self.unknown} unknown, "
            f"{self.virtual_ms / _MS_PER_HOUR:.1f} virtual hours, "
            f"{self.faults.total()} faults took effect"
        )
        return f"{text}; trace {self.last_trace}" if self.seeds == 1 else text


def _chosen(seeds: int, first_seed: int, seed: int | None, path: Path | None) -> list[int]:
    if seed is not None and path is not None:
        raise UsageError("--seed and --seeds-from", remedy="give one of them")
    if seed is not None:
        return [seed]
    return read_seeds(path) if path is not None else list(range(first_seed, first_seed + seeds))


def read_seeds(path: Path) -> list[int]:
    """Read one seed per line from a file. Comment lines begin with #.

    Raises:
        UsageError: The file cannot be read, or a line does not begin with a seed.
    """
    try:
        lines = read_at_most(path, 10).decode().splitlines()
    except (OSError, UnicodeDecodeError) as error:
        raise UsageError(f"cannot read {path}: {error}") from error
    found: list[int] = []
    for number, line in enumerate(lines, start=1):
        words = line.split()
        if not words or words[0].startswith("#"):
            continue
        if not _is_seed(words[0]):
            raise UsageError(
                f"{path}:{number}: {words[0][:_DIGITS_MAX]!r} is not a seed",
                remedy=f"begin each line with a number of at most {_DIGITS_MAX} digits",
            )
        found.append(int(words[0]))
    if not found:
        raise UsageError(f"{path} has no seed", remedy="begin each line with a number")
    return found


def _is_seed(text: str) -> bool:
    return text.isascii() and text.isdigit() and len(text) <= _DIGITS_MAX


def _numbers(text: str | None) -> tuple[int, ...] | None:
    if text is None:
        return None
    parts = [part for part in text.split(",") if part]
    if not all(part.isascii() and part.isdigit() for part in parts):
        raise ConfigError("--faults", text, "must be numbers such as 0,3; empty for none")
    return tuple(int(part) for part in parts)


def replay_command(seed: int, options: Options) -> str:
    """Return the command line that reproduces a run."""
    faults = None if options.faults is None else ",".join(map(str, options.faults))
    values = {
        "scenario": None if options.scenario == "swarm" else options.scenario,
        "topology": options.topology,
        "for": options.span_ms and f"{options.span_ms}ms",
        "faults": faults,
        "people": options.people,
    }
    words = [f"--{name} {quote(str(value))}" for name, value in values.items() if value is not None]
    words += {None: [], True: ["--nodes"], False: ["--apart"]}[options.nodes]
    words += {None: [], True: ["--pulse"], False: ["--no-pulse"]}[options.pulse]
    return " ".join([f"presence sim --seed {seed}", *words])


def _read_schedule(path: Path, seed: int | None) -> RunPlan:
    from presence_actors.lab.sim.plan_file import read_plan

    try:
        return read_plan(decode_text(read_at_most(path, 1)), seed)
    except (OSError, UnicodeDecodeError) as error:
        raise UsageError(f"cannot read {path}: {error}") from error
    except PresenceError as error:
        raise UsageError(f"{path}: {error}") from error


def _execute(run: Scenario | Starts, *, traces: bool) -> Verdict:
    verdict = run.execute()
    if traces:
        _out.print(LEGEND)
        _print_lines(run.lines)
    return verdict


def _print_lines(lines: Iterable[tuple[int, str]]) -> None:
    for at_ms, what in lines:
        _out.print(f"{at_ms:>9} {what}")


def _print_end(run: Scenario | Starts) -> None:
    run.execute()
    _print_lines([*run.lines][-_LINES_SHOWN:])


def _explain(verdict: Verdict, *, options: Options, shrinks: bool) -> None:
    from presence_actors.lab.sim.scenario import Scenario
    from presence_actors.lab.sim.seeds import new_run

    _out.print(replay_command(verdict.seed, options))
    if isinstance(run := new_run(verdict.seed, options), Scenario):
        _explain_plan(run.plan, verdict, shrinks=shrinks)
    else:
        _print_end(run)


def _explain_plan(plan: RunPlan, verdict: Verdict, *, shrinks: bool) -> None:
    from presence_actors.lab.sim.plan_file import text_of
    from presence_actors.lab.sim.scenario import Scenario
    from presence_actors.lab.sim.shrink import shrink

    if verdict.violation is not None:
        plan = shrink(plan, verdict.violation, also_users=shrinks)
    _print_end(Scenario(plan))
    _out.print(
        "\n# These faults are enough. In a file, `presence sim --schedule FILE` replays them."
    )
    _out.print(text_of(plan))


def _prepare() -> None:
    """Tune garbage collection in a process that only runs seeds: many objects, few cycles."""
    import presence_actors.lab.sim.seeds  # noqa: F401  # load long-lived objects before tuning

    tune_collector()


def _run_one(work: tuple[int, Options]) -> Verdict:
    from presence_actors.lab.sim.seeds import run_seed

    try:
        return run_seed(*work)
    finally:
        # A world is one reference cycle of 3 to 5 MB, which the tuned collector never reaches.
        # Without a full collection, 10,000 worlds would exhaust the memory.
        gc.collect()


def _run_all(seeds: list[int], options: Options, jobs: int, journal: Journal | None) -> Summary:
    from rich.progress import BarColumn, MofNCompleteColumn, Progress, TextColumn

    summary = Summary()
    recorded = {} if journal is None else journal.verdicts
    missing = [seed for seed in seeds if seed not in recorded]
    for seed in seeds:
        if seed in recorded:
            summary.take(recorded[seed])
    bar = Progress(
        BarColumn(bar_width=_BAR_COLUMNS),
        MofNCompleteColumn(),
        TextColumn("{task.description}"),
        console=_err,
        # Refreshing costs a tenth of a core, so do it only on a terminal.
        auto_refresh=_err.is_terminal,
        refresh_per_second=4,
    )
    with bar, _verdicts([(seed, options) for seed in missing], jobs) as verdicts:
        task = bar.add_task("", total=len(seeds), completed=summary.seeds)
        for verdict in verdicts:
            if journal is not None:
                journal.add(verdict)
            summary.take(verdict)
            if verdict.violation is not None and len(seeds) > 1:
                _err.print(f"seed {verdict.seed} fails: {verdict.violation.invariant}")
            speed = bar.tasks[0].finished_speed or bar.tasks[0].speed or 0.0
            bar.update(task, advance=1, description=f"{speed:.1f} seeds/s, {summary.brief}")
    summary.failed.sort(key=lambda verdict: verdict.seed)
    return summary


@contextmanager
def _verdicts(work: list[tuple[int, Options]], jobs: int) -> Iterator[Iterator[Verdict]]:
    """Yield an iterator of verdicts in completion order. Always stop all processes on exit."""
    if jobs == 1 or not work:
        yield map(_run_one, work)
        return
    from concurrent.futures import as_completed

    from presence_actors.lab.process_pool import in_processes

    with in_processes(_run_one, work, jobs, _prepare) as runs:
        yield (run.result() for run in as_completed(runs))

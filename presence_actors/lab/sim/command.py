"""`presence sim`: runs clusters with injected faults under a virtual clock, one per seed.

Each seed runs entirely in one process, so its result never depends on the number of processes.
"""

from __future__ import annotations

import gc
import json
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from statistics import fmean
from typing import TYPE_CHECKING, Annotated, Final

import typer

from presence_actors.cli.output import console
from presence_actors.config import parse_duration
from presence_actors.errors import ConfigError, PresenceError, UsageError
from presence_actors.runtime.gc_tuning import tune_collector
from presence_actors.runtime.operator_files import decode_text, read_at_most

if TYPE_CHECKING:
    from presence_actors.lab.sim.journal import Journal
    from presence_actors.lab.sim.plan import RunPlan
    from presence_actors.lab.sim.plan_generator import Options
    from presence_actors.lab.sim.run import Run
    from presence_actors.lab.sim.verdict import Tallies, Verdict

_LINES_SHOWN: Final = 60
_PERMISSIONS: Final = "permissions"
_PROMISE: Final = "promise"
#: The scenarios that report how often each of their rules applied.
_JUDGED: Final = (_PERMISSIONS, _PROMISE, "starts")
_MS_PER_HOUR: Final = 3_600_000
#: Maximum number of digits in a seed.
_DIGITS_MAX: Final = 18
#: Keeps the progress line within 80 columns, even for 10,000 seeds.
_BAR_COLUMNS: Final = 8

_SCENARIO: Final = typer.Option(
    description="One kind of fault, `swarm` for all, `promise`, `permissions`, `starts` "
    "or `changes`."
)
_NODES: Final = typer.Option(
    "--nodes/--apart",
    description="Pair each worker with a gateway in one process. Default: by seed.",
)
_DISKS: Final = typer.Option(
    "--disks/--no-disks", description="Give workers disks that outlive them. Default: by seed."
)
_PULSE: Final = typer.Option(
    "--pulse/--no-pulse", description="Force the pulse of large zones on. Default: by seed."
)
_SPAN: Final = typer.Option(
    "--for",
    description="Virtual time of each run; at least 90s. Default: 5m, or 90s for `permissions`.",
)
_APP: Final = typer.Option(description="Let an app server send commands. Default: by seed.")
_GATEWAYS: Final = typer.Option(
    ge=1, le=9, description="Number of gateways per zone; implies --apart."
)

_out = console()
_err = console(stderr=True)

LEGEND: Final = """\
time line, one line per event; times are virtual milliseconds
  USER/N ...   an action of device N, which belongs to USER
  app server   its commands, and whether it accepts webhooks
  ! ...        a fault begins or ends, or the core heals
  * ...        an invariant is violated: which, when, and what is wrong
  a/w0, a/g1   worker 0 and gateway 1 of zone a; with --nodes, wN and gN share a process"""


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
        typer.Option(description="Check the promise under the faults in this TOML file."),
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
        bool, typer.Option("--shrink", description="Minimise a failing run before showing it.")
    ] = False,
    faults: Annotated[
        str | None, typer.Option(description="Keep only these faults of the plan, such as 0,3.")
    ] = None,
    people: Annotated[
        int | None, typer.Option(ge=1, description="Keep only this many devices.")
    ] = None,
    nodes: Annotated[bool | None, _NODES] = None,
    disks: Annotated[bool | None, _DISKS] = None,
    pulse: Annotated[bool | None, _PULSE] = None,
    gateways: Annotated[int | None, _GATEWAYS] = None,
    hosts: Annotated[
        int | None, typer.Option(ge=1, description="Keep only this many hosts of the plan.")
    ] = None,
    app: Annotated[bool | None, _APP] = None,
    jobs: Annotated[int, typer.Option(ge=1, description="Number of parallel processes.")] = 1,
    file: Annotated[
        Path | None, typer.Option("--json", description="Write the results to this file as JSON.")
    ] = None,
    journal: Annotated[
        Path | None,
        typer.Option(description="Append each verdict to this file, and skip seeds already in it."),
    ] = None,
) -> None:
    """Simulate clusters under faults, and check all invariants."""
    from presence_actors.lab.sim.journal import Journal
    from presence_actors.lab.sim.plan_generator import Options, draw_plan
    from presence_actors.lab.sim.promise.scenario import Promise
    from presence_actors.lab.sim.run import Run, new_run

    if swarm and scenario != "swarm":
        raise UsageError("--swarm with another --scenario", remedy="give one of them")
    options = Options(
        scenario=scenario,
        topology=topology,
        span_ms=_default_span_ms(scenario) if span is None else _span_ms(span),
        faults=_numbers(faults),
        people=people,
        gateways=gateways,
        hosts=hosts,
        app=app,
        nodes=nodes,
        disks=disks,
        pulse=pulse,
    )
    if schedule is not None:
        if options not in (Options(), Options(_PROMISE)) or seeds_from or journal:
            remedy = "combine it only with --seed, --trace, --shrink and --json"
            raise UsageError("--schedule has its own cluster, users and faults", remedy=remedy)
        _require_writable(file)
        plan, summary = _read_schedule(schedule, seed), Summary()
        summary.take(_execute(Run(Promise(plan)), traces=trace))
        explain = partial(_explain_schedule, plan, shrinks=shrink)
        _report(summary, Options(_PROMISE), file=file, explain=explain)
        return
    chosen = _chosen(seeds, first_seed, seed, seeds_from)
    # Validate before running anything: some seeds draw a cluster that the options do not fit.
    for one in chosen[:1] if topology is None and hosts is None else chosen:
        draw_plan(one, options)
    if trace and seed is None:
        raise UsageError("--trace without --seed", remedy="give the seed to trace")
    if trace:
        _execute(new_run(chosen[0], options), traces=True)
    _require_writable(file)
    summary = _run_all(
        chosen, options, jobs, None if journal is None else Journal(journal, options)
    )
    _report(summary, options, file=file, explain=partial(_explain, options=options, shrinks=shrink))


def _default_span_ms(scenario: str) -> int:
    from presence_actors.lab.sim.plan_generator import SPAN_MS, SPAN_MS_MIN

    return SPAN_MS_MIN if scenario == _PERMISSIONS else SPAN_MS


def _span_ms(text: str) -> int:
    from presence_actors.lab.sim.plan_generator import SPAN_MS_MIN

    span_ms = parse_duration("--for", text)
    if span_ms < SPAN_MS_MIN:
        least = f"must be at least {SPAN_MS_MIN // 1_000}s"
        raise ConfigError("--for", text, f"{least}: a run needs time for faults and for recovery")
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


def _report(
    summary: Summary, options: Options, *, file: Path | None, explain: Callable[[Verdict], None]
) -> None:
    from presence_actors.lab.sim.verdict import tally_lines

    write_error = None if file is None else _write(summary, file)
    for verdict in summary.failed:
        explain(verdict)
    _out.print(str(summary))
    for line in tally_lines(summary.operations):
        _out.print(line)
    for what, count in sorted(summary.looked.items()) if options.scenario in _JUDGED else ():
        _out.print(f"{count:>12,} {what}")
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
    cells: Counter[tuple[str, str]] = field(default_factory=Counter)
    #: How often each check had something to evaluate.
    looked: Counter[str] = field(default_factory=Counter)
    last_trace: str = ""
    #: The ratio of `Verdict.shown_ms` in each run that has one.
    shares: list[float] = field(default_factory=list)
    operations: Tallies = field(default_factory=dict)
    #: The seed and result of each run, for JSON output.
    runs: list[tuple[int, dict[str, object]]] = field(default_factory=list)

    def take(self, verdict: Verdict) -> None:
        """Add the verdict of one run."""
        from presence_actors.lab.sim.verdict import merge_tallies

        self.seeds += 1
        self.virtual_ms += verdict.virtual_ms
        self.unknown += verdict.outcome == "unknown"
        if verdict.violation is not None:
            self.failed.append(verdict)
        self.faults.update(verdict.faults)
        self.cells.update(verdict.cells)
        self.looked.update(verdict.looked)
        self.last_trace = verdict.trace_hash
        merge_tallies(self.operations, verdict.operations)
        tallies = _tallies_json(verdict.operations)
        outcome = str(verdict.outcome)
        self.runs.append(
            (verdict.seed, {"seed": verdict.seed, "outcome": outcome, "operations": tallies})
        )
        sure_ms, connected_ms = verdict.shown_ms
        if connected_ms:
            self.shares.append(sure_ms / connected_ms)
            self.runs[-1][1]["unmarked"] = self.shares[-1]

    def as_json(self) -> dict[str, object]:
        """Return the summary for `--json`."""
        from presence_actors.lab.sim.plan import PLAN_VERSION

        cells: dict[str, dict[str, int]] = {}
        for (row, column), count in sorted(self.cells.items()):
            cells.setdefault(row, {})[column] = count
        return {
            "plan_version": PLAN_VERSION,
            "seeds": self.seeds,
            "failures": [
                {"seed": one.seed, "violation": str(one.violation)} for one in self.failed
            ],
            "unknown": self.unknown,
            "virtual_hours": round(self.virtual_ms / _MS_PER_HOUR, 3),
            "faults": dict(sorted(self.faults.items())),
            "cells": cells,
            "operations": _tallies_json(self.operations),
            "runs": [run for _, run in sorted(self.runs, key=lambda one: one[0])],
        }

    @property
    def brief(self) -> str:
        """The totals so far, short enough for the progress line."""
        return (
            f"{len(self.failed)} failed, {self.virtual_ms / _MS_PER_HOUR:.0f} h, "
            f"{self.faults.total()} faults, {len(self.cells)} cells"
        )

    def __str__(self) -> str:
        text = (
            f"{self.seeds} seeds, {len(self.failed)} failures, {self.unknown} unknown, "
            f"{self.virtual_ms / _MS_PER_HOUR:.1f} virtual hours, "
            f"{self.faults.total()} faults took effect, {len(self.cells)} cells reached"
        )
        return f"{text}; trace {self.last_trace}" if self.seeds == 1 else text


def _tallies_json(tallies: Tallies) -> dict[str, object]:
    return {
        what: {str(side): tally.as_json() for side, tally in sorted(sides.items())}
        for what, sides in sorted(tallies.items())
    }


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
    from presence_actors.lab.sim.plan_generator import has_nodes

    parts = [f"presence sim --seed {seed}", "--nodes" if has_nodes(seed, options) else "--apart"]
    if options.scenario != "swarm":
        parts.append(f"--scenario {options.scenario}")
    if options.topology is not None:
        parts.append(f"--topology '{options.topology}'")
    if options.span_ms != _default_span_ms(options.scenario):
        parts.append(f"--for {options.span_ms}ms")
    if options.faults is not None:
        parts.append(f"--faults '{','.join(map(str, options.faults))}'")
    if options.people is not None:
        parts.append(f"--people {options.people}")
    if options.gateways is not None:
        parts.append(f"--gateways {options.gateways}")
    if options.hosts is not None:
        parts.append(f"--hosts {options.hosts}")
    if options.app is not None:
        parts.append("--app" if options.app else "--no-app")
    if options.disks is not None:
        parts.append("--disks" if options.disks else "--no-disks")
    if options.pulse is not None:
        parts.append("--pulse" if options.pulse else "--no-pulse")
    return " ".join(parts)


def _read_schedule(path: Path, seed: int | None) -> RunPlan:
    from presence_actors.lab.sim.promise.plans import read_plan

    try:
        return read_plan(decode_text(read_at_most(path, 1)), seed)
    except (OSError, UnicodeDecodeError) as error:
        raise UsageError(f"cannot read {path}: {error}") from error
    except PresenceError as error:
        raise UsageError(f"{path}: {error}") from error


def _execute(run: Run, *, traces: bool) -> Verdict:
    verdict = run.execute()
    for line in (LEGEND, *run.scenario.history.lines) if traces else ():
        _out.print(line)
    return verdict


def _print_end(run: Run) -> None:
    verdict = run.execute()
    for line in list(run.scenario.history.lines)[-_LINES_SHOWN:]:
        _out.print(line)
    _out.print(str(verdict.violation))


def _explain(verdict: Verdict, *, options: Options, shrinks: bool) -> None:
    from presence_actors.lab.sim.plan_generator import draw_plan
    from presence_actors.lab.sim.run import new_run
    from presence_actors.lab.sim.shrink import shrink

    if shrinks and options.scenario != _PROMISE:
        options = shrink(verdict, options)
    _out.print(replay_command(verdict.seed, options))
    if options.scenario == _PROMISE:
        _explain_schedule(draw_plan(verdict.seed, options), verdict, shrinks=shrinks)
    else:
        _print_end(new_run(verdict.seed, options))


def _explain_schedule(plan: RunPlan, verdict: Verdict, *, shrinks: bool) -> None:
    from presence_actors.lab.sim.promise.plans import text_of
    from presence_actors.lab.sim.promise.scenario import Promise
    from presence_actors.lab.sim.run import Run
    from presence_actors.lab.sim.shrink import shrink_schedule

    if verdict.violation is not None:
        plan = shrink_schedule(plan, verdict.violation, also_users=shrinks)
    _print_end(Run(Promise(plan)))
    _out.print(
        "\n# These faults are enough. In a file, `presence sim --schedule FILE` replays them."
    )
    _out.print(text_of(plan))


def _prepare() -> None:
    """Tune garbage collection in a process that only runs seeds: many objects, few cycles."""
    import presence_actors.lab.sim.run  # noqa: F401  # load long-lived objects before tuning

    tune_collector()


def _run_one(work: tuple[int, Options]) -> Verdict:
    from presence_actors.lab.sim.run import run_seed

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

"""Runs the trials of experiments with a progress bar, and writes their reports."""

import gc
import os
import shlex
import signal
import sys
import tempfile
import time
from collections.abc import Iterator, Sequence
from concurrent.futures import Future, wait
from contextlib import ExitStack, contextmanager
from functools import cache, partial
from importlib import metadata
from itertools import count, islice
from pathlib import Path
from typing import Final, NamedTuple

import typer
from msgspec.structs import replace

from presence_actors.cli.output import say, warn
from presence_actors.cli.quantities import span_text
from presence_actors.errors import ConfigError, UsageError
from presence_actors.lab.bench.meters import cores
from presence_actors.lab.commits import commit_of
from presence_actors.lab.experiments.command import printing
from presence_actors.lab.experiments.command.parameters import command_line
from presence_actors.lab.experiments.command.printing import TrialProgress
from presence_actors.lab.experiments.command.sweeps import Sweep
from presence_actors.lab.experiments.definition import Experiment, Target
from presence_actors.lab.experiments.own_strategy import OwnStrategy, own_strategies
from presence_actors.lab.experiments.own_system import OwnSystem, own_systems
from presence_actors.lab.experiments.report.files import read_report
from presence_actors.lab.experiments.report.histories import (
    read_recording,
    remove_recording,
    write_recording,
)
from presence_actors.lab.experiments.report.page import write_study
from presence_actors.lab.experiments.report.study import Key, Kind, Study, folder_of
from presence_actors.lab.experiments.report.wording import code_of, counted
from presence_actors.lab.experiments.results import REPORT_VERSION, Provenance, Report, Verdict
from presence_actors.lab.experiments.runner import (
    Finished,
    Trial,
    judged_again,
    report_of,
    run_trial,
    trials_of,
    why_left_out,
)
from presence_actors.lab.experiments.schedule import PLAYING, FellBehind, Progress
from presence_actors.lab.experiments.trace import Excerpt, read_trace
from presence_actors.lab.experiments.workload import draw_schedule
from presence_actors.lab.process_pool import in_processes
from presence_actors.runtime.gc_tuning import tune_collector

_PROJECT: Final = Path(__file__).parents[4]
_TURN_SECONDS: Final = 2.0


class Output(NamedTuple):
    """The options that do not change a result."""

    folder: Path | None
    jobs: int | None
    plots: bool
    histories: bool
    #: The keys of the measures to show, if not the usual ones.
    measures: tuple[str, ...]


class _Files(NamedTuple):
    """The user's files that an experiment names. They are read once, before any run."""

    own: list[OwnStrategy]
    excerpt: Excerpt | None
    systems: list[OwnSystem]

    @classmethod
    def read(cls, experiment: Experiment) -> _Files:
        experiment.check()
        own = own_strategies(experiment)
        systems = own_systems(experiment, (one.file.label for one in own))
        return cls(own, read_trace(experiment) if experiment.trace else None, systems)

    def fit(self, experiment: Experiment) -> Experiment:
        """Return the experiment with as many users as its trace plays."""
        if self.excerpt is None:
            return experiment
        return replace(experiment, users=self.excerpt.facts.users_played)

    def hashes(self, experiment: Experiment) -> dict[str, str]:
        adapters = {one.given: one.sha256 for one in self.systems}
        trace = {experiment.trace: self.excerpt.sha256} if self.excerpt else {}
        return {one.file.path: one.sha256 for one in self.own} | adapters | trace


def run_one(experiment: Experiment, name: str, output: Output) -> None:
    """Run an experiment, write its report, and print its results."""
    began = time.monotonic()
    prepared = _prepared(experiment)
    _prepare_machines(experiment)
    with _folder(output.folder, name) as folder:
        ((report, timings),) = _run({folder: prepared}, output)
    if not report.outcomes:
        _exit_by_verdict([report])
    printing.print_study(Study.of(report, output.measures))
    say(f"Made by {code_of(report)}.")
    say(f"Took {time.monotonic() - began:.1f} s{printing.steps_text(timings)}.")
    say(f"Report: {folder / 'report.html'}")
    _exit_by_verdict([report])


def _prepared(experiment: Experiment) -> tuple[Experiment, _Files]:
    """Read an experiment's files, and raise all that can be known to keep it from running."""
    files = _Files.read(experiment)
    experiment = files.fit(experiment)
    draw_schedule(experiment, experiment.seed)
    if reason := why_left_out(experiment):
        on = Target.HOSTS if experiment.systems else experiment.on
        raise UsageError(f"{experiment.topology} is left out on {on}: {reason}")
    return experiment, files


def run_sweep(sweep: Sweep, name: str, output: Output) -> None:
    """Run each experiment of a sweep, and join their results in one table and one plot."""
    began = time.monotonic()
    printing.print_plan([*sweep.experiments.values()])
    prepared = {key: _prepared(experiment) for key, experiment in sweep.experiments.items()}
    for experiment in sweep.experiments.values():
        _prepare_machines(experiment)
    with _folder(output.folder, name) as folder:
        folders = {folder / folder_of(key): ready for key, ready in prepared.items()}
        # The plots of each value would take longer than most sweeps.
        every = [report for report, _ in _run(folders, output._replace(plots=False))]
        reports = {key: one for key, one in zip(prepared, every, strict=True) if one.outcomes}
        if not reports:
            _exit_by_verdict(every)
        command = sweep.command_line(every[0].experiment, output.measures)
        study = Study(Kind.SWEEP, sweep.names, reports, output.measures, command)
        page = write_study(study, folder, plots=output.plots)
    printing.print_study(study)
    say(f"Made by {code_of(every[0])}.")
    say(f"Took {time.monotonic() - began:.0f} s.")
    say(f"Report: {page}")
    _exit_by_verdict(every)


def judge(path: Path, rules: dict[str, int], output: Output) -> None:
    """Judge the histories of a report again, and write a new report."""
    source = path.parent if path.is_file() else path
    report = read_report(path)
    experiment = replace(report.experiment, **rules).check()
    outcomes = [
        judged_again(
            one, experiment, (read_recording(source, one.label, run.seed) for run in one.runs)
        )
        for one in report.outcomes
    ]
    flags = (f"--{key[:-3].replace('_', '-')}={span_text(ms)}" for key, ms in rules.items())
    again = shlex.join(["presence", "experiment", "judge", str(path), *flags])
    provenance = replace(report.provenance, command=f"{report.provenance.command}; {again}")
    report = replace(
        report,
        version=REPORT_VERSION,
        experiment=experiment,
        provenance=provenance,
        outcomes=outcomes,
    )
    study, name = Study.of(report, output.measures), source.resolve().name.removeprefix("report-")
    with _folder(output.folder, f"{name}-judged") as folder:
        page = write_study(study, folder, plots=output.plots)
    printing.print_study(study)
    say(f"Report: {page}")
    _exit_by_verdict([report])


def run_all(experiments: Sequence[Experiment], output: Output) -> None:
    """Run one experiment per topology, and name those that cannot run."""
    began = time.monotonic()
    files = _Files.read(experiments[0])
    experiments = [files.fit(one) for one in experiments]
    reasons = {one.topology: _why_not(one) for one in experiments}
    left_out = {topology: reason for topology, reason in reasons.items() if reason}
    if len(left_out) == len(experiments):
        raise UsageError(f"every topology is left out: {reasons[experiments[0].topology]}")
    _prepare_machines(experiments[0])
    with _folder(output.folder, "all") as folder:
        chosen = [one for one in experiments if one.topology not in left_out]
        ran = _run({folder / one.topology: (one, files) for one in chosen}, output)
        every = [report for report, _ in ran]
        reports = [report for report in every if report.outcomes]
        if not reports:
            _exit_by_verdict(every)
        left_out |= {
            one.experiment.topology: "every strategy failed" for one in every if not one.outcomes
        }
        by_name: dict[Key, Report] = {(report.experiment.topology,): report for report in reports}
        study = Study(Kind.TOPOLOGIES, ("topology",), by_name, output.measures, left_out=left_out)
        page = write_study(study, folder, plots=output.plots)
    printing.print_study(study)
    say(f"Made by {code_of(reports[0])}.")
    say(f"Took {time.monotonic() - began:.0f} s.")
    say(f"Reports: {page}")
    _exit_by_verdict(every)


def compare(paths: Sequence[Path], output: Output) -> None:
    """Print and draw reports side by side."""
    places = [
        path.resolve().parent if path.name == "report.json" else path.resolve() for path in paths
    ]
    if len(set(places)) < len(places):
        raise UsageError("a report is given twice", remedy="compare different reports")
    names = [place.name.removesuffix(".json") for place in places]
    if len(set(names)) < len(names):
        names = [os.path.relpath(place, os.path.commonpath(places)) for place in places]
    reports: dict[Key, Report] = {
        (name,): read_report(path) for name, path in zip(names, paths, strict=True)
    }
    study = Study(Kind.COMPARISON, ("report",), reports, output.measures)
    with _folder(output.folder, "compare") as folder:
        page = write_study(study, folder, plots=output.plots)
    printing.print_study(study)
    say(f"Report: {page}")


def _prepare_machines(experiment: Experiment) -> None:
    """Get the right to make machines. The command may start anew, so call this first."""
    if experiment.systems or (experiment.on is Target.HOSTS and experiment.ours):
        from presence_actors.lab.experiments.real.network import become_root

        become_root()


def _why_not(experiment: Experiment) -> str | None:
    try:
        draw_schedule(experiment, experiment.seed)
    except ConfigError as error:
        return str(error)
    return why_left_out(experiment)


@contextmanager
def _folder(out: Path | None, name: str) -> Iterator[Path]:
    """Yield the folder for a report, checked before a run that may take long.

    The default folder is always new, so that no earlier report is overwritten.
    """
    names = (f"report-{name}" + (f"-{number}" if number > 1 else "") for number in count(1))
    folder = out or next(Path(one) for one in names if not os.path.lexists(one))
    is_new = not folder.exists()
    try:
        folder.mkdir(parents=True, exist_ok=True)
        tempfile.TemporaryFile(dir=folder).close()
    except OSError as error:
        raise UsageError(
            f"cannot write to {folder}: {error.strerror}", remedy="choose another folder with --out"
        ) from error
    try:
        yield folder
    finally:
        if is_new and not any(folder.iterdir()):
            folder.rmdir()


def _run(
    experiments: dict[Path, tuple[Experiment, _Files]], output: Output
) -> list[tuple[Report, dict[str, float]]]:
    """Run experiments, and write each report to its folder as soon as it is complete.

    A report in which every strategy failed is not written.
    """
    release, commit = metadata.version("presence-actors"), commit_of(_PROJECT) or ""
    trials = {folder: trials_of(one, *files) for folder, (one, files) in experiments.items()}
    every = [trial for some in trials.values() for trial in some]
    results = []
    with (
        TrialProgress(every) as progress,
        _finished(
            every, _jobs([one for one, _ in experiments.values()], output.jobs), progress
        ) as finished,
    ):
        for folder, (experiment, files) in experiments.items():
            done = []
            for one in islice(finished, len(trials[folder])):
                if one.recording and output.histories:
                    write_recording(one.recording, one.trial.contender.label, folder)
                else:  # That of an earlier run would be taken for this one.
                    remove_recording(folder, one.trial.contender.label, one.trial.seed)
                done.append(one._replace(recording=None))
            command, hashes = command_line(experiment), files.hashes(experiment)
            provenance = Provenance(release=release, commit=commit, command=command, files=hashes)
            report = report_of(done, provenance)
            progress.show(f"{experiment.topology}: drawing the report")
            timings, began = _timings(done), time.monotonic()
            if report.outcomes:
                write_study(Study.of(report, output.measures), folder, plots=output.plots)
            results.append((report, timings | {"drawing": time.monotonic() - began}))
    return results


def _jobs(experiments: list[Experiment], jobs: int | None) -> int:
    # Real runs can disturb each other's times, and on loopback take each other's ports.
    if any(one.on is Target.RAY for one in experiments):
        return 1
    if any(one.on is Target.HOSTS or one.systems for one in experiments):
        return jobs or 1
    is_long = len(experiments) > 1 or experiments[0].repeat > 1
    return jobs or (cores() if is_long else 1)


@contextmanager
def _finished(
    trials: list[Trial], jobs: int, progress: TrialProgress
) -> Iterator[Iterator[Finished]]:
    """Yield the trials' results in order."""
    if jobs == 1:
        yield (_run_here(trial, progress) for trial in trials)
        return
    real = [trial for trial in trials if trial.contender.on is not Target.SIM]
    virtual = [trial for trial in trials if trial.contender.on is Target.SIM]
    with ExitStack() as stack:
        # Real runs mostly wait, and have deadlines. Virtual ones take the time that they leave.
        turns = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="presence-turns-")))
        in_turn = partial(_run_in_turn, turns if jobs > cores() else None)
        spare = (min(jobs, cores()), _in_spare_time) if real else (jobs, tune_collector)
        pools = {
            False: real and in_processes(in_turn, [*enumerate(real)], jobs, tune_collector),
            True: virtual and in_processes(_run_in_child, virtual, *spare),
        }
        started = {kind: iter(stack.enter_context(pool)) for kind, pool in pools.items() if pool}
        futures = [next(started[trial.contender.on is Target.SIM]) for trial in trials]
        for trial, future in zip(trials, futures, strict=True):
            future.add_done_callback(lambda _future, trial=trial: progress.finish(trial))  # type: ignore[misc]
        yield _results(trials, futures, progress)


def _in_spare_time() -> None:
    os.nice(19)
    tune_collector()


def _results(
    trials: list[Trial], futures: list[Future[Finished]], progress: TrialProgress
) -> Iterator[Finished]:
    """Yield the results of parallel trials. One that fell behind runs once more, alone.

    The others may have taken its cores, and its failure would discard their results too.
    """
    for trial, future in zip(trials, futures, strict=True):
        _await([future], trial, progress)
        if not isinstance(future.exception(), FellBehind):
            yield future.result()
            continue
        progress.repeat(trial, future.exception())
        _await(futures, trial, progress)
        with in_processes(_run_in_child, [trial], 1, tune_collector) as again:
            _await(again, trial, progress)
        progress.finish(trial)
        yield again[0].result()


def _await(futures: list[Future[Finished]], trial: Trial, progress: TrialProgress) -> None:
    while wait(futures, timeout=1).not_done:
        progress.wait_for(trial)


def _run_in_turn(turns: Path | None, numbered: tuple[int, Trial]) -> Finished:
    """Start a real trial a moment after the one before it has begun to play.

    Starts take whole cores, and so do faults at the same moment. That would void the other runs.
    """
    number, trial = numbered
    if turns is None:
        return _run_in_child(trial)
    while number and not (turns / str(number - 1)).exists():
        time.sleep(_TURN_SECONDS / 10)
    time.sleep(_TURN_SECONDS)
    pass_on = cache((turns / str(number)).touch)
    try:
        return _run_in_child(trial, lambda step, _: pass_on() if step == PLAYING else None)
    finally:
        pass_on()


def _run_in_child(trial: Trial, progress: Progress = lambda _step, _done: None) -> Finished:
    """Run a trial. On SIGTERM, remove its files, and take no further one."""
    terminated = 128 + signal.SIGTERM
    before = signal.signal(signal.SIGTERM, lambda *_: sys.exit(terminated))
    try:
        return _run_collected(trial, progress)
    except SystemExit:
        os._exit(terminated)
    finally:
        signal.signal(signal.SIGTERM, before)


def _run_here(trial: Trial, progress: TrialProgress) -> Finished:
    finished = _run_collected(trial, partial(progress.advance, trial))
    progress.finish(trial)
    return finished


def _run_collected(trial: Trial, progress: Progress) -> Finished:
    try:
        return run_trial(trial, progress)
    finally:
        # A simulated world is one large cycle, which a tuned collector never reaches.
        gc.collect()


def _timings(finished: list[Finished]) -> dict[str, float]:
    """Return the seconds of each step of ours, and of all other strategies together."""
    timings: dict[str, float] = {}
    for one in finished:
        contender = one.trial.contender
        others = "the models" if contender.on is Target.SIM else "the other systems"
        for step, seconds in one.timings.items():
            key = step if contender.strategy and contender.strategy.is_ours else others
            timings[key] = timings.get(key, 0) + seconds
    return timings


def _exit_by_verdict(reports: list[Report]) -> None:
    """Fail unless ours was valid, or if a strategy or an adapter failed."""
    printing.print_failures(reports)
    ours = [one for report in reports for one in report.outcomes if one.shown_verdict]
    if any(one.verdict is Verdict.UNKNOWN for one in ours):
        warn("presence: nothing was proved where the verdict is unknown: no fault took effect")
    wrong = [run for one in ours for run in one.runs if run.verdict is Verdict.ACTED_WRONGLY]
    if actions := round(sum(run.measures["wrong_actions"] or 0 for run in wrong)):
        warn(
            f"presence: ours caused {counted(actions, 'wrong action')} without breaking a rule: "
            "its settings may wait less than these devices need to return"
        )
    has_failures = any(report.failures for report in reports)
    if has_failures or any(one.verdict is not Verdict.VALID for one in ours):
        raise typer.Exit(1)

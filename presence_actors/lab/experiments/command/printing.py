"""Prints the catalogue, the progress of trials, and the results of experiments."""

import shutil
import textwrap
import time
from collections.abc import Callable, Mapping, Sequence
from typing import Final, Self

from rich.progress import BarColumn, Progress, TaskProgressColumn, TextColumn, TimeElapsedColumn
from rich.text import Text

from presence_actors.cli.output import clean, console, table, warn
from presence_actors.lab.experiments.definition import CUSTOM, Experiment, Strategy, Target
from presence_actors.lab.experiments.report.study import Kind, Study
from presence_actors.lab.experiments.report.wording import (
    APP_TEXT,
    CAVEAT,
    NO_VALUE,
    NOT_RECORDED,
    ORDER_TEXT,
    counted,
    differing_parameters,
    format_brief,
    format_estimate,
    leaves_of_kind,
    leaves_text,
    listed,
    setup_text,
    spread_text,
    title_of,
    titles_of,
    trace_text,
)
from presence_actors.lab.experiments.results import (
    MEASURES,
    OFFLINE_COUNTS,
    Finding,
    Outcome,
    Report,
    Rule,
    Verdict,
    says_too_little,
)
from presence_actors.lab.experiments.runner import Trial, count_trials, trials_of, why_left_out
from presence_actors.lab.experiments.schedule import PLAYING
from presence_actors.lab.experiments.topologies import LOSSES, TOPOLOGIES, lines_of

# The catalogue.

_TARGETS: Final = {
    Target.SIM: "The real machines in virtual time. Equal seeds give equal results.",
    Target.RAY: "Real actors on this machine, with the faults in their links.",
    Target.HOSTS: "Network namespaces of this machine as sites, with the faults in the kernel.",
}


def print_catalogue() -> None:
    """Print each topology, strategy, measure and target, and what this machine cannot run."""
    topologies = table(None, "Topology", "Sites", "Fault, and its lines with the default times")
    for name, topology in (TOPOLOGIES | LOSSES).items():
        limit = " In the simulator or on hosts." * (name in LOSSES)
        lines = (f"  {line}" for line in lines_of(Experiment(topology=name)))
        text = Text.assemble(topology.description, limit, "\n", ("\n".join(lines), "dim"))
        topologies.add_row(name, str(topology.sites), text)
    topologies.add_row(CUSTOM, "2 to 9", "Such lines of your own, from --faults or from a file.")

    strategies = table(None, "Strategy", "With the default parameters")
    every = Experiment(topology="halves", strategies=tuple(Strategy), ttl_ms=(30_000,))
    for trial in trials_of(every):
        strategies.add_row(trial.contender.strategy, trial.contender.description)
    strategies.add_row("FILE.py:FUNCTION", "Your own model. The function returns its sites.")
    strategies.add_row("--system ADAPTER", "Any real system, on hosts.")

    measures = table(None, "--measure", "Title", "Meaning")
    for key, measure in MEASURES.items():
        measures.add_row(key, measure.title, measure.meaning)

    targets = table(None, "--on", "Runs")
    for target, description in _TARGETS.items():
        targets.add_row(target, "\n".join([description, *_left_out(target)]))
    console().print(topologies, strategies, measures, targets, soft_wrap=False)


def _left_out(target: Target) -> list[str]:
    by_reason: dict[str, list[str]] = {}
    known = TOPOLOGIES | LOSSES
    for name in known:
        experiment = Experiment(topology=name, on=target, strategies=(Strategy.OURS,))
        if reason := why_left_out(experiment):
            by_reason.setdefault(reason, []).append(name)
    return [
        f"Left out here: {'all' if len(names) == len(known) else ', '.join(names)}: {reason}"
        for reason, names in by_reason.items()
    ]


# Progress: a bar on a terminal, otherwise a line every ten seconds.

_BAR_COLUMNS: Final = 20
_LINE_SECONDS: Final = 10.0
#: A trial of ours takes about as long as this many trials of a model.
_WEIGHT_OF_OURS: Final = 20


def print_plan(experiments: Sequence[Experiment]) -> None:
    """Say how many runs a sweep has. Even to prepare a large one takes long."""
    runs = counted(sum(map(count_trials, experiments)), "run")
    _out.print(f"The sweep has {counted(len(experiments), 'value')}, and plans {runs}.")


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
        self._began = self._printed = time.monotonic()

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

    def wait_for(self, trial: Trial) -> None:
        """Show that a trial is running in another process."""
        text = f"{_title(trial)}: {time.monotonic() - self._began:.0f} s so far"
        if trial.contender.on is not Target.SIM:
            text += f"; a run plays for {trial.experiment.end_ms / 1_000:.0f} s after its start"
        self.show(text)

    def repeat(self, trial: Trial, why: object) -> None:
        """Say that a trial gets a second attempt, which adds to the work."""
        self._total += _weight(trial)
        self._bar.update(self._task, total=self._total)
        self._console.print(
            f"{_title(trial)} fell behind its schedule, and will run again alone: {why}",
            markup=False,
        )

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
    strategy = trial.contender.strategy
    is_model = not (strategy and strategy.is_ours) and trial.contender.on is Target.SIM
    return 1 if is_model else _WEIGHT_OF_OURS


def _title(trial: Trial) -> str:
    return f"{trial.experiment.topology}, {trial.contender.label}, seed {trial.seed}"


# Results.

#: The measures beside the verdict, and those of a second table. The report has all.
_BESIDE: Final = tuple(key for pair in OFFLINE_COUNTS for key in pair)
_BELOW: Final = ("agree_s", "ghosts", "lost_updates", "doubt_share", "right_share")
_STYLES: Final = {
    Verdict.INVALID: "red",
    Verdict.ACTED_WRONGLY: "red",
    Verdict.VALID: "green",
    Verdict.UNKNOWN: "yellow",
}
_WIDTH_MAX: Final = 100
_LINES_MAX: Final = 12

_out = console()


def print_study(study: Study) -> None:
    """Print the verdicts, the main measures, and the most frequent cause of each broken rule."""
    first, is_single = study.first, study.kind is Kind.EXPERIMENT
    _paragraph(
        f"{first.experiment.topology}: {first.description}" if is_single else title_of(study)
    )
    if study.kind is not Kind.TOPOLOGIES:
        _print_setup(study)
    if first.trace and study.kind in (Kind.EXPERIMENT, Kind.TOPOLOGIES):
        _paragraph(f"Trace: {trace_text(first.trace, first.layout.sites)}")
    if is_single:
        _print_results(first.outcomes)
    elif study.kind is Kind.COMPARISON:
        _print_differences(study)
    _print_app(study)
    _out.print(CAVEAT)
    for key, report in study.reports.items():
        # With several reports, the causes of the rivals would bury those of ours.
        for outcome in (found for found in report.outcomes if is_single or found.shown_verdict):
            _print_causes(
                " at ".join(filter(None, [outcome.label, ", ".join(key)])),
                outcome,
                is_single=is_single,
            )
    for topology, reason in study.left_out.items():
        _paragraph(f"Left out: {topology}: {reason}")
    if command := first.provenance.command if is_single else study.command:
        _out.print(f"Repeat with: {command}")


def _print_causes(name: str, outcome: Outcome, *, is_single: bool) -> None:
    """Print for each broken rule its main cause in the first run that broke it."""
    if outcome.strategy is None and outcome.on is Target.HOSTS:
        _paragraph(f"{name}: {outcome.description}")
    findings: dict[Rule, Finding] = {}
    for finding in (finding for run in outcome.runs for finding in run.findings):
        findings.setdefault(finding.rule, finding)
    for finding in findings.values():
        _paragraph(f"{name}, {finding.rule}: {finding.cause}. {finding.example}")
    marked = (finding for run in outcome.runs for finding in run.marked_findings or ())
    if is_single and (first := next(marked, None)):
        _paragraph(f"{name}, marked {first.rule} (allowed): {first.cause}.")


def print_failures(reports: Sequence[Report]) -> None:
    """Print each different exception of a strategy once, on standard error."""
    seen = []
    for report in reports:
        for one in report.failures:
            if (one.label, one.calls) not in seen:
                seen.append((one.label, one.calls))
                where = f"{report.experiment.topology} with seed {one.seed}"
                warn(clean(f"presence: {one.label} failed in {where}: {one.error}"))
                for call in one.calls:
                    warn(f"  {clean(call)}")


def _print_setup(study: Study) -> None:
    for setup in dict.fromkeys(map(setup_text, study.reports.values())):
        _paragraph(setup)
    lines = study.common_lines
    for line in lines[:_LINES_MAX]:
        _out.print(f"  {clean(line)}")
    if lines[_LINES_MAX:]:
        _out.print(f"  and {len(lines) - _LINES_MAX:,} more, which the report has")


def _print_differences(study: Study) -> None:
    differing = differing_parameters(study.reports.values())
    parameters = table(None, "Parameter", *(clean(name) for (name,) in study.reports))
    for title, texts in differing.items():
        parameters.add_row(title, *map(clean, texts))
    _out.print(parameters if differing else "The reports have the same parameters.")


def _print_app(study: Study) -> None:
    """Print the main table, and the waits by kind of leave unless the user has chosen measures."""
    columns, kinds = study.columns, study.leaves
    # A single experiment has its verdicts in an earlier table.
    has_verdicts = bool(study.names) and any(one.shown_verdict for one in study.outcomes)

    gap = "\n" if _out.width <= _WIDTH_MAX else " "

    def measures(outcome: Outcome) -> list[str]:
        verdicts = [outcome.shown_verdict or NO_VALUE] * has_verdicts
        cells = (format_brief(key, outcome).replace(" (", "\n(") for key in columns)
        return [*(verdict.replace(" ", gap) for verdict in verdicts), *cells]

    def waits(outcome: Outcome) -> list[str]:
        cells = (
            [format_brief(kind.wait_key, outcome), leaves_of_kind(kind, outcome)] for kind in kinds
        )
        return ["\n".join(filter(None, parts)) for parts in cells]

    _print_rows(study, "For an app", ["Verdict"] * has_verdicts + titles_of(columns), measures)
    if kinds and not study.chosen and study.kind is not Kind.TOPOLOGIES:
        _print_rows(study, "By kind of leave", titles_of(kind.wait_key for kind in kinds), waits)
    notes = [spread_text(study.reports.values())]
    if study.kind is Kind.EXPERIMENT and (leaves := leaves_text(study.first)):
        notes.append(f"The waits are from {leaves}.")
    if silent := dict.fromkeys(one.label for one in study.outcomes if says_too_little(one)):
        where = "" if study.kind is Kind.EXPERIMENT else " in some rows"
        notes.append(f"Says too little{where}: {listed(silent)}.")
    _paragraph(" ".join(notes))
    _paragraph(APP_TEXT if study.kind is Kind.SWEEP else f"{APP_TEXT} {ORDER_TEXT}")


def _print_rows(
    study: Study, corner: str, titles: list[str], cells_of: Callable[[Outcome], list[str]]
) -> None:
    """Print a table with a row for each system in each report."""
    results = table(None, corner, *map(clean, study.heads), *titles)
    for section in study.sections:
        for key, outcome in section:
            results.add_row(clean(outcome.label), *map(clean, key), *cells_of(outcome))
        results.add_section()
    if _out.width <= _WIDTH_MAX:
        # Left to itself, rich makes the columns equally wide, and breaks words and numbers.
        results.padding = (0, 0, 0, 0) if study.names else results.padding
        for column in results.columns:
            lines = "\n".join(map(str, column.cells)).split("\n")
            column.width = max(map(len, str(column.header).split() + lines))
    _out.print(results, soft_wrap=False)


def steps_text(timings: Mapping[str, float]) -> str:
    """Return the steps with their seconds in brackets."""
    return f" ({', '.join(f'{step} {seconds:.1f} s' for step, seconds in timings.items())})"


def _print_results(outcomes: Sequence[Outcome]) -> None:
    """Print the verdicts and the main measures, in two tables that each fit a terminal."""
    verdicts = table(None, "Strategy", "Verdict", *titles_of(_BESIDE))
    measures = table(None, "Strategy", *titles_of(_BELOW))
    verdicts.columns[0].no_wrap = measures.columns[0].no_wrap = True
    for outcome in outcomes:
        label = clean(outcome.label)
        verdicts.add_row(label, _verdict(outcome), *(_cell(key, outcome) for key in _BESIDE))
        measures.add_row(label, *(_cell(key, outcome) for key in _BELOW))
    _out.print(verdicts, measures, soft_wrap=False)
    _paragraph(
        "False offlines (invented leaves) and missed arrivals show a present user as offline. "
        "The shares are of all answers during the fault; the rest were wrong without a mark."
    )


def _verdict(outcome: Outcome) -> Text:
    if (shown := outcome.shown_verdict) is None:
        return Text(NO_VALUE)
    verdict = Text(shown, _STYLES[shown])
    if (
        0
        < (same := sum(run.verdict is outcome.verdict for run in outcome.runs))
        < len(outcome.runs)
    ):
        verdict.append(f" in {same} of {len(outcome.runs)}")
    return verdict


def _cell(key: str, outcome: Outcome) -> str:
    if key not in outcome.estimates:
        return NOT_RECORDED
    return format_estimate(key, outcome.estimates[key]).replace(" (", "\n(", 1)


def _paragraph(text: str) -> None:
    width = min(shutil.get_terminal_size((_WIDTH_MAX, 0)).columns, _WIDTH_MAX)
    _out.print(textwrap.fill(clean(text), width, subsequent_indent="  ", break_on_hyphens=False))

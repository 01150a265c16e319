"""Splits an experiment into trials, runs one trial, and combines the runs into a report.

Trials are independent and can be pickled, so a caller may run them in any order and process.
"""

import time
from collections import Counter
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from functools import partial
from itertools import groupby, pairwise
from typing import Final, NamedTuple

import msgspec

from presence_actors.lab.experiments import simulated
from presence_actors.lab.experiments.definition import Experiment, Strategy, StrategyFile, Target
from presence_actors.lab.experiments.judge import judge
from presence_actors.lab.experiments.own_strategy import OwnStrategy
from presence_actors.lab.experiments.own_system import OwnSystem
from presence_actors.lab.experiments.results import (
    MEASURES,
    Estimate,
    Failure,
    Outcome,
    Provenance,
    Recording,
    Report,
    RunResult,
    Verdict,
    estimate,
    has_promise,
)
from presence_actors.lab.experiments.schedule import (
    History,
    Progress,
    Schedule,
    StrategyFailed,
    Verb,
)
from presence_actors.lab.experiments.strategies import variants
from presence_actors.lab.experiments.topologies import lines_of, topology_named
from presence_actors.lab.experiments.trace import Excerpt
from presence_actors.lab.experiments.workload import draw_schedule


@dataclass(frozen=True, slots=True)
class _Contender:
    """A strategy with its parameters, and the driver that plays it."""

    label: str
    strategy: Strategy | None
    description: str
    on: Target
    play: Callable[[Experiment, Schedule, Progress], History]


@dataclass(frozen=True, slots=True)
class Trial:
    """One run of one strategy."""

    experiment: Experiment
    contender: _Contender
    seed: int
    excerpt: Excerpt | None = None


class Finished(NamedTuple):
    """A trial's judgement, and the wall time that its driver took in seconds, by step."""

    trial: Trial
    run: RunResult | Failure
    timings: dict[str, float]
    #: None after a failure.
    recording: Recording | None = None
    #: What a real system says that it is.
    version: str = ""


def why_left_out(experiment: Experiment) -> str | None:
    """Return why this machine cannot run an experiment on its target, or None if it can."""
    if not (experiment.systems or (experiment.ours and experiment.on is not Target.SIM)):
        return None
    from presence_actors.lab.experiments import real  # noqa: PLC0415  # loads Ray

    return real.why_left_out(experiment)


def count_trials(experiment: Experiment) -> int:
    """Return the number of an experiment's trials, without reading its files."""
    files = [*filter(None, map(StrategyFile.parse, experiment.strategies))]
    contenders = (experiment.ours, experiment.systems, variants(experiment), files)
    return experiment.repeat * sum(map(len, contenders))


def trials_of(
    experiment: Experiment,
    own: Sequence[OwnStrategy] = (),
    excerpt: Excerpt | None = None,
    systems: Sequence[OwnSystem] = (),
) -> list[Trial]:
    """Return the trials of an experiment with the files that it names, by strategy and seed."""
    contenders = [_ours(one, experiment.on) for one in experiment.ours]
    contenders += map(_system, systems)
    contenders += [
        _Contender(one.label, one.strategy, one.description, Target.SIM, one.play)
        for one in variants(experiment)
    ]
    contenders += [
        _Contender(one.file.label, None, one.description, Target.SIM, one.play) for one in own
    ]
    seeds = range(experiment.seed, experiment.seed + experiment.repeat)
    return [Trial(experiment, one, seed, excerpt) for one in contenders for seed in seeds]


_OURS: Final = {
    Strategy.OURS: "presence-actors: replicas gossip deltas, a resumed session has a greater "
    "epoch, and the users of a silent server are marked as uncertain.",
    Strategy.OURS_QUICK: "presence-actors with its preset of quick times.",
    Strategy.OURS_GOODBYE: "presence-actors, with an app that acts on a goodbye despite a mark.",
}


def _ours(strategy: Strategy, on: Target) -> _Contender:
    play = simulated.play
    if on is not Target.SIM:
        from presence_actors.lab.experiments import real  # noqa: PLC0415  # loads Ray

        play = real.play
    return _Contender(
        strategy.value, strategy, _OURS[strategy], on, partial(play, strategy=strategy)
    )


def _system(system: OwnSystem) -> _Contender:
    from presence_actors.lab.experiments import real  # noqa: PLC0415  # loads Ray

    description = f"A real system, through {' '.join([system.given, *system.arguments])}."
    play = partial(real.play_system, system.path, arguments=system.arguments)
    return _Contender(system.label, None, description, Target.HOSTS, play)


def run_trial(trial: Trial, progress: Progress = lambda _step, _done: None) -> Finished:
    """Play and judge a trial."""
    began: list[tuple[str, float]] = []

    def note(step: str, done: float) -> None:
        if not began or began[-1][0] != step:
            began.append((step, time.monotonic()))
        progress(step, done)

    schedule = draw_schedule(trial.experiment, trial.seed, trial.excerpt)
    try:
        history = trial.contender.play(trial.experiment, schedule, note)
    except StrategyFailed as error:
        label = trial.contender.label
        failure = Failure(label=label, seed=trial.seed, error=str(error), calls=error.calls)
        return Finished(trial, failure, {})
    timings: dict[str, float] = {}
    for (step, start), (_, end) in pairwise([*began, ("", time.monotonic())]):
        timings[step] = timings.get(step, 0) + end - start
    run = judge(trial.experiment, schedule, history)
    if trial.seed != trial.experiment.seed:
        run = msgspec.structs.replace(run, series=None)
    recording = Recording(experiment=trial.experiment, schedule=schedule, history=history)
    return Finished(trial, run, timings, recording, history.version)


def report_of(finished: Sequence[Finished], provenance: Provenance) -> Report:
    """Combine all trials of one experiment, given in the order of `trials_of`."""
    experiment, excerpt = finished[0].trial.experiment, finished[0].trial.excerpt
    schedule = draw_schedule(experiment, experiment.seed, excerpt)
    verbs = Counter(action.verb for action in schedule.actions)
    by_label = groupby(finished, lambda one: one.trial.contender.label)
    results = [_outcome(list(group)) for _, group in by_label]
    return Report(
        experiment=experiment,
        provenance=provenance,
        description=topology_named(experiment.topology).description,
        layout=schedule.layout,
        clocks_ms=schedule.clocks_ms,
        faults=schedule.faults,
        fault_ms=schedule.fault_ms,
        heal_ms=schedule.heal_ms,
        end_ms=schedule.end_ms,
        actions={verb.value: verbs[verb] for verb in Verb},
        outcomes=[one for one in results if isinstance(one, Outcome)],
        failures=[one for one in results if isinstance(one, Failure)],
        trace=excerpt.facts if excerpt else None,
        lines=lines_of(experiment),
    )


def _outcome(finished: list[Finished]) -> Outcome | Failure:
    contender, runs = finished[0].trial.contender, []
    for one in finished:
        if isinstance(one.run, Failure):
            return one.run
        runs.append(one.run)
    version, runs = finished[0].version, _as_reported(runs, contender.strategy)
    return Outcome(
        label=contender.label,
        strategy=contender.strategy,
        description=f"{version}. " * bool(version) + contender.description,
        on=contender.on,
        verdict=_verdict(runs),
        estimates=_estimates(runs),
        runs=runs,
    )


def _as_reported(runs: list[RunResult], strategy: Strategy | None) -> list[RunResult]:
    if has_promise(strategy):
        return runs
    return [msgspec.structs.replace(run, verdict=None) for run in runs]


def _verdict(runs: list[RunResult]) -> Verdict | None:
    verdicts = {run.verdict for run in runs}
    return next((verdict for verdict in Verdict if verdict in verdicts), None)


def _estimates(runs: list[RunResult]) -> dict[str, Estimate | None]:
    return {key: estimate(run.measures[key] for run in runs) for key in MEASURES}


def judged_again(
    outcome: Outcome, experiment: Experiment, recordings: Iterable[Recording]
) -> Outcome:
    """Return an outcome as today's judge sees its histories, by the rules of `experiment`."""
    first, *others = (judge(experiment, one.schedule, one.history) for one in recordings)
    runs = [first, *(msgspec.structs.replace(run, series=None) for run in others)]
    runs = _as_reported(runs, outcome.strategy)
    return msgspec.structs.replace(
        outcome, verdict=_verdict(runs), estimates=_estimates(runs), runs=runs
    )

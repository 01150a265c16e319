"""Plays a schedule on real processes and in real time, for `--on ray` and `--on hosts`.

A testbed provides the sites and their faults: `loopback` for `ray`, and `hosts`. The `player`
keeps to the schedule. For our service it acts through `devices`, on `zones` or a `deployment`.
For any other system it acts through that system's `adapter`.
"""

import resource
import tempfile
from collections.abc import Sequence
from functools import partial
from pathlib import Path
from typing import Final

from msgspec.structs import replace

from presence_actors.errors import UsageError
from presence_actors.lab.experiments.definition import LIVE_USERS_MAX, Experiment, Strategy, Target
from presence_actors.lab.experiments.real import hosts, loopback
from presence_actors.lab.experiments.real.adapter import AdapterUsers
from presence_actors.lab.experiments.real.devices import OurUsers
from presence_actors.lab.experiments.real.player import Player
from presence_actors.lab.experiments.schedule import History, Progress, Schedule, SiteFaultKind
from presence_actors.lab.experiments.topologies import faults_of
from presence_actors.runtime.process import raise_descriptor_limit

#: A device behind a client cut needs three sockets, and as many again while it tries to reconnect.
_DESCRIPTORS_PER_USER: Final = 6
_DESCRIPTORS_SPARE: Final = 200


def why_left_out(experiment: Experiment) -> str | None:
    """Return why an experiment cannot run on its target here, with the remedy, or None if it can.

    Raises:
        ConfigError: The sites do not fit the topology.
        UsageError: The topology is unknown.
    """
    if experiment.users > LIVE_USERS_MAX:
        return (
            f"only the simulator loads users in bulk; use --users {LIVE_USERS_MAX} or fewer, "
            "or --on sim"
        )
    needed = _DESCRIPTORS_PER_USER * experiment.users + _DESCRIPTORS_SPARE
    _, limit = resource.getrlimit(resource.RLIMIT_NOFILE)
    if limit != resource.RLIM_INFINITY and limit < needed:
        return f"needs {needed} open files, and the limit is {limit}; raise it, or use fewer users"
    if any(fault.kind is SiteFaultKind.GATEWAY_CUT for fault in faults_of(experiment)):
        return (
            "only the simulator cuts a gateway from its own worker; use --on sim, and no --system"
        )
    if experiment.on is not Target.RAY:
        return hosts.why_left_out(experiment)
    if any(fault.kind.stops_site for fault in faults_of(experiment)):
        return "stops a machine, and all sites would share one; use --on hosts or --on sim"
    if any(fault.distribution for fault in faults_of(experiment)):
        return "draws its delays, and Ray's links have only fixed ones; use --on hosts or --on sim"
    return None


def play(
    experiment: Experiment,
    schedule: Schedule,
    progress: Progress,
    strategy: Strategy = Strategy.OURS,
) -> History:
    """Start the sites, play the schedule, and stop all that was started, also after an error.

    Raises:
        UsageError: The experiment cannot run on its target.
        Unavailable: A process died or could not start, or the player fell behind the schedule.
    """
    if (reason := why_left_out(experiment)) is not None:
        raise UsageError(f"{experiment.topology} cannot run on {experiment.on}: {reason}")
    raise_descriptor_limit()
    knobs = experiment.knobs_of(strategy)
    running = hosts.running if experiment.on is Target.HOSTS else loopback.running
    with (
        tempfile.TemporaryDirectory(prefix="presence-experiment-") as folder,
        running(schedule, knobs, Path(folder), progress) as (testbed, gateways),
    ):
        users = partial(OurUsers, knobs, gateways)
        history = Player(schedule, testbed, users, progress, strategy).play()
    return replace(history, patience_ms=knobs.lost_grace_ms)


def play_system(
    adapter: Path,
    experiment: Experiment,
    schedule: Schedule,
    progress: Progress,
    arguments: Sequence[str] = (),
) -> History:
    """Like `play`, for the system of an adapter. Raise `StrategyFailed` if the adapter fails."""
    raise_descriptor_limit()
    progress("starting", 0)
    with (
        tempfile.TemporaryDirectory(prefix="presence-experiment-") as folder,
        hosts.machines_for(schedule, Path(folder), [adapter]) as machines,
    ):
        return Player(
            schedule,
            machines,
            partial(AdapterUsers, [str(adapter), *arguments], experiment, machines),
            progress,
        ).play()

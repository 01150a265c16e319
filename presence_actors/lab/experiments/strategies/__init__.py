"""Models three other ways to keep presence at several sites, for comparison with our service.

Each of `gossip`, `ttl` and `lww` defines a site, and `gossip` also one that marks. `model` gives
all sites the same time, network, devices and sessions, so only the replication differs.
`docs/internals/strategies.md` compares the models, and says what they leave out.

To add a built-in strategy, write a module with a subclass of `Site` and a function `start`. Add a
member to `Strategy`, a `Variant` to `variants`, a style in `report/figures.py`, and its expected
errors to `tests/simulation/experiments/test_strategies.py`. The new name changes the format of
reports, so increment `REPORT_VERSION`.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import partial

from presence_actors.lab.experiments.definition import Experiment, Strategy
from presence_actors.lab.experiments.schedule import PLAYING, History, Progress, Schedule
from presence_actors.lab.experiments.strategies import gossip, lww, ttl
from presence_actors.lab.experiments.strategies.model import Devices, ModelWorld, Site, seconds


@dataclass(frozen=True, slots=True)
class Variant:
    """One strategy with one set of parameters. It can be pickled."""

    label: str
    strategy: Strategy
    description: str
    #: Returns the sites in their order, connected and in the schedule's initial state.
    start: Callable[[ModelWorld], Sequence[Site]]

    def play(self, experiment: Experiment, schedule: Schedule, progress: Progress) -> History:
        """Play a schedule in virtual time."""
        return play_model(self.start, experiment, schedule, progress)


def play_model(
    start: Callable[[ModelWorld], Sequence[Site]],
    experiment: Experiment,
    schedule: Schedule,
    progress: Progress,
) -> History:
    """Play a schedule in virtual time, on the sites that `start` returns."""
    world = ModelWorld(schedule, experiment.knobs)
    sites = start(world)
    for site in sites:
        # An initial belief can become a ghost, so it needs its cause too.
        site.publish(site.users)
    devices = Devices(world, sites)
    traffic = world.run(partial(progress, PLAYING))
    watched = schedule.watched_sites
    return History(
        beliefs=[belief for belief in world.beliefs if belief.site in watched],
        traffic=traffic,
        fault_hits=world.fault_hits + devices.heartbeats_lost,
        bulk_lost=len({user for site in watched for user in sites[site].missing_bulk_users()}),
    )


def variants(experiment: Experiment) -> list[Variant]:
    """Return the variants of the experiment's built-in models, in its order."""
    down_after_ms = experiment.down_after_ms
    every = [
        Variant(
            "gossip",
            Strategy.GOSSIP,
            f"Each site sends its whole state every {seconds(gossip.ROUND_MS)}, and drops the "
            f"users of a site that is silent for {seconds(down_after_ms)}.",
            partial(gossip.start, down_after_ms=down_after_ms),
        ),
        Variant(
            "gossip-marked",
            Strategy.GOSSIP_MARKED,
            f"Each site sends its whole state every {seconds(gossip.ROUND_MS)}. While a site is "
            f"silent for over {seconds(experiment.knobs.unreachable_after_ms)}, its users and all "
            "offline users are marked as uncertain, and nobody is dropped.",
            gossip.start_marking,
        ),
        *(
            Variant(
                f"ttl {seconds(ttl_ms).replace(' ', '')}",
                Strategy.TTL,
                f"One store at the first site has a key per session, which expires after "
                f"{seconds(ttl_ms)} and is refreshed at a third of that time.",
                partial(ttl.start, ttl_ms=ttl_ms),
            )
            for ttl_ms in dict.fromkeys(experiment.ttl_ms)
        ),
        Variant(
            "lww",
            Strategy.LWW,
            "Sites exchange changes and mark a silent site's users as uncertain. Of two writes "
            "to a session, the later by the sites' wall clocks wins.",
            lww.start,
        ),
    ]
    chosen = dict.fromkeys(experiment.strategies)
    return [variant for strategy in chosen for variant in every if variant.strategy == strategy]

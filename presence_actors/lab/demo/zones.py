"""Runs the demo's clusters: the first from this process, each other one from its own process.

They are recorded in the usual state folder, so that `presence status`, `cut` and `heal` find them
from a second terminal. They take the first names that no cluster on this machine uses.
"""

import contextlib
import string
from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import partial
from pathlib import Path

import msgspec

from presence_actors.actors.cluster import Cluster
from presence_actors.actors.cluster_process import ClusterProcess
from presence_actors.actors.directory import Inspection, Seat, actor_of, actors_of
from presence_actors.actors.local.state_folder import StateFolder
from presence_actors.config import NO_DATA, ClusterConfig, Knobs
from presence_actors.core.ids import ZoneId, zone_of
from presence_actors.core.views import GatewayView, WorkerView, zone_lags
from presence_actors.errors import UsageError
from presence_actors.lab.clusters import Launch, running_cluster, running_in_children

#: Fewer than the default, so that a small machine can run two zones.
_SHARDS = 8
#: The gateways of each zone, and so its ports.
GATEWAYS = 2


class ZoneSummary(msgspec.Struct, frozen=True, kw_only=True):
    """The key figures of a zone, as its operator sees them."""

    workers: int
    workers_up: int
    gateways: int
    gateways_up: int
    replicas: int
    replicas_ready: int
    sessions: int
    #: {other zone: age of its newest message in ms, or None if none has arrived}
    lags: Mapping[ZoneId, int | None] = {}
    #: The pairs of zones between which this zone's processes drop frames.
    cuts: frozenset[tuple[str, str]] = frozenset()

    @property
    def is_whole(self) -> bool:
        """Whether all gateways and replicas serve."""
        return (self.gateways_up, self.replicas_ready) == (self.gateways, self.replicas)

    def __str__(self) -> str:
        contacts = "".join(
            f", no contact with {zone} yet"
            if lag is None
            else f", {zone} seen {lag / 1_000:.1f} s ago"
            for zone, lag in self.lags.items()
        )
        return (
            f"workers {self.workers_up}/{self.workers}, gateways {self.gateways_up}/"
            f"{self.gateways}, replicas ready {self.replicas_ready}/{self.replicas}, "
            f"{self.sessions} sessions{contacts}"
        )


class Zones:
    """The zones of one demo, by name. Create them with `running_zones`."""

    def __init__(self, first: Cluster, others: Sequence[ClusterProcess]) -> None:
        self._first = first
        self._others = others
        self._all: list[Cluster | ClusterProcess] = [first, *others]
        self.names = [cluster.config.zone for cluster in self._all]
        self.urls = {cluster.config.zone: cluster.gateway_urls for cluster in self._all}
        #: The gateway that the demo kills: the last one of the first zone.
        self._victim = Seat(first.config.zone, "gateway", first.config.nodes - 1)
        #: The name of its process.
        self.victim = actor_of(self._victim)

    @property
    def victim_with_seats(self) -> str:
        """The name of the process that `kill_gateway` kills, with its seats."""
        actor = self.victim
        names = [seat.actor_name for seat in actors_of(self._first.config)[actor]]
        return f"{actor} ({' and '.join(names)})"

    def kill_gateway(self) -> None:
        """Kill a gateway's process with SIGKILL. Ray restarts it."""
        self._first.kill_gateway(self._victim.index, hard=True)

    def cut(self) -> None:
        """Silently partition the first zone from the others."""
        for other in self._others:
            self._first.cut_zone(other.config.zone, other.config.nodes, is_scripted=True)

    def heal(self) -> None:
        """Undo `cut`. A fault that the user has injected meanwhile stays."""
        faults = self._first.directory().faults
        self._first.set_faults([fault for fault in faults if not fault.is_scripted])

    def heal_all(self) -> None:
        """Remove all faults, also those from `presence cut`."""
        for cluster in self._all:
            cluster.set_faults([])

    def has_manual_faults(self) -> bool:
        """Return whether the user has injected a fault into any zone."""
        seats = (one for cluster in self._all for one in cluster.inspect().values() if one)
        return any(not fault.is_scripted for seat in seats for fault in seat.faults)

    def summaries(self) -> dict[str, ZoneSummary]:
        """Return the current figures of each zone."""
        return {
            cluster.config.zone: _summarise(cluster.config, cluster.inspect())
            for cluster in self._all
        }


@contextlib.contextmanager
def running_zones(
    count: int,
    *,
    states: Path,
    port: int,
    knobs: Knobs,
    origins: Sequence[str],
    progress: Callable[[str], None],
) -> Iterator[Zones]:
    """Start the zones one after another. On exit, stop them and restore their state folders.

    Args:
        count: The number of zones.
        states: The folder in which this machine records its clusters.
        port: The port of the first gateway; the others use the following ports.
        knobs: The settings of all zones.
        origins: The origins of the pages that may connect.
        progress: Called with the stage being waited for. If it raises, the start is aborted.

    Raises:
        PresenceError: A zone could not start. No zone is left running.
    """
    names = free_names(states, count)
    # Simulated users must not mix with the records of a real cluster of the same name.
    config_of = partial(
        ClusterConfig,
        nodes=GATEWAYS,
        shards=_SHARDS,
        dev=True,
        faults=True,
        data=NO_DATA,
        knobs=knobs,
    )
    with contextlib.ExitStack() as started:
        logs = {one: started.enter_context(StateFolder(states / one).borrowed()) for one in names}
        config = config_of(zone=names[0], port=port, logs=logs[names[0]])
        first = started.enter_context(
            running_cluster(config, states, progress=progress, allowed_origins=origins)
        )
        others: list[ClusterProcess] = []

        def report(_share: float) -> None:
            progress(f"zone {names[1 + len(others)]}")

        for name in names[1:]:
            port += first.config.nodes
            config = config_of(zone=name, port=port, join=first.link_addresses, logs=logs[name])
            others += started.enter_context(
                running_in_children(
                    [Launch(config)], states, progress=report, allowed_origins=origins
                )
            )
        yield Zones(first, others)


def free_names(states: Path, count: int) -> list[str]:
    """Return the first `count` letters that no cluster on this machine uses as its name.

    Raises:
        UsageError: Too few letters are free.
    """
    names = [name for name in string.ascii_lowercase if not _is_taken(StateFolder(states / name))]
    if len(names) < count:
        raise UsageError(
            "clusters on this machine use all names from a to z",
            remedy="stop some with presence down --zone NAME",
        )
    return names[:count]


def _is_taken(folder: StateFolder) -> bool:
    try:
        state = folder.read()
    except UsageError:
        # The state file exists but is unreadable, so its cluster may still be running.
        return True
    return state is not None and state.is_alive()


def _summarise(config: ClusterConfig, inspections: Mapping[str, Inspection | None]) -> ZoneSummary:
    views = [inspection.view for inspection in inspections.values() if inspection is not None]
    workers = [view for view in views if isinstance(view, WorkerView)]
    gateways = [view for view in views if isinstance(view, GatewayView)]
    faults = (fault for one in inspections.values() if one is not None for fault in one.faults)
    ends = (sorted(map(zone_of, (one.source, one.target))) for one in faults if one.kind == "cut")
    return ZoneSummary(
        workers=config.nodes,
        workers_up=len(workers),
        gateways=config.nodes,
        gateways_up=sum(view.ready for view in gateways),
        replicas=config.shards * config.replicas,
        replicas_ready=sum(replica.ready for view in workers for replica in view.replicas),
        sessions=sum(view.sessions for view in gateways),
        cuts=frozenset((one, other) for one, other in ends if one != other),
        lags=zone_lags(
            ZoneId(config.zone), (replica.peers for view in workers for replica in view.replicas)
        ),
    )

"""Runs the zones of a layout, each with a Ray of its own, and reads their counters."""

import contextlib
import secrets
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

import msgspec

from presence_actors.actors.cluster_process import ClusterProcess
from presence_actors.actors.directory import LinkSample, is_worker
from presence_actors.config import ClusterConfig, Knobs
from presence_actors.core.ids import NodeName, name_of
from presence_actors.errors import Unavailable
from presence_actors.lab.clusters import Launch, running_in_children
from presence_actors.lab.experiments.ours import cluster_config, gateway_of, processes_of, zones_of
from presence_actors.lab.experiments.schedule import Layout, Progress, Schedule
from presence_actors.runtime.clock import SystemClock
from presence_actors.signing.tokens import mint

_SECRET_BYTES: Final = 32
_POLL_SECONDS: Final = 0.1
_LINK_SECONDS: Final = 60.0
#: Tokens outlast the schedule by this time, which covers the set-up.
_TOKEN_SPARE_MS: Final = 3_600_000


@dataclass(frozen=True, kw_only=True)
class Place:
    """Where and how one zone runs."""

    host: str
    #: The first ports of its gateways and of its workers.
    port: int
    link_port: int
    allows_faults: bool = False
    environment: Mapping[str, str] = field(default_factory=dict)
    #: Puts the calling thread into the zone's network namespace.
    entered: Callable[[], contextlib.AbstractContextManager[None]] = contextlib.nullcontext


def token_for(name: str, key: bytes, schedule: Schedule) -> str:
    """Return a token that lasts until the end of a run."""
    return mint(name, key=key, ttl_ms=schedule.end_ms + _TOKEN_SPARE_MS)


class Zones:
    """The running zones of one run. Create them with `running_zones`."""

    def __init__(
        self, schedule: Schedule, clusters: Sequence[ClusterProcess], token_key: bytes
    ) -> None:
        self._schedule = schedule
        self._clusters = clusters
        self._token_key = token_key
        layout = schedule.layout
        #: {name of a gateway or a worker: its site}.
        self.sites = {
            name: site for site in range(layout.sites) for name in processes_of(layout, site)
        }
        described = [one for cluster in clusters for one in cluster.descriptions()]
        self._urls = {one.name: one.url for one in described if one.url}
        self._incarnations = {one.node for one in described}

    def url(self, site: int, user: int = 0) -> str:
        """Return the URL of the gateway that serves a user at a site."""
        return self._urls[gateway_of(self._schedule.layout, site, user)]

    def token(self, name: str) -> str:
        """Return a token that every zone accepts until the end of the run."""
        return token_for(name, self._token_key, self._schedule)

    def each[Result](self, call: Callable[[ClusterProcess], Result]) -> list[Result]:
        """Make a call for all zones at once."""
        with ThreadPoolExecutor(len(self._clusters)) as pool:
            return list(pool.map(call, self._clusters))

    def sample(self) -> dict[NodeName, LinkSample]:
        """Return the counters of every gateway and worker.

        Raises:
            Unavailable: A process does not answer, or has been restarted.
        """
        try:
            zones = self.each(lambda cluster: cluster.sample_links())
        except Unavailable as error:
            raise Unavailable(what=f"a process died or stalled: {error}", where="") from error
        samples = [one for zone in zones for one in zone]
        for sample in samples:
            if sample.node not in self._incarnations:
                raise Unavailable(what=f"the process of {name_of(sample.node)} died", where="")
        return {name_of(sample.node): sample for sample in samples}

    def bytes_between_sites(self) -> int:
        """Return the bytes of all frames for other sites, including those that found no link."""
        return sum(
            link.bytes_out + link.bytes_dropped
            for name, sample in self.sample().items()
            for link in sample.links
            if self.sites[NodeName(link.name)] != self.sites[name]
        )

    def require_clocks(self) -> None:
        """Raise `Unavailable` unless each process's clock is as far ahead as its site's."""
        clock = SystemClock()
        before, samples, after = clock.now().wall, self.sample(), clock.now().wall
        for name, sample in samples.items():
            ahead_ms = self._schedule.clocks_ms[self.sites[name]]
            if not before <= sample.wall - ahead_ms <= after:
                what = f"the clock of {name} could not be shifted by {ahead_ms} ms"
                raise Unavailable(what=what, where="")

    def wait_until_linked(self) -> None:
        """Wait until each worker has a link to each other one, or raise `Unavailable`."""
        workers = {name for name in self.sites if is_worker(name)}
        deadline = time.monotonic() + _LINK_SECONDS
        while not all(
            workers <= {name, *(link.name for link in sample.links if link.open)}
            for name, sample in self.sample().items()
            if name in workers
        ):
            if time.monotonic() > deadline:
                what = f"the sites did not link up within {_LINK_SECONDS:g} s"
                raise Unavailable(what=what, where="")
            time.sleep(_POLL_SECONDS)


@contextlib.contextmanager
def running_zones(
    schedule: Schedule, knobs: Knobs, places: Sequence[Place], folder: Path, progress: Progress
) -> Iterator[Zones]:
    """Start one zone at each place, all at once, and stop them on exit.

    Raises:
        PresenceError: A zone could not start.
    """
    token_key = secrets.token_hex(_SECRET_BYTES).encode()
    launches = [
        Launch(config, place.environment, place.entered)
        for config, place in zip(_configs(schedule.layout, knobs, places), places, strict=True)
    ]
    with running_in_children(
        launches,
        folder,
        link_secret=secrets.token_bytes(_SECRET_BYTES),
        token_key=token_key,
        progress=lambda share: progress("starting Ray", share),
    ) as clusters:
        zones = Zones(schedule, clusters, token_key)
        zones.wait_until_linked()
        yield zones


def _configs(layout: Layout, knobs: Knobs, places: Sequence[Place]) -> Iterator[ClusterConfig]:
    first = places[0]
    for zone, place in zip(zones_of(layout), places, strict=True):
        yield msgspec.structs.replace(
            cluster_config(layout, knobs, zone),
            host=place.host,
            port=place.port,
            link_host=place.host,
            link_port=place.link_port,
            join=[] if place is first else [f"{first.host}:{first.link_port}"],
            faults=place.allows_faults,
            metrics_port=None,
            open=True,
            closed=False,
        )

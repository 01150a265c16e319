"""Lets a simulated cluster have workers and gateways in separate processes.

A real cluster consists of nodes. Separate processes fail one by one, which finds more faults.
"""

from typing import Any, Final, Self

from msgspec import UNSET
from msgspec.structs import asdict, force_setattr, replace

from presence_actors.actors.directory import Seat, actors_of
from presence_actors.config import ClusterConfig
from presence_actors.errors import ConfigError

_DERIVED: Final[Any] = UNSET


class SimConfig(ClusterConfig, frozen=True, kw_only=True):
    """The configuration of a simulated zone. `workers` or `gateways` sets the two apart.

    >>> [(c.nodes, c.workers, c.gateways) for c in (SimConfig(workers=3), SimConfig(nodes=4))]
    [(0, 3, 2), (4, 4, 4)]
    """

    #: If `nodes` is not 0, both are that number.
    workers: int = _DERIVED
    gateways: int = _DERIVED

    def __post_init__(self) -> None:
        given = {name for name in ("workers", "gateways") if getattr(self, name) is not _DERIVED}
        if given and self.nodes is _DERIVED:
            force_setattr(self, "nodes", 0)
        usual = ClusterConfig()
        if not self.nodes and self.replicas is _DERIVED:
            force_setattr(self, "replicas", usual.replicas)
        super().__post_init__()
        for name in ("workers", "gateways"):
            if self.nodes or name not in given:
                force_setattr(self, name, self.nodes or usual.nodes)

    @classmethod
    def of(cls, config: ClusterConfig) -> Self:
        """Return any configuration as a simulated one, or raise `ConfigError` if it is invalid."""
        return cls(**asdict(config.check()))

    def check(self) -> Self:
        """Validate the configuration and return it. Raises like `ClusterConfig.check`."""
        if not self.nodes and self.gateways < 1:
            raise ConfigError("gateways", self.gateways, "must be at least 1")
        if not self.nodes and self.replicas > self.workers:
            constraint = f"must be at most workers = {self.workers}"
            raise ConfigError("replicas", self.replicas, constraint)
        ClusterConfig.check(replace(self, nodes=self.nodes or max(self.workers, self.gateways)))
        return self

    @property
    def actors(self) -> dict[str, list[Seat]]:
        """The seats of each process by its name."""
        seats = [Seat(self.zone, "worker", index) for index in range(self.workers)]
        seats += [Seat(self.zone, "gateway", index) for index in range(self.gateways)]
        return actors_of(self) or {seat.actor_name: [seat] for seat in seats}

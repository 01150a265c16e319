"""Lets a scenario partition, heal and degrade the links of a simulated world."""

from __future__ import annotations

from presence_actors.core.ids import NodeName
from presence_actors.sim.network import Faults, Network

__all__ = ["NetworkControls"]


class NetworkControls:
    """Provides the methods of `World` that control its network."""

    network: Network

    def cut(self, left: list[NodeName], right: list[NodeName], *, one_way: bool = False) -> None:
        """Drop all frames from `right` to `left` and, unless `one_way`, the reverse."""
        for one in left:
            for other in right:
                self.network.cut(other, one)
                if not one_way:
                    self.network.cut(one, other)

    def heal(self) -> None:
        """Remove all partitions and other impairments. Rates from `set_faults` stay."""
        self.network.heal()

    def heal_between(
        self, left: list[NodeName], right: list[NodeName], *, one_way: bool = False
    ) -> None:
        """Undo `cut` for frames from `right` to `left` and, unless `one_way`, the reverse."""
        for one in left:
            for other in right:
                self.network.join(other, one)
                if not one_way:
                    self.network.join(one, other)

    def set_faults(self, faults: Faults) -> None:
        """Set the fault rates of all links."""
        self.network.faults = faults

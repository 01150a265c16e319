"""Follows which sites are stopped, and tells when one must be started again."""

from collections.abc import Sequence
from typing import NamedTuple

from presence_actors.lab.experiments.schedule import SiteFault


class Change(NamedTuple):
    """The sites that have just lost their processes, and those that can now start them again."""

    lost: set[int]
    returned: set[int]


class Outages:
    """A site whose restart meets its next stop stays down until the end of that one."""

    def __init__(self) -> None:
        #: The sites that are paused, killed or without power.
        self.stopped: set[int] = set()
        self._down: set[int] = set()

    def update(self, faults: Sequence[SiteFault]) -> Change:
        """Take note that exactly these faults are active."""
        stops = {
            one.site: one.kind for one in faults if one.site is not None and one.kind.stops_site
        }
        lost = {site for site, kind in stops.items() if kind.is_loss_of_site} - self._down
        returned = self._down - stops.keys()
        self.stopped, self._down = set(stops), (self._down | lost) - returned
        return Change(lost, returned)

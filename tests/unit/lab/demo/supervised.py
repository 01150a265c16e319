"""A demo whose zones have real supervisors, and no processes."""

import io

from rich.console import Console

from presence_actors.actors.cluster import Cluster
from presence_actors.actors.control.supervision import Supervision
from presence_actors.actors.local.state_folder import ClusterState
from presence_actors.config import ClusterConfig
from presence_actors.lab.demo.show import Plan, Show
from presence_actors.lab.demo.zones import Zones
from tests.unit.actors.surveys import Zone


class Supervised(Cluster):
    """A cluster whose supervisor runs in this process."""

    gateway_urls = ("ws://gateway",)

    def __init__(self, zone: str) -> None:
        config = ClusterConfig(zone=zone)
        super().__init__(ClusterState(config=config, address="", local_ray=None), None)
        self.supervision = Supervision(config, started=0)

    def directory(self):
        return self.supervision.directory

    def inspect(self):
        zone = Zone()
        zone.change("a/w0", faults=self.directory().faults)
        return zone.seats

    def ask_supervisor(self, method, *arguments):
        return getattr(self.supervision, method)(*arguments)


def supervised_show():
    """Return a show that has not begun, its clusters by name, and its output."""
    clusters = {zone: Supervised(zone) for zone in "ab"}
    plan = Plan(for_s=None, people=1, zones=2, port=0, seed=0, table=False, drama=True)
    output = io.StringIO()
    show = Show(plan, Zones(clusters["a"], [clusters["b"]]), Console(file=output, width=200), "")
    return show, clusters, output

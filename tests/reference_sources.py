"""Collects the commands and the metrics that the manual's reference lists."""

from collections import Counter
from types import SimpleNamespace

from msgspec.structs import replace
from typer.main import get_command

from presence_actors.actors.directory import Usage
from presence_actors.actors.health import metrics
from presence_actors.cli.commands import app
from presence_actors.core.gateway.measures import GatewayMeasures
from presence_actors.core.shared.histogram import Histogram
from presence_actors.core.views import ZoneView
from tests.unit.actors.surveys import Zone, link


def commands():
    """Return each command with the words that lead to it."""
    found = [((), get_command(app))]
    for words, command in found:
        found.extend(
            ((*words, name), one) for name, one in getattr(command, "commands", {}).items()
        )
    return found


def metric_families():
    """Return the series of a zone that has something to report for each metric."""
    zone = Zone()
    zone.change(
        "a/w0",
        usage=Usage(cpu_wait_ms=1, throttled_ms=1),
        links=[replace(link("a/w1"), rtt_ms=1)],
        disk=SimpleNamespace(trouble=None, size_bytes=1),
        certificate=SimpleNamespace(expires=1),
    )
    zone.change("a/g0", "view", zones=[ZoneView("b", 1, 1, silent=False)])
    measures = GatewayMeasures(
        users=1,
        changes=1,
        slow_readers=1,
        unacknowledged=1,
        uncertain_share=0,
        delays={"a": Histogram()},
    )
    driver = SimpleNamespace(
        connections=1,
        limits=SimpleNamespace(connections_max=1),
        counts=Counter(),
        refusals=SimpleNamespace(counts={"denied": 1}),
        abuse=SimpleNamespace(refusals={}),
        queue_lengths=dict,
    )
    readings = [
        *metrics.of_survey(Zone().survey()),
        *metrics.of_seat(zone.seats["a/w0"]),
        *metrics.of_seat(zone.seats["a/g0"]),
        *metrics.of_edge("a/g0", measures, driver, SimpleNamespace(waits=Histogram(), waiting=1)),
    ]
    unread = set(metrics.METRICS) - {one.name for one in readings}
    assert not unread, f"the zone above has no series of {unread}"
    return metrics.families(readings)

"""Runs this service as a system under test, in its default and in its smallest form."""

from __future__ import annotations

import contextlib
import platform
from collections.abc import Iterator
from importlib import metadata
from typing import Any, Final

from presence_actors.config import NO_DATA, Knobs
from presence_actors.lab.bench.errors import Skipped
from presence_actors.lab.bench.system import DaySystem, Heartbeat, Running, System

__all__ = ["DAY", "DEFAULT", "SMALLEST"]

_HEARTBEAT: Final = Heartbeat(
    description="a JSON ping from the client, and its pong",
    interval_s=Knobs().heartbeat_ms / 1_000,
    from_server=False,
)


@contextlib.contextmanager
def _running(**options: Any) -> Iterator[Running]:  # noqa: ANN401  # for `running_cluster`
    try:
        # Not at the top, so that the other systems can be measured without loading Ray.
        from presence_actors.lab.bench.local_cluster import running_cluster  # noqa: PLC0415
    except ModuleNotFoundError as error:
        raise Skipped(f"the Python package {error.name} is not installed") from None

    # Free ports for the metrics, because another cluster may be running on this machine.
    with running_cluster(metrics_port=0, **options) as cluster:
        groups = cluster.groups()
        yield Running(
            ports=cluster.ports(),
            process_ids=sorted(groups["all"].ids),
            ray_process_ids=sorted(groups["ray"].ids),
            server_ids=[one for port in cluster.ports() for one in cluster.gateways_at([port]).ids],
            versions={"Python": platform.python_version(), "Ray": metadata.version("ray")},
        )


DEFAULT: Final = System(
    name="ours",
    title="Ours",
    setup="The defaults of presence up: 2 nodes, 16 shards, 2 replicas, storage and metrics.",
    lacks="No immediate delivery under load: it sends changes in batches.",
    dialect="native",
    heartbeat=_HEARTBEAT,
    run=lambda _setup: _running(),
)

SMALLEST: Final = System(
    name="ours-smallest",
    title="Ours, smallest",
    setup="presence up --nodes 1 --data none: one process serves all clients.",
    lacks="No second replica, no second server for clients to move to, and no storage.",
    dialect="native",
    heartbeat=_HEARTBEAT,
    run=lambda _setup: _running(nodes=1, data=NO_DATA),
)

DAY: Final = DaySystem(
    name=DEFAULT.name,
    title=DEFAULT.title,
    setup=f"{DEFAULT.setup} The cluster restarts the killed node.",
    run=lambda _build_dir, token_key: _running(token_key=token_key),
)

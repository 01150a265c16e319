"""What `presence webhooks` shows."""

from io import StringIO

from rich.console import Console

from presence_actors.actors.directory import Description, Inspection
from presence_actors.cli.examine.tables import webhook_tables_of
from presence_actors.core.ids import NodeId, NodeName, ShardId
from presence_actors.core.views import NoticesView, ReplicaView, WorkerView


def worker(*replicas: NoticesView | None) -> Inspection:
    """Return the inspection of a worker with these webhook counters per replica."""
    views = [
        ReplicaView(
            shard=ShardId(shard),
            ready=True,
            entries=0,
            rows=0,
            origins=1,
            durable=0,
            topics_watched=0,
            gateways=[],
            peers=[],
            digest="",
            deltas_refused=0,
            notices=notices,
        )
        for shard, notices in enumerate(replicas)
    ]
    name, node = NodeName("a/w0"), NodeId("a/w0/00")
    described = Description(name, node, "worker", "host", 1, 1, None, None, None)
    return Inspection(described, WorkerView(node, ready=True, replicas=views), [], [])


def notices(*, sent: int) -> NoticesView:
    """Return the webhook counters of one replica."""
    return NoticesView(waiting=1, sent=sent, failed=16)


def shown(*inspections: Inspection | None) -> str:
    """Render the tables as text."""
    console = Console(file=StringIO(), width=160)
    named = {f"worker-{index}": inspection for index, inspection in enumerate(inspections)}
    for table in webhook_tables_of(named):
        console.print(table)
    file = console.file
    assert isinstance(file, StringIO)
    return file.getvalue()


def test_counts_are_summed_over_the_shards() -> None:
    text = shown(worker(notices(sent=3), notices(sent=4)))
    assert [line.split() for line in text.splitlines() if "worker-0" in line] == [
        ["│", "worker-0", "│", "2", "│", "7", "│", "32", "│"]
    ]


def test_workers_without_webhooks_or_without_a_response_are_tolerated() -> None:
    """A cluster without webhooks shows zeros."""
    text = shown(worker(None, None), None)
    assert "worker-0" in text
    assert "worker-1" not in text

"""Webhooks of a real cluster: each change is reported once, even when a worker dies."""

import asyncio
from pathlib import Path

import msgspec
import pytest

from presence_actors.actors.cluster import Cluster
from presence_actors.client import connect
from presence_actors.config import ClusterConfig
from presence_actors.core.views import WorkerView
from presence_actors.errors import ConfigError
from tests.integration.free_ports import first_of_free_ports
from tests.integration.ray.conftest import SHORT_KNOBS, wait_until_healthy
from tests.integration.receiver import WebhookReceiver

pytestmark = [pytest.mark.ray, pytest.mark.slow]

KEY = b"k" * 32


def config_for(url: str) -> ClusterConfig:
    """Return the configuration of a small cluster that sends webhooks to `url`."""
    return ClusterConfig(
        shards=2,
        dev=True,
        port=first_of_free_ports(2),
        webhook=url,
        knobs=msgspec.structs.replace(SHORT_KNOBS, webhook_debounce_ms=500),
    )


@pytest.mark.long
def test_webhooks_continue_after_a_worker_dies(tmp_path: Path) -> None:
    """The first request is refused and retried. Then worker 0 dies and worker 1 takes over."""

    async def scenario() -> None:
        async with WebhookReceiver(KEY, statuses=[503]) as receiver:
            cluster = await asyncio.to_thread(
                Cluster.start,
                config_for(receiver.url),
                state_dir=tmp_path / "state",
                # As during a key rotation, the receiver has only one of the two keys.
                webhook_key=[b"n" * 32, KEY],
                tied=True,
            )
            try:
                alice = connect(cluster.gateway_urls, "dev:alice")
                await alice.open()
                await receiver.until([("alice", "online")])
                await asyncio.to_thread(cluster.kill_worker, 0, hard=True)
                await alice.set_intent("dnd")
                await receiver.until([("alice", "online"), ("alice", "dnd")], within_s=30)
                await asyncio.to_thread(wait_until_healthy, cluster)
                await alice.close()
                expected = [("alice", "online"), ("alice", "dnd"), ("alice", "offline")]
                await receiver.until(expected, within_s=30)
                inspections = await asyncio.to_thread(cluster.inspect)
                views = [one.view for one in inspections.values() if one is not None]
                told = [
                    replica.notices.sent
                    for view in views
                    if isinstance(view, WorkerView)
                    for replica in view.replicas
                    if replica.notices is not None
                ]
                assert len(told) == 4
                assert sum(told) >= 1
            finally:
                await asyncio.to_thread(cluster.stop)

    asyncio.run(scenario())


def test_an_address_without_a_key_is_refused_before_anything_starts(tmp_path: Path) -> None:
    """Webhooks are never sent unsigned."""
    with pytest.raises(ConfigError, match="webhook-key-file"):
        Cluster.start(config_for("http://127.0.0.1:1/"), state_dir=tmp_path / "state")
    with pytest.raises(ConfigError, match="webhook"):
        Cluster.start(ClusterConfig(dev=True), state_dir=tmp_path / "state", webhook_key=KEY)

"""The supervisor calls the actors only when one changes. Uses a fake actor, and no Ray."""

import asyncio
from types import SimpleNamespace

import msgspec
import pytest
from ray.exceptions import RayError

from presence_actors.actors import supervisor
from presence_actors.actors.directory import Description, Directory, actors_of
from presence_actors.actors.node import NodeActor
from presence_actors.actors.settings import Secret, Settings
from presence_actors.config import ClusterConfig
from presence_actors.core.ids import NodeId

CONFIG = ClusterConfig(nodes=1)
#: Far below the longest pause between two rounds.
SOON_S = 5


class FakeNode:
    """Has the real `wait_for_change`, counts the calls of `describe`, and can fail."""

    def __init__(self) -> None:
        self.port = 1
        self.rounds = 0
        self.is_awaited = asyncio.Event()
        self.dies = asyncio.Event()
        self._version = 0

    def handle(self) -> SimpleNamespace:
        return SimpleNamespace(
            describe=SimpleNamespace(remote=self._count_round),
            set_directory=SimpleNamespace(remote=self._set_directory),
            wait_for_change=SimpleNamespace(remote=self._wait),
        )

    def _descriptions(self) -> list[Description]:
        one = Description("", "", "worker", "host", 1, self._version, ("h", self.port), None, None)
        return [
            msgspec.structs.replace(
                one,
                name=seat.node_name,
                node=NodeId(f"{seat.node_name}/01"),
                role=seat.role,
                actor="node-0",
            )
            for seat in actors_of(CONFIG)["node-0"]
        ]

    async def _count_round(self) -> list[Description]:
        self.rounds += 1
        return self._descriptions()

    async def _set_directory(self, directory: Directory) -> int:
        self._version = directory.version
        return self._version

    async def _wait(self, known: list[Description], timeout_s: float) -> None:
        self.is_awaited.set()
        if self.rounds > 1:
            await self.dies.wait()
            self.dies.clear()
            raise RayError
        await NodeActor.wait_for_change(self, known, timeout_s)


def test_a_settled_cluster_is_polled_only_after_a_change_or_a_death(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(supervisor, "is_restarted", lambda: False)
    monkeypatch.setattr(supervisor, "start_logging", lambda *_config, **_names: None)
    monkeypatch.setattr(supervisor, "exit_on_failure", lambda _task: None)
    monkeypatch.setattr(supervisor, "_CHECK_SECONDS", 0.01)

    async def scenario() -> None:
        node = FakeNode()
        monkeypatch.setattr(
            supervisor.actor_factory, "create_actor", lambda *_, **__: node.handle()
        )
        monkeypatch.setattr(supervisor.actor_factory, "machines", lambda _config: {})

        async def rounds_until_settled() -> int:
            await asyncio.wait_for(node.is_awaited.wait(), SOON_S)
            node.is_awaited.clear()
            await asyncio.sleep(0.1)
            return node.rounds

        settings = Settings(config=CONFIG, link_secret=Secret(b"s" * 32))
        actor = supervisor.SupervisorActor(settings)
        assert await rounds_until_settled() == 1
        node.port = 2
        assert await rounds_until_settled() == 2
        assert (await actor.directory()).workers[0].link_address == ("h", 2)
        node.dies.set()
        assert await rounds_until_settled() == 3

    asyncio.run(scenario())

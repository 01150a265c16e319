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
SETTINGS = Settings(config=CONFIG, link_secret=Secret(b"s" * 32))
#: Far below the longest pause between two rounds.
SOON_S = 5


class FakeNode:
    """Has the real `wait_for_change`, counts the calls of `describe`, and can fail."""

    def __init__(self) -> None:
        self.port = 1
        self.rounds = 0
        self.loses_a_call = False
        self.rounds_when_given_up = None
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
        if self.loses_a_call:
            self.loses_a_call = False
            try:
                await asyncio.Future()
            finally:
                self.rounds_when_given_up = self.rounds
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


@pytest.fixture
def node(monkeypatch):
    node = FakeNode()
    monkeypatch.setattr(supervisor, "is_restarted", lambda: False)
    monkeypatch.setattr(supervisor, "start_logging", lambda *_config, **_names: None)
    monkeypatch.setattr(supervisor, "exit_on_failure", lambda _task: None)
    monkeypatch.setattr(supervisor, "_CHECK_SECONDS", 0.01)
    monkeypatch.setattr(supervisor.actor_factory, "find_actor", lambda *_: node.handle())
    monkeypatch.setattr(supervisor.actor_factory, "store", lambda *_: None)
    monkeypatch.setattr(supervisor.actor_factory, "machines", lambda *_: {})
    return node


@pytest.mark.parametrize(("restart_ms", "waits"), [(10_000, False), (0, True)])
def test_only_a_long_silent_node_waits_for_a_lost_call(node, monkeypatch, restart_ms, waits):
    """Ray does not pass a call on to a process that has started after it."""
    monkeypatch.setattr(supervisor, "_RESTART_MS_MAX", restart_ms)
    node.loses_a_call = True

    async def scenario():
        actor = supervisor.SupervisorActor(SETTINGS)
        await asyncio.wait_for(node.is_awaited.wait(), SOON_S)
        assert (await actor.directory()).workers[0].link_address == ("h", 1)
        assert node.rounds_when_given_up == (0 if waits else 1)

    asyncio.run(scenario())


def test_a_settled_cluster_is_polled_only_after_a_change_or_a_death(node) -> None:
    async def scenario() -> None:
        async def rounds_until_settled() -> int:
            await asyncio.wait_for(node.is_awaited.wait(), SOON_S)
            node.is_awaited.clear()
            await asyncio.sleep(0.1)
            return node.rounds

        actor = supervisor.SupervisorActor(SETTINGS)
        assert await rounds_until_settled() == 1
        node.port = 2
        assert await rounds_until_settled() == 2
        assert (await actor.directory()).workers[0].link_address == ("h", 2)
        node.dies.set()
        assert await rounds_until_settled() == 3

    asyncio.run(scenario())

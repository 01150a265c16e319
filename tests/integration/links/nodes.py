"""Hubs on loopback that record their callbacks, for the tests in this folder."""

import asyncio
from collections.abc import AsyncIterator, Callable, Coroutine
from contextlib import asynccontextmanager
from typing import Any, Self

from presence_actors.core.ids import NodeId
from presence_actors.links.certificates import LinkTls
from presence_actors.links.connection import LinkInfo
from presence_actors.links.faults import LinkFaults
from presence_actors.links.hub import LinkHub
from presence_actors.links.link import LinkLimits
from presence_actors.runtime.clock import Clock

SECRET = b"a secret of the whole cluster"
#: The default timeout of a step.
STEP_SECONDS = 5.0

Scenario = Callable[[], Coroutine[Any, Any, None]]
Play = Callable[[Scenario], None]


class Node:
    """A hub with queues of its received frames, link changes and failures."""

    def __init__(  # noqa: PLR0913  # those of a hub
        self,
        node: str,
        *,
        secret: bytes = SECRET,
        port: int = 0,
        shards: int = 0,
        horizon_ms: int = 0,
        launch: str = "",
        limits: LinkLimits | None = None,
        faults: LinkFaults | None = None,
        tls: LinkTls | None = None,
        clock: Clock | None = None,
        trusts_network: bool = False,
    ) -> None:
        self.frames: asyncio.Queue[tuple[NodeId, bytes]] = asyncio.Queue()
        self.changes: asyncio.Queue[tuple[NodeId, bool, str]] = asyncio.Queue()
        #: The codes of failed connection attempts.
        self.failures: asyncio.Queue[str] = asyncio.Queue()
        self.port = port
        self.hub = LinkHub(
            node=NodeId(node),
            role="worker",
            cluster="demo",
            secret=secret,
            host="127.0.0.1",
            port=port,
            shards=shards,
            horizon_ms=horizon_ms,
            launch=launch,
            on_frame=lambda peer, payload: self.frames.put_nowait((peer, payload)),
            on_link=lambda *change: self.changes.put_nowait(change),
            limits=limits,
            faults=faults,
            tls=tls,
            clock=clock,
            trusts_network=trusts_network,
        )
        report = self.hub._report

        def note(name: str, code: str, reason: str) -> None:
            report(name, code, reason)
            self.failures.put_nowait(code)

        self.hub._report = note  # type: ignore[method-assign]

    async def __aenter__(self) -> Self:
        self.port = await self.hub.start()
        return self

    async def __aexit__(self, *_exc: object) -> None:
        async with asyncio.timeout(STEP_SECONDS):
            await self.hub.close()

    @property
    def address(self) -> tuple[str, int]:
        """The address that this node listens on."""
        return ("127.0.0.1", self.port)

    async def frame(self, seconds: float = STEP_SECONDS) -> tuple[NodeId, bytes]:
        """Wait for the next frame."""
        async with asyncio.timeout(seconds):
            return await self.frames.get()

    async def change(self, seconds: float = STEP_SECONDS) -> tuple[NodeId, bool, str]:
        """Wait for the next link to open or close."""
        async with asyncio.timeout(seconds):
            return await self.changes.get()

    async def failure(self) -> str:
        """Wait for the next failed attempt and return its code."""
        async with asyncio.timeout(STEP_SECONDS):
            return await self.failures.get()

    def info(self, name: str) -> LinkInfo:
        """Return the hub's view of one peer."""
        return next(info for info in self.hub.links() if info.name == name)


@asynccontextmanager
async def linked_pair(
    faults: LinkFaults | None = None, limits: LinkLimits | None = None
) -> AsyncIterator[tuple[Node, Node]]:
    """Yield the linked nodes `a/w0` and `a/w1`. `a/w0` dials and has the faults."""
    async with (
        Node("a/w1/01", limits=limits) as other,
        Node("a/w0/01", faults=faults, limits=limits) as one,
    ):
        one.hub.set_targets({"a/w1": other.address})
        assert await one.change() == ("a/w1/01", True, "open")
        assert await other.change() == ("a/w0/01", True, "open")
        yield one, other

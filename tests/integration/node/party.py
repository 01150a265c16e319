"""Stock and native clients of one test, in a namespace of its own."""

import asyncio
from collections.abc import Callable
from contextlib import AbstractAsyncContextManager, AsyncExitStack
from typing import Any, Self

from presence_actors.actors.cluster import Cluster
from presence_actors.actors.cluster_process import ClusterProcess
from presence_actors.client import PresenceClient, connect
from presence_actors.client.events import Event, Join, Leave, Update
from presence_actors.signing.tokens import mint
from tests.integration.node.conftest import TOKEN_KEY
from tests.integration.node.stock_client import STEP_SECONDS, Balancer, StockClient
from tests.integration.quick_zone import QuickZone
from tests.stories.stage import REAL_KNOBS

LOBBY = "room:lobby"
PACKAGES = ("phoenix-1-6", "phoenix-1-7", "phoenix-1-8")
SUPABASE = ("realtime-2-10", "realtime-2-99", "realtime-2-121")


class Native:
    """A client of the Python SDK in the lobby, and the events that it has received."""

    def __init__(self, client: PresenceClient) -> None:
        self.client = client
        self.received: list[Event] = []
        self._changed = asyncio.Event()
        self._listening = asyncio.create_task(self._listen())

    async def _listen(self) -> None:
        async for event in self.client.events():
            self.received.append(event)
            self._changed.set()

    async def end(self) -> None:
        await self.client.close()
        self._listening.cancel()
        await asyncio.gather(self._listening, return_exceptions=True)

    async def until(self, what: str, condition: Callable[[], Any]) -> None:
        """Wait until `condition` returns true, checking after each event."""
        try:
            async with asyncio.timeout(STEP_SECONDS):
                while not condition():
                    self._changed.clear()
                    await self._changed.wait()
        except TimeoutError:
            raise AssertionError(
                f"timed out waiting for: {what}; received {self.received[-8:]}"
            ) from None
        await asyncio.sleep(0)  # The state changes before `_listen` has had its turn.

    def there(self) -> dict[str, list[dict[str, object]]]:
        """Return the users in the lobby, with the metas of their devices."""
        found = self.client.machine.who(LOBBY)
        return {str(user): [entry.meta for entry in entries] for user, entries in found.items()}

    def sees(self, people: dict[str, list[dict[str, object]]]) -> bool:
        """Return whether exactly these users are in the lobby."""
        return self.there() == people

    def about(self, user: str) -> list[str]:
        """Return the types of the room events received about `user`, in order."""
        return [
            type(event).__name__
            for event in self.received
            if isinstance(event, Join | Update | Leave) and event.entry.key == user
        ]


class Party:
    """The clients of one test; each test has a namespace of its own."""

    def __init__(self, cluster: Cluster | ClusterProcess | QuickZone, name: str) -> None:
        self._cluster = cluster
        self._name = name
        self._stack = AsyncExitStack()
        self.urls: list[str] = []

    async def __aenter__(self) -> Self:
        self.urls = await asyncio.to_thread(lambda: self._cluster.gateway_urls)
        return self

    async def __aexit__(self, *_: object) -> None:
        await self._stack.aclose()

    def token(self, user: str) -> str:
        """Return a token for a user in this test's namespace."""
        return mint(user, key=TOKEN_KEY, namespace=self._name)

    async def stock(self, package: str, user: str, url: str, **params: Any) -> StockClient:
        """Return a stock client with an open socket."""
        if "auth_token" not in params:
            params["token"] = self.token(user)
        client = await self._stack.enter_async_context(StockClient(package, url, **params))
        return await client.connect()

    async def native(self, user: str, gateway: int, **meta: object) -> Native:
        """Return an SDK client that has joined the lobby."""
        urls = self.urls[gateway:] + self.urls[:gateway]
        client = connect(urls, self.token(user), knobs=REAL_KNOBS, timeout_s=20)
        native = Native(client)
        self._stack.push_async_callback(native.end)
        await client.open()
        await client.join("lobby", meta)
        return native

    async def front(self, first: int, *, sockets: bool = True) -> Balancer:
        """Return a balancer in front of all gateways that prefers gateway `first`."""
        urls = self.urls[first:] + self.urls[:first]
        return await self._stack.enter_async_context(Balancer(urls, sockets=sockets))

    async def enter[Guest: AbstractAsyncContextManager[Any]](self, client: Guest) -> Guest:
        """Enter a client's context, and exit it when the party ends."""
        return await self._stack.enter_async_context(client)

    def socket(self, gateway: int) -> str:
        """Return the URL of a gateway's Phoenix socket."""
        return f"{self.urls[gateway]}/socket"

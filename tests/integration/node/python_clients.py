"""Runs stock Python clients in this process, and records the calls of their handlers."""

import asyncio
import itertools
from collections.abc import Callable
from typing import Any, Self
from urllib.parse import urlencode

from phoenix_channels_python_client import (  # type: ignore[import-untyped]  # no marker
    PHXChannelsClient,
)
from realtime import AsyncRealtimeChannel, AsyncRealtimeClient, RealtimeSubscribeStates

from tests.integration.node.stock_client import STEP_SECONDS, HandlerCall


class _Recorder:
    """Records handler calls, and lets tests wait for them."""

    def __init__(self) -> None:
        self.received: list[HandlerCall] = []
        self._changed = asyncio.Event()

    def record(self, event: str, **more: Any) -> None:
        """Record a handler call."""
        self.received.append({"event": event, **more})
        self._changed.set()

    async def until(self, what: str, condition: Callable[[], Any]) -> None:
        """Wait until `condition` returns true, checking after each event."""
        try:
            async with asyncio.timeout(STEP_SECONDS):
                while not condition():
                    self._changed.clear()
                    await self._changed.wait()
        except TimeoutError:
            raise AssertionError(
                f"timed out waiting for: {what}; received {self.received[-12:]}"
            ) from None

    def of(self, *events: str, key: str | None = None) -> list[HandlerCall]:
        """Return the events of these types, optionally only those about `key`."""
        return [
            call
            for call in self.received
            if call["event"] in events and (key is None or call.get("key") == key)
        ]


class PythonRealtime:
    """A client of the `realtime` package in the lobby. Like an app, it tracks once subscribed.

    Args:
        base: The URL of a gateway, without a path.
        token: The user's token.
        meta: The meta to track.
    """

    def __init__(self, base: str, token: str, meta: dict[str, Any]) -> None:
        self.recorder = _Recorder()
        self.meta = meta
        self.client = AsyncRealtimeClient(f"{base}/realtime/v1", token=token)
        self.channel: AsyncRealtimeChannel | None = None
        self._tasks: set[asyncio.Task[None]] = set()

    async def __aenter__(self) -> Self:
        await self.client.connect()
        config = {"presence": {"key": "", "enabled": True}, "broadcast": {"ack": True}}
        options: Any = {"config": config}
        channel = self.channel = self.client.channel("lobby", options)
        record = self.recorder.record
        channel.on_presence_sync(lambda: record("sync"))
        channel.on_presence_join(
            lambda key, _current, joined: record("join", key=key, metas=list(joined))
        )
        channel.on_presence_leave(
            lambda key, _current, left: record("leave", key=key, metas=list(left))
        )
        channel.on_broadcast(
            "*", lambda said: record("broadcast", name=said["event"], payload=said["payload"])
        )
        await channel.subscribe(self._subscribed)
        await self.recorder.until("subscribed", lambda: self.recorder.of("subscribed"))
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.client.close()
        await asyncio.gather(*self._tasks, return_exceptions=True)

    def _subscribed(self, state: RealtimeSubscribeStates, _error: Exception | None) -> None:
        if state is RealtimeSubscribeStates.SUBSCRIBED:
            task = asyncio.create_task(self.track(self.meta))
            self._tasks.add(task)
        self.recorder.record(state.value.lower())

    async def track(self, meta: dict[str, Any]) -> None:
        """Track a new meta."""
        self.meta = meta
        if self.channel is not None:
            await self.channel.track(meta)

    def there(self) -> dict[str, int]:
        """Return the number of metas per key in the client's own state."""
        if self.channel is None:
            return {}
        return {key: len(metas) for key, metas in self.channel.presence_state().items()}

    async def until_there(self, **keys: int) -> None:
        """Wait until exactly these keys are present."""
        await self.recorder.until(f"{keys} are there", lambda: self.there() == keys)


class PythonPhoenix:
    """A client of the `phoenix-channels-python-client` package in the lobby.

    The package delivers only raw messages, so this class builds the presence state as Phoenix's own
    client does.

    Args:
        base: The URL of a gateway, without a path.
        token: The user's token.
        meta: The meta to track.
    """

    def __init__(self, base: str, token: str, meta: dict[str, Any]) -> None:
        self.recorder = _Recorder()
        shown = {f"meta[{name}]": str(value) for name, value in meta.items()}
        query = urlencode({"token": token, **shown})
        self.client = PHXChannelsClient(
            websocket_url=f"{base}/socket/websocket?{query}", api_key="unused"
        )
        self._state: dict[str, dict[str, Any]] = {}
        self._numbers = itertools.count()

    async def __aenter__(self) -> Self:
        await self.client.__aenter__()
        await self.client.subscribe_to_topic("room:lobby", self._message)
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.client.shutdown("the test is over")

    async def _message(self, message: Any) -> None:
        event, payload = str(message.event), message.payload
        if event == "presence_state":
            found = {key: _by_ref(one) for key, one in payload.items()}
            self._state, previous = found, self._state
            for key in sorted(found.keys() - previous.keys()):
                self.recorder.record("join", key=key)
            for key in sorted(previous.keys() - found.keys()):
                self.recorder.record("leave", key=key)
            self.recorder.record("sync")
        elif event == "presence_diff":
            for key, one in payload["joins"].items():
                self._state.setdefault(key, {}).update(_by_ref(one))
                self.recorder.record("join", key=key, metas=one["metas"])
            for key, one in payload["leaves"].items():
                for ref in _by_ref(one):
                    self._state[key].pop(ref, None)
                if not self._state[key]:
                    del self._state[key]
                self.recorder.record("leave", key=key, metas=one["metas"])
            self.recorder.record("sync")

    def there(self) -> dict[str, int]:
        """Return the number of metas per key."""
        return {key: len(metas) for key, metas in self._state.items()}

    async def until_there(self, **keys: int) -> None:
        """Wait until exactly these keys are present."""
        await self.recorder.until(f"{keys} are there", lambda: self.there() == keys)


def _by_ref(presence: Any) -> dict[str, Any]:
    return {meta["phx_ref"]: meta for meta in presence["metas"]}

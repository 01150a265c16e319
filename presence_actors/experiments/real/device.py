"""Drives a session machine on a real WebSocket, at the gateway that the schedule names.

The Python client would choose among the gateways of a zone by itself, and cannot change its zone.
"""

from __future__ import annotations

from collections.abc import Callable
from itertools import count
from random import Random
from typing import Final

import msgspec

from presence_actors.client.connector import Connector
from presence_actors.config import Knobs
from presence_actors.core.effects import (
    CloseConnection,
    OpenConnection,
    Presence,
    Say,
    SessionEffect,
    Tell,
)
from presence_actors.core.events import (
    AppAsked,
    ConnectFailed,
    ConnectionOpened,
    DeadlineReached,
    ServerSent,
    SessionEvent,
)
from presence_actors.core.ids import RequestId
from presence_actors.core.session import SessionMachine
from presence_actors.core.vocabulary import ClientMessage, Doubt, Statuses, StatusFrame
from presence_actors.runtime.host import MachineHost

__all__ = ["Device"]

_RECORDED_EVENTS: Final = 20


class _Jitter(Random):
    """Draws the waits of a session."""

    #: Makes every wait as short as possible. Set by a move, and cleared when the device dials.
    is_off = False

    def random(self) -> float:
        return 0.0 if self.is_off else super().random()


class Device:
    """One session, which connects at once. End it with `vanish`, also after a goodbye.

    Args:
        url: The gateway to use until `move`.
        token: The user's token.
        knobs: The client's settings.
        seed: Decides the jitter of heartbeats and reconnects.
        on_broken: Receives an unexpected error of the session machine.
        on_event: Receives the events for the application, and each status frame. A frame that only
            adds or removes `as_of` changes what the session shows, and causes no event.
    """

    def __init__(
        self,
        url: str,
        token: str,
        *,
        knobs: Knobs,
        seed: str,
        on_broken: Callable[[Exception], None],
        on_event: Callable[[Presence | StatusFrame], None] = lambda _event: None,
    ) -> None:
        self._url = url
        self._on_event = on_event
        self._jitter = _Jitter(seed)
        self._requests = count(1)
        self.machine = SessionMachine([url], token, device="desktop", knobs=knobs, rng=self._jitter)
        self._connector = Connector(self._receive)
        self._host: MachineHost[SessionEvent, SessionEffect] = MachineHost(
            self.machine,
            carry_out=self._carry_out,
            deadline_reached=DeadlineReached(),
            on_broken=on_broken,
            name="device",
            recorder_events_max=_RECORDED_EVENTS,
        )
        self._host.start()

    def ask(self, message: ClientMessage) -> None:
        """Submit a request, without waiting for its answer."""
        self._host.post(AppAsked(RequestId(next(self._requests)), message))

    async def move(self, url: str) -> None:
        """Abort the connection, and resume the session at another gateway without a wait."""
        self._url, self._jitter.is_off = url, True
        await self._connector.drop()

    async def vanish(self) -> None:
        """Abort the connection for good, without a goodbye."""
        self._host.close()
        await self._connector.abandon()

    def _receive(self, event: SessionEvent) -> None:
        if isinstance(event, ConnectionOpened | ConnectFailed):
            # The machine ignores a connection to any gateway but the one that it has asked for.
            event = msgspec.structs.replace(event, url=self.machine.inspect().url)
        self._host.post(event)
        if isinstance(event, ServerSent) and isinstance(event.message, StatusFrame):
            self._on_event(self.machine.status(event.message.user) or event.message)
        elif isinstance(event, ServerSent) and isinstance(event.message, Doubt | Statuses):
            for status in self.machine.statuses.values():
                self._on_event(status)

    def _carry_out(self, effect: SessionEffect) -> None:
        match effect:
            case OpenConnection():
                self._jitter.is_off = False
                self._connector.open(self._url)
            case CloseConnection(code=code, reason=reason, fallback=fallback):
                self._connector.close(code, reason, fallback=fallback)
            case Say(message=message):
                self._connector.send(message)
            case Tell(event=event):
                self._on_event(event)
            case _:
                pass  # The load is an open loop, and a device has no permits.

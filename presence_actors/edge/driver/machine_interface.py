"""The part of the gateway machine's interface that the edge uses."""

from __future__ import annotations

from typing import Protocol

from presence_actors.core.effects import GatewayEffect
from presence_actors.core.events import GatewayEvent
from presence_actors.core.instants import Instant, Now

__all__ = ["GatewayLike", "GatewayState"]


class GatewayState(Protocol):
    """The result of `inspect`: a Struct with at least this field."""

    @property
    def ready(self) -> bool:
        """Whether the gateway is ready for clients."""
        ...


class GatewayLike(Protocol):
    """The methods of the gateway machine that the driver calls."""

    @property
    def backlog(self) -> int:
        """The number of users in lists that wait to be loaded."""
        ...

    @property
    def patience_ms(self) -> int:
        """How long a `hello` may wait for admission before its client might give up."""
        ...

    def handle(self, event: GatewayEvent, now: Now) -> list[GatewayEffect]:
        """Handle one event and return its effects."""
        ...

    def deadline(self) -> Instant | None:
        """Return when to wake the machine, or None."""
        ...

    def inspect(self) -> GatewayState:
        """Return a summary of the machine's state, for operators."""
        ...

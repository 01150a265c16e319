"""The interface that lets one scenario run both in the simulated world and on real Ray.

`WorldStage` (in simulation/) uses the virtual clock. `RayStage` (in integration/ray/) uses actors,
sockets and real time. The times in a scenario are bounds for both.
"""

from collections.abc import Callable
from typing import Protocol

import msgspec

from presence_actors.client.events import Event
from presence_actors.config import Knobs
from presence_actors.core.vocabulary import Entry

__all__ = ["REAL_KNOBS", "STORY_KNOBS", "Person", "Stage"]

#: Short leases and grace periods in realistic proportions, so that each expires in a scenario.
STORY_KNOBS = Knobs(
    heartbeat_ms=1_000,
    client_lease_ms=4_000,
    grace_connection_ms=2_500,
    grace_gateway_ms=8_000,
    peer_silence_ms=2_000,
    unreachable_after_ms=4_000,
    unreachable_ms_max=40_000,
    reconnect_jitter_ms=1_500,
    reconnect_ms_max=5_000,
    startup_grace_ms=3_000,
)
#: Settings for real processes, which need longer to recover on a slow or busy machine.
REAL_KNOBS = msgspec.structs.replace(
    STORY_KNOBS, client_lease_ms=6_000, grace_connection_ms=4_000, grace_gateway_ms=16_000
)


class Person(Protocol):
    """A user's client on one device."""

    @property
    def name(self) -> str: ...

    @property
    def heard(self) -> list[Event]:
        """All events that the client has delivered to its application, in order."""
        ...

    async def join(self, room: str, **meta: object) -> None: ...

    async def update(self, room: str, **meta: object) -> None: ...

    async def leave(self, room: str) -> None: ...

    async def observe(self, room: str) -> None: ...

    async def watch(self, *users: str) -> None: ...

    async def set_status(self, status: str) -> None: ...

    async def set_intent(self, status: str, *, text: str = "") -> None: ...

    async def drop(self) -> None:
        """Drop the connection. The client reconnects automatically, to the next gateway."""
        ...

    async def freeze(self) -> None:
        """Stop sending permanently, but keep the connection open."""
        ...

    def who(self, room: str) -> dict[str, list[Entry]]: ...

    def status(self, user: str) -> str | None: ...


class Stage(Protocol):
    """A cluster of two workers, `w0` and `w1`, and two gateways, `g0` and `g1`.

    With a second zone there are `b/w0`, `b/w1`, `b/g0` and `b/g1` as well.
    """

    knobs: Knobs
    #: How long a mark may linger, because an earlier story on the same cluster has caused one.
    lingers_ms: int = 0

    @property
    def nodes(self) -> bool:
        """Whether `wN` and `gN` share a process, so that `kill` and `pause` affect both."""
        ...

    async def person(
        self,
        name: str,
        *,
        gateway: int,
        device: str = "desktop",
        zone: str = "a",
        stays: bool = False,
    ) -> Person:
        """Connect a client to a gateway. With `stays`, it has no other gateway to fall back on."""
        ...

    async def until(self, what: str, condition: Callable[[], bool], *, within_ms: int) -> int:
        """Wait for the condition and return the time taken. Fail with `what` on timeout."""
        ...

    async def elapse(self, span_ms: int) -> None: ...

    async def cut(self, left: list[str], right: list[str]) -> None: ...

    async def heal(self) -> None: ...

    async def kill(self, name: str, *, hard: bool) -> None:
        """Kill a process, with SIGKILL if `hard` and otherwise through Ray. It is restarted."""
        ...

    async def pause(self, name: str) -> None:
        """Stop a process as SIGSTOP does. Its connections stay open, and its input waits."""
        ...

    async def resume(self, name: str) -> None:
        """Let a paused process continue."""
        ...

    async def drain(self, gateway: str, *, spread_ms: int) -> None:
        """Drain a gateway: its clients move elsewhere, and it accepts no new ones."""
        ...

    async def end_drain(self, gateway: str) -> None:
        """Let a drained gateway accept clients again."""
        ...

    async def incarnation(self, name: str) -> str:
        """Return the current incarnation of a process."""
        ...

    async def homes(self, gateway: str) -> set[str]:
        """Return the workers that a gateway is attached to."""
        ...

    async def is_ready(self, worker: str) -> bool:
        """Return whether every replica of the worker is synced."""
        ...

    async def in_contact(self) -> bool:
        """Return whether every replica has a recent message from each of its peers."""
        ...

    async def replicas_agree(self) -> bool:
        """Return whether the replicas of every shard store the same rows."""
        ...

    async def sessions_at(self, gateway: str) -> int:
        """Return the number of sessions that the gateway holds."""
        ...

    async def end_zone(self, zone: str) -> None:
        """Kill a whole zone permanently."""
        ...

    async def retire_zone(self, zone: str) -> None:
        """Retire this zone in the other one, as an operator does when a zone will not return."""
        ...

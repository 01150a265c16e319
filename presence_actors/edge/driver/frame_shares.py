"""Keeps one user's frames from taking the whole process.

Her quota for a minute may arrive at once, on a thousand sockets. So she gets a share of the time,
and her further frames wait. No ordinary client comes near that.
"""

import asyncio
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass, field
from time import perf_counter
from typing import Final

from presence_actors.edge.driver.connection import Client

#: A user's frames take one part in this many of the time, and may be this far ahead of that.
_PARTS: Final = 5
_AHEAD_S: Final = 0.05
#: A frame that takes longer has met a stall, which is not its sender's doing.
_FRAME_S_MAX: Final = 0.02
#: What later ticks spend on each name of a subscription.
_NAME_S: Final = 0.000_02
_LOOK_S, _SWEEP_S = 0.02, 1.0
#: The memory for one user's waiting frames. Beyond: close 4529.
_HELD_BYTES_MAX: Final = 16 * 1024 * 1024
_FRAME_OVERHEAD_BYTES: Final = 64


@dataclass
class _Held:
    frames: dict[Client, deque[str | bytes]] = field(default_factory=dict)
    size: int = 0


class FrameShares:
    """Passes frames to `handle`, in the order of each connection."""

    def __init__(
        self,
        handle: Callable[[Client, str | bytes], None],
        clock: Callable[[], float] = perf_counter,
    ) -> None:
        self._handle = handle
        self._clock = clock
        #: By `Client.sender`: when her used time is paid for, and the frames that wait.
        self._paid_at: dict[int, float] = {}
        self._held: dict[int, _Held] = {}
        self._sweep_at = 0.0
        self._is_armed = False

    def take(self, client: Client, frame: str | bytes) -> bool:
        """Handle a frame now or later. Return False, and drop it, if too many wait."""
        sender, began = client.sender, self._clock()
        if began >= self._sweep_at:
            self._paid_at = {one: at for one, at in self._paid_at.items() if at > began}
            self._sweep_at = began + _SWEEP_S
        if self._has_time(sender, began) and sender not in self._held:
            self._run(client, frame, began)
            return True
        held = self._held.setdefault(sender, _Held())
        if held.size > _HELD_BYTES_MAX:
            return False
        held.frames.setdefault(client, deque()).append(frame)
        held.size += len(frame) + _FRAME_OVERHEAD_BYTES
        self._arm()
        return True

    def note_subscription(self, client: Client, names: int) -> None:
        """Count the work that a frame leaves to later ticks."""
        self._charge(client.sender, names * _NAME_S, self._clock())

    def flush(self, client: Client) -> None:
        """Handle the waiting frames of a connection that ends, since one may be its goodbye."""
        held = self._held.get(client.sender)
        while held is not None and client in held.frames:
            self._handle_next(held, client)

    def _has_time(self, sender: int, now: float) -> bool:
        return self._paid_at.get(sender, now) < now + _AHEAD_S

    def _run(self, client: Client, frame: str | bytes, began: float) -> None:
        self._handle(client, frame)
        now = self._clock()
        self._charge(client.sender, min(now - began, _FRAME_S_MAX), now)

    def _charge(self, sender: int, cost_s: float, now: float) -> None:
        self._paid_at[sender] = max(self._paid_at.get(sender, now), now) + _PARTS * cost_s

    def _arm(self) -> None:
        if self._held and not self._is_armed:
            self._is_armed = True
            asyncio.get_running_loop().call_later(_LOOK_S, self._run_round)

    def _run_round(self) -> None:
        self._is_armed = False
        for sender, held in list(self._held.items()):
            while held.frames and self._has_time(sender, self._clock()):
                self._handle_next(held, next(iter(held.frames)))
            if not held.frames:
                del self._held[sender]
        self._arm()

    def _handle_next(self, held: _Held, client: Client) -> None:
        frames = held.frames.pop(client)
        frame = frames.popleft()
        held.size -= len(frame) + _FRAME_OVERHEAD_BYTES
        if frames:
            held.frames[client] = frames  # Behind her other connections.
        self._run(client, frame, self._clock())

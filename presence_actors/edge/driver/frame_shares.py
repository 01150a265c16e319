"""Keeps one user's frames from taking the whole process.

Her quota for a minute may arrive at once, on a thousand sockets. So she gets a slice of time, and
her further frames wait for the next round. No ordinary client comes near that.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass, field
from time import perf_counter
from typing import Final

from presence_actors.edge.driver.connection import Client

__all__ = ["FrameShares"]

#: The time for one user's frames in a round. Ticks take as much again for what these have caused.
_SLICE_S: Final = 0.01
_ROUND_S: Final = 0.05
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
        #: By `Client.sender`: the time used in this round, and the frames that wait.
        self._used_s: dict[int, float] = {}
        self._held: dict[int, _Held] = {}
        self._round_ends = 0.0
        self._is_armed = False

    def take(self, client: Client, frame: str | bytes) -> bool:
        """Handle a frame now or later. Return False, and drop it, if too many wait."""
        sender, began = client.sender, self._clock()
        if began >= self._round_ends:
            self._used_s, self._round_ends = {}, began + _ROUND_S
        used_s = self._used_s.get(sender, 0.0)
        if used_s < _SLICE_S and sender not in self._held:
            self._handle(client, frame)
            self._used_s[sender] = used_s + self._clock() - began
            return True
        held = self._held.setdefault(sender, _Held())
        if held.size > _HELD_BYTES_MAX:
            return False
        held.frames.setdefault(client, deque()).append(frame)
        held.size += len(frame) + _FRAME_OVERHEAD_BYTES
        self._arm()
        return True

    def flush(self, client: Client) -> None:
        """Handle the waiting frames of a connection that ends, since one may be its goodbye."""
        held = self._held.get(client.sender)
        while held is not None and client in held.frames:
            self._handle_next(held, client)

    def _arm(self) -> None:
        if self._held and not self._is_armed:
            self._is_armed = True
            asyncio.get_running_loop().call_later(_ROUND_S - _SLICE_S, self._run_round)

    def _run_round(self) -> None:
        self._is_armed = False
        for sender, held in list(self._held.items()):
            until = self._clock() + _SLICE_S
            while held.frames and self._clock() < until:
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
        self._handle(client, frame)

"""Chooses the clients that change, and accounts for every delivery of their changes."""

from __future__ import annotations

import random
from collections import deque
from collections.abc import Sequence

import msgspec
import numpy as np
from numpy.typing import NDArray

from presence_actors.bench.errors import InvalidRun

__all__ = ["Deliveries", "account", "random_senders"]


def random_senders(clients: int, count: int, rng: random.Random) -> list[int]:
    """Return the sender of each of `count` changes.

    A sender is drawn from the clients that sent none of the last `clients // 2` changes. Otherwise
    two changes of one client could fall into one tick, and the service would deliver only one.
    """
    available = list(range(clients))
    resting: deque[int] = deque()
    senders = []
    for _ in range(count):
        sender = available.pop(rng.randrange(len(available)))
        senders.append(sender)
        resting.append(sender)
        if len(resting) > clients // 2:
            available.append(resting.popleft())
    return senders


class Deliveries(msgspec.Struct, frozen=True, kw_only=True):
    """The deliveries of one section."""

    #: One for each change and each member of its room, from the time when the change was due.
    latencies_ms: NDArray[np.float64]
    #: How many of them arrived only as part of a later change of the same client.
    merged: int


def account(senders: Sequence[int], rate: float, latencies: bytes) -> Deliveries:
    """Give every delivery a latency.

    A service that falls behind may merge two changes of one client. The earlier change then counts
    as delivered with the later one. Otherwise the slowest deliveries would be left out.

    Args:
        senders: The sender of each change.
        rate: Changes per second.
        latencies: The load generator's `Result.latencies`.

    Raises:
        InvalidRun: A member received neither a change nor a later one of the same client.
    """
    table = np.frombuffer(latencies, dtype=np.int64).reshape(len(senders), -1) / 1e6
    missing = table == 0
    incomplete = missing.any(axis=1)
    next_change: dict[int, int] = {}
    for change in reversed(range(len(senders))):
        sender = senders[change]
        if incomplete[change]:
            later = next_change.get(sender)
            if later is None:
                raise InvalidRun(f"the last change of client {sender} did not reach its whole room")
            members = missing[change]
            table[change, members] = table[later, members] + (later - change) * 1e3 / rate
        next_change[sender] = change
    return Deliveries(latencies_ms=table.ravel(), merged=int(missing.sum()))

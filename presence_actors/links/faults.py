"""Injects partitions, delay and loss into a hub's own links, per peer and direction.

A partition is silent. It drops everything, including keep-alives and handshakes, and hides the end
of a connection. It is therefore detected like a real one: by silence, and by connection attempts
that time out. A partition in either direction prevents new connections.

Faults are for experiments. A hub accepts them only if it listens on loopback.
"""

import random
from collections.abc import Callable
from typing import Literal, get_args

import msgspec

from presence_actors.errors import UsageError

Direction = Literal["in", "out", "both"]
OneWay = Literal["in", "out"]


class LinkFault(msgspec.Struct, frozen=True):
    """The faults in one direction of the links with one peer."""

    peer: str
    direction: OneWay
    cut: bool = False
    delay_ms: int = 0
    loss: float = 0.0


class LinkFaults:
    """The faults of one hub; they may be changed at any time.

    Args:
        seed: Decides which frames are lost.
    """

    def __init__(self, seed: int = 0) -> None:
        self._rng = random.Random(seed)  # noqa: S311  # repeatable on purpose
        self._faults: dict[tuple[str, OneWay], LinkFault] = {}
        #: Callbacks waiting for a partition to heal, by peer.
        self._waiting: dict[str, list[Callable[[], None]]] = {}
        #: The frames that were dropped or delayed, and the connection attempts that were blocked.
        self.hits = 0

    def cut(self, peer: str, direction: Direction = "both") -> None:
        """Drop everything that comes from ("in") or goes to ("out") the peer with this name."""
        for key in _keys(peer, direction):
            self._faults[key] = msgspec.structs.replace(self._fault(key), cut=True)

    def delay(self, peer: str, delay_ms: int, direction: Direction = "both") -> None:
        """Delay every frame, preserving their order."""
        if delay_ms < 0:
            raise UsageError(f"a delay of {delay_ms} ms is below 0")
        for key in _keys(peer, direction):
            self._faults[key] = msgspec.structs.replace(self._fault(key), delay_ms=delay_ms)

    def loss(self, peer: str, fraction: float, direction: Direction = "both") -> None:
        """Drop this fraction of the frames, chosen by the seeded generator."""
        if not 0.0 <= fraction <= 1.0:
            raise UsageError(f"a loss of {fraction} is not between 0 and 1")
        for key in _keys(peer, direction):
            self._faults[key] = msgspec.structs.replace(self._fault(key), loss=fraction)

    def heal(self, peer: str | None = None) -> None:
        """Remove all faults for this peer, or for all peers."""
        for key in [key for key in self._faults if peer in (None, key[0])]:
            del self._faults[key]
        for name in [name for name in self._waiting if peer in (None, name)]:
            for callback in self._waiting.pop(name):
                callback()

    def describe(self) -> list[LinkFault]:
        """Return the active faults, sorted by peer and direction."""
        return [self._faults[key] for key in sorted(self._faults)]

    def is_cut(self, peer: str | None, direction: OneWay) -> bool:
        """Return whether this direction is partitioned."""
        return peer is not None and self._fault((peer, direction)).cut

    def blocks_connecting(self, peer: str | None) -> bool:
        """Return whether a partition prevents new connections."""
        return self.is_cut(peer, "in") or self.is_cut(peer, "out")

    def delay_ms(self, peer: str | None, direction: OneWay) -> int:
        """Return the delay for a frame."""
        return 0 if peer is None else self._fault((peer, direction)).delay_ms

    def loses(self, peer: str | None, direction: OneWay) -> bool:
        """Decide at random whether the next frame is lost."""
        fraction = 0.0 if peer is None else self._fault((peer, direction)).loss
        return fraction > 0 and self._rng.random() < fraction

    def after_heal(self, peer: str, callback: Callable[[], None]) -> None:
        """Call back once the faults with this peer have ended."""
        self._waiting.setdefault(peer, []).append(callback)

    def _fault(self, key: tuple[str, OneWay]) -> LinkFault:
        return self._faults.get(key) or LinkFault(*key)


def _keys(peer: str, direction: Direction) -> list[tuple[str, OneWay]]:
    if direction not in get_args(Direction):
        raise UsageError(f"there is no direction {direction!r}", remedy="use in, out or both")
    both: list[OneWay] = ["in", "out"]
    return [(peer, one_way) for one_way in both if direction in ("both", one_way)]

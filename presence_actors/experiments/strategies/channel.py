"""Delivers items between two ends, in order and at least once, with the timing of our gossip.

An end numbers its items, and sends them again from the last acknowledged one when the peer reports
a gap. An idle end sends empty frames, which reveal the loss of a last frame. An end whose peer is
silent sends only those. An item replaces the unacknowledged item of its key, so a backlog holds
only the difference.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable
from typing import Generic, TypeVar

import msgspec

from presence_actors.experiments.schedule import Link
from presence_actors.experiments.strategies.world import World

__all__ = ["Channel", "Frame"]

Item = TypeVar("Item")
Note = TypeVar("Note")


class Frame(msgspec.Struct, Generic[Item, Note], frozen=True, array_like=True):
    """The sender's items with numbers above `base` and up to `top`."""

    base: int
    top: int
    #: The number up to which the sender has the receiver's items.
    acknowledged: int
    #: How often the sender has gone back to resend.
    attempt: int
    #: The `attempt` of the last frame that the sender refused because it left a gap. Otherwise
    #: each report of one gap would cause a resend.
    refused: int | None
    items: list[Item]
    #: The model's sign of life.
    note: Note


class Channel(Generic[Item, Note]):
    """One end of a connection.

    Args:
        world: Carries the frames.
        link: The site of this end, and the site of the other end.
        decoder: Decodes the frames.
        note: Returns the note for a frame that is being sent.
        receive: Takes the items and the note of each frame that leaves no gap.
    """

    def __init__(
        self,
        world: World,
        link: Link,
        decoder: msgspec.msgpack.Decoder[Frame[Item, Note]],
        note: Callable[[], Note],
        receive: Callable[[list[Item], Note], None],
    ) -> None:
        self._world = world
        self._link = link
        self._decoder = decoder
        self._note = note
        self._receive = receive
        self._peer = self
        #: {key: (number, item)}, in order of number.
        self._unacknowledged: dict[Hashable, tuple[int, Item]] = {}
        #: The numbers of the last item put, sent, acknowledged by the peer, and received from it.
        self._top = self._sent = self._acknowledged = self._received = 0
        self._sent_ms = self._received_ms = 0
        #: Set when a frame is scheduled, cleared when it is sent.
        self._is_due = False
        self._attempt = 0
        self._refused: int | None = None

    def connect(self, peer: Channel[Item, Note]) -> None:
        """Start sending to the other end, which must connect to this one too."""
        self._peer = peer
        self._world.every(self._world.knobs.gossip_idle_ms, self._send_soon)

    @property
    def silence_ms(self) -> int:
        """The time since the last frame from the peer."""
        return self._world.now - self._received_ms

    def put(self, key: Hashable, item: Item) -> None:
        """Send an item."""
        self._top += 1
        self._unacknowledged.pop(key, None)
        self._unacknowledged[key] = (self._top, item)
        if not self._is_peer_silent:
            self._send_soon()

    def clear(self) -> None:
        """Give up the unacknowledged items."""
        self._unacknowledged.clear()

    @property
    def _is_peer_silent(self) -> bool:
        knobs = self._world.knobs
        return self.silence_ms > knobs.peer_silence_ms + 2 * knobs.gossip_idle_ms

    def _send_soon(self) -> None:
        if not self._is_due:
            self._is_due = True
            earliest_ms = self._sent_ms + self._world.knobs.gossip_interval_ms
            self._world.at(max(self._world.now, earliest_ms), self._send)

    def _send(self) -> None:
        self._is_due, self._sent_ms = False, self._world.now
        base = self._top if self._is_peer_silent else self._sent
        self._sent = self._top
        items = [item for number, item in self._unacknowledged.values() if number > base]
        frame = Frame(
            base, self._top, self._received, self._attempt, self._refused, items, self._note()
        )
        self._world.send(self._link, msgspec.msgpack.encode(frame), self._peer.on_frame)

    def on_frame(self, data: bytes) -> None:
        """Handle a frame of the other end."""
        frame = self._decoder.decode(data)
        if frame.refused == self._attempt or self._is_peer_silent:
            self._attempt += 1
            self._sent = frame.acknowledged
            self._send_soon()
        self._received_ms = self._world.now
        if frame.acknowledged > self._acknowledged:
            self._acknowledged = frame.acknowledged
            self._unacknowledged = {
                key: numbered
                for key, numbered in self._unacknowledged.items()
                if numbered[0] > frame.acknowledged
            }
        if frame.base > self._received:
            self._refused = frame.attempt
            self._send_soon()
            return
        items = frame.items if frame.top > self._received else []
        self._received = frame.top
        if items:
            self._send_soon()
        self._receive(items, frame.note)

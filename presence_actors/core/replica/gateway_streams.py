"""The streams of a worker to its gateways: one for each gateway incarnation, for all shards."""

from __future__ import annotations

from presence_actors.config import Knobs
from presence_actors.core.effects import Send
from presence_actors.core.ids import NodeId, name_of
from presence_actors.core.instants import Instant
from presence_actors.core.shared.reliable_stream import Stream

__all__ = ["GatewayStreams"]


class GatewayStreams:
    """Keeps the newest stream of each gateway, even if it has ended.

    Otherwise a retransmission could open an ended stream again, with its numbers starting over.
    """

    def __init__(self, knobs: Knobs) -> None:
        self._knobs = knobs
        #: {gateway: (its newest stream, when its last message arrived)}.
        self._streams: dict[NodeId, tuple[Stream, Instant]] = {}

    def note_message(self, gateway: NodeId, number: int, now: Instant) -> Stream | None:
        """Return the stream that a message names, or None if a newer stream has replaced it."""
        stream, _ = self._streams.get(gateway, (None, now))
        if stream is not None and number < stream.number:
            return None
        if stream is None:
            self._forget_others(gateway, now)
        elif number > stream.number:
            stream.is_open = False
        if stream is None or number > stream.number:
            stream = Stream(gateway, number, resend_ms=self._knobs.resend_ms)
        self._streams[gateway] = stream, now
        return stream

    def _forget_others(self, gateway: NodeId, now: Instant) -> None:
        """Drop the streams of a gateway's other incarnations that have long been silent."""
        for other, (stream, contact) in list(self._streams.items()):
            if name_of(other) == name_of(gateway) and now - contact > self._knobs.outlasts_ms:
                stream.is_open = False
                del self._streams[other]

    def deadline(self, now: Instant) -> Instant | None:
        """Return when the next retransmission or acknowledgement is due."""
        due = (
            stream.deadline()
            for stream, contact in self._streams.values()
            if stream.is_open and now - contact < self._knobs.gateway_lease_ms
        )
        return min((at for at in due if at is not None), default=None)

    def take_segments(self, now: Instant) -> list[Send]:
        """Return the segments that are due. Nothing is retransmitted to a silent gateway."""
        return [
            Send(name_of(stream.peer), list(segments))
            for stream, contact in self._streams.values()
            if stream.is_open
            and (
                segments := stream.take_segments(
                    now, repeats=now - contact < self._knobs.gateway_lease_ms
                )
            )
        ]

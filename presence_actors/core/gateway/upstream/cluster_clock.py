"""Corrects a gateway's wall clock by the clocks of the workers."""

from presence_actors.core.gateway.context import Context
from presence_actors.core.ids import NodeName, name_of
from presence_actors.core.instants import WallMs
from presence_actors.core.messages import BeatAck


class ClusterClock:
    """Bounds each worker's clock by the round trip of a beat. A delay only widens the bounds.

    Intents are ordered by their time. Replicas stop writing when their clock is wrong, and gateways
    do not. Without the correction, every intent through a gateway with a slow clock would lose.
    """

    def __init__(self, context: Context) -> None:
        self._context = context
        #: Per worker that can write, the least and greatest offset of its clock from our instants.
        self._offsets: dict[NodeName, tuple[int, int]] = {}

    def note(self, ack: BeatAck) -> None:
        """Record the time in a worker's answer to a beat."""
        now = self._context.now
        if ack.ready and ack.wall is not None and ack.beat_sent <= now.instant:
            self._offsets[name_of(ack.worker)] = (ack.wall - now.instant, ack.wall - ack.beat_sent)

    def wall(self) -> WallMs:
        """Return our wall time, clamped between the slowest and the fastest worker's."""
        now = self._context.now
        if not self._offsets:
            return now.wall
        earliest = now.instant + min(least for least, _ in self._offsets.values())
        latest = now.instant + max(greatest for _, greatest in self._offsets.values())
        return WallMs(max(earliest, min(now.wall, latest)))

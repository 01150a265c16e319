"""Adds the marks of doubt to published frames, which all leave through `Doubts.deliver`."""

from __future__ import annotations

from collections import OrderedDict

import msgspec

from crdt import Row
from presence_actors.core import limits
from presence_actors.core.effects import Deliver
from presence_actors.core.gateway.clients.connection import Connection
from presence_actors.core.gateway.clients.friend_lists import FriendLists
from presence_actors.core.gateway.state import GatewayState
from presence_actors.core.gateway.topics.schedule import TOPIC_WORK
from presence_actors.core.ids import ConnectionId, ShardId, Topic
from presence_actors.core.instants import Instant
from presence_actors.core.messages import Changed
from presence_actors.core.shared.lease import NEVER, LeaseTable, Timer
from presence_actors.core.values import LeaveReason, decode_end
from presence_actors.core.vocabulary import Doubt, StatusFrame, UserStatus

__all__ = ["Doubts"]

_TIMEOUTS = (LeaveReason.TIMEOUT, LeaveReason.REPLACED)


class Doubts:
    """Tells subscribers, in slices, that no `offline` is certain while a server is silent.

    Published statuses have no mark. A client with `DOUBT_CAP` gets one `Doubt` frame when the mark
    comes or goes. For the others, each `offline` frame gets `as_of`, and is sent again when that
    changes. Hidden users take the same path as absent ones.

    Stock clients have no marks, so a timeout during a silence leaves a room a moment late. The
    session may have resumed at a gateway that had no replica either, and that is about to announce
    it. A session that is known to have resumed stays in its rooms for the whole doubt.
    """

    def __init__(self, gateway: GatewayState, lists: FriendLists) -> None:
        self._gateway = gateway
        #: The timers of `update` and of `repeat`.
        self.timer, self.repeat_timer = Timer(), Timer()
        #: Set when the silent servers may have changed. Cleared by `update`.
        self.is_outdated = False
        #: The connections that take `Doubt` frames.
        self._capable: dict[ConnectionId, None] = {}
        #: The other connections, and those that are still to be sent their offline users again.
        self._others: dict[ConnectionId, Connection] = {}
        self._repeats: OrderedDict[ConnectionId, Connection] = OrderedDict()
        self._lists = lists
        #: The tombstones that are held back, each with when it is due.
        self._held: LeaseTable[Row] = LeaseTable()
        #: Whether the last tick had no room for all of those that were due.
        self._is_releasing = False
        #: Per shard that was cut off: until when its tombstones stay held back.
        self._stays: dict[ShardId, Instant] = {}

    def add(self, connection: Connection) -> None:
        """Add a connection that takes no `Doubt` frames so far."""
        self._others[connection.id] = connection

    def note_capable(self, connection: ConnectionId) -> None:
        """Send `Doubt` frames to a connection, beginning with the present doubt."""
        self._capable[connection] = None
        self._others.pop(connection).takes_doubt = True
        if (since := self._gateway.upstreams.silence.since) is not None:
            self._gateway.send(connection, Doubt(as_of=since))

    def forget(self, connection: ConnectionId) -> None:
        """Remove a connection."""
        self._capable.pop(connection, None)
        self._others.pop(connection, None)
        self._repeats.pop(connection, None)

    def screen(self, changed: Changed) -> Changed:
        """Return changes without the timeouts that are held back."""
        if self._gateway.upstreams.silence.since is None:
            return changed
        for row in changed.rows:
            view = None if row.live else self._gateway.subscriptions.room(Topic(row.key[0]))
            is_shown = view is not None and row.key in view.published.entries
            if view is not None and is_shown and decode_end(row.value).reason in _TIMEOUTS:
                view.held[row] = None
                self._held.renew(row, self._due(row))
        rows = [row for row in changed.rows if row not in self._held]
        return msgspec.structs.replace(changed, rows=rows)

    def _due(self, row: Row) -> Instant:
        gateway = self._gateway
        if decode_end(row.value).reason == LeaveReason.REPLACED:
            return gateway.after(gateway.knobs.unreachable_ms_max)
        return gateway.after(gateway.knobs.unreachable_after_ms)

    def update(self) -> bool:
        """Begin to tell subscribers of a changed silence. Return whether the mark has changed."""
        gateway = self._gateway
        silence = gateway.upstreams.silence
        if not (self.is_outdated or self._held or self._is_releasing or silence.ends_at):
            return False
        since, before, self.is_outdated = silence.since, (silence.names, silence.ends_at), False
        # The mark must outlast the changes that it covers.
        gateway.upstreams.note_silences(may_end=not gateway.subscriptions.schedule.is_behind)
        self._release_due()
        self.timer.wake(gateway.now.instant if self._is_releasing else silence.ends_at)
        if (since, before) != (silence.since, (silence.names, silence.ends_at)):
            gateway.subscriptions.review_rooms()
        if since != silence.since:
            self._repeats.update(self._others)
            self.repeat_timer.wake()
            if self._capable:
                gateway.effects.append(Deliver([*self._capable], Doubt(as_of=silence.since)))
        return since != silence.since

    def _release_due(self) -> None:
        """Merge the next tombstones that have been held back for long enough."""
        gateway = self._gateway
        silence, now = gateway.upstreams.silence, gateway.now
        for upstream in filter(lambda one: one.health.cut_off, gateway.upstreams.by_shard):
            self._stays[upstream.shard] = gateway.after(gateway.knobs.unreachable_after_ms)
        limit = limits.WORK_PER_TICK // TOPIC_WORK
        due = self._held.take_expired(now.instant if silence.since else NEVER, at_most=limit)
        self._is_releasing = len(due) == limit
        for row in due:
            stays = self._stays.get(gateway.upstreams.of(Topic(row.key[0])).shard)
            if silence.since and stays and stays > now.instant:
                self._held.renew(row, stays)
            else:
                gateway.subscriptions.merge_late(row)

    def deliver(self, frames: list[Deliver]) -> None:
        """Send the frames of a tick with their marks."""
        if self._gateway.upstreams.silence.since is None:
            self._gateway.effects.extend(frames)
        else:
            for frame in frames:
                self._deliver_marked(frame)

    def repeat(self) -> None:
        """Send the next connections their offline users again."""
        scheduler = self._gateway.scheduler
        while self._repeats and scheduler.work > 0:
            scheduler.work -= self._lists.repeat_offline(self._repeats.popitem(last=False)[1])
        if self._repeats:
            self.repeat_timer.wake()

    def _deliver_marked(self, frame: Deliver) -> None:
        status, effects = frame.message, self._gateway.effects
        if not isinstance(status, StatusFrame) or status.status != UserStatus.OFFLINE:
            effects.append(frame)
            return
        if plain := [one for one in frame.connections if one in self._capable]:
            effects.append(Deliver(plain, status))
        if others := [one for one in frame.connections if one not in self._capable]:
            effects.append(Deliver(others, self._gateway.subscriptions.reporter.marked(status)))

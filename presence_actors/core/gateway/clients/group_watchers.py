"""Sends connections the counts and the windows of the groups that they watch.

A watcher gets its first frames as soon as the group has loaded. Changes go out in *rounds*, at
fixed times and by the groups' names, and a frame has the whole state. So neither the time nor the
order of frames can tell that a hidden user has done anything. Only a doubt waits for no round.
"""

from collections.abc import Iterable, Sequence
from typing import Final

from presence_actors.core.effects import Deliver
from presence_actors.core.gateway.clients.connection import Connection
from presence_actors.core.gateway.state import GatewayState
from presence_actors.core.gateway.topics.group_index import GroupIndex, Person
from presence_actors.core.grants import GROUP
from presence_actors.core.ids import ConnectionId, Topic
from presence_actors.core.instants import JITTER_MS
from presence_actors.core.limits import BRIEF_STALL_MS, GROUP_ROUND_MS
from presence_actors.core.shared.groups import group_topic
from presence_actors.core.shared.lease import NEVER
from presence_actors.core.vocabulary import GroupCounts, Members, Window

#: A connection gets all frames of a round in one write, so this many are one unit of work.
_WATCHERS_PER_WORK: Final = 16
#: The time between rounds just after a stall, since its changes have waited already.
_WAKING_ROUND_MS: Final = 250


class _Audience:
    """The watchers of one group."""

    __slots__ = ("counts", "new", "windows")

    def __init__(self) -> None:
        #: Those that wait for their first frames.
        self.new: dict[ConnectionId, None] = {}
        #: What the others were last sent, and the windows of all that have any.
        self.counts: dict[ConnectionId, GroupCounts | None] = {}
        self.windows: dict[ConnectionId, dict[Window, Members | None]] = {}


class GroupWatchers:
    """Serves `Connection.groups`, from `start` until `stop`."""

    def __init__(self, gateway: GatewayState) -> None:
        self._gateway, self._groups = gateway, gateway.groups
        self.timer = gateway.groups.timer
        self._audiences: dict[GroupIndex, _Audience] = {}
        #: The groups with new watchers.
        self._awaited: dict[GroupIndex, None] = {}
        #: The groups of the present round, each with whether it may wait for members to load.
        self._due: dict[GroupIndex, bool] = {}
        self._round_at = NEVER

    def start(self, connection: Connection, topics: Iterable[Topic]) -> None:
        """Send a connection these of its groups, unless it gets them already."""
        for topic in topics:
            index = self._groups.by_topic.get(records := _records_of(topic))
            audience = None if index is None else self._audiences.get(index)
            if audience and (connection.id in audience.counts or connection.id in audience.new):
                continue
            index = self._groups.open(records)
            audience = self._audiences.setdefault(index, audience or _Audience())
            audience.new[connection.id] = self._awaited[index] = None
            if windows := connection.groups[topic]:
                audience.windows[connection.id] = dict.fromkeys(windows)
            self.timer.wake()

    def stop(self, connection: Connection, topics: Iterable[Topic]) -> None:
        """Stop sending a connection those of these groups that it gets."""
        for topic in filter(connection.groups.__contains__, topics):
            index = self._groups.by_topic.get(_records_of(topic))
            if index is None or (audience := self._audiences.get(index)) is None:
                continue
            if connection.id in audience.counts or connection.id in audience.new:
                for table in (audience.new, audience.counts, audience.windows):
                    table.pop(connection.id, None)
                self._groups.release(index)
            if not audience.new:
                self._awaited.pop(index, None)
            if not (audience.new or audience.counts):
                del self._audiences[index]
                self._due.pop(index, None)

    def note_blocks(self, connection: Connection) -> None:
        """Apply a connection's changed blocks in the next round."""
        for topic in connection.groups:
            if (index := self._groups.by_topic.get(_records_of(topic))) is not None:
                self._groups.changed[index] = None
                self.timer.wake()

    def review_doubt(self) -> None:
        """Tell all watchers at once if the doubt has grown."""
        if self._groups.review_doubt():
            self._due = dict.fromkeys(_by_name(self._audiences), False)
            self.timer.wake()

    def run_due(self) -> None:
        """Update the indexes, and send the frames that are due."""
        groups, now, scheduler = self._groups, self._gateway.now, self._gateway.scheduler
        granted = scheduler.work
        groups.update()
        scheduler.work = max(scheduler.work, granted // 2 + 1)  # A large load must delay no round.
        if now.instant >= self._round_at:
            changed = _by_name(filter(self._audiences.__contains__, groups.changed))
            self._due = dict.fromkeys(changed, True) | dict.fromkeys(self._due, False)
            self._round_at, groups.changed = NEVER, {}
        for index, may_wait in [*self._due.items()]:
            if scheduler.work > 0 and (not may_wait or index.is_settled(groups.doubted)):
                del self._due[index]
                self._publish(index, [*self._audiences[index].counts])
        for index in [*self._awaited]:
            if scheduler.work > 0 and index.is_settled(groups.doubted):
                del self._awaited[index]
                audience = self._audiences[index]
                new, audience.new = [*audience.new], {}
                audience.counts.update(dict.fromkeys(new))
                self._publish(index, new)
        if scheduler.work <= 0:
            self.timer.wake()
        if self._round_at == NEVER and (groups.changed or self._due):
            is_waking = self._gateway.stall_guard.is_waking(now.instant, after_ms=BRIEF_STALL_MS)
            round_ms = _WAKING_ROUND_MS if is_waking else GROUP_ROUND_MS
            self._round_at = now.next_multiple(round_ms, after_ms=2 * JITTER_MS)
        self.timer.wake(self._round_at)

    def _publish(self, index: GroupIndex, connections: list[ConnectionId]) -> None:
        """Send these watchers what differs from their last frames."""
        blocks = self._gateway.subscriptions.blocks
        by_mask: dict[tuple[Person, ...], list[ConnectionId]] = {(): connections}
        if blocks:
            by_mask[()] = [one for one in connections if one not in blocks]
            for one in filter(blocks.__contains__, connections):
                by_mask.setdefault(index.mask(blocks[one].hidden), []).append(one)
        self._gateway.scheduler.work -= len(by_mask) + len(connections) // _WATCHERS_PER_WORK
        for mask, watchers in by_mask.items():
            self._publish_masked(index, watchers, mask)

    def _publish_masked(
        self, index: GroupIndex, watchers: list[ConnectionId], mask: Sequence[Person]
    ) -> None:
        audience, doubted = self._audiences[index], self._groups.doubted
        counts, sent = index.counts(doubted, mask), audience.counts
        if behind := [one for one in watchers if sent[one] != counts]:
            sent.update(dict.fromkeys(behind, counts))
            self._send(behind, counts)
        by_window: dict[Window, list[ConnectionId]] = {}
        for one in filter(audience.windows.__contains__, watchers) if audience.windows else ():
            for window in audience.windows[one]:
                by_window.setdefault(window, []).append(one)
        self._gateway.scheduler.work -= len(by_window) * (1 + len(mask))
        for window, its in by_window.items():
            members = index.window(window, doubted, mask, certain=counts.certain)
            if behind := [one for one in its if audience.windows[one][window] != members]:
                for one in behind:
                    audience.windows[one][window] = members
                self._send(behind, members)

    def _send(self, connections: list[ConnectionId], frame: GroupCounts | Members) -> None:
        subscriptions = self._gateway.subscriptions
        self._gateway.effects.append(Deliver(connections, frame))
        subscriptions.frames += 1
        subscriptions.deliveries += len(connections)


def _records_of(topic: Topic) -> Topic:
    """Return the topic with the records of a group, for the one that its permissions name."""
    namespace, _, name = topic.partition("/")
    return group_topic(namespace, name[len(GROUP) :])


def _by_name(indexes: Iterable[GroupIndex]) -> list[GroupIndex]:
    return sorted(indexes, key=lambda index: index.view.topic)

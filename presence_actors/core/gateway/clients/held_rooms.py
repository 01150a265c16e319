"""Takes departed and invisible users out of the rooms of a client whose own shard is out of reach.

Such a client is held (`clients.watchers`), and keeps the lists from its previous connection. Its
blocks are unknown, and a leave would tell it of a user who has blocked it. But each block is also
listed in that user's topic, so a leave can go out once that has loaded. Goodbyes go too, since
hiding must look like one. Timeouts wait: the client may know that the session has resumed.
"""

from collections.abc import Iterator, Mapping

from crdt import Row
from presence_actors.core.entries import entry_ref
from presence_actors.core.gateway.clients.connection import Connection
from presence_actors.core.gateway.state import GatewayState
from presence_actors.core.gateway.topics.views import UserView
from presence_actors.core.grants import Action
from presence_actors.core.ids import ConnectionId, Topic, user_topic
from presence_actors.core.messages import DURABLE, PRESENCE
from presence_actors.core.shared.lease import LeaseTable, Timer
from presence_actors.core.shared.rules import HIDDEN_FROM, is_on
from presence_actors.core.values import LeaveReason
from presence_actors.core.vocabulary import Diff, Leave

#: A leave, its user, and its tombstone if it has one.
_Found = tuple[Leave, UserView, Row | None]


class HeldRooms:
    """Looks at the rooms that held clients have resumed, once in each `snapshot_wait_ms`."""

    def __init__(self, gateway: GatewayState, timer: Timer) -> None:
        self._gateway = gateway
        #: {room: its clients, each with whether it has had the leaves in `_sent`}.
        self._clients: dict[Topic, dict[ConnectionId, bool]] = {}
        self._sent: dict[Topic, set[str]] = {}
        self._due: LeaseTable[Topic] = LeaseTable(timer)

    def add(self, connection: ConnectionId, topic: Topic) -> None:
        """Add a client that has resumed a room. It drops out once it is released or closed."""
        self._clients.setdefault(topic, {})[connection] = False
        if topic not in self._due:
            self._due.renew(topic, self._gateway.after(self._gateway.knobs.snapshot_wait_ms))

    def run_due(self, connections: Mapping[ConnectionId, Connection]) -> None:
        """Send the new leaves of the next room."""
        for topic in self._due.take_expired(self._gateway.now.instant, at_most=1):
            clients, sent = self._clients.pop(topic), self._sent.pop(topic, set())
            held = [
                one for one in map(connections.get, clients) if one and topic in (one.held or ())
            ]
            if not held:
                continue
            leaves = [*self._leaves(topic)]
            news = [one for one in leaves if one[0].ref not in sent]
            warned = self._gateway.subscriptions.want_room(topic).subscribers.warned
            for connection in held:
                self.add(connection.id, topic)
                # A client that has not had `starting` would take the room for complete.
                if connection.id in warned and self._may_watch(connection, topic):
                    self._send(connection, topic, news if clients[connection.id] else leaves)
                    self._clients[topic][connection.id] = True
            self._sent[topic] = {leave.ref for leave, *_ in leaves}

    def _may_watch(self, connection: Connection, topic: Topic) -> bool:
        revocations, name = self._gateway.revocations, topic.partition("/")[2]
        refusal = revocations.refusal(connection.credentials, Action.WATCH, [name])
        return refusal is None and revocations.are_loaded(connection.identity)

    def _leaves(self, topic: Topic) -> Iterator[_Found]:
        subscriptions = self._gateway.subscriptions
        view = subscriptions.want_room(topic)
        leaves = view.all_leaves() if subscriptions.is_authoritative(view) else []
        ended = {entry_ref(key): row for key, row in view.rows[PRESENCE].items() if not row.live}
        goodbyes = (one for one in leaves if one.reason == LeaveReason.LEFT)
        for leave in sorted(goodbyes, key=lambda one: one.ref):
            user = subscriptions.want_user(user_topic(topic.partition("/")[0], leave.key))
            subscriptions.settle(user)
            if subscriptions.is_authoritative(user):
                yield leave, user, ended.get(leave.ref)

    def _send(self, to: Connection, topic: Topic, found: list[_Found]) -> None:
        keys, block = to.rooms[topic].keys, HIDDEN_FROM + to.identity.user
        cursor, _ = (to.held or {})[topic]
        leaves = [
            leave
            for leave, user, end in found
            # A client that has seen the tombstone may also have seen the entry return.
            if cursor and not (end and cursor.covers(end.origin, end.stamp))
            if keys is None or leave.key in keys
            if not is_on(user.rows[DURABLE].get((user.topic, leave.key, block)))
        ]
        if leaves:
            name = topic.partition("/")[2]
            self._gateway.send(to.id, Diff(topic=name, leaves=leaves, resumed=True))

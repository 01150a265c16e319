"""Loads the blocks of each connected user, and passes their changes to the subscriptions.

A watcher's blocks are in the watcher's own topic. A connection is *held* until that topic and the
revocations have loaded from synced replicas. A held connection is shown no users and no broadcasts.
"""

from collections.abc import Collection, Iterator
from itertools import islice

from presence_actors.core.gateway.clients.connection import Connection
from presence_actors.core.gateway.clients.group_watchers import GroupWatchers
from presence_actors.core.gateway.state import GatewayState
from presence_actors.core.gateway.topics.views import NO_BLOCKS, Blocks, UserView
from presence_actors.core.ids import ConnectionId, ShardId, Topic, user_topic
from presence_actors.core.limits import DUE_AT_ONCE
from presence_actors.core.shared.lease import Timer
from presence_actors.core.vocabulary import Identity

_Connections = dict[ConnectionId, Connection]


class Watchers:
    """The connections of each user, with the user's own topic pinned."""

    def __init__(self, gateway: GatewayState, groups: GroupWatchers) -> None:
        self._gateway, self._groups = gateway, groups
        self._by_user: dict[Topic, _Connections] = {}
        #: All and only the held connections, by the shard of their user's topic.
        self._held: dict[ShardId, _Connections] = {}
        #: The same connections, with that shard.
        self.held: dict[ConnectionId, ShardId] = {}
        self.timer = Timer(waiters=self.held)

    @property
    def users(self) -> Collection[Topic]:
        """The topics of the connected users."""
        return self._by_user.keys()

    def of_user(self, topic: Topic) -> list[Connection]:
        """Return the connections with a token of the user with this topic."""
        return list(self._by_user.get(topic, {}).values())

    def add(self, connection: Connection) -> None:
        """Add a connection, held unless its user's blocks are loaded."""
        gateway, topic = self._gateway, connection.credentials.topic
        self._by_user.setdefault(topic, {})[connection.id] = connection
        # A console, or an anonymous reader in development mode, has no blocks.
        if connection.identity.user:
            view = gateway.subscriptions.want_user(topic)
            gateway.subscriptions.pin(topic)
            self._set_blocks(connection, view.blocks)
        if self.blocks_of(connection.identity) is None:
            shard = gateway.upstreams.of(topic).shard
            self._held.setdefault(shard, {})[connection.id] = connection
            self.held[connection.id] = shard

    def remove(self, connection: Connection) -> None:
        """Remove a connection."""
        topic = connection.credentials.topic
        del self._by_user[topic][connection.id]
        if not self._by_user[topic]:
            del self._by_user[topic]
        self._release(connection.id)
        self._gateway.subscriptions.set_blocks(connection.id, NO_BLOCKS, (), ())
        if connection.identity.user:
            self._gateway.subscriptions.unpin(topic)

    def is_held(self, connection: ConnectionId) -> bool:
        """Return whether a connection waits for its user's blocks."""
        return connection in self.held

    def may_hear(self, connection: ConnectionId, sender: str | None) -> bool:
        """Return whether a connection may receive a broadcast of this user."""
        hidden = self._gateway.subscriptions.blocks.get(connection, NO_BLOCKS).hidden
        return connection not in self.held and sender not in hidden

    def is_held_for_long(self, connection: ConnectionId) -> bool:
        """Return whether a held connection waits for more than a round trip."""
        upstream = self._gateway.upstreams.by_shard[self.held[connection]]
        return upstream.health.cut_off or not upstream.health.was_synced

    def blocks_of(self, identity: Identity) -> Blocks | None:
        """Return the blocks of a user with a pinned topic, or None while the user must be held."""
        if not identity.user:
            return NO_BLOCKS if self._gateway.revocations.are_loaded(identity) else None
        view = self._gateway.subscriptions.want_user(user_topic(identity.namespace, identity.user))
        view.note_replica(is_current=self._gateway.upstreams.by_shard[view.shard].health.is_current)
        is_loaded = view.has_records and self._gateway.revocations.are_loaded(identity)
        return view.blocks if is_loaded else None

    def note_records(self, view: UserView) -> None:
        """Apply a user's blocks after the durable records have loaded or changed."""
        if not (view.loaded or view.has_records):
            return  # The connections are held, and each part would go through all earlier ones.
        for connection in self.of_user(view.topic):
            if self._gateway.subscriptions.blocks.get(connection.id, NO_BLOCKS) != view.blocks:
                self._set_blocks(connection, view.blocks)

    def _set_blocks(self, connection: Connection, blocks: Blocks) -> None:
        users = connection.friends.views
        self._gateway.subscriptions.set_blocks(connection.id, blocks, users, connection.rooms)
        self._groups.note_blocks(connection)

    def take_released(self) -> Iterator[Connection]:
        """Yield the connections that stop being held, among the next few of each shard."""
        limit = 1 + 4 * DUE_AT_ONCE // (len(self._held) or 1)
        for shard, connections in list(self._held.items()):
            if not self._gateway.upstreams.by_shard[shard].health.is_current:
                continue
            has_more = len(connections) > limit
            for connection_id, connection in [*islice(connections.items(), limit)]:
                if self.blocks_of(connection.identity) is None:
                    connections[connection_id] = connections.pop(connection_id)  # To the back.
                else:
                    if has_more:
                        self.timer.wake()
                    self._release(connection_id)
                    yield connection

    def _release(self, connection: ConnectionId) -> None:
        shard = self.held.pop(connection, None)
        if shard is not None:
            del self._held[shard][connection]
            if not self._held[shard]:
                del self._held[shard]

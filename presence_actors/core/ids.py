"""Identifiers, each with its own type.

A *node* of the data plane is one incarnation of a process: ``zone/name/incarnation``. The
incarnation begins with the wall time of the start in hexadecimal, so later incarnations of a name
compare greater. It ends with 64 bits that are mostly random, so it is unique even if clocks are
wrong. A worker's node id is the origin of its stamps; a gateway's is the holder of its rows.
"""

from functools import lru_cache
from typing import Final, NewType

#: Size of the caches of parsed node ids. Every message needs the parts of a few ids.
_CACHE_SIZE: Final = 4096
#: The last digits of an incarnation. One in 16 million of an earlier release has them by chance.
_TAG: Final = "050000"

ZoneId = NewType("ZoneId", str)
NodeName = NewType("NodeName", str)
"""``zone/name``: the name of a process across restarts, such as ``a/w0`` or ``a/g1``."""
NodeId = NewType("NodeId", str)
"""``zone/name/incarnation``: one incarnation of a process."""
ShardId = NewType("ShardId", int)
UserId = NewType("UserId", str)
SessionId = NewType("SessionId", str)
Namespace = NewType("Namespace", str)
"""The tenant, from the token. It is part of every topic, which isolates tenants."""
Topic = NewType("Topic", str)
"""``namespace/room:lobby`` or ``namespace/user:alice``: the unit of placement and subscription."""
ConnectionId = NewType("ConnectionId", int)
RequestId = NewType("RequestId", int)

DEFAULT_NAMESPACE: Final = Namespace("default")
#: How the session id of a stock client begins (`core.gateway.sessions.guest_slots`).
GUEST_PREFIX: Final = "guest-"
#: The `sub` of the tokens of the kits and the command line, and that of the console.
BACKEND_USER: Final = UserId("(backend)")
CONSOLE_USER: Final = UserId("(console)")
#: No user can have these ids, and no block applies to them.
SERVICE_USERS: Final = frozenset({BACKEND_USER, CONSOLE_USER})


def mint_node_id(name: NodeName, *, start_wall_ms: int, random_64: int) -> NodeId:
    """Return the node id of a new incarnation.

    >>> mint_node_id(NodeName("a/w0"), start_wall_ms=1, random_64=2)
    'a/w0/0000000000010000000000000002'
    """
    return NodeId(f"{name}/{start_wall_ms & (1 << 48) - 1:012x}{random_64 & (1 << 64) - 1:016x}")


def tagged(random_64: int) -> int:
    """Return the bits for the id of an incarnation of this release.

    Vectors and files name every replica that has served a shard, long after it has ended. By the
    tag they also tell whether it has kept the progress of triggers, which files of 0.4.0 lack. A
    worker of 0.5.0 would restart the count of every trigger at an id without the tag.

    >>> keeps_progress(mint_node_id(NodeName("a/w0"), start_wall_ms=1, random_64=tagged(2)))
    True
    """
    return random_64 >> 4 * len(_TAG) << 4 * len(_TAG) | int(_TAG, 16)


def keeps_progress(node: str) -> bool:
    """Return whether an incarnation was started with `tagged` bits."""
    return node.endswith(_TAG)


def is_worker(node: str) -> bool:
    """Return whether a node id or node name is that of a worker."""
    return node.partition("/")[2].startswith("w")


def successor_of(node: NodeId, *, start_wall_ms: int) -> NodeId:
    """Return a later id with the same name and random bits, even if the clock was set back.

    >>> successor_of(NodeId("a/w0/0000000000050000000000000002"), start_wall_ms=1)
    'a/w0/0000000000060000000000000002'
    """
    started = max(start_wall_ms, started_wall(node) + 1)
    return NodeId(f"{name_of(node)}/{started:012x}{incarnation_of(node)[12:]}")


@lru_cache(maxsize=_CACHE_SIZE)
def name_of(node: str) -> NodeName:
    """Return the name of a node: its id without the incarnation.

    >>> name_of("a/w0/00ff")
    'a/w0'
    """
    return NodeName(node.rpartition("/")[0])


def incarnation_of(node: str) -> str:
    """Return the incarnation of a node: the last part of its id."""
    return node.rpartition("/")[2]


@lru_cache(maxsize=_CACHE_SIZE)
def started_wall(node: str) -> int:
    """Return the wall time at which a node started, by its own clock; 0 if the id has none.

    >>> started_wall(mint_node_id(NodeName("a/w0"), start_wall_ms=77, random_64=2))
    77
    """
    try:
        return int(incarnation_of(node)[:12], 16)
    except ValueError:
        return 0


@lru_cache(maxsize=_CACHE_SIZE)
def zone_of(node: str) -> ZoneId:
    """Return the zone of a node id or node name.

    >>> zone_of("a/w0/00ff"), zone_of("b/g1")
    ('a', 'b')
    """
    return ZoneId(node.partition("/")[0])


def short_name(node: str) -> str:
    """Return a node's name and the first random digits of its incarnation, for display.

    >>> short_name("a/w0/0000000000010000000000000002")
    'a/w0#00000000'
    """
    return f"{name_of(node)}#{incarnation_of(node)[12:20]}"


def is_newer(node: str, than: str) -> bool:
    """Return whether `node` is a later incarnation of the same name as `than`.

    >>> is_newer("a/w0/02", "a/w0/01"), is_newer("a/w1/02", "a/w0/01")
    (True, False)
    """
    return name_of(node) == name_of(than) and incarnation_of(node) > incarnation_of(than)


def user_topic(namespace: str, user: str) -> Topic:
    """Return the topic of a user."""
    return Topic(f"{namespace}/user:{user}")


def room_name(topic: str) -> str:
    """Return the shortest name by which a request can mean a room, given without its namespace.

    >>> room_name("room:lobby"), room_name("room:user:42"), room_name("room:room:1")
    ('lobby', 'room:user:42', 'room:room:1')
    """
    name = topic.removeprefix("room:")
    return topic if name.startswith(("room:", "user:")) else name


def unseen_topic(room: str) -> Topic:
    """Return the topic for the entries that invisible users keep in a room.

    These are stored in the room's shard, where only triggers read them. No name may have a control
    character, so no client can watch or list this topic, at a gateway of any release.
    """
    return Topic(room.replace("/", "/\x1f", 1))


def shown_topic(topic: str) -> Topic:
    """Return the room of an `unseen_topic`, and any other topic as it is.

    >>> shown_topic(unseen_topic("default/room:a/b"))
    'default/room:a/b'
    """
    return Topic(topic.replace("/\x1f", "/", 1))

"""Encodes the members of groups as rules (`rules`), which are saved and erased like any other.

All records of a group are in one topic, that of a user whose id no real one can have. Each member
has one, which stays when she is removed: otherwise an old file could bring her back. The epoch is
2 x the time + 1, so the later write wins.

One more record has the time at which all members were last declared at once. That writes only the
difference, so without this record, the repeat of an earlier command could undo it.
"""

from typing import Final

import msgspec

from crdt import Origin, Row, Stamp
from presence_actors.core.ids import Topic, user_topic
from presence_actors.core.shared.rules import ALL, MEMBER

DECLARED: Final = "declared"


class _Value(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The value of a member. Its first fields are those of any rule."""

    ends: None
    instead: None
    #: What she is sorted by, or None if she was removed.
    key: str | None


_ENCODER: Final = msgspec.msgpack.Encoder()
_DECODER: Final = msgspec.msgpack.Decoder(_Value)


def group_topic(namespace: str, group: str) -> Topic:
    """Return the topic with the records of a group."""
    return user_topic(namespace, ALL + group)


def group_in(topic: str) -> str:
    """Return the group whose records a topic has, or an empty name.

    >>> group_in(group_topic("default", "staff")), group_in("default/user:ann")
    ('staff', '')
    """
    return topic.partition("/user:" + ALL)[2]


def member_row(topic: Topic, user: str, key: str | None, at: int) -> Row:
    """Return the unstamped record that adds a member, or that removes her if `key` is None."""
    return _row(topic, MEMBER + user, key, at)


def declared_row(topic: Topic, at: int) -> Row:
    """Return the unstamped record of a declaration of all members."""
    return _row(topic, DECLARED, None, at)


def _row(topic: Topic, kind: str, key: str | None, at: int) -> Row:
    value = _ENCODER.encode((None, None, key))
    return Row((topic, ALL + group_in(topic), kind), Stamp(0), Origin(""), 2 * at + 1, 1, "", value)


def key_in(member: Row) -> str | None:
    """Return what a member is sorted by, or None if she was removed."""
    return _DECODER.decode(member.value).key

"""Generates frames of a malicious or broken client. None of them may affect another client.

A client supplies no stamps, but it does supply names, counts, times and cursors. Some frames are
malformed, some make forbidden requests, and some are well formed but carry extreme values.
"""

from __future__ import annotations

import json
from collections.abc import Callable
from random import Random
from typing import Final

from crdt import Origin, Stamp, VersionVector
from crdt.hlc import STAMP_MAX
from presence_actors.core.ids import NodeId, ShardId
from presence_actors.core.limits import RESUME_MAX
from presence_actors.core.shared.cursors import write_cursor

__all__ = ["malicious_frames"]

_WALL_MAX: Final = (1 << 48) - 1
_PLAIN: Final = (
    "",
    "null",
    "{",
    "[" * 2_000,
    '{"type":"set","topic":"room:a","meta":' + '{"a":' * 500,
    '{"type":"no such thing"}',
    '{"type":"hello","resume":-1}',
    '{"type":"set","topic":"user:user1","meta":{}}',
    '{"type":"set","topic":"room:a","meta":{"n":1e999}}',
    '{"type":"unset","topic":"room:never"}',
    '{"type":"patch","topic":"room:never","meta":{"n":1}}',
)


def malicious_frames(
    random: Random, *, victim: str | None, workers: list[NodeId], shards: int
) -> list[str]:
    """Return a random, non-empty sample of the bad frames in random order.

    Args:
        random: The source of randomness.
        victim: Another client's session id, which an attacker may have intercepted.
        workers: The worker incarnations to name in a forged cursor.
        shards: The number of shards.
    """
    future = VersionVector({Origin(node): Stamp(STAMP_MAX) for node in sorted(workers)})
    cursor = write_cursor({ShardId(index): future for index in range(shards)})
    builders: list[Callable[[], dict[str, object]]] = [
        lambda: {"type": "sub", "topics": ["room:a", "room:b"], "users": ["user1"]},
        lambda: {"type": "sub", "topics": ["room:a", "room:big"], "cursor": cursor},
        lambda: {"type": "sub", "topics": ["room:a"], "cursor": "~" * 40},
        lambda: {"type": "set", "topic": "room:a", "meta": {"n": 1}, "since": _WALL_MAX},
        lambda: {"type": "set", "topic": "room:b", "meta": {"n": _WALL_MAX}},
        lambda: {"type": "intent", "status": "invisible", "until": _WALL_MAX},
        lambda: {"type": "intent", "status": "dnd", "until": -_WALL_MAX},
        lambda: {"type": "hello", "session": victim, "resume": RESUME_MAX},
    ]
    texts = [*_PLAIN, *(json.dumps(make()) for make in builders)]
    return random.sample(texts, random.randint(1, len(texts)))

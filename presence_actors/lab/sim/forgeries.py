"""Sends what no sound client or replica would: invalid frames, and stamps from the future."""

import json
from collections.abc import Callable
from functools import partial
from random import Random
from typing import Final

from crdt import Origin, Row, Stamp, VersionVector
from crdt.hlc import STAMP_MAX, pack_stamp
from presence_actors.core.entries import EntryStatus
from presence_actors.core.ids import NodeId, NodeName, ShardId, zone_of
from presence_actors.core.limits import RESUME_MAX
from presence_actors.core.messages import PRESENCE, GossipDelta
from presence_actors.core.shared.cursors import write_cursor
from presence_actors.core.values import EntryValue, encode_value
from presence_actors.lab.sim.cluster.world import World
from presence_actors.lab.sim.plan import is_gateway

#: A malicious client arrives this often, and sends its frames this long after its hello.
_ATTACK_MS: Final = 2_000
_HELLO_MS: Final = 10
_WALL_MAX: Final = (1 << 48) - 1
_PLAIN: Final = (
    "",
    "null",
    "{",
    "[" * 2_000,
    '{"type":"set","topic":"room:x","meta":' + '{"a":' * 500,
    '{"type":"no such thing"}',
    '{"type":"hello","resume":-1}',
    '{"type":"set","topic":"user:user1","meta":{}}',
    '{"type":"set","topic":"room:x","meta":{"n":1e999}}',
    '{"type":"unset","topic":"room:never"}',
    '{"type":"patch","topic":"room:never","meta":{"n":1}}',
)


def malicious_frames(
    random: Random, *, victim: str | None, workers: list[NodeId], shards: int
) -> list[str]:
    """Return a random, non-empty sample of the bad frames in random order.

    A client supplies no stamps, but it does supply names, counts, times and cursors. Some frames
    are malformed, some make forbidden requests, and some are well formed but carry extreme values.

    None of the frames may affect another client.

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
        lambda: {"type": "sub", "topics": ["room:a", "room:c"], "cursor": cursor},
        lambda: {"type": "sub", "topics": ["room:a"], "cursor": "~" * 40},
        lambda: {"type": "set", "topic": "room:x", "meta": {"n": 1}, "since": _WALL_MAX},
        lambda: {"type": "set", "topic": "room:y", "meta": {"n": _WALL_MAX}},
        lambda: {"type": "intent", "status": "invisible", "until": _WALL_MAX},
        lambda: {"type": "intent", "status": "dnd", "until": -_WALL_MAX},
        lambda: {"type": "hello", "session": victim, "resume": RESUME_MAX},
    ]
    texts = [*_PLAIN, *(json.dumps(make()) for make in builders)]
    return random.sample(texts, random.randint(1, len(texts)))


def send_garbage(world: World, gateway: NodeName, span_ms: int, random: Random) -> None:
    """Have one malicious client after the other connect to a gateway."""
    if span_ms <= 0 or gateway not in world.processes:
        return
    victims = [client.machine.session for client in world.processes[gateway].clients.values()]
    frames = malicious_frames(
        random,
        victim=random.choice(victims) if victims else None,
        workers=[seat.node for name, seat in world.processes.items() if not is_gateway(name)],
        shards=world.config.shards,
    )
    client = world.newcomer("mallory", gateways=[gateway], device="web")
    for frame in frames:
        world.after(_HELLO_MS, partial(world.say, client, frame, bye=False))
    world.after(_ATTACK_MS, client.vanish)
    world.after(_ATTACK_MS, partial(send_garbage, world, gateway, span_ms - _ATTACK_MS, random))


def send_poison(world: World, sender: NodeName, receiver: NodeName, ahead_ms: int | None) -> None:
    """Deliver a delta with a stamp that far in the future, or else with the greatest one."""
    source, target = world.processes[sender], world.processes[receiver]
    # The stamp could be valid by the time that a paused receiver reads it.
    if not source.alive or target.inbox is not None:
        return
    wall = world.now.wall
    stamp = Stamp(STAMP_MAX if ahead_ms is None else pack_stamp(wall + ahead_ms, 0))
    row = Row(
        ("default/room:a", "poison", "poison"), stamp, Origin(source.node), 1 << 40,
        int(EntryStatus.ONLINE), f"{zone_of(sender)}/g0/0",
        encode_value(EntryValue(wall, "desktop", {})),
    )  # fmt: skip
    for shard in map(ShardId, range(world.config.shards)):
        if (replica := source.worker.replica(shard)) is not None:
            delta = GossipDelta(
                shard=shard,
                receiver=target.node,
                map=PRESENCE,
                base=VersionVector(),
                # A false vector would rightly make the receiver resend all of its rows.
                seen=replica.believed(PRESENCE, world.now),
                clock=stamp,
                stretch=(0, 0),
                ready=True,
                rows=[row],
                more=True,
            )
            world.inject(sender, receiver, [delta])

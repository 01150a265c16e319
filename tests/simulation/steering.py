"""Helpers for scripted scenarios: a small world, its clients, and the events they received."""

from collections.abc import Iterable, Iterator
from typing import Final

from crdt import Row
from presence_actors.config import Knobs
from presence_actors.core.ids import NodeName, ShardId
from presence_actors.core.messages import DURABLE, PRESENCE
from presence_actors.core.replica import ReplicaMachine
from presence_actors.core.session.interface import JoinHappened, LeaveHappened, StatusHappened
from presence_actors.core.vocabulary import ClientMessage, ServerMessage, Set, StatusFrame, Sub
from presence_actors.lab.sim.cluster.world import Client, World
from presence_actors.lab.sim.shape import SimConfig
from tests.simulation.short_knobs import KNOBS

__all__ = [
    "ROOM",
    "G",
    "W",
    "agree",
    "arrive",
    "asks",
    "frames_to",
    "home",
    "in_room",
    "joins",
    "leaves",
    "live_rows",
    "place",
    "replicas",
    "small_world",
    "status_frames",
    "statuses",
    "watch",
]

ROOM: Final = "room:lobby"
W: Final = [NodeName(f"a/w{index}") for index in range(4)]
G: Final = [NodeName(f"a/g{index}") for index in range(4)]
SHARD: Final = ShardId(0)


def small_world(
    *,
    workers: int = 2,
    gateways: int = 2,
    replicas: int | None = None,
    seed: int = 1,
    knobs: Knobs = KNOBS,
) -> World:
    """Return a ready world with one shard and, by default, a replica on each worker."""
    world = World(
        SimConfig(
            workers=workers,
            gateways=gateways,
            shards=1,
            replicas=workers if replicas is None else replicas,
            knobs=knobs,
        ),
        seed=seed,
    )
    world.run(600)
    return world


def place(world: World, homes: dict[int, int]) -> None:
    """Attach each gateway in `homes` to the worker that it maps to."""
    names = [name for name in world.processes if "/w" in name]
    for gateway, worker in homes.items():
        world.cut([G[gateway]], [name for name in names if name != W[worker]])
    world.run(KNOBS.peer_silence_ms + 300)
    world.heal()
    world.run(KNOBS.unreachable_after_ms)
    for gateway, worker in homes.items():
        assert home(world, gateway) == W[worker]


def home(world: World, gateway: int) -> NodeName | None:
    """Return the worker that a gateway is attached to."""
    (attachment,) = world.gateway(gateway).inspect().attachments
    return attachment.worker if attachment.attached else None


def arrive(
    world: World, name: str, gateways: list[int], *rooms: str, device: str = "desktop"
) -> Client:
    """Connect a client and join `rooms`, or `ROOM` if none is given."""
    client = world.client(name, gateways=gateways, device=device)
    for room in rooms or (ROOM,):
        client.ask(Set(topic=room, meta={"from": name}))
    world.run(150)
    return client


def watch(
    world: World,
    gateways: list[int],
    *,
    users: Iterable[str] = (),
    topics: Iterable[str] = (ROOM,),
    name: str = "watcher",
) -> Client:
    """Connect a client that subscribes without joining a room."""
    client = world.client(name, gateways=gateways)
    client.ask(Sub(topics=list(topics), users=list(users)))
    world.run(150)
    return client


def asks(world: World, client: Client, message: ClientMessage, *, within_ms: int = 200) -> object:
    """Send a request and return its answer, or None if none arrives in time."""
    request = client.ask(message)
    world.run(within_ms)
    return client.answers.get(request)


def frames_to(world: World, reader: Client) -> list[str]:
    """Return a list that collects all further frames sent to the reader."""
    frames: list[str] = []
    tell = world._deliver_frame

    def overheard(client: Client, attempt: int, frame: str, message: ServerMessage) -> None:
        if client is reader:
            frames.append(frame)
        tell(client, attempt, frame, message)

    world._deliver_frame = overheard  # type: ignore[method-assign]
    return frames


def in_room(watcher: Client, room: str = ROOM) -> list[str]:
    """Return the users that a client shows in the room, one name per device."""
    return sorted(entry.key for entry in watcher.machine.entries(room).values())


def leaves(watcher: Client) -> list[tuple[str, str]]:
    """Return the leaves received so far, as (user, reason)."""
    return [
        (event.entry.key, event.reason)
        for _, event in watcher.told
        if isinstance(event, LeaveHappened)
    ]


def joins(watcher: Client) -> list[str]:
    """Return the users of the joins received so far."""
    return [event.entry.key for _, event in watcher.told if isinstance(event, JoinHappened)]


def statuses(watcher: Client, user: str) -> list[str]:
    """Return the statuses received for a user so far, in order."""
    return [frame.status for frame in status_frames(watcher, user)]


def status_frames(watcher: Client, user: str, *, after: int = 0) -> Iterator[StatusFrame]:
    """Yield the status frames received for a user, skipping the first `after` events."""
    for _, event in watcher.told[after:]:
        if isinstance(event, StatusHappened) and event.status.user == user:
            yield event.status


def replicas(world: World) -> list[ReplicaMachine]:
    """Return the replicas of the only shard."""
    found: list[ReplicaMachine] = []
    for index in range(world.config.workers):
        replica = world.worker(index).replica(SHARD)
        assert replica is not None
        found.append(replica)
    return found


def live_rows(world: World, worker: int, topic: str) -> list[Row]:
    """Return the live rows of a topic at a worker."""
    return list(replicas(world)[worker].maps()[PRESENCE].topic_rows(f"default/{topic}"))


def agree(world: World) -> bool:
    """Return whether all replicas store byte-identical state."""
    return all(
        len({replica.maps()[which].canonical_bytes() for replica in replicas(world)}) == 1
        for which in (PRESENCE, DURABLE)
    )

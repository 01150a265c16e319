"""A simulated cluster is partitioned and healed, under a virtual clock.

You will see a timeline: the partition makes no user appear offline, only absent dave's `offline`
uncertain. Both sides accept a change, and after the heal all clients and replicas have both.

    python examples/survive_partition.py
"""

from presence_actors.client.events import Status, translate
from presence_actors.config import ClusterConfig
from presence_actors.core.ids import NodeName
from presence_actors.core.vocabulary import Set, Sub
from presence_actors.sim.world import Client, World

world = World(ClusterConfig(shards=4), seed=7)


def person(name: str, side: int, *, watches: str) -> Client:
    """Return a client in the lobby that watches another user, and dave, who never connects."""
    client = world.client(name, gateways=[side])
    client.ask(Set(topic="room:lobby", meta={"side": "none"}))
    client.ask(Sub(topics=["room:lobby"], users=[watches, "dave"]))
    return client


def say(what: str) -> None:
    """Print the status changes that clients have received, then a line of the timeline."""
    for client in world.clients:
        for at_ms, event in client.told:
            if isinstance(news := translate(event), Status):
                word = news.status if news.certain else f"{news.status} (uncertain)"
                print(f"{at_ms:6} ms      {client.name} sees {news.user} {word}")
        client.told.clear()
    print(f"{world.elapsed_ms:6} ms  {what}")


def compare() -> None:
    """Print whether the replicas of both workers store the same rows."""
    one, other = ([r.digest for r in world.worker(index).inspect().replicas] for index in (0, 1))
    say(f"replicas agree: {'yes' if one == other else 'no'}")


world.run(2_000)
alice, carol = person("alice", 0, watches="carol"), person("carol", 1, watches="alice")
world.run(2_000)
say("CUT: worker and gateway 0 with alice | worker and gateway 1 with carol")
world.cut([NodeName("a/w0"), NodeName("a/g0")], [NodeName("a/w1"), NodeName("a/g1")])
world.run(5_000)
say("both sides take a change")
alice.ask(Set(topic="room:lobby", meta={"side": "left"}))
carol.ask(Set(topic="room:lobby", meta={"side": "right"}))
world.run(5_000)
compare()
say("HEAL")
world.heal()
world.run(2_000)
compare()
for client in (alice, carol):
    lobby = {user: held[0].meta["side"] for user, held in client.machine.who("room:lobby").items()}
    say(f"{client.name} sees in the lobby {dict(sorted(lobby.items()))}")

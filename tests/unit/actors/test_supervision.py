"""What the supervisor decides: seats, lives, directories."""

import msgspec

from presence_actors.actors.directory import (
    Description,
    Directory,
    Fault,
    Seat,
    cluster_changed,
    seats_of,
    targets,
)
from presence_actors.actors.supervision import AGAIN_MS, PATIENCE_MS, Supervision
from presence_actors.config import ClusterConfig
from presence_actors.core.events import ClusterChanged
from presence_actors.core.ids import NodeId, NodeName, ShardId, ZoneId
from presence_actors.core.instants import Instant, WallMs
from presence_actors.core.messages import Worker, ZoneReport
from presence_actors.core.shared.placement import replicas_of

CONFIG = ClusterConfig(workers=2, gateways=1)
CUT = Fault("cut", NodeName("a/w0"), NodeName("a/w1"))


def word_of(
    name: str, *, life: str = "01", version: int = 0, port: int = 1, host: str = "ray-node"
) -> Description:
    """What an actor that has started says of itself."""
    worker = name.startswith("a/w")
    return Description(
        name=NodeName(name),
        node=NodeId(f"{name}/{life}"),
        role="worker" if worker else "gateway",
        host=host,
        process_id=1,
        directory_version=version,
        link_address=("127.0.0.1", port),
        url=None if worker else f"ws://{name}",
        trouble=None,
    )


def supervision_of(*words: Description, wall: int = 1_000) -> Supervision:
    """A supervisor that has heard this and renewed its directory."""
    supervision = Supervision(CONFIG, started=Instant(0))
    for word in words:
        supervision.learn(word)
    supervision.renew_directory(instant=Instant(1), wall=WallMs(wall))
    return supervision


EVERYBODY = [word_of("a/w0"), word_of("a/w1", port=2), word_of("a/g0")]


def test_clients_are_told_what_gateways_are_called_outside() -> None:
    """The actors themselves go on to be reached where they listen."""
    config = msgspec.structs.replace(CONFIG, public_url="wss://g{n}.presence.example")
    supervision = Supervision(config, started=Instant(0))
    for word in EVERYBODY:
        supervision.learn(word)
    supervision.renew_directory(instant=Instant(1), wall=WallMs(1_000))
    told = cluster_changed(supervision.directory).gateways
    assert told == {"a/g0": "wss://g0.presence.example"}
    assert supervision.describe()[-1].url == "ws://a/g0"


def test_the_first_directory_waits_for_all_workers() -> None:
    """Until then their machines are not known, over which replicas are spread."""
    supervision = supervision_of(word_of("a/w0"))
    assert supervision.directory == Directory()
    supervision.learn(word_of("a/w1"))
    assert supervision.renew_directory(instant=Instant(2), wall=WallMs(1_001))
    assert [entry.name for entry in supervision.directory.workers] == ["a/w0", "a/w1"]


def test_a_late_worker_is_not_waited_for_and_no_shard_moves_when_it_comes_or_changes_machines():
    """A replica that had to move would stay where it was, and go on speaking."""
    config = msgspec.structs.replace(CONFIG, workers=3)
    supervision = Supervision(config, started=Instant(0))
    placed = []
    lives = [
        (word_of("a/w0"), word_of("a/w1", port=2, host="other")),
        (word_of("a/w2", port=3),),
        (word_of("a/w1", life="02", port=4), word_of("a/w2", life="02", port=5, host="third")),
    ]
    for round_, words in enumerate(lives):
        for word in words:
            supervision.learn(word)
        instant = Instant(PATIENCE_MS + round_)
        assert supervision.renew_directory(instant=instant, wall=WallMs(1_001))
        workers = cluster_changed(supervision.directory).workers
        placed.append([replicas_of(ShardId(shard), workers, replicas=2) for shard in range(16)])
        assert [worker.has_come for worker in workers] == [True, True, round_ > 0]
        assert [worker.is_late for worker in workers] == [False, False, True]
    assert placed[0] == placed[1] == placed[2]
    assert any("a/w2" in names for names in placed[0])
    assert [entry.link_address for entry in supervision.directory.workers] == [
        ("127.0.0.1", port) for port in (1, 4, 5)
    ]


def test_nothing_new_is_no_new_directory() -> None:
    """Versions count changes, not rounds."""
    supervision = supervision_of(*EVERYBODY)
    version = supervision.directory.version
    assert not supervision.renew_directory(instant=Instant(2), wall=WallMs(9_000))
    assert supervision.directory.version == version


def test_a_new_life_renews_the_directory() -> None:
    """Its links listen elsewhere."""
    supervision = supervision_of(*EVERYBODY)
    supervision.learn(word_of("a/w0", life="02", port=7))
    assert supervision.renew_directory(instant=Instant(2), wall=WallMs(1_001))
    assert supervision.directory.workers[0].node == "a/w0/02"
    assert supervision.directory.workers[0].link_address == ("127.0.0.1", 7)


def test_a_new_life_whose_clock_was_set_back_is_still_the_new_one() -> None:
    """It was left out of the directory for as long as the clock was behind (2026-12-21)."""
    supervision = supervision_of(word_of("a/w0", life="05"), *EVERYBODY[1:])
    supervision.learn(word_of("a/w0", life="02", port=7))
    assert supervision.renew_directory(instant=Instant(2), wall=WallMs(1_001))
    assert supervision.directory.workers[0].node == "a/w0/02"
    assert supervision.directory.workers[0].link_address == ("127.0.0.1", 7)


def test_a_silent_worker_keeps_its_place() -> None:
    """It will come back; to move its shards for a second would cost more than it helps."""
    supervision = supervision_of(*EVERYBODY)
    starting = msgspec.structs.replace(word_of("a/w0", life="02"), link_address=None)
    supervision.learn(starting)
    supervision.renew_directory(instant=Instant(PATIENCE_MS + 1), wall=WallMs(1_001))
    assert [entry.name for entry in supervision.directory.workers] == ["a/w0", "a/w1"]


def test_a_version_never_falls_when_the_wall_clock_does() -> None:
    """A version that fell would be taken for an old one, and never be heard of."""
    supervision = supervision_of(*EVERYBODY, wall=1_000)
    supervision.learn(word_of("a/w0", life="02"))
    supervision.renew_directory(instant=Instant(2), wall=WallMs(10))
    assert supervision.directory.version == 1_001


def test_those_with_an_older_directory_are_behind_until_they_were_told() -> None:
    """A restarted actor starts without any."""
    supervision = supervision_of(*EVERYBODY)
    assert supervision.behind() == seats_of(CONFIG)
    supervision.told(NodeName("a/w1"), supervision.directory.version)
    assert [seat.node_name for seat in supervision.behind()] == ["a/w0", "a/g0"]


def test_a_restarted_supervisor_takes_over_what_the_earlier_one_had_told() -> None:
    """Faults are known to nobody else."""
    earlier = supervision_of(*EVERYBODY)
    earlier.inject([CUT])
    version = earlier.directory.version
    supervision = Supervision(CONFIG, started=Instant(5_000))
    for word in EVERYBODY:
        supervision.learn(msgspec.structs.replace(word, directory_version=version))
    assert supervision.ahead() == seats_of(CONFIG)
    supervision.recover(earlier.directory)
    assert supervision.ahead() == []
    assert not supervision.renew_directory(instant=Instant(5_001), wall=WallMs(6_000))
    assert supervision.directory.faults == (CUT,)


def test_a_restarted_supervisor_waits_for_what_the_earlier_one_had_told() -> None:
    """Nobody could say it in the first round: a directory of its own would end faults and more."""
    earlier = supervision_of(*EVERYBODY)
    earlier.retire("b")
    told = earlier.directory
    supervision = Supervision(CONFIG, started=Instant(5_000))
    for word in EVERYBODY:
        supervision.learn(msgspec.structs.replace(word, directory_version=told.version))
    assert supervision.is_recovering(Instant(5_001))
    assert not supervision.renew_directory(instant=Instant(5_001), wall=WallMs(6_000))
    supervision.recover(told)
    assert not supervision.is_recovering(Instant(5_002))
    supervision.renew_directory(instant=Instant(5_002), wall=WallMs(6_001))
    assert supervision.directory.retired == ("b",)


def test_what_nobody_can_say_any_more_is_not_waited_for_for_ever() -> None:
    """Who had the newer directory has fallen silent."""
    supervision = Supervision(CONFIG, started=Instant(0))
    for word in EVERYBODY:
        supervision.learn(msgspec.structs.replace(word, directory_version=9))
    assert not supervision.renew_directory(instant=Instant(1), wall=WallMs(1_000))
    assert supervision.renew_directory(instant=Instant(PATIENCE_MS), wall=WallMs(1_001))


def test_who_cannot_start_says_why_and_is_not_started_without_end() -> None:
    """A package is missing on one machine. Before, processes were started twice a second."""
    supervision = supervision_of(*EVERYBODY[:2])
    seat = Seat("a", "gateway", 0)
    assert supervision.may_start(seat, Instant(0))
    supervision.fail(seat, "ModuleNotFoundError: No module named 'picows'", Instant(100))
    assert not supervision.may_start(seat, Instant(99 + AGAIN_MS))
    assert supervision.may_start(seat, Instant(100 + AGAIN_MS))
    assert supervision.may_start(Seat("a", "worker", 0), Instant(100))
    troubles = [known.trouble for known in supervision.describe()]
    assert troubles == [None, None, "ModuleNotFoundError: No module named 'picows'"]
    supervision.learn(EVERYBODY[2])
    assert supervision.describe()[2].trouble is None


def test_a_fault_replaces_one_of_its_kind_on_the_same_way_and_heal_ends_all() -> None:
    """Each is a change that everybody hears of."""
    supervision = supervision_of(*EVERYBODY)
    first = supervision.directory.version
    slow = Fault("delay", NodeName("a/w0"), NodeName("a/w1"), delay_ms=10)
    slower = msgspec.structs.replace(slow, delay_ms=20)
    supervision.inject([CUT, slow])
    supervision.inject([slower])
    assert list(supervision.directory.faults) == [CUT, slower]
    supervision.heal()
    healed = supervision.directory
    assert (list(healed.faults), healed.version) == ([], first + 3)


def test_a_stranger_is_not_learnt() -> None:
    """A seat that the cluster does not have takes no place in the directory."""
    supervision = supervision_of(*EVERYBODY, word_of("a/w9"))
    assert [entry.name for entry in supervision.directory.workers] == ["a/w0", "a/w1"]


def test_of_two_workers_the_smaller_name_dials_and_gateways_dial_all() -> None:
    """One link for each pair."""
    directory = supervision_of(*EVERYBODY).directory
    first, second = ("127.0.0.1", 1), ("127.0.0.1", 2)
    assert targets(directory, name=NodeName("a/w0"), role="worker") == {"a/w1": second}
    assert targets(directory, name=NodeName("a/w1"), role="worker") == {}
    everybody = {"a/w0": first, "a/w1": second}
    assert targets(directory, name=NodeName("a/g0"), role="gateway") == everybody


def test_machines_hear_of_names_and_places_but_not_of_lives() -> None:
    """A restart changes nothing in the placement."""
    supervision = supervision_of(*EVERYBODY)
    supervision.retire("b")
    assert cluster_changed(supervision.directory) == ClusterChanged(
        [
            Worker(NodeName("a/w0"), "ray-node", ("127.0.0.1", 1)),
            Worker(NodeName("a/w1"), "ray-node", ("127.0.0.1", 2)),
        ],
        {NodeName("a/g0"): "ws://a/g0"},
        version=supervision.directory.version,
        retired=[ZoneId("b")],
    )


def test_retired_zones_are_told_until_they_are_restored() -> None:
    """Also by the next life of the supervisor, and whatever is healed."""
    earlier = supervision_of(*EVERYBODY)
    first = earlier.directory.version
    earlier.retire("c")
    earlier.retire("b")
    earlier.retire("b")
    earlier.heal()
    supervision = Supervision(CONFIG, started=Instant(5_000))
    supervision.recover(earlier.directory)
    assert (supervision.directory.retired, supervision.directory.version) == (("b", "c"), first + 4)
    supervision.restore("b")
    assert supervision.directory.retired == ("c",)


def test_what_workers_know_of_other_zones_is_remembered_for_their_next_lives() -> None:
    """The newest word of each; the same word under a greater version is no change."""
    old = ZoneReport(ZoneId("b"), 4, [Worker(NodeName("b/w0"), "far", ("127.0.0.1", 7))])
    new = ZoneReport(ZoneId("b"), 5, [Worker(NodeName("b/w0"), "far", ("127.0.0.1", 8))])
    supervision = supervision_of(*EVERYBODY)
    for word, report in zip(EVERYBODY[:2], (new, old), strict=True):
        supervision.learn(msgspec.structs.replace(word, zones=(report,)))
    assert supervision.renew_directory(instant=Instant(10), wall=WallMs(10))
    assert cluster_changed(supervision.directory).reports == [new]
    for word in EVERYBODY[:2]:
        again = msgspec.structs.replace(new, version=6)
        supervision.learn(msgspec.structs.replace(word, zones=(again,)))
    assert not supervision.renew_directory(instant=Instant(20), wall=WallMs(20))
    for word in EVERYBODY[:2]:
        supervision.learn(word)
    assert not supervision.renew_directory(instant=Instant(30), wall=WallMs(30))
    assert cluster_changed(supervision.directory).reports == [new]


def test_a_seat_has_a_name_among_nodes_and_one_among_actors() -> None:
    """People see both."""
    seat = Seat("a", "gateway", 1)
    assert (seat.node_name, seat.actor_name) == ("a/g1", "gateway-1")

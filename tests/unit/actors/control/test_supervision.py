"""The supervisor's logic: seats, incarnations and directories."""

import msgspec
import pytest

from presence_actors.actors.control.spreading import AWAY_MS_MAX
from presence_actors.actors.control.supervision import (
    CLAIM_AGE_MS_MAX,
    RETRY_DELAY_MS,
    STARTUP_WAIT_MS,
    Supervision,
)
from presence_actors.actors.directory import (
    Description,
    Directory,
    Fault,
    Seat,
    cluster_changed,
    seats_of,
    targets,
)
from presence_actors.config import ClusterConfig
from presence_actors.core.events import ClusterChanged
from presence_actors.core.ids import NodeId, NodeName, ZoneId
from presence_actors.core.instants import Instant, WallMs
from presence_actors.core.messages import Layout, Roster, Worker, ZoneReport
from presence_actors.core.shared import doubt_lease
from presence_actors.core.shared.placement import dealt
from presence_actors.errors import UsageError
from presence_actors.storage.claims import Claim

CONFIG = ClusterConfig()
CUT = Fault("cut", NodeName("a/w0"), NodeName("a/w1"))


def description_of(
    name: str, *, incarnation: str = "01", version: int = 0, port: int = 1, host: str = "ray-node"
) -> Description:
    """Return the description of an actor that has started."""
    worker = name.startswith("a/w")
    return Description(
        name=NodeName(name),
        node=NodeId(f"{name}/{incarnation}"),
        role="worker" if worker else "gateway",
        host=host,
        process_id=1,
        directory_version=version,
        link_address=("127.0.0.1", port),
        url=None if worker else f"ws://{name}",
        trouble=None,
    )


def supervision_of(*actors: Description, wall: int = 1_000) -> Supervision:
    """Return a `Supervision` that has received these descriptions and renewed its directory."""
    supervision = Supervision(CONFIG, started=Instant(0))
    for actor in actors:
        supervision.learn(actor)
    supervision.renew_directory(instant=Instant(1), wall=WallMs(wall))
    return supervision


REPORTING = [description_of("a/w0"), description_of("a/w1", port=2), description_of("a/g0")]


def test_clients_receive_the_public_urls_of_gateways() -> None:
    """The descriptions keep the addresses that the gateways listen on."""
    config = msgspec.structs.replace(CONFIG, public_url="wss://g{n}.presence.example")
    supervision = Supervision(config, started=Instant(0))
    for actor in REPORTING:
        supervision.learn(actor)
    supervision.renew_directory(instant=Instant(1), wall=WallMs(1_000))
    told = cluster_changed(supervision.directory).gateways
    assert told == {"a/g0": "wss://g0.presence.example"}
    assert supervision.describe()[-1].url == "ws://a/g0"


def test_the_first_directory_expects_each_worker_at_its_home() -> None:
    away = msgspec.structs.replace(description_of("a/w0", host="y"), home="x")
    supervision = supervision_of(away, description_of("a/w1", host="y"))
    assert supervision.directory.layout.hosts == {"a/w0": "x", "a/w1": "y"}


def test_the_first_directory_waits_for_all_workers() -> None:
    """Spreading replicas over machines requires the machine of every worker."""
    supervision = supervision_of(description_of("a/w0"))
    assert supervision.directory == Directory()
    supervision.learn(description_of("a/w1"))
    assert supervision.renew_directory(instant=Instant(2), wall=WallMs(1_001))
    assert [entry.name for entry in supervision.directory.workers] == ["a/w0", "a/w1"]


def test_a_late_worker_is_not_waited_for_and_no_shard_moves_when_a_worker_changes_machines():
    """A lost machine is usually back soon, and its worker then returns there."""
    supervision = Supervision(msgspec.structs.replace(CONFIG, nodes=3), started=Instant(0))
    layouts = []
    rounds = [
        (description_of("a/w0"), description_of("a/w1", port=2, host="other")),
        (description_of("a/w2", port=3, host="third"),),
        (description_of("a/w1", incarnation="02", port=4),),
    ]
    for round_, actors in enumerate(rounds):
        for actor in actors:
            supervision.learn(actor)
        instant = Instant(STARTUP_WAIT_MS + round_)
        assert supervision.renew_directory(instant=instant, wall=WallMs(1_001))
        workers = cluster_changed(supervision.directory).workers
        assert [worker.has_started for worker in workers] == [True, True, round_ > 0]
        layouts.append(supervision.directory.layout)
    first = Layout({"a/w0": "ray-node", "a/w1": "other", "a/w2": ""}, 2)
    assert layouts == 3 * [dealt(first, shards=CONFIG.shards)]
    assert [entry.link_address[1] for entry in supervision.directory.workers] == [1, 4, 3]
    supervision.renew_directory(instant=Instant(instant + AWAY_MS_MAX), wall=WallMs(1_002))
    assert supervision.directory.layout.hosts["a/w1"] == "ray-node"


def test_the_version_stays_the_same_without_a_change() -> None:
    """Versions count changes, not rounds."""
    supervision = supervision_of(*REPORTING)
    version = supervision.directory.version
    assert not supervision.renew_directory(instant=Instant(2), wall=WallMs(9_000))
    assert supervision.directory.version == version


def test_a_new_incarnation_renews_the_directory() -> None:
    """Its links listen on a different port."""
    supervision = supervision_of(*REPORTING)
    supervision.learn(description_of("a/w0", incarnation="02", port=7))
    assert supervision.renew_directory(instant=Instant(2), wall=WallMs(1_001))
    assert supervision.directory.workers[0].node == "a/w0/02"
    assert supervision.directory.workers[0].link_address == ("127.0.0.1", 7)


def test_a_new_incarnation_wins_even_if_its_clock_was_set_back() -> None:
    """Otherwise it would be missing from the directory until its clock caught up."""
    supervision = supervision_of(description_of("a/w0", incarnation="05"), *REPORTING[1:])
    supervision.learn(description_of("a/w0", incarnation="02", port=7))
    assert supervision.renew_directory(instant=Instant(2), wall=WallMs(1_001))
    assert supervision.directory.workers[0].node == "a/w0/02"
    assert supervision.directory.workers[0].link_address == ("127.0.0.1", 7)


def test_a_silent_worker_keeps_its_place() -> None:
    """It will restart, and moving its shards for a second would cost more than it helps."""
    supervision = supervision_of(*REPORTING)
    starting = msgspec.structs.replace(description_of("a/w0", incarnation="02"), link_address=None)
    supervision.learn(starting)
    supervision.renew_directory(instant=Instant(STARTUP_WAIT_MS + 1), wall=WallMs(1_001))
    assert [entry.name for entry in supervision.directory.workers] == ["a/w0", "a/w1"]


def test_a_version_never_falls_when_the_wall_clock_does() -> None:
    """Actors would ignore a directory with a lower version."""
    supervision = supervision_of(*REPORTING, wall=1_000)
    supervision.learn(description_of("a/w0", incarnation="02"))
    supervision.renew_directory(instant=Instant(2), wall=WallMs(10))
    assert supervision.directory.version == 1_001


def test_actors_are_behind_until_they_acknowledge_the_directory() -> None:
    """A restarted actor starts without a directory."""
    supervision = supervision_of(*REPORTING)
    assert supervision.behind() == seats_of(CONFIG)[:3]
    supervision.note_version(NodeName("a/w1"), supervision.directory.version)
    assert [seat.node_name for seat in supervision.behind()] == ["a/w0", "a/g0"]


def test_a_restarted_supervisor_adopts_the_previous_directory() -> None:
    """The directory is the only record of the faults."""
    earlier = supervision_of(*REPORTING)
    earlier.inject([CUT])
    version = earlier.directory.version
    supervision = Supervision(CONFIG, started=Instant(5_000))
    for actor in REPORTING:
        supervision.learn(msgspec.structs.replace(actor, directory_version=version))
    assert supervision.ahead() == seats_of(CONFIG)[:3]
    supervision.recover(earlier.directory)
    assert supervision.ahead() == []
    assert not supervision.renew_directory(instant=Instant(5_001), wall=WallMs(6_000))
    assert supervision.directory.faults == (CUT,)


def test_a_restarted_supervisor_waits_for_the_previous_directory() -> None:
    """The first fetch fails. A fresh directory would lose the faults and retired zones."""
    earlier = supervision_of(*REPORTING)
    earlier.retire("b")
    told = earlier.directory
    supervision = Supervision(CONFIG, started=Instant(5_000))
    for actor in REPORTING:
        supervision.learn(msgspec.structs.replace(actor, directory_version=told.version))
    assert supervision.is_recovering(Instant(5_001))
    assert not supervision.renew_directory(instant=Instant(5_001), wall=WallMs(6_000))
    supervision.recover(told)
    assert not supervision.is_recovering(Instant(5_002))
    supervision.renew_directory(instant=Instant(5_002), wall=WallMs(6_001))
    assert supervision.directory.retired == ("b",)


def test_waiting_for_the_previous_directory_times_out() -> None:
    """The actors with the newer directory have stopped responding."""
    supervision = Supervision(CONFIG, started=Instant(0))
    for actor in REPORTING:
        supervision.learn(msgspec.structs.replace(actor, directory_version=9))
    assert not supervision.renew_directory(instant=Instant(1), wall=WallMs(1_000))
    assert supervision.renew_directory(instant=Instant(STARTUP_WAIT_MS), wall=WallMs(1_001))


def test_a_failed_start_is_reported_and_retried_after_a_delay() -> None:
    """A package is missing. Without the delay, a process would start twice a second."""
    supervision = supervision_of(*REPORTING[:2])
    seat = Seat("a", "gateway", 0)
    assert supervision.may_start(seat, Instant(0))
    supervision.fail(seat, "ModuleNotFoundError: No module named 'picows'", Instant(100))
    assert not supervision.may_start(seat, Instant(99 + RETRY_DELAY_MS))
    assert supervision.may_start(seat, Instant(100 + RETRY_DELAY_MS))
    assert supervision.may_start(Seat("a", "worker", 0), Instant(100))
    troubles = [known.trouble for known in supervision.describe()]
    assert troubles == [None, None, "ModuleNotFoundError: No module named 'picows'"]
    supervision.learn(REPORTING[2])
    assert supervision.describe()[2].trouble is None


def test_a_fault_replaces_one_of_the_same_kind_and_direction_and_heal_removes_all() -> None:
    """Each call raises the version, so that all actors receive the change."""
    supervision = supervision_of(*REPORTING)
    first = supervision.directory.version
    slow = Fault("delay", NodeName("a/w0"), NodeName("a/w1"), delay_ms=10)
    slower = msgspec.structs.replace(slow, delay_ms=20)
    supervision.inject([CUT, slow])
    supervision.inject([slower])
    assert list(supervision.directory.faults) == [CUT, slower]
    supervision.heal()
    healed = supervision.directory
    assert (list(healed.faults), healed.version) == ([], first + 3)


def test_a_description_from_an_unknown_seat_is_ignored() -> None:
    supervision = supervision_of(*REPORTING, description_of("a/w9"))
    assert [entry.name for entry in supervision.directory.workers] == ["a/w0", "a/w1"]


def test_of_two_workers_the_smaller_name_dials_and_gateways_dial_all() -> None:
    """Each pair has one link."""
    directory = supervision_of(*REPORTING).directory
    first, second = ("127.0.0.1", 1), ("127.0.0.1", 2)
    assert targets(directory, name=NodeName("a/w0"), role="worker") == {"a/w1": second}
    assert targets(directory, name=NodeName("a/w1"), role="worker") == {}
    all_workers = {"a/w0": first, "a/w1": second}
    assert targets(directory, name=NodeName("a/g0"), role="gateway") == all_workers


def test_machines_receive_names_and_addresses_but_no_incarnations_of_workers() -> None:
    """A restart changes nothing in the placement."""
    supervision = supervision_of(*REPORTING)
    supervision.retire("b")
    assert cluster_changed(supervision.directory) == ClusterChanged(
        [
            Worker(NodeName("a/w0"), "ray-node", ("127.0.0.1", 1)),
            Worker(NodeName("a/w1"), "ray-node", ("127.0.0.1", 2)),
        ],
        {NodeName("a/g0"): "ws://a/g0"},
        version=supervision.directory.version,
        retired=[ZoneId("b")],
        layout=Layout({"a/w0": "ray-node", "a/w1": "ray-node"}, 2),
        roster=Roster({NodeId("a/g0/01"): "ray-node"}),
    )


def trace(supervision, claims):
    missing = Supervision.missing(supervision.directory, {"other", "ray-node", *claims})
    return supervision.trace(missing, claims, WallMs(1_000))


def replaced_on(host: str) -> Supervision:
    """Return a supervision whose gateway and second worker have restarted on this machine."""
    supervision = supervision_of(*REPORTING)
    for name in ("a/w1", "a/g0"):
        supervision.learn(description_of(name, incarnation="02", host=host))
    supervision.renew_directory(instant=Instant(2), wall=WallMs(2_000))
    return supervision


def replaced(supervision: Supervision) -> list[str]:
    directory = supervision.directory
    return [*directory.replaced(directory.roster), *directory.replaced(directory.files)]


def test_a_process_that_is_replaced_on_another_machine_stays_on_the_roster() -> None:
    assert replaced(replaced_on("ray-node")) == []
    supervision = replaced_on("other")
    assert replaced(supervision) == ["a/g0/01", "a/w1/01"]
    successor = Supervision(CONFIG, started=Instant(0))
    successor.recover(supervision.directory)
    successor.note_ended([NodeId("a/g0/01")])
    assert replaced(successor) == ["a/w1/01"]
    assert successor.directory.version > supervision.directory.version


@pytest.mark.parametrize(
    ("machine", "change", "back"),
    [
        pytest.param("new", {}, "a/g0/01 a/w1/01", id="the folder"),
        pytest.param("new", {"has_ended": False}, "", id="a folder that is still in use"),
        pytest.param("new", {"touched": -CLAIM_AGE_MS_MAX + 1}, "a/w1/01", id="a snapshot"),
        pytest.param("new", {"node": "a/g0/00"}, "", id="an earlier folder of that address"),
        pytest.param("ray-node", {"address": "far"}, "a/g0/01", id="another folder at the address"),
    ],
)
def test_a_machine_is_back_when_its_folder_is(machine, change, back) -> None:
    supervision = replaced_on("other")
    claims = [Claim(one, "ray-node", 1, True)._replace(**change) for one in replaced(supervision)]
    found = trace(supervision, {"other": [], machine: claims})
    assert found == dict.fromkeys(back.split(), machine)
    assert supervision.directory.layout.hosts["a/w1"] == (machine if back else "ray-node")


def test_a_file_is_copied_once_from_its_home_and_moved_when_its_worker_has_another() -> None:
    supervision, worker = replaced_on("other"), NodeId("a/w1/01")
    copy = supervision.plan_fetch(worker, "ray-node")
    assert (copy.heir.node, copy.is_copy) == ("a/w1/02", True)
    supervision.note_fetched(worker, copy)
    assert supervision.plan_fetch(worker, "ray-node") is None
    assert worker in replaced(supervision)
    supervision.renew_directory(instant=Instant(2 + AWAY_MS_MAX), wall=WallMs(3_000))
    move = supervision.plan_fetch(worker, "ray-node")
    supervision.note_fetched(worker, move)
    assert (move.is_copy, worker in replaced(supervision)) == (False, False)


def test_a_machine_without_claims_is_known_by_its_address() -> None:
    supervision = replaced_on("other")
    assert trace(supervision, {"new": []}) == {}
    assert [*trace(supervision, {"ray-node": []})] == replaced(supervision)


@pytest.mark.parametrize("lease_ms", [20_000, 0])
def test_a_replaced_pod_votes_on_a_lost_gateway_if_that_knew_of_leases(lease_ms) -> None:
    supervision = Supervision(ClusterConfig(nodes=3), started=Instant(0))
    for incarnation, hosts in (("01", "xyz"), ("02", "xnx")):
        for seat in seats_of(ClusterConfig(nodes=3)):
            one = description_of(seat.node_name, incarnation=incarnation, host=hosts[seat.index])
            supervision.learn(msgspec.structs.replace(one, lease_ms=lease_ms))
        supervision.renew_directory(instant=Instant(1), wall=WallMs(1_000))
    supervision.note_ended(trace(supervision, {"x": [], "n": [Claim("a/g1/01", "y", 1, True)]}))
    terms = doubt_lease.terms_by_gateway(supervision.directory.roster).get("a/g2/01")
    assert bool(terms and terms.are_ended_by([("a/w0", "x"), ("a/w1", "n")])) == bool(lease_ms)


def test_replicas_move_apart_once_the_machines_name_their_racks() -> None:
    supervision = Supervision(ClusterConfig(nodes=4), started=Instant(0))
    for racks in (4 * [""], "rrss"):
        for index, rack in enumerate(racks):
            one = description_of(f"a/w{index}", host=str(index))
            supervision.learn(msgspec.structs.replace(one, rack=rack))
        assert supervision.renew_directory(instant=Instant(1), wall=WallMs(1_000))
    table = supervision.directory.layout.table
    assert {len({racks[int(name[-1])] for name in names}) for names in table.values()} == {2}


def test_the_directory_keeps_a_rack_until_its_machine_names_another_or_none() -> None:
    def renewed(supervision: Supervision, *racks: str) -> dict[str, str]:
        for index, rack in enumerate(racks):
            one = description_of(f"a/w{index}", host=str(index))
            supervision.learn(msgspec.structs.replace(one, rack=rack))
        supervision.renew_directory(instant=Instant(60_000), wall=WallMs(1_000))
        return supervision.directory.racks

    config = ClusterConfig(nodes=3)
    first, second = (Supervision(config, started=Instant(0)) for _ in range(2))
    assert renewed(first, "r", "s", "s") == {"0": "r", "1": "s", "2": "s"}
    second.recover(first.directory)
    assert renewed(second, "", "t") == {"1": "t", "2": "s"}


def test_an_operator_removes_a_machine_that_the_zone_knows() -> None:
    supervision = replaced_on("other")
    with pytest.raises(UsageError, match="no machine typo") as refusal:
        supervision.remove_machine("typo", WallMs(3_000))
    assert "other, ray-node" in refusal.value.remedy
    supervision.remove_machine("ray-node", WallMs(3_000))
    assert (replaced(supervision), supervision.directory.roster.removed_at) == ([], 3_000)


def test_after_a_restart_of_all_processes_a_missing_machine_may_still_serve() -> None:
    away = msgspec.structs.replace(description_of("a/g0"), home="missing")
    directory = supervision_of(*REPORTING[:2], away).directory
    assert [*directory.replaced(directory.roster).values()] == ["missing"]


def test_zones_stay_retired_until_they_are_restored() -> None:
    """Retirement survives `heal` and a restart of the supervisor."""
    earlier = supervision_of(*REPORTING)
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


def test_zone_reports_are_kept_for_restarted_workers() -> None:
    """The newest report of each zone is kept. A greater version alone is not a change."""
    old = ZoneReport(ZoneId("b"), 4, [Worker(NodeName("b/w0"), "far", ("127.0.0.1", 7))])
    new = ZoneReport(ZoneId("b"), 5, [Worker(NodeName("b/w0"), "far", ("127.0.0.1", 8))])
    supervision = supervision_of(*REPORTING)
    for actor, report in zip(REPORTING[:2], (new, old), strict=True):
        supervision.learn(msgspec.structs.replace(actor, zones=(report,)))
    assert supervision.renew_directory(instant=Instant(10), wall=WallMs(10))
    assert cluster_changed(supervision.directory).reports == [new]
    for actor in REPORTING[:2]:
        again = msgspec.structs.replace(new, version=6)
        supervision.learn(msgspec.structs.replace(actor, zones=(again,)))
    assert not supervision.renew_directory(instant=Instant(20), wall=WallMs(20))
    for actor in REPORTING[:2]:
        supervision.learn(actor)
    assert not supervision.renew_directory(instant=Instant(30), wall=WallMs(30))
    assert cluster_changed(supervision.directory).reports == [new]


def test_a_seat_has_a_node_name_and_an_actor_name() -> None:
    """Operators see both names."""
    seat = Seat("a", "gateway", 1)
    assert (seat.node_name, seat.actor_name) == ("a/g1", "gateway-1")


def test_a_cluster_is_settled_only_when_every_seat_listens_and_has_the_directory() -> None:
    """Until then the supervisor keeps polling, because it has a timeout to watch or work to do."""
    assert not supervision_of(*REPORTING).is_settled()
    seats = [*REPORTING, description_of("a/g1")]
    supervision = supervision_of(*seats)
    for actor in seats:
        assert not supervision.is_settled()
        supervision.note_version(actor.name, supervision.directory.version)
    assert supervision.is_settled()
    supervision.fail(Seat("a", "gateway", 0), "a missing package", Instant(2))
    assert not supervision.is_settled()

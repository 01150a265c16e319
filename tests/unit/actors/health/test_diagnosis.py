"""The troubles that `presence status` lists first, and that the metrics export."""

import msgspec
import pytest
from msgspec.structs import replace

from presence_actors.actors.directory import Change, Fault, WorkerEntry
from presence_actors.actors.health.diagnosis import diagnose, notes_of
from presence_actors.actors.health.survey import clock_offsets, decode_survey
from presence_actors.cli.examine.survey_client import merge
from presence_actors.cli.examine.tables import tables_of
from presence_actors.core.messages import Roster
from presence_actors.core.views import NoticesView, PeerLag, ZoneView
from presence_actors.links.certificates import CertificateInfo
from presence_actors.links.connection import SeedInfo
from presence_actors.storage.driver import DiskInfo
from tests.unit.actors.surveys import LATE, REFUSED, TIMED_OUT, Zone

SILENT = ZoneView("b", lag_ms=9_000, heard=None, silent=True)


def found(zone: Zone, **changes) -> list[str]:
    return [f"{one.kind} {one.subject}" for one in diagnose(zone.survey(**changes))]


def only(zone: Zone, kind_and_subject: str, **changes) -> str:
    """Assert that this is the only trouble, and return its text."""
    assert found(zone, **changes) == [kind_and_subject]
    return diagnose(zone.survey(**changes))[0].text


def lag(zone: Zone, name: str, peer: str, lag_ms: int) -> None:
    zone.change_replica(name, peers=[PeerLag(peer, None, True, lag_ms)])


@pytest.mark.parametrize("options", [{}, {"nodes": 1}, {"nodes": 3}])
def test_a_healthy_zone_has_no_trouble_and_survives_json(options) -> None:
    survey = Zone(**options).survey()
    assert diagnose(survey) == []
    assert decode_survey(msgspec.json.encode(survey)) == survey


@pytest.mark.parametrize(
    ("trouble", "cause"),
    [
        (REFUSED, "its process is not running; Ray restarts a process that has ended"),
        (LATE, "its process hangs; Ray restarts it after you run on 10.0.0.1: kill -9 101"),
        (None, "it is linked, so it is overloaded"),
    ],
)
def test_a_silent_node_is_one_trouble_without_its_links_and_lags(trouble, cause) -> None:
    zone = Zone()
    zone.silence("a/w1", "a/g1", trouble=trouble)
    lag(zone, "a/w0", "a/w1", 9_000)
    text = only(zone, "process_silent node-1")
    assert text.startswith(f"node-1 does not answer for worker-1 and gateway-1: {cause}")
    assert [
        [str(cell) for cell in one.cells] for one in next(tables_of(zone.survey())).columns
    ] == [
        ["node-0", "node-1"],
        ["worker-0 and gateway-0", "worker-1 and gateway-1"],
        ["100", "no answer"],
        ["10.0.0.0", ""],
    ]


@pytest.mark.parametrize("role", ["leaving", "starting"])
def test_a_planned_restart_is_a_note_until_the_change_halts(role) -> None:
    zone = Zone(nodes=3)
    change = Change("starting node-1", **{role: ("node-1",)})
    zone.directory = replace(zone.directory, change=change)
    zone.change("a/w1", "view", ready=False)
    zone.change("a/g1", "view", ready=False, draining="for a restart")
    zone.set_link("a/w0", "a/w1", REFUSED)
    for _ in ("answers", "is down"):
        assert found(zone) == []
        assert notes_of(zone.survey()) == [
            "a change is under way: starting node-1; node-1 may be down on purpose"
        ]
        zone.silence("a/w1", "a/g1", trouble=REFUSED)
    zone.silence("a/w2", "a/g2", trouble=REFUSED)
    assert found(zone) == ["process_silent node-2"]
    zone.directory = replace(zone.directory, change=replace(change, is_halted=True))
    assert found(zone) == ["change_halted a", "process_silent node-1", "process_silent node-2"]
    assert notes_of(zone.survey()) == []


def test_a_machine_is_silent_only_if_nothing_on_it_answers() -> None:
    zone = Zone()
    zone.silence("a/w1", trouble=TIMED_OUT)
    assert only(zone, "process_silent node-1").startswith("node-1 does not answer for worker-1: ")
    zone.silence("a/g1", trouble="silence: nothing received")
    assert "is silent, with node-1" in only(zone, "machine_silent 10.0.0.1")


def test_a_silent_control_service_hides_the_supervisor_and_precedes_a_dead_worker() -> None:
    zone = Zone()
    for name in zone.names:
        zone.change(name, "signals", ray_silent_ms=40_000, supervisor_silent_ms=40_000)
    assert "has not answered for 40 s" in only(zone, "ray_silent 10.0.0.0:6379")
    zone.silence("a/w1", trouble=REFUSED)
    assert found(zone) == ["ray_silent 10.0.0.0:6379", "process_silent node-1"]
    assert "once Ray is back" in diagnose(zone.survey())[1].text


def test_a_machine_that_is_lost_before_anybody_has_read_its_clock_is_named() -> None:
    zone = Zone()
    zone.silence("a/w1", "a/g1", trouble=TIMED_OUT)
    for name in ("a/w0", "a/g0"):
        zone.change(name, "signals", peers={})
    directory = replace(
        zone.survey().directory,
        workers=[WorkerEntry("a/w1", "a/w1/1", "10.0.0.1", None)],
        files=Roster().started("a/w1/1", "10.0.0.1"),
    )
    assert "remove-machine 10.0.0.1" in only(zone, "machine_silent 10.0.0.1", directory=directory)


def test_without_the_head_no_advice_needs_it() -> None:
    zone = Zone(nodes=3)
    zone.silence("a/w0", "a/g0", "a/w1", "a/g1", trouble=TIMED_OUT)
    zone.change_replica("a/w2", awaits_records=True)
    assert "remove-machine" in str(diagnose(zone.survey()))
    zone.change("a/w2", "signals", ray_silent_ms=5_000)
    assert "remove-machine" not in str(troubles := diagnose(zone.survey()))
    assert troubles[-1].text.endswith("open-shards (once Ray is back)")


def test_the_files_of_a_lost_machine_are_a_trouble_only_while_a_shard_is_closed() -> None:
    zone = Zone()
    zone.directory = replace(zone.directory, files=Roster({"a/w1/00": "gone"}))
    assert found(zone) == []
    assert notes_of(zone.survey())[0].startswith("files were left on gone")
    zone.change_replica("a/w1", awaits_records=True)
    assert found(zone) == ["machine_silent gone", "not_ready worker-1"]


def test_a_control_service_that_one_machine_misses_is_a_matter_of_the_network() -> None:
    zone = Zone()
    zone.change("a/w1", "signals", ray_silent_ms=5_000)
    assert "cannot be reached from 10.0.0.1" in only(zone, "ray_silent 10.0.0.0:6379")


def test_the_supervisor_is_missing_once_it_calls_no_seat() -> None:
    zone = Zone()
    for name in zone.names:
        assert found(zone) == []
        zone.change(name, "signals", supervisor_silent_ms=36_000)
    assert "silent for 36 s" in only(zone, "supervisor_missing a")


@pytest.mark.parametrize("index", [0, 1, 2])
@pytest.mark.parametrize(("by_ms", "words"), [(9_000, "9 s ahead"), (-2_500, "2.5 s behind")])
def test_the_majority_names_a_wrong_clock_and_its_consequences_are_left_out(index, by_ms, words):
    zone = Zone(nodes=3)
    zone.shift_clock(f"a/w{index}", f"a/g{index}", by_ms=by_ms)
    lag(zone, "a/w0", "a/w1", 9_000)
    zone.change("a/w1", "signals", recent={"deltas_refused": 5})
    zone.change_replica("a/w1", may_stamp=False)
    text = only(zone, f"clock_off node-{index}")
    assert text.startswith(f"the clock of node-{index} is {words}")
    assert f"machine 10.0.0.{index}" in text
    assert clock_offsets(zone.survey())[f"a/g{index}"] == by_ms


def test_the_commands_clock_decides_between_two_machines() -> None:
    zone = Zone()
    zone.shift_clock("a/w1", "a/g1", by_ms=9_000)
    assert "9 s ahead" in only(zone, "clock_off node-1", command_offset_ms=-9_000)
    assert "9 s behind" in only(zone, "clock_off node-0", command_offset_ms=0)


def test_a_small_offset_or_the_commands_own_is_no_trouble() -> None:
    zone = Zone()
    zone.shift_clock("a/w1", "a/g1", by_ms=2_000)
    assert found(zone, command_offset_ms=60_000) == []


def test_the_clock_of_another_zone_is_named_in_place_of_its_silence() -> None:
    zone = Zone()
    for peer in ("b/w0", "b/w1", "b/w2", "b/w3", "b/w4"):
        zone.join(peer)
        zone.shift_clock(peer, by_ms=60_000)
    zone.change("a/g0", "view", zones=[SILENT])
    assert "b/w4 in zone b is 60 s ahead" in only(zone, "clock_off b/w0")


def test_a_worker_whose_clock_was_corrected_needs_a_restart() -> None:
    zone = Zone()
    zone.change_replica("a/w1", may_stamp=False)
    lag(zone, "a/w0", "a/w1", 9_000)
    assert only(zone, "clock_off node-1").endswith("on 10.0.0.1: kill -9 101")


def test_a_full_disk_is_named_with_its_machine() -> None:
    zone = Zone()
    zone.change("a/w0", disk=DiskInfo("/d/w0", None, []))
    zone.change("a/w1", disk=DiskInfo("/d/w1", "the disk is full", []))
    text = only(zone, "disk worker-1")
    assert text.startswith("worker-1 cannot save to /d/w1: the disk is full")
    assert text.endswith("10.0.0.1")


def test_a_silent_zone_has_a_remedy_for_each_cause() -> None:
    zone = Zone()
    zone.change("a/g0", "view", zones=[replace(SILENT, silent=False)])
    zone.set_link("a/w0", "b/w0", TIMED_OUT)
    assert found(zone) == []
    zone.change("a/g0", "view", zones=[SILENT])
    assert only(zone, "zone_silent b").startswith("zone b is silent for 9 s")
    assert only(zone, "zone_silent b").endswith("presence retire-zone b")
    zone.set_link("a/w0", "b/w0")
    assert only(zone, "zone_silent b").endswith("presence status --zone b")
    zone.directory = replace(zone.directory, faults=(Fault("delay", "a/w0", "b/w0"),))
    assert only(zone, "zone_silent b").endswith("presence fault heal")
    zone.directory = replace(zone.directory, retired=("b",))
    assert found(zone) == []


@pytest.mark.parametrize(
    ("signals", "words"),
    [
        ({"refusing": "it is full"}, "it is full; add a gateway with: presence scale --nodes 3"),
        ({"recent": {"accept_failed": 1}}, "run out of file descriptors"),
        ({"recent": {"turned_away": 7}}, "refused 7 clients in the last 10 s"),
        ({"recent": {"tokens_refused": 20, "tokens_accepted": 5}}, "refused 20 of 25 tokens"),
    ],
)
def test_a_gateway_that_refuses_is_a_trouble_unless_it_drains(signals, words) -> None:
    zone = Zone()
    zone.change("a/g1", "signals", **signals)
    assert words in only(zone, "refusing gateway-1")
    zone.change("a/g1", "view", ready=False, draining="for a while")
    assert found(zone) == []
    assert notes_of(zone.survey())[0].endswith("presence drain g1 --undo")


@pytest.mark.parametrize(("refused", "accepted"), [(19, 0), (100, 100)])
def test_some_refused_tokens_are_normal(refused, accepted) -> None:
    zone = Zone()
    zone.change("a/g1", "signals", recent={"tokens_refused": refused, "tokens_accepted": accepted})
    assert found(zone) == []


def test_a_seat_that_is_not_ready_says_why_and_causes_no_lag() -> None:
    zone = Zone()
    zone.change("a/w0", "view", ready=False)
    zone.change_replica("a/w0", ready=False)
    lag(zone, "a/w1", "a/w0", 9_000)
    assert only(zone, "not_ready worker-0").startswith("worker-0 is not ready: 0 of 1 shards are")
    zone.change("a/g0", "view", ready=False)
    zone.change("a/g1", "description", trouble="port 4001 is taken")
    assert found(zone) == [f"not_ready {one}" for one in ("worker-0", "gateway-0", "gateway-1")]
    assert "port 4001 is taken" in diagnose(zone.survey())[2].text


def test_a_gateway_that_lacks_a_shard_or_is_unsteady_or_has_lapsed_says_so() -> None:
    zone = Zone()
    zone.change("a/g1", "view", shards_missing=1, shards_moving=1)
    assert found(zone) == []
    zone.change("a/g1", "view", shards_missing=2)
    assert "is only partly ready" in only(zone, "not_ready gateway-1")
    zone.change("a/g1", "view", ready=False, unready="unsteady")
    assert "keeps stalling" in only(zone, "not_ready gateway-1")
    zone.change("a/g1", "view", unready="lapsed")
    zone.change("a/g1", "signals", refusing="it has lapsed")
    assert "sends its clients away" in only(zone, "not_ready gateway-1")


def test_a_lag_is_a_trouble_once_users_are_unreachable_and_follows_its_cause() -> None:
    zone = Zone()
    lag(zone, "a/w0", "a/w1", 2_999)
    assert found(zone) == []
    lag(zone, "a/w0", "a/w1", 3_000)
    assert only(zone, "lag worker-0").startswith("worker-0 lags 3 s behind worker-1")
    zone.set_link("a/w0", "a/w1", TIMED_OUT)
    zone.set_link("a/w1", "a/w0", TIMED_OUT)
    assert found(zone) == ["link_down worker-0", "lag worker-0"]
    assert TIMED_OUT in diagnose(zone.survey())[0].text
    zone.directory = replace(zone.directory, faults=(Fault("cut", "a/w0", "a/w1"),))
    assert all(one.text.endswith("presence fault heal") for one in diagnose(zone.survey()))


def test_only_recent_refusals_of_deltas_are_a_trouble() -> None:
    zone = Zone()
    zone.change_replica("a/w1", deltas_refused=3)
    assert found(zone) == []
    zone.change("a/w1", "signals", recent={"deltas_refused": 1})
    assert "refuses deltas from other workers" in only(zone, "deltas_refused worker-1")


def test_links_that_tls_keeps_closed_are_one_trouble_for_each_zone_or_seed() -> None:
    zone = Zone()
    zone.directory = replace(zone.directory, retired=("retired",))
    for peer in ("b/w0", "b/w1", "retired/w0"):
        zone.set_link("a/w0", peer, "certificate: it has expired")
    seed = SeedInfo(address=("c", 4050), name=None, open=False, code="tls", trouble="no TLS")
    zone.change("a/w0", "description", seeds=(seed,))
    assert [one.text for one in diagnose(zone.survey())] == [
        "no link with c:4050: no TLS",
        "no link with zone b: it has expired",
    ]


@pytest.mark.parametrize(
    ("wall", "trouble", "words"),
    [
        (60_000, None, "of worker-0 expires at 1970-01-01 00:02 UTC; renew it in /c"),
        (120_001, None, "of worker-0 expired at 1970-01-01 00:02 UTC; renew it in /c"),
        (0, "it is unfit", "worker-0 keeps its previous certificate, because in /c, it is unfit"),
    ],
)
def test_the_status_shows_a_certificate_and_its_troubles(wall, trouble, words) -> None:
    zone = Zone()
    info = CertificateInfo(folder="/c", expires=120_000, renew_by=60_000)
    zone.change("a/w0", certificate=info)
    assert found(zone, wall=0) == []
    zone.change("a/w0", "certificate", trouble=trouble)
    assert words in only(zone, "certificate worker-0", wall=wall)
    *_, table = tables_of(zone.survey())
    assert list(table.columns[1].cells) == ["1970-01-01 00:02 UTC"]


def test_the_surveys_of_two_sides_of_a_partition_add_up() -> None:
    one, other = Zone(), Zone()
    one.silence("a/w1", "a/g1", trouble=TIMED_OUT)
    other.silence("a/w0", "a/g0", trouble=TIMED_OUT)
    troubles = diagnose(merge([one.survey(), other.survey()]))
    assert {trouble.kind for trouble in troubles} == {"link_down"}


def test_replicas_on_one_machine_are_a_trouble_only_if_the_cluster_had_several() -> None:
    zone = Zone()
    zone.change("a/w1", "description", host="10.0.0.0")
    assert found(zone) == []
    homes = [WorkerEntry(f"a/w{index}", "", f"10.0.0.{index}", None) for index in range(2)]
    zone.directory = replace(zone.directory, workers=tuple(homes))
    text = only(zone, "shared_machine 10.0.0.0")
    assert text.startswith("worker-0 and worker-1 share machine 10.0.0.0")
    assert "once Ray runs on 10.0.0.1" in text
    zone.directory = replace(zone.directory, drained=("10.0.0.1",))
    assert found(zone) == []


def test_workers_may_share_a_machine_if_each_shard_has_a_replica_elsewhere() -> None:
    zone = Zone(nodes=3)
    zone.change("a/w1", "description", host="10.0.0.0")
    assert found(zone) == []
    zone.change_replica("a/w2", shard=1)
    assert "all replicas of 1 of 2 shards" in only(zone, "shared_machine 10.0.0.0")


@pytest.mark.parametrize(
    ("cause", "remedy"),
    [
        ("status 401", "--webhook-key-file"),
        ("status 410", "they are retried"),
        ("no answer within 15 s", "the URL of --webhook"),
    ],
)
def test_failing_webhooks_are_one_trouble_with_their_cause(cause, remedy) -> None:
    zone, notices = Zone(), NoticesView(waiting=1, sent=0, failed=9)
    zone.change_replica("a/w0", notices=notices)
    assert found(zone) == []
    for name in ("a/w0", "a/w1"):
        zone.change_replica(name, notices=replace(notices, failure=cause))
    text = only(zone, "webhooks a")
    assert text.startswith(f"webhooks fail ({cause})")
    assert remedy in text


def test_triggers_without_a_webhook_are_a_trouble_and_count_once_for_all_replicas() -> None:
    zone = Zone()
    for name in ("a/w0", "a/w1"):
        zone.change_replica(name, unposted=8)
    assert only(zone, "triggers a").startswith("8 stored triggers cannot be posted")

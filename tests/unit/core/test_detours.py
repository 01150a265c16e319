"""The worker w2 of four nodes, whose link from g0 is late."""

import pytest

from presence_actors.config import Knobs
from presence_actors.core.detours import Detours
from presence_actors.core.effects import Send
from presence_actors.core.events import ClusterChanged, MessagesReceived
from presence_actors.core.ids import mint_node_id
from presence_actors.core.instants import Now
from presence_actors.core.messages import Detour, Timing, Worker
from presence_actors.core.shared.clocks import PeerClocks

ANSWER = Send("a/g0", ["an answer"])


def node(name):
    return mint_node_id(name, start_wall_ms=1, random_64=0)


@pytest.fixture
def detours():
    clocks = PeerClocks(node("a/w2"), Knobs(), Now(10_000, 0))
    clocks.note(node("a/g0"), Timing(500, 0, None, 0, None))
    detours = Detours(node("a/w2"), Knobs(), clocks)
    workers = [Worker(f"a/w{number}", "") for number in range(4)]
    detours.note_cluster(ClusterChanged(workers, {f"a/g{number}": "" for number in range(4)}))
    detours.note_frame(MessagesReceived(node("a/g0"), []), 0, 10_000)
    return detours


def carriers(detours, now):
    return [one.to for one in detours.route([ANSWER], now) if one != ANSWER]


def test_a_worker_without_a_common_shard_carries_if_its_gateway_is_heard(detours):
    assert carriers(detours, 12_000) == []
    detours.note_frame(MessagesReceived(node("a/g3"), []), 0, 12_000)
    assert carriers(detours, 12_000) == ["a/w3"]


def test_a_late_question_for_another_seat_is_no_sign_that_the_link_is_back(detours):
    question = Detour(node("a/g0"), "a/w1", 9_500)
    detours.note_frame(MessagesReceived(node("a/g0"), [question]), 2_500, 12_000)
    detours.note_frame(MessagesReceived(node("a/w3"), []), 0, 12_000)
    assert carriers(detours, 12_000) == ["a/w3"]


def test_a_probe_counts_behind_a_frame_that_is_to_be_carried_on(detours):
    detours.take(node("a/w3"), Detour(node("a/g0"), "a/w2", 500, ["a new frame"]), 12_000)
    messages = [Detour(node("a/g0"), "a/w1", 500, ["a frame"]), Detour(node("a/g0"), "a/w2", 500)]
    detours.note_frame(MessagesReceived(node("a/g0"), messages), 0, 12_200)
    assert carriers(detours, 12_200) == []


@pytest.mark.parametrize(("late_ms", "expected"), [(0, ["a/w3"]), (12_000, [])])
def test_a_probe_makes_no_carrier_of_a_machine_that_is_late_on_every_way(
    detours, late_ms, expected
):
    third = node("a/w3")
    detours.take(node("a/w1"), Detour(third, "a/w2", 500, ["a frame"]), 12_000)
    detours.note_frame(MessagesReceived(third, [Detour(third, "a/w2", 500)]), late_ms, 12_000)
    assert carriers(detours, 12_000) == expected


def test_a_frame_that_was_overtaken_on_the_detour_is_no_sign_that_the_link_is_back(detours):
    """Its age would be that of the newer frame."""
    detours.take(node("a/w3"), Detour(node("a/g0"), "a/w2", 500, ["a new frame"]), 12_000)
    detours.note_frame(MessagesReceived(node("a/g0"), ["an old frame"]), 0, 12_000)
    assert carriers(detours, 12_000) == ["a/w3"]
    detours.note_frame(
        MessagesReceived(node("a/g0"), [Detour(node("a/g0"), "a/w2", 500)]), 0, 12_200
    )
    assert carriers(detours, 12_200) == []


@pytest.mark.parametrize(("sent", "is_direct"), [(2_400, False), (600, True)])
def test_a_question_that_is_late_itself_opens_no_detour(detours, sent, is_direct):
    detours.note_frame(MessagesReceived(node("a/w3"), []), 0, 12_000)
    detours.take(node("a/w3"), Detour(node("a/g0"), "a/w2", sent), 12_000)
    assert (ANSWER in detours.route([ANSWER], 12_000)) == is_direct

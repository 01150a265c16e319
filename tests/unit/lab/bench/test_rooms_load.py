"""The schedule of changes in busy rooms, and the accounting of their deliveries."""

import random
from array import array
from itertools import pairwise

import pytest

from presence_actors.lab.bench.results import InvalidRun
from presence_actors.lab.bench.rooms_load import account, random_senders


def test_senders_are_seeded_and_rarely_follow_a_member_of_their_room():
    senders = random_senders(1_000, 20_000, random.Random(1))
    assert senders == random_senders(1_000, 20_000, random.Random(1))
    assert set(senders) == set(range(1_000))
    assert sum(one // 20 == other // 20 for one, other in pairwise(senders)) < 0.03 * len(senders)


def test_half_of_the_clients_change_between_two_changes_of_one_client():
    latest = {}
    for change, sender in enumerate(random_senders(40, 5_000, random.Random(1))):
        assert change - latest.get(sender, -100) > 20
        latest[sender] = change


def nanoseconds(*milliseconds):
    return array("q", [value * 1_000_000 for value in milliseconds]).tobytes()


def test_a_merged_change_counts_as_delivered_with_the_next_one_of_its_client():
    """Changes are 100 ms apart, in a room of two. One member gets only client 0's third."""
    found = account([0, 1, 0, 0], 10, nanoseconds(5, 0, 6, 7, 8, 0, 9, 4))
    assert found.latencies_ms.tolist() == [5, 304, 6, 7, 8, 104, 9, 4]
    assert found.merged == 2


def test_a_lost_change_invalidates_the_run():
    with pytest.raises(InvalidRun, match="client 0"):
        account([0, 1], 10, nanoseconds(5, 0, 6, 7))

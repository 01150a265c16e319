"""Resolving the names of seats and nodes."""

import pytest

from presence_actors.actors.directory import find_node, find_seat, is_worker
from presence_actors.config import ClusterConfig
from presence_actors.errors import UsageError

CONFIG = ClusterConfig()


@pytest.mark.parametrize("text", ["w1", "a/w1", "worker-1"])
def test_a_seat_is_found_by_each_of_its_names(text: str) -> None:
    """Users type the short name, or copy a long one from a table."""
    assert find_seat(CONFIG, text).node_name == "a/w1"


@pytest.mark.parametrize("text", ["w2", "b/w1", "", "supervisor"])
def test_a_seat_that_does_not_exist_is_refused_with_those_that_do(text: str) -> None:
    with pytest.raises(UsageError, match="choose one of w0, w1, g0, g1"):
        find_seat(CONFIG, text)


@pytest.mark.parametrize(("text", "name"), [("w1", "a/w1"), ("b/w7", "b/w7"), ("c-2/g0", "c-2/g0")])
def test_a_node_of_another_zone_is_named_with_its_zone(text: str, name: str) -> None:
    """Any index is accepted, because the size of another zone is unknown."""
    assert find_node(CONFIG, text) == name


@pytest.mark.parametrize("text", ["a/w2", "b/x0", "b/w", "B/w0", "b/w0/01"])
def test_an_invalid_node_name_is_refused(text: str) -> None:
    """A seat of this zone must exist, and a name in another zone must be well formed."""
    with pytest.raises(UsageError, match="choose one of w0, w1, g0, g1"):
        find_node(CONFIG, text)


@pytest.mark.parametrize(
    ("node", "expected"),
    [("a/w0", True), ("b/w12/00ff", True), ("a/g0", False), ("w/g0/01", False)],
)
def test_a_worker_is_known_by_its_seat(node: str, expected: bool) -> None:
    """The name of the zone does not matter."""
    assert is_worker(node) is expected

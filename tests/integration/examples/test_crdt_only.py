"""Users copy the class of `examples/crdt_only.py`, so it must hold beyond the example's rows."""

import runpy

import pytest

from tests.project_files import ROOT


@pytest.fixture
def sides():
    """Return two new sides. The clock of the second is 900 ms ahead."""
    side = runpy.run_path(str(ROOT / "examples/crdt_only.py"))["Side"]
    return side("behind", ahead_ms=0), side("ahead", ahead_ms=900)


def sync(sender, receiver) -> None:
    receiver.receive(sender.news_for(receiver.map.vector))


def test_a_peer_gets_all_of_many_rows(sides) -> None:
    writer, peer = sides
    for number in range(150):
        writer.write(f"user{number}", b"here")
    sync(writer, peer)
    assert len(peer.map) == 150
    assert peer.map.digest() == writer.map.digest()


def test_a_write_replaces_a_row_that_came_from_a_clock_that_is_ahead(sides) -> None:
    behind, ahead = sides
    ahead.write("alice", b"old")
    sync(ahead, behind)
    behind.write("alice", b"new")
    sync(behind, ahead)
    assert str(behind) == str(ahead) == "alice=new"

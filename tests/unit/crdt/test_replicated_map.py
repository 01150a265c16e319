"""The map that users take alone."""

import re

import pytest

from crdt import CrdtError, DecodeError, ReplicatedMap, StampTooFar
from tests.project_files import ROOT

NOON = 1_700_000_000


def at(seconds: float = 0) -> ReplicatedMap:
    return ReplicatedMap(clock=lambda: NOON + seconds)


def sync(sender, receiver, limit=None) -> list[str]:
    return receiver.merge(sender.delta_for(receiver.seen(), limit=limit))


def test_a_peer_gets_all_of_many_keys_in_parts() -> None:
    writer, peer = at(), at()
    for number in range(150):
        writer.set(f"user{number}", number)
    assert [len(sync(writer, peer, limit=100)) for _ in range(3)] == [100, 50, 0]
    assert peer.items() == writer.items()
    assert writer.delta_for(peer.seen()) == peer.delta_for(writer.seen()) == b""


def test_a_write_replaces_one_that_came_from_a_clock_that_is_ahead() -> None:
    behind, ahead = at(), at(0.9)
    ahead.set("alice", "old")
    sync(ahead, behind)
    behind.set("alice", "new")
    sync(behind, ahead)
    assert behind.get("alice") == ahead.get("alice") == "new"


def test_a_last_part_that_reaches_another_copy_hides_nothing_from_it() -> None:
    writer, asker, other = at(), at(), at()
    for key in "abc":
        writer.set(key, 1)
    sync(writer, asker, limit=2)
    assert other.merge(writer.delta_for(asker.seen())) == ["c"]
    assert sync(writer, other) == ["a", "b"]


def test_it_reads_like_a_dict() -> None:
    one = at()
    for key, value in {"": None, "zoë 🙂": {1: (b"x", 2.5)}, "gone": 1}.items():
        one.set(key, value)
    one.delete("gone")
    assert dict(one.items()) == {"": None, "zoë 🙂": {1: [b"x", 2.5]}}
    assert (len(one), [*one], "" in one, "gone" in one) == (2, ["", "zoë 🙂"], True, False)
    assert (one.get("", 7), one.get("gone", 7), one.get("never")) == (None, 7, None)


def test_a_copy_whose_clock_jumps_back_goes_on_writing() -> None:
    times = [NOON, NOON - 3_600]
    one = ReplicatedMap(clock=lambda: times.pop(0))
    one.set("a", 1)
    one.set("a", 2)
    assert one.get("a") == 2


def test_a_clock_that_is_far_ahead_is_refused_and_changes_nothing() -> None:
    here, ahead = at(), at(61)
    ahead.set("a", 1)
    before = here.seen()
    with pytest.raises(StampTooFar, match="61000 ms ahead"):
        sync(ahead, here)
    assert (here.seen(), len(here)) == (before, 0)


@pytest.mark.parametrize(
    ("call", "cause"),
    [
        (lambda one: one.set(7, 1), "the key 7 is no string"),
        (lambda one: one.set("a", {1, 2}), "the value of 'a' cannot be stored"),
        (lambda one: one.set("a", {(1, 2): 3}), "the value of 'a' cannot be stored"),
        (lambda one: one.set("a", 2**64), "the value of 'a' cannot be stored"),
        (lambda one: one.set("\ud800", 1), "Unicode|UTF-8"),
        (lambda one: one.merge(at()), r"give the bytes of delta_for\(\)"),
        (lambda one: one.merge(one.seen()), "delta: it does not begin with"),
        (lambda one: one.delta_for(at()), r"give the bytes of seen\(\)"),
        (lambda one: one.delta_for(limit=0), "limit is 0"),
    ],
)
def test_bad_input_names_its_cause_and_loses_nothing(call, cause) -> None:
    one = at()
    one.set("a", 0)
    with pytest.raises(CrdtError, match=cause):
        call(one)
    assert one.items() == [("a", 0)]


def test_each_truncated_delta_is_refused() -> None:
    writer, peer = at(), at()
    writer.set("a", [1])
    delta = writer.delta_for()
    for end in range(1, len(delta)):
        with pytest.raises(DecodeError):
            peer.merge(delta[:end])
    assert peer.merge(delta) == ["a"]


def test_a_saved_map_of_version_1_opens() -> None:
    loaded = at()
    assert loaded.merge((ROOT / "tests/golden/map-v1/saved.bin").read_bytes()) == [*"abc"]
    assert loaded.items() == [("a", {"size": 14}), ("b", b"\x00")]


def test_the_code_of_the_page_runs() -> None:
    (code,) = re.findall(r"```python\n(.*?)```", (ROOT / "docs/crdt.md").read_text(), re.DOTALL)
    exec(code, {})  # noqa: S102

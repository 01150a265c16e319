"""The map that users take alone."""

import contextlib
import copy
import os
import pickle
import re
from collections.abc import MutableMapping

import pytest

from crdt import CrdtError, DecodeError, ReplicatedMap, StampTooFar
from tests.project_files import ROOT

NOON = 1_700_000_000
HOUR, DAY = 3_600, 86_400


def at(seconds: float = 0) -> ReplicatedMap:
    return ReplicatedMap(clock=lambda: NOON + seconds)


class Clock:
    def __init__(self, seconds: float = 0) -> None:
        self.seconds = seconds

    def __call__(self) -> float:
        return NOON + self.seconds


@pytest.fixture
def path(tmp_path):
    return tmp_path / "settings.map"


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


def test_it_is_a_mutable_mapping() -> None:
    words = at()
    words.update(de="Hallo", fr="Salut")
    words["it"] = "Ciao"
    assert isinstance(words, MutableMapping)
    assert (words.pop("it"), words.setdefault("de", "Moin")) == ("Ciao", "Hallo")
    assert dict(words) == {**words} == words == {"de": "Hallo", "fr": "Salut"}
    assert ([*words.keys()], [*words.values()]) == (["de", "fr"], ["Hallo", "Salut"])
    assert repr(words) == "<ReplicatedMap {'de': 'Hallo', 'fr': 'Salut'}>"
    for absent in ("it", "never", "\ud800", 7):
        assert absent not in words
        with pytest.raises(KeyError):
            words[absent]
        with pytest.raises(KeyError):
            del words[absent]
    peer = copy.copy(words)
    words.clear()
    assert (sync(words, peer), len(peer)) == (["de", "fr"], 0)


@pytest.mark.parametrize(
    "clone",
    [copy.copy, copy.deepcopy, lambda original: pickle.loads(pickle.dumps(original))],  # noqa: S301
)
def test_a_pickle_or_a_copy_is_a_writer_of_its_own(clone) -> None:
    original = ReplicatedMap(clock=Clock())
    original["a"] = 1
    twin = clone(original)
    original["b"], twin["c"] = 2, 3
    assert (sync(original, twin), sync(twin, original)) == (["b"], ["c"])
    assert original == twin == {"a": 1, "b": 2, "c": 3}


# Wrong clocks.


@pytest.mark.parametrize("is_restarted", [False, True])
def test_peers_accept_a_copy_again_once_it_has_restamped_its_writes(path, is_restarted) -> None:
    clock = Clock()
    laptop, phone = ReplicatedMap(clock=clock), at()
    laptop.update(kept=1, gone=1, theme="light")
    sync(laptop, phone)
    clock.seconds = DAY
    laptop["theme"] = "dark"
    clock.seconds = 0
    del laptop["gone"]
    if is_restarted:
        laptop.save(path)
        laptop = ReplicatedMap.load(path, clock=clock)
    phone.update(font=14, size=2)
    assert [sync(phone, laptop, limit=1) for _ in range(2)] == [["font"], ["size"]]
    with pytest.raises(StampTooFar, match=r"call restamp\(\) on the copy that sent it"):
        sync(laptop, phone)
    assert laptop.restamp() == sync(laptop, phone) == ["gone", "theme"]
    assert laptop == phone == {"kept": 1, "theme": "dark", "font": 14, "size": 2}
    phone["theme"] = "blue"
    assert sync(phone, laptop) == ["theme"]
    before = laptop.seen()
    assert (laptop.restamp(), laptop.seen()) == ([], before)


def test_a_copy_that_has_accepted_the_wrong_times_still_converges_with_the_others() -> None:
    clock = Clock(DAY)
    writer, neighbour = ReplicatedMap(clock=clock), ReplicatedMap(clock=clock)
    writer["a"] = "wrong time"
    sync(writer, neighbour)
    clock.seconds = 0
    writer.restamp()
    writer["a"] = "right time"
    clock.seconds = DAY
    sync(writer, neighbour)
    sync(neighbour, writer)
    assert writer == neighbour


def test_a_file_loads_under_a_clock_that_is_behind_and_new_writes_still_win(path) -> None:
    saved = at()
    saved["a"] = 1
    saved.save(path)
    loaded = ReplicatedMap.load(path, clock=Clock(-HOUR))
    assert loaded == {"a": 1}
    loaded["a"] = 2
    assert (sync(loaded, saved), saved["a"]) == (["a"], 2)


# Damage.


def damaged(content: bytes):
    """Yield each flip of one bit, each truncation, and the content with bytes after it."""
    number = int.from_bytes(content)
    yield from ((number ^ 1 << bit).to_bytes(len(content)) for bit in range(8 * len(content)))
    yield from (content[:end] for end in range(len(content)))
    yield from (content + bytes(4), content + content, bytes(len(content)))


def test_each_damaged_delta_is_refused() -> None:
    writer, peer = at(), at()
    writer.update(a=[1], b="text")
    delta, before = writer.delta_for(peer.seen()), peer.seen()
    for wrong in filter(None, damaged(delta)):
        with pytest.raises(DecodeError):
            peer.merge(wrong)
    assert peer.seen() == before
    assert peer.merge(delta) == ["a", "b"]


@pytest.mark.slow
def test_each_damaged_file_is_refused_by_name(path) -> None:
    for wrong in damaged((ROOT / "tests/golden/map-v2/saved.bin").read_bytes()):
        path.unlink(missing_ok=True)
        path.write_bytes(wrong)
        with pytest.raises(DecodeError, match=r"settings\.map: .*restore the file from a backup"):
            ReplicatedMap.load(path)


@pytest.mark.slow
def test_no_damaged_request_hides_a_write() -> None:
    writer, asker = at(), at()
    writer["a"] = 1
    sync(writer, asker)
    writer["b"] = 2
    for wrong in damaged(asker.seen()):
        peer = at()
        with contextlib.suppress(DecodeError):
            peer.merge(writer.delta_for(wrong))
        sync(writer, peer)
        assert peer == writer


# Files.


def test_an_empty_map_loads_and_an_empty_file_does_not(path) -> None:
    at().save(path)
    assert ReplicatedMap.load(path) == {}
    path.write_bytes(b"")
    with pytest.raises(DecodeError, match="it is empty"):
        ReplicatedMap.load(path)


def test_a_delta_for_one_peer_does_not_load_as_a_map(path) -> None:
    writer, peer = at(), at()
    writer["a"] = 1
    sync(writer, peer)
    writer["b"] = 2
    path.write_bytes(writer.delta_for(peer.seen()))
    with pytest.raises(DecodeError, match=r"give its bytes to merge\(\)"):
        ReplicatedMap.load(path)


def test_a_save_that_fails_leaves_the_old_file_and_no_other(path, monkeypatch) -> None:
    def full(_descriptor):
        raise OSError("the disk is full")

    settings = at()
    settings["a"] = 1
    settings.save(path)
    settings["a"] = 2
    monkeypatch.setattr(os, "fsync", full)
    with pytest.raises(OSError, match="full"):
        settings.save(path)
    assert (ReplicatedMap.load(path), [*path.parent.iterdir()]) == ({"a": 1}, [path])


def test_a_save_keeps_the_mode_of_the_file_and_a_link_to_it(path) -> None:
    path.touch(0o600)
    (link := path.with_name("link")).symlink_to(path)
    settings = at()
    settings["a"] = 1
    settings.save(str(link))
    assert (ReplicatedMap.load(path), path.stat().st_mode & 0o777) == ({"a": 1}, 0o600)


def test_two_copies_of_one_file_lose_no_write_of_each_other(path) -> None:
    at().save(path)
    first, second = (ReplicatedMap.load(path, clock=Clock()) for _ in range(2))
    first["a"], second["b"] = 1, 2
    assert (sync(first, second), sync(second, first)) == (["a"], ["b"])


@pytest.mark.slow
def test_runs_that_write_one_key_do_not_lengthen_the_file_or_a_request(path) -> None:
    server = at()
    at().save(path)
    for _ in range(300):
        settings = ReplicatedMap.load(path, clock=Clock())
        sync(server, settings)
        settings["runs"] = settings.get("runs", 0) + 1
        assert sync(settings, server) == ["runs"]
        settings.save(path)
    assert server == {"runs": 300}
    assert path.stat().st_size < 500
    assert len(server.seen()) < 1_500


def test_a_transfer_in_parts_goes_on_however_many_other_senders_come_between() -> None:
    writer, server = at(), at()
    writer.update(a=1, b=2)
    assert sync(writer, server, limit=1) == ["a"]
    for number in range(40):
        visitor = at(number)
        visitor["visitor"] = number
        sync(visitor, server)
    assert sync(writer, server, limit=1) == ["b"]


def test_a_copy_that_has_forgotten_a_writer_lacks_nothing_of_it() -> None:
    old, new, reader = at(), at(1), at()
    old["a"], new["a"] = 1, 2
    sync(old, reader)
    sync(new, reader)
    assert (old.delta_for(reader.seen()), reader["a"]) == (b"", 2)


@pytest.mark.parametrize("version", [1, 2])
def test_a_saved_map_of_each_version_opens(version) -> None:
    file, merged = ROOT / f"tests/golden/map-v{version}/saved.bin", at()
    assert file.read_bytes()[0] == version
    assert merged.merge(file.read_bytes()) == [*"abc"]
    assert merged.items() == [("a", {"size": 14}), ("b", b"\x00")]
    assert ReplicatedMap.load(file, clock=Clock(-DAY)) == merged


def test_the_code_of_the_page_runs_twice(tmp_path, monkeypatch) -> None:
    monkeypatch.chdir(tmp_path)
    blocks = re.findall(r"```python\n(.*?)```", (ROOT / "docs/crdt.md").read_text(), re.DOTALL)
    for _ in range(2):
        exec("".join(blocks), {})  # noqa: S102
    assert ReplicatedMap.load("settings.map") == {"starts": 2}

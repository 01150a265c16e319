"""The rule by which a start knows whether the files that it has found will do."""

import pytest

from presence_actors.core.messages import Claim, Custody, FoundFile
from presence_actors.core.replica.roll import Roll

MACHINES = (("x",), ("y",), ("z",))


def custody(keeper, *copies, at=10_000, synced=1, shards=1, outlives=None, **more) -> Custody:
    claim = Claim(tuple(map(tuple, copies)), at - 6_000 if outlives is None else outlives)
    claims = dict.fromkeys(range(shards), claim) if copies else {}
    return Custody(keeper, at, synced, shards, claims, more.pop("witnesses", MACHINES), **more)


def files(keepers: str, *, synced=1, shards=1) -> list[FoundFile]:
    return [FoundFile({one: synced}, [(shards, n) for n in range(shards)]) for one in keepers]


TOGETHER = [custody("x", "xy"), custody("y", "xy"), custody("z")]
Y_ALONE = [custody("x", "xy", at=9_000), custody("y", "y"), custody("z")]


@pytest.mark.parametrize(
    ("roll", "found", "opens"),
    [
        ([], "", True),
        (TOGETHER, "", False),
        (TOGETHER, "xz", True),
        (TOGETHER, "x", False),
        (TOGETHER, "xy", True),
        (Y_ALONE, "xz", False),
        (Y_ALONE, "yz", True),
        (Y_ALONE, "y", False),
        ([custody("x", "x"), custody("y", "y")], "xz", False),
        ([custody("x", "x", at=3_000), custody("y", "y")], "yz", True),
    ],
)
def test_a_shard_needs_its_newest_file_and_most_machines(roll, found, opens) -> None:
    for order in (roll, roll[::-1]):
        assert bool(Roll(order).lacking(1, files(found))) != opens


def test_files_that_were_resharded_without_a_roll_will_do_if_they_have_every_shard() -> None:
    roll = Roll(TOGETHER)
    assert not roll.lacking(1, files("xy", shards=3))
    assert roll.lacking(1, [FoundFile({one: 1}, [(3, 0), (3, 1)]) for one in "xy"])
    assert roll.lacking(1, files("xy", shards=3, synced=0))
    assert roll.lacking(1, files("uv", shards=3))


def test_an_older_file_is_neither_a_copy_nor_a_witness() -> None:
    roll, older = Roll(TOGETHER), files("x", synced=0)
    assert roll.lacking(1, [*older, *files("z")])
    assert roll.lacking(1, [*older, *files("y")])
    assert not roll.lacking(1, [*older, *files("yz")])


def test_a_file_without_the_whole_shard_is_only_a_witness() -> None:
    damaged = [FoundFile({"x": 1}, [])]
    assert Roll(TOGETHER).lacking(1, [*damaged, *files("z")])
    assert not Roll(TOGETHER).lacking(1, [*damaged, *files("y")])


def test_a_keeper_that_could_never_save_is_known_by_its_predecessor() -> None:
    roll = Roll([custody("x", "x"), custody("y", follows="w")])
    assert not roll.lacking(1, files("xw"))


def test_a_replica_that_has_not_served_ends_no_claim() -> None:
    roll = Roll([custody("y", "y"), custody("x", "x", at=99_000, outlives=0)])
    assert roll.lacking(1, files("xz"))


def test_other_shards_need_all_earlier_ones_until_each_has_served() -> None:
    half = custody("z", "z", at=20_000, shards=2)
    del half.claims[1]
    roll = Roll([*Y_ALONE, half])
    found = [*files("x"), *files("z", shards=2)]
    assert roll.lacking(2, found) == {1}
    roll.merge([custody("z", "z", at=21_000, shards=2, witnesses=(("z",),))])
    assert (roll.prune(), roll.lacking(2, found)) == ({"z"}, set())


def test_a_restored_backup_is_the_operators_word() -> None:
    assert not Roll(Y_ALONE).lacking(1, [FoundFile({}, [], is_restored=True)])

"""The code still offers all that has been released."""

import pytest

from tests.released.record import LOST, STORED, breaks, read, record
from tests.released.surface import surface


@pytest.fixture(scope="module")
def current() -> set[str]:
    return surface()


def test_nothing_released_is_gone_or_has_changed_incompatibly(current) -> None:
    found = breaks(read(STORED) - read(LOST), current)
    assert not found, "\n".join(f"{line}: {what}" for line, what in sorted(found.items()))


def test_all_that_is_public_is_recorded(current) -> None:
    new = sorted(current - read(STORED))
    assert not new, "\n".join(["to release these, run: python -m tests.released.record", *new])


def test_only_what_is_lost_is_excused(current) -> None:
    assert not read(LOST) - breaks(read(STORED), current).keys()


@pytest.mark.parametrize(
    ("before", "after"),
    [
        ("f(a)", "f(a, b?)"),
        ("f(a)", "f(a?)"),
        ("f(a, /)", "f(b)"),
        ("f(*, a, b?)", "f(b?, *, a)"),
        ("f(a)", "f(a, *more)"),
        ("f(a)", "f(a, **more)"),
        ("f(); f requires a", "f()"),
        ("f", "f; g(a); g requires b"),
    ],
)
def test_an_extension_is_compatible_and_taking_it_back_is_not(before, after) -> None:
    before, after = set(before.split("; ")), set(after.split("; "))
    assert not breaks(before, after)
    assert breaks(after, before)


@pytest.mark.parametrize(
    ("before", "after"),
    [
        ("f(a)", "f(b)"),
        ("f(a)", "f(a, *, b)"),
        ("f(a, b)", "f(b, a)"),
        ("f(a?)", "f(b?, a?)"),
        ("f(*more)", "f(a?, *more)"),
        ("f()", "f"),
        ("f()", "f async()"),
    ],
)
def test_other_changes_break_in_both_directions(before, after) -> None:
    assert breaks({before}, {after})
    assert breaks({after}, {before})


def test_recording_only_adds_and_refuses_a_break(tmp_path) -> None:
    path = tmp_path / "released.txt"
    path.write_text("f(a)\n")
    record(path, {"f(a, b?)", "g"})
    with pytest.raises(SystemExit, match="g: is gone"):
        record(path, {"f(a, b?)", "h"})
    assert read(path) == {"f(a)", "f(a, b?)", "g"}

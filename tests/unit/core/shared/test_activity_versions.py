"""A block without the user's records shows the activities of its time, whatever follows."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from presence_actors.core.limits import ACTIVITY_VERSIONS_MAX
from presence_actors.core.shared import rules
from presence_actors.core.values import Goodbye, TimedActivity

KEY = rules.rule_key("default", "ann", "activity/push")
UNTIL = 1_000


def version(at, kind="offline"):
    data = None if kind == "cleared" else {"at": at}
    return rules.activity_row(KEY, at, data, UNTIL, offline=kind == "offline")


def shown(blocked_at, row):
    return [*rules.completed(Goodbye(incomplete_at=blocked_at), [row]).activities]


@pytest.mark.slow
@given(st.lists(st.sampled_from(["offline", "online", "cleared", "block"]), max_size=16))
def test_each_block_shows_what_a_gateway_with_the_records_would_have_stored(steps):
    row, stored = version(1), {}
    for at, step in enumerate(steps, 2):
        if step == "block":
            stored[at] = [one for one in rules.activities_in([row], at) if one.offline]
        else:
            row = rules.with_earlier_versions(version(at, step), row, stored)
        assert {one: shown(one, row) for one in stored} == stored


def test_a_version_is_kept_only_for_a_block_in_its_time_and_until_it_expires():
    cleared = version(30, "cleared")
    assert rules.with_earlier_versions(cleared, version(10), [9]) == cleared
    kept = rules.with_earlier_versions(cleared, version(10), [9, 20])
    assert (rules.may_show(kept), rules.may_show(cleared)) == (True, False)
    assert rules.with_earlier_versions(version(UNTIL), kept, [9, 20]) == version(UNTIL)


def test_beyond_the_limit_a_block_shows_nothing_instead_of_a_later_version():
    row, blocks = version(1), range(2, 2 * ACTIVITY_VERSIONS_MAX + 4, 2)
    for at in blocks:
        row = rules.with_earlier_versions(version(at + 1), row, [at])
    assert [len(shown(at, row)) for at in blocks] == [1] * ACTIVITY_VERSIONS_MAX + [0]


def test_records_never_change_what_a_block_has_stored():
    known = Goodbye(activities=(TimedActivity("push", {}, UNTIL, offline=True),), incomplete_at=5)
    assert rules.completed(known, [version(1)]) == known
    assert rules.completed(Goodbye(), [version(1)]) == Goodbye()

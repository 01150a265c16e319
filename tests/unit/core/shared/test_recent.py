"""A flood of refusals or webhooks takes bounded memory, and pushes out only its own kind."""

from presence_actors.core.limits import RECENT_MAX, RECENT_PER_TENANT_MAX, RECENT_PER_USER_MAX
from presence_actors.core.shared.recent import Recent, without_tokens
from presence_actors.core.shared.rules import Markers


def with_ann():
    recent = Recent(Markers())
    recent.add("shop", "ann", "key", "hers", since=1)
    return recent


def test_a_user_who_floods_loses_only_her_own_oldest():
    recent = with_ann()
    for number in range(1_000):
        recent.add("shop", "eve", number, number, since=1)
    assert recent.of_user("shop", "eve") == [*range(1_000 - RECENT_PER_USER_MAX, 1_000)]
    assert recent.of_user("shop", "ann") == ["hers"]


def test_a_repeat_takes_no_further_place_and_counts_as_new():
    recent = with_ann()
    for number in range(1_000):
        recent.add("shop", f"user{number}", "key", number, since=1)
        recent.add("shop", "ann", "key", "again", since=1)
    assert (len(recent), recent.of_user("shop", "ann")) == (RECENT_PER_TENANT_MAX, ["again"])


def test_tenants_that_flood_together_leave_a_quiet_one_its_items():
    recent = with_ann()
    for number in range(5 * RECENT_MAX):
        recent.add(f"flood{number % 50}", f"user{number}", "key", number, since=1)
    recent.add("late", "bob", "key", "his", since=1)
    assert len(recent) == RECENT_MAX
    assert ([*recent.of_tenant("shop")], [*recent.of_tenant("late")]) == (["hers"], ["his"])


def test_more_tenants_than_places_take_no_more_memory():
    recent = with_ann()
    for number in range(RECENT_MAX + 50):
        recent.add(f"tenant{number}", "ann", "key", number, since=1)
    assert (len(recent), len(recent._tenants)) == (RECENT_MAX, RECENT_MAX)
    assert recent.of_user(f"tenant{RECENT_MAX + 49}", "ann") == [RECENT_MAX + 49]


def test_a_kept_text_is_short_and_can_be_encoded():
    assert without_tokens("\udcff" + "x" * 9_999).encode() == b"?" + b"x" * 399

"""A webhook is true when its request starts, however long it has waited for a slow app."""

from collections import Counter

import pytest
from msgspec.structs import replace

from presence_actors.core.commands import Choose, Forget, WhenGone
from presence_actors.core.effects import Notify, NotifyGone
from presence_actors.core.vocabulary import Bye, Intent, Set
from tests.simulation.seats import AFTER_MS, ZONE, Club, S, letters, one_node, table_of

pytestmark = [pytest.mark.simulation, pytest.mark.slow]

HANDLER_MS = 2 * S
#: The requests of one worker, kind and namespace that the manual names.
AT_ONCE = 20


def crowd_falls_due(club: Club, count: int) -> dict[str, WhenGone]:
    """Return the triggers that wait behind the first requests."""
    club.takes_ms = lambda _: HANDLER_MS
    users = [f"guest-{index}" for index in range(count)]
    commands = {user: WhenGone("seat", user, table_of(user), AFTER_MS) for user in users}
    for command in commands.values():
        club.act("a/g0", command)
    club.run(AFTER_MS + S)
    for one in club.posts:
        del commands[one.notify.user]
    assert max(Counter(one.worker for one in club.posts).values()) == AT_ONCE
    club.posts.clear()
    return commands


@pytest.mark.parametrize(
    ("machines", "count"), [(1, 170), (2, 170), pytest.param(3, 1_000, marks=pytest.mark.long)]
)
def test_a_waiting_trigger_is_not_posted_once_it_is_untrue(machines, count) -> None:
    club = Club(machines=machines)
    waiting = crowd_falls_due(club, count)
    back, visitor, cancelled, forgotten = (waiting.pop([*waiting][-1]) for _ in range(4))
    tabs = [club.client(one.user, gateways=[machines - 1]) for one in (back, visitor)]
    for tab in tabs:
        tab.ask(Set(topic=table_of(tab.name)))
    club.act("a/g0", replace(cancelled, cancels=True))
    club.act("a/g0", Forget(forgotten.user))
    club.run(2 * S)
    tabs[1].ask(Bye())
    left_ms = club.elapsed_ms
    club.run(count // AT_ONCE * HANDLER_MS + AFTER_MS)
    posted = sorted(one.notify.user or one.notify.reason for one in club.posts)
    assert posted == sorted([*waiting, visitor.user, "erased"])
    (hers,) = (one for one in club.posts if one.notify.user == visitor.user)
    assert (hers.at_ms >= left_ms + AFTER_MS, hers.notify.reason) == (True, "left")


def test_no_waiting_trigger_is_posted_during_a_silence_that_began_meanwhile() -> None:
    club = Club(machines=2)
    waiting = crowd_falls_due(club, 300)
    club.part(ZONE[1:2], 12 * S)
    club.run(4 * S)
    before = len(club.posts)
    club.run(8 * S)
    assert len(club.posts) == before < len(waiting)
    club.run(40 * S)
    assert {one.notify.user for one in club.posts} >= waiting.keys()


def test_a_worker_that_wakes_reads_of_a_return_before_it_posts() -> None:
    club = Club(machines=2, shards=1)
    next_user, *others = crowd_falls_due(club, 60)
    club.run(HANDLER_MS - S - 300)
    club.stand_still(ZONE[0], 2_500)
    club.run(1_200)
    club.client(next_user, gateways=[1]).ask(Set(topic=table_of(next_user)))
    club.run(20 * S)
    posted = {one.notify.user for one in club.posts}
    assert (next_user in posted, posted >= {*others}) == (False, True)


def test_a_waiting_offline_is_not_posted_once_she_is_back() -> None:
    club = one_node()
    tabs = [club.client(f"guest-{index}", gateways=[0]) for index in range(100)]
    club.run(5 * S)
    club.takes_ms = lambda _: HANDLER_MS
    club.attempts.clear()
    for tab in tabs:
        tab.ask(Bye())
    club.run(3 * S)
    told = {one.user for one in club.attempts}
    assert len(told) == AT_ONCE
    back = next(tab.name for tab in reversed(tabs) if tab.name not in told)
    club.client(back, gateways=[0])
    club.run(15 * S)
    assert sorted(one.user for one in club.attempts) == sorted({t.name for t in tabs} - {back})


def test_handlers_that_hang_for_statuses_and_for_other_tenants_delay_no_trigger() -> None:
    club = one_node()
    club.takes_ms = lambda one: (
        5 if isinstance(one, NotifyGone) and one.trigger == "ours" else 14 * S
    )
    for index in range(30):
        club.client(f"guest-{index}", gateways=[0])
        for tenant in range(5):
            club.act("a/g0", WhenGone("theirs", f"guest-{index}", None, 4 * S), f"tenant-{tenant}")
    club.grant(id="ours")
    club.run(AFTER_MS + S)
    assert sum(isinstance(one, Notify) for one in club.attempts) == AT_ONCE
    assert [one.notify.trigger for one in club.posts] == ["theirs"] * 5 * AT_ONCE + ["ours"] * 6


@pytest.mark.long
def test_a_cancellation_behind_thousands_of_records_arrives_before_the_heal_posts() -> None:
    """The links are slow, so the records take longer than the doubt."""
    club = Club("ab", machines=1, shards=1)
    club.call(command := WhenGone("seat", "ann", table_of("ann"), AFTER_MS))
    club.run(S)
    club.part(ZONE[:1], 15 * S)
    for batch in range(12):
        for index in range(900):
            club.act("b/g0", Choose(f"user-{batch}-{index}", Intent(status="dnd")))
        club.run(S)
    club.call(replace(command, cancels=True), "b/g0")
    club.impair(f"delay 200ms a | {letters(club, 'b/w0')}")
    club.holds(30 * S)

"""A change of many users' statuses ends no `invisible`, and erases no text."""

import pytest

from presence_actors.core.commands import AmendIntent, ChangeStatuses, Choose, ReadIntent
from presence_actors.core.effects import Notify
from presence_actors.core.events import ActRequested
from presence_actors.core.vocabulary import Amend, Intent, OwnIntent, Sub
from tests.simulation.seats import PLAYERS, ZONE, Club, S, one_node

pytestmark = pytest.mark.simulation


def intent(club: Club, user: str = "ann") -> OwnIntent:
    return club.call(ReadIntent(user)).intent


@pytest.mark.parametrize("status", ["dnd", ""])
def test_all_get_the_status_but_the_invisible_and_all_keep_their_texts(status) -> None:
    club = one_node()
    hidden = OwnIntent(status="invisible", text="shh", until=club.now.wall + 60 * S)
    club.call(Choose("ann", Intent(status="away", text="lunch", emoji="x")))
    club.call(Choose("bob", Intent(status="invisible", text="shh", until=hidden.until)))
    club.open_tabs(0)
    assert club.call(ChangeStatuses([*PLAYERS, "absent"], status)).refusal is None
    club.run(S)
    shown = [(one.status, one.text) for one in club.read([], PLAYERS[:3]).users]
    assert shown == [(status or "online", "lunch"), ("offline", ""), (status or "online", "")]
    club.restart(ZONE[:1])
    club.run(5 * S)
    assert [intent(club, user) for user in ("ann", "bob", "absent")] == [
        OwnIntent(status=status, text="lunch", emoji="x"),
        hidden,
        OwnIntent(status=status),
    ]


@pytest.mark.parametrize("text_s", [None, 4, 8, 12])
@pytest.mark.parametrize("status_s", [None, 8])
def test_the_status_and_the_text_each_end_at_their_own_time(status_s, text_s) -> None:
    club = one_node()
    tab, watcher = club.open_tabs(0)[:2]
    watcher.ask(Sub(users=[tab.name]))
    start, began = club.now.wall, club.elapsed_ms
    club.call(Choose("ann", Intent(status="away", text="a", until=text_s and start + text_s * S)))
    club.call(ChangeStatuses(["ann"], "dnd", status_s and start + status_s * S))
    club.call(AmendIntent("ann", Amend(text="lunch")))
    for second in (3, 7, 11, 15):
        club.run(began + second * S - club.elapsed_ms)
        status = "dnd" if second < (status_s or 99) else "online"
        seen = watcher.machine.status("ann")
        assert (seen.status, seen.text) == (status, "lunch" * (second < (text_s or 99)))
    told = [one for one in club.attempts if isinstance(one, Notify) and one.user == "ann"]
    assert told[-1].status == status


@pytest.mark.slow
@pytest.mark.parametrize("is_first", [True, False])
@pytest.mark.parametrize(
    ("hers", "kept"),
    [
        (Choose("ann", Intent(status="invisible")), OwnIntent(status="invisible")),
        (AmendIntent("ann", Amend(text="new")), OwnIntent(text="new")),
    ],
)
def test_what_she_chooses_behind_a_cut_wins(hers, kept, is_first) -> None:
    club = Club("ab", machines=1, shards=1)
    club.call(Choose("ann", Intent(text="old")))
    club.run(S)
    club.part(["b/w0"], 3 * S)
    for command, at in [(hers, "b/g0"), (ChangeStatuses(PLAYERS, "dnd"), "a/g0")][
        :: 1 if is_first else -1
    ]:
        club.act(at, command)
        club.run(S)
    club.run(10 * S)
    assert (intent(club), intent(club, "bob")) == (kept, OwnIntent(status="dnd"))


def test_a_repeat_leaves_what_a_user_has_chosen_since() -> None:
    club, results = one_node(), []
    made = club.now.wall
    club.run(S)
    club.call(Choose("ann", Intent(status="away")))
    command = ChangeStatuses(["ann", "bob"], "dnd")
    club.tell("a/g0", ActRequested(club.tap_request(results.append), "default", command, made=made))
    club.run(S)
    assert [intent(club, user).status for user in command.users] == ["away", "dnd"]

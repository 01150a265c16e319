"""A trigger for an arrival fires once its user is back, and never for an invisible one."""

import pytest
from msgspec.structs import replace

from presence_actors.cli.act.rendering import explanation_lines
from presence_actors.core.commands import Choose, Forget, WhenGone
from presence_actors.core.effects import NotifyGone
from presence_actors.core.grants import Names
from presence_actors.core.replica.webhooks import trigger_orders
from presence_actors.core.shared.rules import is_on
from presence_actors.core.vocabulary import Bye, ErrorCode, Intent, Set
from tests.simulation.seats import AFTER_MS, PLAYERS, ZONE, Club, S, one_node, table_of

pytestmark = pytest.mark.simulation

KINDS = [{}, {"room": None}, {"user": None}]


def await_them(club: Club, at: str = "a/g0", **fields) -> list[WhenGone]:
    return club.grant(at, is_back=True, after_ms=0, **fields)


def fired(club: Club, commands: list[WhenGone], within_ms: int = S) -> None:
    """Assert that each of these triggers fires once, and no other."""
    club.run(within_ms)
    posts, club.posts = club.posts, []
    assert sorted(one.notify.trigger for one in posts) == sorted(one.id for one in commands)
    assert all(one.notify.is_back for one in posts)


@pytest.mark.parametrize("fields", KINDS)
def test_it_fires_once_at_her_arrival_and_at_once_if_she_is_there(fields) -> None:
    club = one_node()
    commands = await_them(club, **fields)
    club.holds(2 * AFTER_MS)
    tabs = club.sit(0)
    fired(club, commands)
    club.stand_up(tabs)
    club.sit(0)
    club.holds(S)
    fired(club, await_them(club, **fields))
    assert club.stored("back/")
    assert not any(map(is_on, club.stored("back/")))


def test_an_idle_user_is_back_when_she_uses_her_device_and_not_when_it_reconnects() -> None:
    club = one_node(auto_away_ms=5 * S)
    tabs = club.open_tabs(0)
    for tab in tabs:
        tab.ask(Set(status="dnd"))
    club.run(6 * S)
    commands, _in_rooms = await_them(club, room=None), await_them(club)
    for tab in tabs:
        club.drop(tab)
    club.holds(5 * S)
    for tab in tabs:
        tab.ask(Set(topic="room:hall"))
    fired(club, commands)


@pytest.mark.parametrize("expires", [False, True])
def test_s_invis_an_invisible_user_fires_none_until_she_shows_herself(expires) -> None:
    club = one_node()
    until = club.now.wall + 8 * S if expires else None
    for user in PLAYERS:
        club.call(Choose(user, Intent(status="invisible", until=until)))
    commands = [one for fields in KINDS for one in await_them(club, **fields)]
    club.sit(0, keep=True)
    club.holds(4 * S)
    assert {one.waits_for for one in club.explain("ann").triggers} == {"arrival"}
    for user in () if expires else PLAYERS:
        club.call(Choose(user, Intent()))
    fired(club, commands, 5 * S)


def test_in_a_room_of_visible_in_she_arrives_like_any_member() -> None:
    club = one_node()
    club.call(Choose("ann", Intent(status="invisible")))
    (at_table, *_), _ = await_them(club), await_them(club, room=None)
    tab = club.client("ann", gateways=[0])
    tab.visible_in = Names.matching(["table-*"])
    tab.ask(Set(topic=table_of("ann")))
    fired(club, [at_table])


def test_both_kinds_can_have_the_same_names_and_each_is_cancelled_alone() -> None:
    club = one_node()
    gone = WhenGone("same", "ann", table_of("ann"), AFTER_MS)
    back = replace(gone, is_back=True)
    for command in (gone, back):
        club.call(command)
    assert "same: back in table-of-ann" in "\n".join(explanation_lines(club.explain("ann")))
    assert [club.call(replace(back, cancels=True)).ended for _ in range(2)] == [True, False]
    club.sit(0)
    club.holds(S)
    assert club.call(replace(gone, cancels=True)).ended


def test_both_kinds_share_their_limits(monkeypatch) -> None:
    monkeypatch.setattr(trigger_orders, "TRIGGERS_PER_TARGET_MAX", 2)
    club, back = one_node(), WhenGone("one", "ann", is_back=True)
    for command in (back, WhenGone("two", "ann"), back):
        assert club.call(command).refusal is None
    assert club.call(replace(back, id="three")).refusal.code == ErrorCode.TOO_MANY


def test_a_refused_webhook_is_repeated_only_while_she_is_there() -> None:
    club = one_node()
    commands, club.accepts = await_them(club, room=None), lambda _: False
    tabs = club.sit(0)
    for tab in tabs:
        tab.ask(Bye())
    club.run(100)
    club.accepts = lambda _: True
    club.holds(10 * S)
    club.sit(0)
    fired(club, commands)
    ids = {one.id for one in club.attempts if isinstance(one, NotifyGone)}
    assert len(ids) == len(commands)


def test_forgetting_her_erases_it_without_a_webhook() -> None:
    club = one_node()
    commands = await_them(club) + await_them(club, room=None)
    for user in PLAYERS:
        club.act("a/g0", Forget(user))
    club.holds(5 * S)
    assert not club.call(replace(commands[0], cancels=True)).ended
    club.holds(3 * S)
    assert club.stored(("back/", "nameless/")) == []


@pytest.mark.slow
@pytest.mark.parametrize("lost", [ZONE[:1], ZONE])
def test_it_outlives_the_loss_of_its_sender_and_a_restart(lost) -> None:
    club = Club()
    commands = [one for fields in KINDS for one in await_them(club, **fields)]
    club.restart(lost, down_ms=100 if lost == ZONE else 600 * S)
    club.holds(10 * S)
    club.sit(1)
    fired(club, commands, 5 * S)


@pytest.mark.slow
def test_an_arrival_behind_a_cut_is_posted_after_the_heal_by_the_zone_of_the_trigger() -> None:
    club = Club("ab", machines=1, shards=2)
    commands = await_them(club)
    club.part(["b/w0"], 10 * S)
    club.sit(0, zone="b")
    club.holds(8 * S)
    club.run(10 * S)
    assert {one.zone for one in club.posts} == {"a"}
    fired(club, commands)

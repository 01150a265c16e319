"""An invisible user is an ordinary member of the rooms in `visible_in`, and absent elsewhere."""

import pytest
from msgspec.structs import replace

from presence_actors.core.commands import Explain, Hide, Revoke, RevokeToken
from presence_actors.core.effects import Notify
from presence_actors.core.events import ClientDisconnected, PermitShown, TokenRenewed
from presence_actors.core.explanation import explain
from presence_actors.core.grants import Names
from presence_actors.core.online import SliceQuestion
from presence_actors.core.replica.scanning import scan
from presence_actors.core.vocabulary import Bye, Intent, Set, Sub
from tests.simulation.seats import AFTER_MS, PLAYERS, Club, S, one_node, table_of
from tests.simulation.steering import G, frames_to, in_room, leaves, live_rows
from tests.simulation.test_forgetting import act
from tests.simulation.test_occupied_rooms import listed
from tests.simulation.test_people import Socket, Town, heartbeat

pytestmark = pytest.mark.simulation

HALL = Names.literal(["hall"])
JOINS, UPDATES, LEAVES = ([(kind, None)] for kind in ("joins", "updates", "leaves"))


@pytest.fixture
def town():
    return Town()


def hidden(town, gateway=G[0], **options):
    """Return a socket of the invisible ann, whose token keeps her visible in the hall."""
    ann = Socket(town, gateway=gateway, **options)
    ann.post(TokenRenewed, replace(ann.token, visible_in=HALL))
    if not options.get("stock"):
        ann.send("intent", status="invisible")
    town.eve.take()
    return ann


def is_kept(town):
    return any(live_rows(town, worker, "\x1froom:hall") for worker in (0, 1))


def test_the_room_learns_nothing_when_she_hides_or_appears(town):
    ann, bob = Socket(town), Socket(town, "bob", G[1])
    ann.post(TokenRenewed, replace(ann.token, visible_in=HALL, keeps=HALL))
    ann.send("set", topic="hall")
    bob.send("sub", topics=["hall"])
    for status in ("invisible", "", "invisible"):
        ann.send("intent", status=status)
    assert (bob.take(), is_kept(town)) == ([], False)
    assert town.statuses("status") == ["online", "offline", "online", "offline"]


def test_she_is_listed_and_counted_there_with_the_status_of_her_device(town):
    ann, counter = hidden(town), Socket(town, "bob", G[1])
    counter.send("sub", topics=["hall", "yard"], counts=True)
    for room in ("hall", "yard"):
        ann.send("set", topic=room, meta={"move": "e4"})
    ann.send("set", status="away")
    assert town.changes() == JOINS + UPDATES
    hall, yard = town.query(1, topics=["room:hall", "room:yard"], users=[]).topics
    assert [(one.meta, one.status, one.intent) for one in hall.entries] == [
        ({"move": "e4"}, "away", "")
    ]
    assert yard.entries == []
    assert [(one["topic"], one["users"]) for one in counter.take()] == [("room:hall", 1)]
    assert listed(town, G[1]) == ({"hall": 1}, True)


def test_only_the_device_with_the_claim_is_seen(town):
    phone, tab = Socket(town, device="phone"), hidden(town, G[1], device="tab")
    for one in (phone, tab):
        one.send("set", topic="hall")
    assert [*town.profiles()] == ["tab"]


def test_s_invis_a_watcher_of_anything_else_gets_what_he_would_after_her_goodbye():
    def seen(*, hides):
        town = Town()
        ann, spy = Socket(town), Socket(town, "spy", G[1])
        ann.post(TokenRenewed, replace(ann.token, visible_in=HALL))
        spy.send("sub", topics=["yard"], users=["ann"])
        spy.send("listen", topic="yard")
        for room in ("hall", "yard"):
            ann.send("set", topic=room)
        ann.send("intent" if hides else "bye", status="invisible")
        for room in ("hall", "yard", "shed") * hides:
            ann.send("set", topic=room, meta={"move": "e4"})
            ann.send("say", topic=room, event="typing")
        assert [*town.profiles()] == ["desktop"] * hides
        context = town.worker(0).replica(0)._context
        online = scan(context.store, context.reach, SliceQuestion("default", 0), town.now.wall)
        if hides:
            ann.send("unset", topic="hall")
            ann.send("bye")
        frames = [{**one, "cursor": None} for one in spy.take()]
        return (
            frames,
            [one.user for one in online.users],
            town.query(1, topics=[], users=["ann"]).users,
        )

    assert seen(hides=True) == seen(hides=False)


@pytest.mark.parametrize("gateway", G[:2])
def test_her_messages_arrive_there_with_her_name(town, gateway):
    ann, bob = hidden(town), Socket(town, "bob", gateway)
    for room in ("hall", "yard"):
        bob.send("listen", topic=room)
    for room in ("hall", "yard"):
        ann.send("say", topic=room, event="typing")
    assert [(one["topic"], one["user"]) for one in bob.take()] == [("room:hall", "ann")]


def test_a_block_hides_her_there_too(town):
    ann = hidden(town)
    town.eve.send("listen", topic="hall")
    ann.send("set", topic="hall")
    town.command(Hide("ann", ["eve"]))
    assert town.changes() == JOINS + LEAVES
    ann.send("set", topic="hall", meta={"move": "e4"})
    ann.send("say", topic="hall", event="typing")
    assert town.eve.take() == []


@pytest.mark.parametrize("is_connected", [True, False])
@pytest.mark.parametrize("end", ["expiry", "revocation"])
def test_she_vanishes_when_the_permit_ends_and_keep_takes_over(town, end, is_connected):
    ann = Socket(town)
    ann.post(TokenRenewed, replace(ann.token, keeps=HALL))
    ann.send("intent", status="invisible")
    ann.send("set", topic="hall")
    town.eve.take()
    permit = town.permit(None, for_ms=2_000 if end == "expiry" else 60_000, token_id="table")
    ann.post(PermitShown, replace(permit, visible_in=HALL))
    if not is_connected:
        ann.post(ClientDisconnected)
    town.run(1_000)
    assert (town.changes(), is_kept(town)) == (JOINS, False)
    if end == "revocation":
        town.command(RevokeToken("table", permit.expires))
    town.run(1_000)
    assert (town.changes(), is_kept(town)) == (LEAVES, True)


def test_she_vanishes_with_a_token_that_lacks_the_claim_and_says_nothing_more(town):
    ann = hidden(town)
    ann.send("set", topic="hall")
    town.eve.send("listen", topic="hall")
    ann.post(TokenRenewed, ann.token)
    assert town.changes() == LEAVES
    ann.send("say", topic="hall", event="typing")
    assert town.eve.take() == live_rows(town, 0, "room:hall") == []


def test_a_revocation_of_the_room_ends_the_claim_of_a_token_although_a_permit_lets_her_in(town):
    ann = hidden(town)
    town.command(Revoke("ann", room="room:hall"))
    town.run(1_000)
    ann.post(PermitShown, town.permit(None))
    assert [one["type"] for one in ann.send("set", topic="hall")] == ["ok"]
    assert town.changes() == []


def test_a_permit_to_watch_shows_nobody(town):
    ann = Socket(town)
    ann.send("intent", status="invisible")
    ann.post(PermitShown, replace(town.permit(None, action="watch"), visible_in=HALL))
    ann.send("set", topic="hall")
    assert town.changes() == []


@pytest.mark.slow
@pytest.mark.parametrize("how", ["leaves", "loses the claim", "loses her gateway"])
def test_a_watcher_who_resumes_gets_the_leave_of_an_entry_that_began_in_hiding(how):
    town = Town(
        grace_gateway_ms=1_000, grace_connection_ms=1_000, client_lease_ms=8_000, heartbeat_ms=3_000
    )
    ann = hidden(town)
    town.run(5_000)
    ann.send("set", topic="hall")
    (room,) = town.query(1, topics=["room:hall"], users=[]).topics
    assert len(room.entries) == 1
    if how == "leaves":
        ann.send("unset", topic="hall")
    elif how == "loses the claim":
        ann.post(TokenRenewed, ann.token)
    else:
        town.kill(G[0], restart_after_ms=100)
        town.run(16_000)
    frames = Socket(town, "bob", G[1]).send("sub", topics=["hall"], cursor=room.cursor)
    assert [one["key"] for frame in frames for one in frame.get("leaves", ())] == ["ann"]


def test_a_watcher_who_resumes_keeps_her_entry(town):
    hidden(town).send("set", topic="hall")
    (room,) = town.query(1, topics=["room:hall"], users=[]).topics
    frames = Socket(town, "bob", G[1]).send("sub", topics=["hall"], cursor=room.cursor)
    assert [one.get("leaves") for one in frames if one.get("resumed")] == [None]


def test_a_stock_client_is_seen_there_until_it_turns_to_another_user(town):
    Socket(town).send("intent", status="invisible")
    guest = hidden(town, stock=True)
    guest.send("set", topic="hall")
    assert town.changes() == JOINS
    guest.post(TokenRenewed, replace(guest.token, user="bob", visible_in=HALL))
    assert town.changes() == LEAVES


def test_her_own_http_session_is_seen_there_and_that_of_a_backend_is_not(town):
    ann = hidden(town)
    assert town.command(heartbeat()) is None
    assert town.changes() == []
    assert town.command(heartbeat(), identity=replace(ann.token, visible_in=HALL)) is None
    assert town.changes() == JOINS


def test_an_explanation_names_the_rooms_that_show_her(town):
    ann = hidden(town)
    for room in ("hall", "yard"):
        ann.send("set", topic=room)
    report = town.gateway(0)._commands.explanations.report("default/user:ann", town.now)
    (entry,) = explain(act(town, Explain("ann")).standing, {G[0]: report}).entries
    assert (entry.rooms, entry.visible_in) == (["room:hall", "room:yard"], ["room:hall"])


def sit_hidden(club, *gateways):
    """Return a tab for each player, who is invisible everywhere but at her table."""
    tabs = club.open_tabs(*gateways)
    for tab in tabs:
        tab.visible_in = Names.matching(["table-*"])
        tab.ask(Intent(status="invisible"))
    club.run(3 * S)
    for tab in tabs:
        tab.ask(Set(topic=table_of(tab.name)))
    club.run(S)
    return tabs


@pytest.mark.slow
def test_her_seat_holds_until_she_leaves_and_no_status_webhook_tells_of_her():
    club = one_node()
    tabs = sit_hidden(club, 0)
    club.grant()
    club.holds(2 * AFTER_MS)
    for tab in tabs:
        tab.ask(Bye())
    club.frees()
    assert [
        one for one in club.attempts if isinstance(one, Notify) and one.status != "offline"
    ] == []


@pytest.mark.long
def test_she_moves_to_another_gateway_unnoticed_and_her_opponent_sees_her_drop_out():
    club = Club()
    tabs, opponent = sit_hidden(club, 0, 1), club.client("opponent", gateways=[2])
    opponent.ask(Sub(topics=[*map(table_of, PLAYERS)]))
    club.run(S)
    frames = frames_to(club, opponent)
    for tab in tabs:
        tab.route = next(one for one in ("a/g0", "a/g1") if one != tab.link[0])
        club.drop(tab)
    club.run(20 * S)
    assert [in_room(opponent, table_of(user)) for user in PLAYERS] == [[one] for one in PLAYERS]
    assert [one for one in frames if '"pong"' not in one] == []
    for tab in tabs:
        tab.vanish()
    club.run(20 * S)
    assert sorted(leaves(opponent)) == [(user, "timeout") for user in PLAYERS]

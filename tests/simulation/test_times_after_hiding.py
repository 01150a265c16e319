"""Once a user shows again, no time tells when she came or went while she was hidden."""

import pytest
from msgspec.structs import replace

from presence_actors.core.commands import Choose, Hide, ShareLastSeen
from presence_actors.core.events import TokenRenewed
from presence_actors.core.vocabulary import Bye, Intent
from tests.simulation.short_knobs import ALL_OVER_MS, KNOBS
from tests.simulation.steering import ROOM, G, W, arrive, asks, small_world, status_frames, watch
from tests.simulation.test_blocks import polls
from tests.simulation.test_disks import restart, started
from tests.simulation.test_forgetting import act
from tests.simulation.test_people import ANN, Socket, Town
from tests.simulation.test_visible_rooms import HALL

pytestmark = pytest.mark.simulation

HIDDEN_MS = 3_000
INVISIBLE = Intent(status="invisible")


def is_invisible(world):
    act(world, Choose("ann", INVISIBLE))
    return lambda: act(world, Choose("ann", Intent(status="online")))


def is_invisible_for_a_while(world):
    until = world.now.wall + HIDDEN_MS + 1_000
    act(world, Choose("ann", replace(INVISIBLE, until=until)))
    return lambda: world.run(until - world.now.wall)


def blocks_eve(world):
    act(world, Hide("ann", ["eve"]))
    return lambda: act(world, Hide("ann", ["eve"], hidden=False))


def keeps_last_seen_private(world):
    act(world, ShareLastSeen("ann", shared=False))
    return lambda: act(world, ShareLastSeen("ann", shared=True))


#: Each hides ann from eve, and returns how to end that.
WAYS = [is_invisible, is_invisible_for_a_while, blocks_eve]


def eve_watches(world):
    return watch(world, [1], users=["ann"], name="eve")


def after_hiding(world, show) -> int:
    """Let the hiding last and end. Return a moment shortly before its end."""
    world.run(HIDDEN_MS)
    hidden_until = world.now.wall - 1
    show()
    world.run(300)
    return hidden_until


def times_of_arrival(world, eve) -> list[int]:
    """Return ann's `since` in her status and her entry: as eve follows, polls and reloads them."""
    polled, reloaded = polls(world, G[0], [ROOM]), eve_watches(world)
    statuses = [*polled.users, *(one.machine.statuses["ann"] for one in (eve, reloaded))]
    rooms = [polled.topics[0].entries, *(c.machine.entries(ROOM).values() for c in (eve, reloaded))]
    return [one.since for one in (*statuses, *(entry for (entry,) in rooms))]


def earliest_ever_sent(eve) -> int:
    entries = [event.entry for _, event in eve.told if hasattr(event, "entry")]
    return min(one.since for one in (*entries, *status_frames(eve, "ann")) if one.since)


@pytest.mark.parametrize("hide", WAYS)
def test_s_invis_she_has_come_when_the_hiding_ended_wherever_she_resumes(hide):
    world = started(shards=1)
    eve, show = eve_watches(world), hide(world)
    ann = arrive(world, "ann", [0, 1])
    hidden_until = after_hiding(world, show)
    shown = times_of_arrival(world, eve)
    assert hidden_until < min(shown) == max(shown) <= world.now.wall
    asks(world, ann, Intent(status="dnd"))
    world.drain(G[0])
    world.run(ALL_OVER_MS)
    restart(world)
    world.run(ALL_OVER_MS)
    assert times_of_arrival(world, eve) == shown
    assert earliest_ever_sent(eve) == shown[0]


@pytest.mark.parametrize("hide", WAYS)
def test_s_invis_an_earlier_session_does_not_show_that_she_never_left(hide):
    world = small_world()
    arrive(world, "ann", [0])
    eve = eve_watches(world)
    hidden_until = after_hiding(world, hide(world))
    assert min(times_of_arrival(world, eve)) > hidden_until


@pytest.mark.parametrize("hide", [*WAYS, keeps_last_seen_private])
def test_s_invis_a_visit_while_hidden_shows_in_no_last_seen(hide):
    def seen(*, visits):
        world = small_world()
        asks(world, arrive(world, "ann", [0]), Bye())
        eve, show = eve_watches(world), hide(world)
        guest = arrive(world, "ann" if visits else "cat", [0])
        asks(world, guest, Bye())
        after_hiding(world, show)
        first = [eve.machine.statuses["ann"], *polls(world, G[0], []).users]
        blocks_eve(world)
        world.run(300)
        return first, eve.machine.statuses["ann"]

    assert seen(visits=True) == seen(visits=False)


@pytest.mark.parametrize("fault", ["device", "gateway"])
def test_s_invis_a_session_that_is_lost_while_hidden_leaves_no_time_of_that(fault):
    world = small_world()
    eve, show = eve_watches(world), is_invisible(world)
    ann = arrive(world, "ann", [0])
    ann.vanish()
    if fault == "gateway":
        world.kill(G[0], restart_after_ms=100)
    world.run(KNOBS.client_lease_ms)
    hidden_until = world.now.wall - 1
    show()
    world.run(2 * ALL_OVER_MS)
    assert eve.machine.statuses["ann"].status == "offline"
    assert all(
        (one.last_seen or world.now.wall) > hidden_until for one in status_frames(eve, "ann")
    )


def test_s_invis_a_gateway_that_lacks_her_records_does_not_date_her_back():
    world = started(shards=2, workers=2, gateways=3, replicas=1)
    rooms = [f"room:{number}" for number in range(6)]
    eve, show = watch(world, [2], topics=rooms), is_invisible(world)
    ann = arrive(world, "ann", [0, 1], *rooms)
    hidden_until = after_hiding(world, show)
    owner = next(name for name in W[:2] if has_her_records(world, name))
    world.cut([owner], [name for name in world.processes if name != owner])
    world.drain(G[0])
    world.run(KNOBS.grace_connection_ms)
    assert ann.link[0] == G[1]
    assert earliest_ever_sent(eve) > hidden_until


def has_her_records(world, name) -> bool:
    replicas = filter(None, map(world.processes[name].machine.replica, range(2)))
    return any(one.maps()[1].topic_rows("default/user:ann") for one in replicas)


def test_others_keep_her_true_times_and_eve_gets_those_of_her_next_visit():
    world = small_world()
    eve, bob = eve_watches(world), watch(world, [1], users=["ann"], name="bob")
    show, came = blocks_eve(world), world.now.wall
    ann = arrive(world, "ann", [0])
    after_hiding(world, show)
    (entry,) = bob.machine.entries(ROOM).values()
    assert came <= bob.machine.statuses["ann"].since <= entry.since < came + 150
    asks(world, ann, Bye())
    show()  # A repeated command hides no more.
    world.run(300)
    assert eve.machine.statuses["ann"] == bob.machine.statuses["ann"]
    assert eve.machine.statuses["ann"].last_seen
    arrive(world, "ann", [0])
    assert eve.machine.entries(ROOM) == bob.machine.entries(ROOM)


@pytest.mark.parametrize("hide", [is_invisible, blocks_eve])
@pytest.mark.parametrize("stock", [False, True])
def test_s_invis_her_profile_does_not_tell_when_her_token_was_signed(hide, stock):
    town = Town()
    show, ann = hide(town), Socket(town, stock=stock)
    ann.post(TokenRenewed, replace(ann.token, profile=ANN, issued=town.now.wall))
    ann.send("set", topic="hall")
    hidden_until = after_hiding(town, show)
    (entry,) = [entry for frame in town.eve.take() for entry in frame.get("joins", ())]
    assert (entry["profile"], entry["profile_at"]) == (ANN, entry["since"])
    assert entry["since"] > hidden_until


def test_a_room_in_which_she_was_visible_keeps_the_time_of_her_join():
    town = Town()
    show, ann = is_invisible(town), Socket(town)
    ann.post(TokenRenewed, replace(ann.token, visible_in=HALL))
    joined = ann.send("set", topic="hall")[-1]["since"]
    after_hiding(town, show)
    assert [
        one.since for one in town.query(1, topics=["room:hall"], users=[]).topics[0].entries
    ] == [joined]

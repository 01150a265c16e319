"""The users that a gateway follows although nobody watches them."""

from presence_actors.core.entries import EntryStatus
from presence_actors.core.vocabulary import Ping, StatusFrame, Sub, Unsub
from tests.simulation.short_knobs import HORIZON_KNOBS
from tests.unit.core.gateway.gateway_stage import KNOBS, Stage, told
from tests.unit.core.gateway.topics.test_subscriptions import user_row, written

FRIENDS = [f"friend{number}" for number in range(9)]
LINGER = KNOBS.interest_linger_ms
SHORT = HORIZON_KNOBS


def watching(stage):
    """Return a client that needs ten users: herself and her friends."""
    carol = stage.enters("carol")
    stage.says(carol, Sub(users=FRIENDS))
    stage.ticks()
    return carol


def visits(stage, client, users, *, span_ms=0):
    effects = stage.says(client, Sub(users=users)) + stage.ticks()
    stage.says(client, Unsub(users=users))
    stage.passes(span_ms)
    return [one.status for one in told(effects, client) if isinstance(one, StatusFrame)]


def followed(stage):
    return {topic.partition(":")[2] for topic in stage.replica.topics} - {"carol", *FRIENDS}


def test_a_kept_user_is_shown_as_she_is_by_now_without_the_replica_being_asked():
    stage = Stage()
    carol = watching(stage)
    assert visits(stage, carol, ["bob"], span_ms=2 * LINGER) == ["offline"]
    stage.replica.loads = False
    for status in (EntryStatus.ONLINE, EntryStatus.AWAY):
        assert not told(written(stage, user_row(status=status)) + stage.ticks(), carol)
        assert visits(stage, carol, ["bob"]) == [status.word]


def test_a_client_that_watches_ever_new_users_leaves_as_many_as_are_needed():
    stage, most = Stage(), 0
    carol = watching(stage)
    for second in range(5 * LINGER // 1_000):
        visits(stage, carol, [f"{second}-{n}" for n in range(40)], span_ms=1_000)
        most = max(most, len(followed(stage)))
    assert most <= 40 * (LINGER // 1_000 + 1)
    stage.passes(LINGER + KNOBS.gateway_beat_ms)
    assert followed(stage) == {f"{second}-{n}" for n in range(30, 40)}
    assert stage.machine.measure().kept_users == 10


def test_a_kept_user_goes_after_the_horizon():
    stage = Stage(knobs=SHORT)
    carol = watching(stage)
    visits(stage, carol, ["bob"])
    for _ in range(SHORT.horizon_ms // 500):
        assert followed(stage) == {"bob"}
        stage.says(carol, Ping())
        stage.passes(500)
    stage.passes(SHORT.gateway_beat_ms)
    assert (followed(stage), len(stage.replica.topics)) == (set(), 10)

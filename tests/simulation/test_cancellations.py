"""The cancellation of a trigger says whether it has ended one, also when it is repeated."""

import msgspec
import pytest
from msgspec.structs import replace

from presence_actors.core.commands import Forget, WhenGone
from presence_actors.core.events import ActRequested
from presence_actors.core.messages import Verdict
from tests.simulation.seats import AFTER_MS, Club, S

pytestmark = pytest.mark.simulation

SEAT = WhenGone("seat", "ann", "room:table", AFTER_MS)


@pytest.fixture
def club() -> Club:
    club = Club(machines=1, shards=2)
    assert club.call(SEAT).refusal is None
    club.run(100)
    return club


def cancel(club: Club, trigger: WhenGone = SEAT, *, made: int | None = None) -> bool | None:
    """Return what the answer says. With `made`, it is the repeat of a call of that time."""
    request, command = next(club._requests), replace(trigger, cancels=True)
    club.tell("a/g0", ActRequested(request, "default", command, made=made))
    assert club.run_until(lambda: request in club.acted, 3 * S)
    assert club.acted[request].refusal is None
    club.run(100)
    return club.acted[request].ended


def test_only_the_first_call_with_all_names_has_ended_the_trigger(club) -> None:
    others = [replace(SEAT, room=None), replace(SEAT, user=None), replace(SEAT, id="chair")]
    assert [cancel(club, one) for one in (*others, SEAT, SEAT)] == [False] * 3 + [True, False]
    club.holds(2 * AFTER_MS)


@pytest.mark.parametrize("clock_ahead_ms", [0, 50])
@pytest.mark.parametrize(("trigger", "ended"), [(SEAT, True), (replace(SEAT, room=None), False)])
def test_a_repeat_gets_the_answer_that_was_lost(club, trigger, ended, clock_ahead_ms) -> None:
    made = club.now.wall + clock_ahead_ms
    assert (cancel(club, trigger), cancel(club, trigger, made=made)) == (ended, ended)


def test_a_repeat_whose_first_copy_was_lost_ends_the_trigger(club) -> None:
    assert cancel(club, made=club.now.wall - 50) is True


def test_a_repeat_does_not_claim_what_an_earlier_call_has_ended(club) -> None:
    cancel(club)
    club.run(3 * S)
    assert cancel(club, made=club.now.wall - 50) is False


def test_a_repeat_has_not_ended_a_trigger_that_was_set_since(club) -> None:
    assert cancel(club, made=club.now.wall - S) is False
    assert club.run_until(lambda: bool(club.posts), AFTER_MS + 2 * S)


def test_a_trigger_that_has_fired_is_ended_by_no_call(club) -> None:
    assert club.run_until(lambda: bool(club.posts), AFTER_MS + 2 * S)
    club.run(200)
    assert (cancel(club, made=club.now.wall - 50), cancel(club)) == (False, False)


def test_a_trigger_of_a_forgotten_user_has_fired_and_is_ended_by_no_call(club) -> None:
    club.call(Forget("ann"))
    assert club.run_until(lambda: bool(club.posts), 2 * S)
    club.run(200)
    assert cancel(club) is False


def test_the_answer_of_a_replica_of_0_4_0_says_neither() -> None:
    older = msgspec.msgpack.encode([7, None, ""])
    assert msgspec.msgpack.decode(older, type=Verdict).ended is None

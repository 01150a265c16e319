"""A backend's activities have limits, and a repeated command undoes no later one."""

from presence_actors.core.commands import ClearActivity, SetActivity
from presence_actors.core.limits import ACTIVITIES_PER_USER_MAX, ACTIVITY_MS_MAX
from presence_actors.core.vocabulary import ErrorCode
from tests.unit.core.builders import WALL
from tests.unit.core.gateway.access_stage import AccessStage, token

HOUR_MS = 3_600_000


def activity(name, *, until=HOUR_MS):
    return SetActivity("alice", name, {}, WALL + until, offline=True)


def shown(stage):
    (status,) = stage.queries(token("bob"), [], ["alice"]).users
    return [*status.activities]


def test_an_activity_shows_until_it_is_cleared():
    stage = AccessStage()
    stage.commands(activity("meeting"))
    assert shown(stage) == ["meeting"]
    stage.commands(ClearActivity("alice", "meeting"))
    assert shown(stage) == []


def test_a_repeated_command_does_not_bring_back_an_activity_that_was_cleared_since():
    stage = AccessStage()
    made = WALL + stage.at
    stage.commands(activity("meeting"), made=made)
    stage.commands(ClearActivity("alice", "meeting"))
    stage.commands(activity("meeting"), made=made)
    assert shown(stage) == []


def test_an_activity_that_would_last_too_long_is_refused():
    stage = AccessStage()
    refused = stage.commands(activity("leave", until=2 * ACTIVITY_MS_MAX))
    assert (refused.refusal.code, shown(stage)) == (ErrorCode.TOO_LONG, [])


def test_at_the_limit_an_activity_can_be_replaced_but_none_added():
    stage = AccessStage()
    for number in range(ACTIVITIES_PER_USER_MAX):
        stage.commands(activity(f"task{number}"))
    assert stage.commands(activity("task0", until=2 * HOUR_MS)).refusal is None
    assert stage.commands(activity("another")).refusal.code == ErrorCode.TOO_MANY
    stage.commands(ClearActivity("alice", "task0"))
    assert stage.commands(activity("another")).refusal is None

"""Groups in the session machine."""

from presence_actors.core.grants import Action
from presence_actors.core.ids import RequestId
from presence_actors.core.session.interface import (
    FetchPermit,
    GroupHappened,
    PermitFetched,
    PermitOffered,
    RefusalHappened,
    SessionEffect,
)
from presence_actors.core.vocabulary import (
    Bye,
    Err,
    ErrorCode,
    GroupCounts,
    Members,
    Ok,
    Sub,
    Unsub,
    Window,
)
from tests.unit.core.session.test_machine import sent
from tests.unit.core.session.test_messages import LOST, Talker, answers, events

FIRST, SECOND = Window(0, 2), Window(2, 2)
COUNTS = GroupCounts(group="all", online=3, certain=True)
MEMBERS = Members(group="all", size=2, certain=True)


def forbidden(group: str, frame: int | str | None = None) -> Err:
    return Err(
        id=frame,
        code=ErrorCode.FORBIDDEN,
        message="no",
        topic=f"group:{group}",
        action=Action.WATCH,
    )


def parts(effects: list[SessionEffect]) -> list[GroupCounts | Members]:
    return [event.part for event in events(effects, GroupHappened)]


def watcher() -> Talker:
    client = Talker()
    client.watches(1, Sub(groups=["all"], windows=[FIRST]))
    assert parts(client.receives(COUNTS) + client.receives(MEMBERS)) == [COUNTS, MEMBERS]
    return client


def test_only_the_watched_windows_of_watched_groups_are_taken() -> None:
    client = watcher()
    client.watches(2, Sub(groups=["all"], windows=[SECOND]))
    assert parts(client.receives(COUNTS) + client.receives(MEMBERS)) == []
    assert client.machine.group("all", FIRST) is None
    assert sent(client.asks(3, Unsub(groups=["all"]))) == [Unsub(groups=["all"])]
    assert (client.receives(COUNTS), client.machine.group("all")) == ([], None)
    assert answers(client.asks(4, Sub(groups=["all"], users=["bob"]))) == ["bad_frame"]


def test_a_quick_reconnect_causes_no_event_but_each_part_must_come_again() -> None:
    client = watcher()
    effects = client.happens(LOST) + client.arrives()
    (sub,) = sent(effects)
    assert (sub.groups, sub.windows) == (["all"], [FIRST])
    effects += client.receives(Ok(id=sub.id)) + client.receives(COUNTS)
    assert client.machine.group("all").certain
    assert not client.machine.group("all", FIRST).certain
    assert parts(effects + client.receives(MEMBERS) + client.waits()) == []


def test_a_forbidden_group_among_many_costs_the_others_one_more_frame() -> None:
    client = Talker()
    for number in range(120):
        client.watches(number, Sub(groups=[f"g{number}"]))
    client.happens(LOST)
    subs = sent(client.arrives())
    assert [len(sub.groups) for sub in subs] == [50, 50, 20]
    effects = client.receives(forbidden("g100", subs[2].id))
    assert [one.topic for one in events(effects, RefusalHappened)] == ["group:g100"]
    assert [sub.groups for sub in sent(effects)] == [subs[2].groups[1:]]


def test_a_request_outlasts_a_rate_limit_and_a_reconnect_and_is_answered_once() -> None:
    client = Talker()
    (sub,) = sent(client.asks(1, Sub(groups=["all"])))
    assert client.receives(Err(id=sub.id, code=ErrorCode.RATE_LIMITED, message="wait")) == []
    assert [one.groups for one in sent(client.waits())] == [["all"]]
    client.happens(LOST)
    (sub,) = sent(client.arrives())
    assert answers(client.receives(Ok(id=sub.id))) == ["ok"]
    client.asks(2, Sub(groups=["other"]))
    assert answers(client.asks(3, Bye())) == ["ok", "unavailable"]


def test_a_group_that_is_forbidden_while_its_permit_is_fetched_returns_with_it() -> None:
    client = watcher()
    offer = PermitOffered(RequestId(2), ["group:all"], "old", 11_000, is_renewable=True)
    (shown,) = sent(client.happens(offer))
    client.receives(Ok(id=shown.id))
    assert FetchPermit(offer.request) in client.waits()
    (refusal,) = events(client.receives(forbidden("all")), RefusalHappened)
    assert (refusal.retrying, client.machine.group("all")) == (True, None)
    (shown,) = sent(client.happens(PermitFetched(offer.request, "new")))
    (sub,) = sent(client.receives(Ok(id=shown.id)))
    assert (sub.groups, sub.windows) == (["all"], [FIRST])
    assert parts(client.receives(Ok(id=sub.id)) + client.receives(COUNTS)) == [COUNTS]

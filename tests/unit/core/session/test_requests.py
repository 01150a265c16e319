"""Corner cases of requests that the transcripts of whole sessions do not reach."""

from presence_actors.core.entries import Meta
from presence_actors.core.ids import RequestId
from presence_actors.core.instants import WallMs
from presence_actors.core.session.interface import RefusalHappened, Resolve, Say, Tell
from presence_actors.core.session.presence_state import PresenceState
from presence_actors.core.session.requests import Requests
from presence_actors.core.vocabulary import (
    Diff,
    Err,
    ErrorCode,
    KeyRange,
    Ok,
    Patch,
    Set,
    Snap,
    Sub,
    Unset,
    Unsub,
)
from tests.unit.core.session.test_machine import Harness

SINCE = WallMs(9)
NOW = WallMs(70)


def restated(orders: Requests) -> list[object]:
    """Return the effects of resuming the session on a new connection."""
    orders.note_disconnected()
    return list(orders.restate(resumed=True, reported_status=orders.status, now=NOW))


def test_a_room_refused_after_a_reconnect_is_reported_to_the_application() -> None:
    """No request is pending, so the refusal becomes an event, and the room is dropped."""
    orders = Requests("online", PresenceState())
    orders.take(RequestId(1), Set(topic="room:a", meta={}), connected=True)
    orders.answer(Ok(id=1, since=SINCE))
    assert restated(orders) == [Say(Set(id=2, topic="room:a", meta={}, since=SINCE))]
    refused = Err(id=2, code=ErrorCode.FORBIDDEN, message="no more")
    told = Tell(RefusalHappened("room:a", ErrorCode.FORBIDDEN, "no more"))
    assert orders.answer(refused) == ([told], None)
    assert orders.rooms == []


def test_a_change_refused_after_a_reconnect_leaves_the_room_as_it_was() -> None:
    """The request fails. The previous meta is restated, together with later changes."""
    orders = Requests("online", PresenceState())
    orders.take(RequestId(1), Set(topic="room:a", meta={"n": 1}), connected=True)
    orders.answer(Ok(id=1, since=SINCE))
    orders.note_disconnected()
    orders.take(RequestId(2), Patch(topic="room:a", meta={"big": 1}), connected=False)
    both: Meta = {"n": 1, "big": 1}
    assert restated(orders) == [Say(Set(id=3, topic="room:a", meta=both, since=SINCE))]
    orders.take(RequestId(3), Patch(topic="room:a", meta={"m": 2}), connected=True)
    refused = Err(id=3, code=ErrorCode.TOO_LONG, message="too long")
    assert orders.answer(refused) == (
        [
            Resolve(RequestId(2), refused),
            Say(Set(id=5, topic="room:a", meta={"n": 1, "m": 2}, since=SINCE)),
        ],
        None,
    )
    assert orders.rooms == ["room:a"]


def test_a_subscription_refused_after_a_reconnect_is_reported_for_each_name() -> None:
    """Each event names the room or user by its topic."""
    watched = PresenceState()
    orders = Requests("online", watched)
    orders.take(RequestId(1), Sub(topics=["room:a"]), connected=True)
    orders.take(RequestId(2), Sub(users=["bob"]), connected=True)
    orders.answer(Ok(id=1))
    orders.answer(Ok(id=2))
    assert restated(orders) == [
        Say(Sub(id=3, topics=["room:a"])),
        Say(Sub(id=4, users=["bob"])),
    ]
    refused = Err(id=4, code=ErrorCode.FORBIDDEN, message="no")
    told = Tell(RefusalHappened("user:bob", ErrorCode.FORBIDDEN, "no"))
    assert orders.answer(refused) == ([told], None)
    assert (watched.topics, watched.users) == (["room:a"], [])


def test_a_refused_subscription_leaves_what_was_watched_before() -> None:
    """Only what the refused request added is dropped."""
    watched = PresenceState()
    orders = Requests("online", watched)
    orders.take(RequestId(1), Sub(topics=["room:a"]), connected=True)
    orders.take(RequestId(2), Sub(topics=["room:a", "room:b"]), connected=True)
    orders.answer(Err(id=2, code=ErrorCode.FORBIDDEN, message="no"))
    assert watched.topics == ["room:a"]


def test_a_room_left_and_joined_again_between_connections_is_only_joined() -> None:
    """The leave would undo the join if it were sent later."""
    orders = Requests("online", PresenceState())
    orders.take(RequestId(1), Set(topic="room:a", meta={"n": 1}), connected=True)
    orders.answer(Ok(id=1, since=SINCE))
    orders.note_disconnected()
    orders.take(RequestId(2), Unset(topic="room:a"), connected=False)
    orders.take(RequestId(3), Set(topic="room:a", meta={"n": 2}), connected=False)
    assert restated(orders) == [
        Resolve(RequestId(2), Ok(id=0)),
        Say(Set(id=4, topic="room:a", meta={"n": 2}, since=NOW)),
    ]


def test_a_room_left_between_connections_is_left_by_a_session_that_is_new() -> None:
    """A new session is in no room, so `not_joined` counts as success."""
    orders = Requests("online", PresenceState())
    orders.take(RequestId(1), Set(topic="room:a", meta={}), connected=True)
    orders.answer(Ok(id=1, since=SINCE))
    orders.note_disconnected()
    orders.take(RequestId(2), Unset(topic="room:a"), connected=False)
    sent = orders.restate(resumed=False, reported_status=orders.status, now=NOW)
    assert sent == [Say(Unset(id=3, topic="room:a"))]
    refused = Err(id=3, code=ErrorCode.NOT_JOINED, message="not joined")
    assert orders.answer(refused) == ([Resolve(RequestId(2), Ok(id=3))], None)


def test_a_subscription_cancelled_between_connections_is_not_sent() -> None:
    """Both requests are answered: a new connection watches only what it asks for."""
    orders = Requests("online", PresenceState())
    orders.take(RequestId(1), Sub(users=["bob"]), connected=False)
    orders.take(RequestId(2), Unsub(users=["bob"]), connected=False)
    assert restated(orders) == [
        Resolve(RequestId(1), Ok(id=0)),
        Resolve(RequestId(2), Ok(id=0)),
    ]


def test_many_names_are_sent_in_frames_of_a_bounded_size() -> None:
    """A frame with all of them would be refused as too big."""
    orders = Requests("online", PresenceState())
    names = [f"user {number}" for number in range(120)]
    for start in range(0, 120, 40):
        batch = Sub(users=names[start : start + 40])
        orders.take(RequestId(start), batch, connected=True)
        orders.answer(Ok(id=start // 40 + 1))
    sent = [effect.message for effect in restated(orders) if isinstance(effect, Say)]
    sizes = [len(message.users) for message in sent if isinstance(message, Sub)]
    assert sizes == [50, 50, 20]


def test_a_new_session_does_not_inherit_since() -> None:
    """Subscribers saw the old session leave."""
    orders = Requests("online", PresenceState())
    orders.take(RequestId(1), Set(topic="room:a", meta={}), connected=True)
    orders.answer(Ok(id=1, since=SINCE))
    orders.note_disconnected()
    assert orders.restate(resumed=False, reported_status="online", now=NOW) == [
        Say(Set(id=2, topic="room:a", meta={}, since=NOW))
    ]


def test_an_unexpected_answer_changes_nothing() -> None:
    """The id is from the previous connection, or was never used."""
    orders = Requests("online", PresenceState())
    orders.take(RequestId(1), Set(status="away"), connected=True)
    orders.note_disconnected()
    assert orders.answer(Ok(id=1)) == ([], None)
    assert orders.answer(Ok(id="x")) == ([], None)
    assert orders.pending == 1


def test_an_invalid_request_is_refused_locally() -> None:
    """A room that was not joined, one room too many."""
    orders = Requests("online", PresenceState())
    (refused,) = orders.take(RequestId(1), Patch(topic="room:a", meta={}), connected=True)
    assert isinstance(refused, Resolve)
    assert isinstance(refused.answer, Err)
    assert refused.answer.code is ErrorCode.NOT_JOINED
    for number in range(100):
        message = Set(topic=f"room:{number}", meta={})
        orders.take(RequestId(number), message, connected=True)
    (refused,) = orders.take(RequestId(1), Set(topic="room:b"), connected=True)
    assert isinstance(refused, Resolve)
    assert isinstance(refused.answer, Err)
    assert refused.answer.code is ErrorCode.TOO_MANY


def test_a_checksum_mismatch_requests_a_snapshot() -> None:
    """The `sub` has no cursor, because the state at the cursor is wrong."""
    client = Harness()
    client.connects()
    client.watches(1, Sub(topics=["room:lobby"]))
    client.receives(Snap(topic="room:lobby", state=[], cursor="c"))
    assert client.receives(Diff(topic="room:lobby", check="0")) == []
    (sent,) = client.receives(Diff(topic="room:lobby", check="a1"))
    assert isinstance(sent, Say)
    assert isinstance(sent.message, Sub)
    assert (sent.message.topics, sent.message.cursor) == (["room:lobby"], None)


def test_a_retry_is_sent_before_later_requests() -> None:
    """Otherwise the older of two requests would win."""
    orders = Requests("online", PresenceState())
    first, second = KeyRange(end="c"), KeyRange(start="z")
    orders.take(RequestId(1), Sub(topics=["room:a"], keys=first), connected=True)
    refused = Err(id=1, code=ErrorCode.RATE_LIMITED, message="slowly", retry_after_ms=2_000)
    assert orders.answer(refused) == ([], 2_000)
    again = Sub(topics=["room:a"], keys=second)
    assert orders.take(RequestId(2), again, connected=True) == []
    assert orders.send_unsent() == [
        Say(Sub(id=1, topics=["room:a"], keys=first)),
        Say(Sub(id=2, topics=["room:a"], keys=second)),
    ]


def test_a_cancelled_subscription_is_not_retried() -> None:
    """The refusal arrives after the `unsub`, so a retry would create an unused subscription."""
    orders = Requests("online", PresenceState())
    orders.take(RequestId(1), Sub(topics=["room:a"]), connected=True)
    orders.take(RequestId(2), Unsub(topics=["room:a"]), connected=True)
    orders.answer(Err(id=1, code=ErrorCode.RATE_LIMITED, message="", retry_after_ms=9))
    orders.answer(Ok(id=2))
    assert orders.send_unsent() == []

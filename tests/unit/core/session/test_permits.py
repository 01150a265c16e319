"""Tests how a session shows and renews permits, and what it drops when a permission ends."""

from msgspec.structs import replace

from presence_actors.core.grants import Action
from presence_actors.core.ids import RequestId
from presence_actors.core.instants import WallMs
from presence_actors.core.session import Phase
from presence_actors.core.session.interface import (
    ConnectionLost,
    FetchPermit,
    PermitFetched,
    PermitOffered,
    RefusalHappened,
    Resolve,
    Tell,
)
from presence_actors.core.vocabulary import (
    Bye,
    Err,
    ErrorCode,
    Ok,
    Set,
    ShowPermit,
    Sub,
    Unset,
    Unsub,
)
from tests.unit.core.session.test_machine import SINCE, Harness, welcome
from tests.unit.core.session.test_machine import sent as said

TEAM = "room:team"
OFFER = RequestId(1)
EXPIRES = WallMs(SINCE + 10_000)


def forbidden(topic: str | None, action: Action | None, request: int | str | None = None) -> Err:
    return Err(code=ErrorCode.FORBIDDEN, message="no", topic=topic, action=action, id=request)


def refused(topic: str, action: Action) -> Tell:
    return Tell(RefusalHappened(topic, ErrorCode.FORBIDDEN, "no", action))


def offering(*, is_renewable: bool = True) -> tuple[Harness, ShowPermit]:
    client = Harness(can_renew=True)
    client.connects()
    (shown,) = said(client.happens(PermitOffered(OFFER, [TEAM], "first", EXPIRES, is_renewable)))
    return client, shown


def joined(*, is_renewable: bool = True) -> Harness:
    client, shown = offering(is_renewable=is_renewable)
    assert client.receives(Ok(id=shown.id)) == [Resolve(OFFER, Ok(id=shown.id))]
    (join,) = said(client.asks(2, Set(topic=TEAM)))
    client.receives(Ok(id=join.id))
    return client


def returns(client: Harness) -> list:
    client.happens(ConnectionLost(1006, ""))
    effects = client.connects()
    return said(effects)


def test_a_reconnect_does_not_put_a_renewal_off() -> None:
    client = joined()
    due = client.machine.deadline()
    client.at = due - 1_500
    client.happens(ConnectionLost(1006, ""))
    welcomed = replace(welcome(client.dials().resume), server_ms=client.at)
    (shown,) = said(client.receives(welcomed))
    client.receives(Ok(id=shown.id))
    assert (client.waits(), client.at) == ([FetchPermit(OFFER)], due)


def test_a_permit_is_renewed_before_it_expires_and_again_after_a_failure() -> None:
    client = joined()
    assert client.waits() == [FetchPermit(OFFER)]
    assert client.happens(PermitFetched(OFFER)) == []
    assert client.waits() == [FetchPermit(OFFER)]
    assert client.at < EXPIRES
    (shown,) = said(client.happens(PermitFetched(OFFER, "second", WallMs(EXPIRES + 10_000))))
    assert client.receives(Ok(id=shown.id)) == []
    assert [frame.permit for frame in returns(client)] == ["second"]


def test_the_permit_of_a_room_that_was_left_is_not_renewed() -> None:
    client = joined()
    (leave,) = said(client.asks(3, Unset(topic=TEAM)))
    client.receives(Ok(id=leave.id))
    assert (client.waits(), client.machine.permit_offers) == ([], [])


def test_a_newer_permit_for_the_same_topics_replaces_the_older() -> None:
    client = joined(is_renewable=False)
    (shown,) = said(client.happens(PermitOffered(RequestId(3), [TEAM], "second")))
    client.receives(Ok(id=shown.id))
    assert client.machine.permit_offers == [3]


def test_after_a_reconnect_requests_follow_the_last_permit_without_a_fetch() -> None:
    client = joined()
    (shown,) = returns(client)
    assert shown.permit == "first"
    assert client.asks(3, Sub(topics=[TEAM])) == []
    assert [type(effect.message) for effect in client.receives(Ok(id=shown.id))] == [Set, Sub]


def test_a_permit_that_is_refused_after_a_reconnect_is_fetched_once() -> None:
    client = joined()
    (shown,) = returns(client)
    assert client.receives(forbidden(None, None, shown.id)) == [FetchPermit(OFFER)]
    (shown,) = said(client.happens(PermitFetched(OFFER, "second", EXPIRES)))
    (restated,) = client.receives(forbidden(None, None, shown.id))
    assert client.receives(forbidden(TEAM, Action.JOIN)) == [], "the answer to `set` decides"
    answer = forbidden(TEAM, Action.JOIN, restated.message.id)
    assert client.receives(answer) == [refused(TEAM, Action.JOIN)]
    assert client.machine.rooms == []


def test_a_fetch_that_hangs_delays_the_requests_for_five_seconds() -> None:
    client = joined()
    (shown,) = returns(client)
    start = client.at
    client.receives(forbidden(None, None, shown.id))
    assert ([type(frame) for frame in said(client.waits())], client.at - start) == ([Set], 5_000)


def test_an_offer_is_repeated_after_a_rate_limit_and_fails_with_a_refusal() -> None:
    client, shown = offering()
    assert client.receives(Err(code=ErrorCode.RATE_LIMITED, message="slow", id=shown.id)) == []
    (again,) = said(client.waits())
    refusal = forbidden(None, None, again.id)
    assert client.receives(refusal) == [Resolve(OFFER, refusal)]
    assert returns(client) == []


def test_an_unanswered_offer_fails_when_the_session_ends() -> None:
    client, _ = offering()
    answers = [one for one in client.asks(2, Bye()) if isinstance(one, Resolve)]
    assert {one.request: type(one.answer) for one in answers} == {OFFER: Err, 2: Ok}


def test_an_ended_permission_drops_its_topic_for_good() -> None:
    client = joined(is_renewable=False)
    client.watches(3, Sub(topics=[TEAM], users=["bob"]))
    for topic, action in [(TEAM, Action.JOIN), (TEAM, Action.WATCH), ("user:bob", Action.WATCH)]:
        assert client.receives(forbidden(topic, action)) == [refused(topic, action)]
        assert client.receives(forbidden(topic, action)) == []
    assert returns(client) == []


def test_one_forbidden_user_does_not_end_the_rest_of_a_restated_sub() -> None:
    client = Harness()
    client.connects()
    client.watches(1, Sub(users=["bob", "carol"]))
    (sub,) = returns(client)
    told, again = client.receives(forbidden("user:bob", Action.WATCH, sub.id))
    assert (told, again.message.users) == (refused("user:bob", Action.WATCH), ["carol"])


def test_refused_tokens_are_replaced_after_growing_waits_until_the_twelfth_ends_the_session():
    client, revoked = joined(), Err(code=ErrorCode.UNAUTHORIZED, message="revoked")
    client.receives(revoked)
    effects = client.happens(ConnectionLost(4401, ""))
    for wait_s in [1.25, 1.5, 2, 3, 5, 9, 17, 31, 31, 31, 31]:
        assert effects[-1].event.retry_ms == wait_s * 1_000
        client.dials()
        effects = client.receives(revoked)
    assert (client.machine.phase, client.machine.token_refusal) == (Phase.ENDED, "revoked")


def test_offers_of_one_source_share_the_permit_whose_fetch_began_last() -> None:
    client = Harness()
    client.connects()
    for number in (1, 3, 2):
        user = f"friend {number}"
        offer = PermitOffered(number, [f"user:{user}"], user, EXPIRES, is_renewable=True, source=1)
        (shown,) = said(client.happens(offer))
        client.receives(Ok(id=shown.id))
        client.watches(10 + number, Sub(users=[user]))
    client.asks(20, Unsub(users=["friend 3"]))
    assert client.waits() == [FetchPermit(RequestId(3))]
    assert [frame.permit for frame in returns(client)] == ["friend 3"]

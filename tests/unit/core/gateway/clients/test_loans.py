"""A gateway that has never reached a shard gets its revocations from one that has."""

import pytest
from msgspec.structs import replace

from presence_actors.core.commands import Revoke
from presence_actors.core.effects import Send
from presence_actors.core.events import MessagesReceived
from presence_actors.core.messages import Loan
from presence_actors.core.vocabulary import Welcome
from tests.unit.core.builders import G0, G1, SHARD, W0, at
from tests.unit.core.gateway.access_stage import AccessStage, token
from tests.unit.core.gateway.gateway_stage import NOT_READY, told

REQUEST = Loan(G0, "a/g1", SHARD)


def answers(stage, loan):
    """Pass a loan to a gateway, and return the loans that it sends."""
    effects = stage.machine.handle(MessagesReceived(W0, [loan]), at(stage.at))
    sent = (one for effect in effects if isinstance(effect, Send) for one in effect.messages)
    return [one for one in sent if isinstance(one, Loan)]


def lender_with(*revoked):
    stage = AccessStage()
    for user in revoked:
        stage.commands(Revoke(user))
    return stage


def test_a_borrower_asks_on_until_it_has_all_that_the_lender_has():
    lender, borrower = lender_with("bob", "alice"), AccessStage(ready=False)
    revocations = borrower.machine._gateway.revocations
    (first,) = answers(lender, REQUEST)
    (request,) = answers(borrower, first)
    assert [row.key[1] for row in revocations.rows] == ["alice", "bob"]
    assert not revocations.has_all_of(SHARD)
    (last,) = answers(lender, request)
    assert answers(borrower, last) == []
    assert revocations.has_all_of(SHARD)


def test_a_gateway_that_has_never_reached_the_shard_lends_nothing():
    assert answers(AccessStage(ready=False), REQUEST) == []


def test_a_repeated_answer_causes_no_second_request():
    borrower = AccessStage(ready=False)
    (first,) = answers(lender_with("bob"), REQUEST)
    assert len(answers(borrower, first)) == 1
    assert answers(borrower, first) == []


def test_the_last_answer_to_another_gateway_completes_no_loan():
    borrower = AccessStage(ready=False)
    answers(borrower, Loan(G1, "a/g1", SHARD, is_answer=True))
    assert not borrower.machine._gateway.revocations.has_all_of(SHARD)


@pytest.mark.parametrize(("session", "is_welcome"), [("", False), ("s1", True)])
@pytest.mark.parametrize(
    "reach",
    [NOT_READY, replace(NOT_READY, members=("a/w0",), awaits_records=True)],
    ids=["starting", "closed"],
)
def test_without_revocations_a_new_session_is_refused_and_one_that_resumes_is_held(
    reach, session, is_welcome
):
    stage = AccessStage(ready=False)
    stage.machine._gateway.upstreams.by_shard[SHARD].health.reach = reach
    connection = stage.opens(token("ann"), session)
    (answer, *_) = told(stage.last, connection)
    assert isinstance(answer, Welcome) if is_welcome else answer.code == "unavailable"

"""Which connections may read and amend their user's intent."""

from msgspec.structs import replace

from presence_actors.core.events import ClientConnected
from presence_actors.core.gateway.access.credentials import Revocations
from presence_actors.core.replica.records.retention import _end_of_intent
from presence_actors.core.vocabulary import Amend, ErrorCode, Hello, Intent, OwnIntent
from tests.unit.core.builders import WALL
from tests.unit.core.gateway.access_stage import AccessStage, token
from tests.unit.core.gateway.gateway_stage import told


def test_the_intent_is_withheld_until_the_token_is_known_to_be_unrevoked(monkeypatch) -> None:
    stage = AccessStage()
    stage.says(stage.opens(token("alice")), Intent(status="invisible"))
    with monkeypatch.context() as patch:
        patch.setattr(Revocations, "are_loaded", lambda *_: False)
        stage.happens(ClientConnected(9, token("alice")))
        effects = stage.says(9, Hello(session="s1", caps=["own"])) + stage.ticks()
        assert [type(frame).__name__ for frame in told(effects, 9)] == ["Welcome"]
    assert told(stage.passes(1_000), 9) == [OwnIntent(status="invisible")]


def test_an_intent_that_has_not_loaded_cannot_be_amended() -> None:
    stage = AccessStage()
    stage.replica.loads = False
    alice = stage.opens(token("alice"))
    assert stage.refuses(alice, Amend(id=1, text="x")).code is ErrorCode.UNAVAILABLE


def test_an_ephemeral_user_cannot_store_a_text() -> None:
    stage = AccessStage()
    alice = stage.opens(replace(token("alice"), ephemeral=True))
    assert stage.refuses(alice, Amend(id=1, text="x")).code is ErrorCode.FORBIDDEN


def test_an_emptied_intent_is_retained_from_then_on_despite_its_old_epoch() -> None:
    stage = AccessStage()
    alice, now = stage.opens(token("alice")), WALL + stage.at
    for text in ("lunch", ""):
        stage.says(alice, Amend(text=text))
    stage.ticks()
    assert _end_of_intent(stage.replica.chosen[-1]) == now

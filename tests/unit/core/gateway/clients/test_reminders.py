"""A client whose timers may stand still gets frames to renew by, before a credential expires."""

import msgspec
import pytest

from presence_actors.config import Knobs
from presence_actors.core.events import ClientConnected, TokenRenewed
from presence_actors.core.ids import ConnectionId
from presence_actors.core.vocabulary import (
    DORMANT_CAP,
    PROMPT_CAP,
    Hello,
    Identity,
    Ping,
    Pong,
    Set,
    Unset,
    Welcome,
)
from tests.unit.core.builders import WALL
from tests.unit.core.gateway.access_stage import AccessStage, permit, token
from tests.unit.core.gateway.gateway_stage import told

_ALICE = ConnectionId(1)
_STEP_MS = 125
_BEFORE_A_MINUTE = [54_000, 57_000, 58_500, 59_250, 59_625]


def _token(expires: int) -> Identity:
    return msgspec.structs.replace(token("alice", join=[]), expires=WALL + expires)


def _seated(token_ms: int, permit_ms: int, cap: str = DORMANT_CAP) -> AccessStage:
    stage = AccessStage()
    stage.happens(ClientConnected(_ALICE, _token(token_ms)))
    stage.says(_ALICE, Hello(caps=[cap]))
    stage.shows(_ALICE, permit("alice", expires=permit_ms, join=["table"]))
    stage.says(_ALICE, Set(topic="room:table"))
    return stage


def _reminded(stage: AccessStage, span_ms: int) -> list[int]:
    """Return when a client with punctual heartbeats is prompted."""
    frames = []
    for _ in range(span_ms // _STEP_MS):
        stage.says(_ALICE, Ping())
        frames += told(stage.passes(_STEP_MS), _ALICE)
    return [one.server_ms - WALL for one in frames if isinstance(one, Pong) and one.prompt]


@pytest.mark.parametrize("lives", [(60_000, 600_000), (600_000, 60_000), (60_000, 60_000)])
def test_a_client_is_reminded_of_a_credential_until_it_expires(lives: tuple[int, int]) -> None:
    assert _reminded(_seated(*lives), 70_000) == _BEFORE_A_MINUTE


def test_the_reminders_of_one_credential_do_not_displace_those_of_the_next() -> None:
    assert _reminded(_seated(60_000, 30_000), 70_000)[5:] == _BEFORE_A_MINUTE


def test_a_renewal_ends_the_reminders_until_its_own_are_due() -> None:
    stage = _seated(30_000, 30_000)
    assert _reminded(stage, 25_000) == [24_000]
    stage.happens(TokenRenewed(_ALICE, _token(60_000)))
    stage.shows(_ALICE, permit("alice", expires=600_000, join=["table"]))
    assert _reminded(stage, 45_000) == _BEFORE_A_MINUTE


def test_a_permit_that_is_not_in_use_needs_no_reminder() -> None:
    stage = _seated(600_000, 60_000)
    stage.says(_ALICE, Unset(topic="room:table"))
    assert _reminded(stage, 70_000) == []


def test_a_client_that_may_not_be_dormant_is_not_kept_alive_by_reminders() -> None:
    assert _reminded(_seated(60_000, 30_000, PROMPT_CAP), 70_000) == []


@pytest.mark.parametrize(("away_ms", "told_ms"), [(600_000, None), (90_000, 90_000)])
def test_a_welcome_names_a_short_time_to_away(away_ms: int, told_ms: int | None) -> None:
    stage = AccessStage(knobs=Knobs(auto_away_ms=away_ms))
    frames = told(stage.says(stage.connects(), Hello()), _ALICE)
    assert [one.away_ms for one in frames if isinstance(one, Welcome)] == [told_ms]

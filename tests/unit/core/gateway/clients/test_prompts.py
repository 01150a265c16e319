"""Under a short lease, a gateway asks a page for a heartbeat that is overdue."""

import pytest

from presence_actors.config import Knobs
from presence_actors.core.vocabulary import PROMPT_CAP, Hello, Ping, Pong
from tests.unit.core.gateway.gateway_stage import Stage, closed, only, told


def enter(knobs, caps=(PROMPT_CAP,)):
    stage = Stage(knobs)
    connection = stage.connects()
    welcome = only(stage.says(connection, Hello(caps=[*caps])), connection)
    return stage, connection, welcome


def prompts(effects, connection):
    return sum(isinstance(one, Pong) and one.prompt for one in told(effects, connection))


def test_a_client_that_only_answers_prompts_keeps_its_lease():
    stage, connection, _ = enter(Knobs.quick())
    for _ in range(5):
        effects = stage.passes(5_000)
        assert (prompts(effects, connection), closed(effects)) == (1, [])
        assert not only(stage.says(connection, Ping()), connection).prompt


def test_a_heartbeat_that_is_a_second_late_is_not_prompted():
    stage, connection, _ = enter(Knobs.quick())
    for _ in range(5):
        assert prompts(stage.passes(4_000), connection) == 0
        stage.says(connection, Ping())


def test_a_silent_client_is_prompted_once_and_its_lease_ends_as_usual():
    stage, connection, _ = enter(Knobs.quick())
    effects = stage.passes(7_999)
    assert (prompts(effects, connection), closed(effects)) == (1, [])
    effects = stage.passes(1)
    assert len(closed(effects)) == 1
    assert told(stage.passes(20_000), connection) == []


@pytest.mark.parametrize(("knobs", "caps"), [(Knobs(), [PROMPT_CAP]), (Knobs.quick(), [])])
def test_a_prompt_needs_a_short_lease_and_a_client_that_asks(knobs, caps):
    stage, connection, _ = enter(knobs, caps)
    assert prompts(stage.passes(knobs.client_lease_ms), connection) == 0


@pytest.mark.parametrize(("knobs", "backoff_ms"), [(Knobs(), None), (Knobs.quick(), 5_000)])
def test_the_welcome_names_only_a_shortened_backoff(knobs, backoff_ms):
    assert enter(knobs)[2].backoff_ms == backoff_ms

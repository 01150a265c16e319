"""A device whose socket answers is not gone, even if its program stands still."""

import pytest

from presence_actors.config import Knobs
from presence_actors.core.effects import GatewayEffect, PingSocket
from presence_actors.core.events import ShedRequested, SocketAnswered, TokenRenewed
from presence_actors.core.ids import Namespace, SessionId, UserId
from presence_actors.core.limits import DORMANT_MS_MAX
from presence_actors.core.vocabulary import (
    DORMANT_CAP,
    OVERSLEPT,
    PROMPT_CAP,
    CloseCode,
    Hello,
    Identity,
    Ping,
    Pong,
    Set,
    StatusFrame,
    Sub,
)
from tests.project_files import ROOT, text_of
from tests.unit.core.gateway.gateway_stage import Stage, closed, ends, told

_STEP_MS = 100
both_times = pytest.mark.parametrize("knobs", [Knobs(), Knobs.quick()], ids=["default", "quick"])


class Table:
    """Alice in the lobby, and a stream of what Bob is told about her."""

    def __init__(
        self, knobs: Knobs, cap: str = DORMANT_CAP, *, expires: int | None = None, status="online"
    ) -> None:
        self.stage = stage = Stage(knobs)
        self.alice = stage.connects(expires=expires)
        stage.says(self.alice, Hello(session=SessionId("s1"), caps=[cap], status=status))
        stage.says(self.alice, Set(topic="room:lobby"))
        self.bob = stage.enters("bob", session="s2")
        stage.says(self.bob, Sub(users=[UserId("alice")]))
        stage.ticks()
        self.effects: list[GatewayEffect] = []

    def passes(self, span_ms: int, *, socket: bool = True, answer: Ping | None = None) -> None:
        """Let time pass, in which her socket may answer pings, and her program prompts."""
        stage = self.stage
        for _ in range(span_ms // _STEP_MS):
            stage.says(self.bob, Ping(quiet=True))
            effects = stage.passes(_STEP_MS)
            if socket and PingSocket(self.alice) in effects:
                effects += stage.happens(SocketAnswered(self.alice))
            frames = told(effects, self.alice)
            if answer and any(isinstance(one, Pong) and one.prompt for one in frames):
                effects += stage.passes(_STEP_MS) + stage.says(self.alice, answer)
            self.effects += effects

    @property
    def statuses(self) -> list[str]:
        return [one.status for one in told(self.effects, self.bob) if isinstance(one, StatusFrame)]

    @property
    def closes(self) -> list[int]:
        return [one.code for one in closed(self.effects)]


@both_times
def test_a_page_behind_a_dialog_is_away_and_keeps_its_room(knobs: Knobs) -> None:
    table = Table(knobs)
    table.passes(knobs.client_lease_ms + 1_000)
    assert table.statuses == ["away"]
    table.passes(120_000)
    table.stage.says(table.alice, Ping())
    table.passes(1_000)
    assert (table.statuses, table.closes, ends(table.stage)) == (["away", "online"], [], [])


@both_times
@pytest.mark.parametrize("answer", [None, Ping(dormant=True)], ids=["frozen", "background"])
def test_a_dormant_client_stays_until_its_time_is_over(knobs: Knobs, answer: Ping | None) -> None:
    table = Table(knobs)
    table.passes(DORMANT_MS_MAX - 10_000, answer=answer)
    assert (table.statuses, table.closes) == (["away"], [])
    table.passes(10_000 + knobs.client_lease_ms + knobs.grace_connection_ms, answer=answer)
    assert (table.statuses, table.closes) == (["away", "offline"], [CloseCode.IDLE])


@both_times
def test_each_dialog_has_the_whole_time(knobs: Knobs) -> None:
    table = Table(knobs)
    for _ in range(2):
        table.passes(DORMANT_MS_MAX)
        table.stage.says(table.alice, Ping())
    assert table.closes == []


@both_times
@pytest.mark.parametrize("dormant_ms", [0, 100_000])
def test_a_dead_socket_is_closed_within_its_lease(knobs: Knobs, dormant_ms: int) -> None:
    table = Table(knobs)
    table.passes(dormant_ms)
    table.passes(knobs.client_lease_ms, socket=False)
    assert table.closes == [CloseCode.IDLE]
    table.passes(knobs.grace_connection_ms + 1_000, socket=False)
    assert table.statuses == (["away", "offline"] if dormant_ms else ["offline"])


@both_times
def test_a_hidden_page_that_answers_prompts_is_never_away(knobs: Knobs) -> None:
    table = Table(knobs)
    table.passes(DORMANT_MS_MAX + 60_000, answer=Ping())
    assert (table.statuses, table.closes) == ([], [])


@both_times
def test_a_punctual_client_is_neither_pinged_nor_prompted(knobs: Knobs) -> None:
    table = Table(knobs)
    for _ in range(5):
        table.passes(knobs.heartbeat_ms * 12 // 10)
        table.stage.says(table.alice, Ping())
    assert table.effects == []


@both_times
def test_the_socket_of_a_client_that_has_not_asked_counts_for_nothing(knobs: Knobs) -> None:
    table = Table(knobs, PROMPT_CAP)
    table.passes(knobs.client_lease_ms - 1_000)
    table.stage.happens(SocketAnswered(table.alice))
    table.passes(1_000)
    assert PingSocket(table.alice) not in table.effects
    assert table.closes == [CloseCode.IDLE]


def test_the_token_of_a_dormant_client_expires() -> None:
    table = Table(Knobs.quick(), expires=30_000)
    table.passes(30_000)
    assert table.closes == [CloseCode.UNAUTHORIZED]
    table.passes(9_000)
    assert table.statuses == ["away", "offline"]


def test_a_dormant_client_gets_frames_to_renew_by_and_stays_away_when_it_does() -> None:
    table = Table(Knobs())
    table.passes(70_000)
    table.effects.clear()
    table.stage.happens(TokenRenewed(table.alice, Identity(Namespace("default"), UserId("alice"))))
    table.stage.says(table.alice, Set(topic="room:lobby", meta={"turn": 2}))
    table.passes(30_000)
    assert (len(told(table.effects, table.alice)), table.statuses) == (3, [])


def test_a_dormant_device_stays_dnd() -> None:
    table = Table(Knobs.quick(), status="dnd")
    table.passes(30_000)
    assert (table.statuses, table.closes) == ([], [])


def test_a_resume_ends_dormancy() -> None:
    table = Table(Knobs.quick())
    table.passes(30_000)
    table.stage.says(table.stage.connects(), Hello(session=SessionId("s1"), resume=1))
    table.passes(1_000)
    assert table.statuses == ["away", "online"]


def _returns(table: Table, resume: int, dormant_ms: int, session: str = "s1") -> None:
    """Let her app connect anew without its timers."""
    stage = table.stage
    stage.loses(table.alice)
    table.alice = stage.connects()
    hello = Hello(
        session=SessionId(session), resume=resume, caps=[DORMANT_CAP], dormant_ms=dormant_ms
    )
    table.effects += stage.says(table.alice, hello)


@both_times
@pytest.mark.parametrize("every_ms", [20_000, 120_000])
def test_a_reconnect_does_not_begin_the_dormant_time_anew(knobs: Knobs, every_ms: int) -> None:
    table = Table(knobs)
    for resume, dormant_ms in enumerate(range(every_ms, DORMANT_MS_MAX, every_ms), 1):
        table.passes(every_ms, answer=Ping(dormant=True))
        _returns(table, resume, dormant_ms)
    table.passes(DORMANT_MS_MAX - dormant_ms - 1_000)
    assert (table.statuses, table.closes) == (["away"], [])
    table.passes(3_000 + knobs.grace_connection_ms)
    assert (table.statuses, table.closes) == (["away", "offline"], [CloseCode.IDLE])


def test_a_dormant_session_from_another_gateway_is_away_and_has_only_the_rest_of_its_time() -> None:
    table = Table(Knobs.quick())
    table.passes(30_000, socket=False)
    table.effects.clear()
    _returns(table, 1, DORMANT_MS_MAX - 10_000, session="elsewhere")
    table.passes(20_000)
    assert (table.statuses, table.closes) == (["away", "offline"], [CloseCode.IDLE])


def test_a_client_whose_time_is_over_is_not_let_in() -> None:
    table = Table(Knobs.quick())
    table.passes(30_000, socket=False)
    table.effects.clear()
    _returns(table, 1, DORMANT_MS_MAX)
    table.passes(2_000)
    assert (table.statuses, [one.reason for one in closed(table.effects)]) == ([], [OVERSLEPT])


def test_the_javascript_client_has_the_same_limit_and_reason() -> None:
    assert f"DORMANT_MS_MAX = {DORMANT_MS_MAX:_}\n" in text_of(ROOT / "js/lib/dormancy.js")
    assert f'OVERSLEPT = "{OVERSLEPT}"' in text_of(ROOT / "js/lib/connection.js")


def test_levelling_moves_a_client_that_may_be_dormant_only_at_an_ordinary_heartbeat() -> None:
    table = Table(Knobs())
    stage = table.stage
    stage.loses(table.bob)
    stage.happens(ShedRequested(1, 100_000))
    table.passes(70_000)  # The dialog opens just after her last frame.
    assert not closed(table.effects + stage.says(table.alice, Ping(dormant=True)))
    assert [one.code for one in closed(stage.says(table.alice, Ping()))] == [CloseCode.DRAIN]


def test_heartbeats_move_no_more_clients_than_the_order_allows_by_then() -> None:
    stage = Stage(Knobs())
    clients = [stage.connects(f"user{number}") for number in range(6)]
    for client in clients:
        stage.says(client, Hello(caps=[DORMANT_CAP]))
    stage.ticks()
    stage.happens(ShedRequested(4, 2_000))
    stage.passes(850)
    assert sum(len(closed(stage.says(client, Ping()))) for client in clients) == 2
    stage.passes(2_000)
    assert not closed(stage.says(clients[-1], Ping()))

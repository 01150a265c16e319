"""Messages, throttles and typing in the session machine."""

from msgspec.structs import replace

from presence_actors.core.grants import Action
from presence_actors.core.ids import RequestId, UserId
from presence_actors.core.session.interface import (
    AppAsked,
    ConnectionLost,
    ConnectionOpened,
    MessageCame,
    PermitOffered,
    RefusalHappened,
    Resolve,
    SessionEffect,
    Tell,
    TypingHappened,
    ViewHappened,
)
from presence_actors.core.session.requests import REQUESTS_PENDING_MAX
from presence_actors.core.session.typists import TYPISTS_MAX, typing_message
from presence_actors.core.vocabulary import (
    Bye,
    Count,
    Diff,
    Err,
    ErrorCode,
    Leave,
    Listen,
    MessageFrame,
    Ok,
    ShowPermit,
    Snap,
    Speak,
    Sub,
    Unlisten,
)
from tests.unit.core.session.test_machine import Harness, entry, sent, welcome

ROOM = "room:lobby"
WAVE = Speak(topic=ROOM, event="wave")
KEY, STOP = (typing_message(ROOM, is_typing=value) for value in (True, False))
LOST = ConnectionLost(1006, "gone")


class Talker(Harness):
    """A session that is connected to a gateway with messages."""

    def __init__(self) -> None:
        super().__init__()
        self.arrives()

    def arrives(self) -> list[SessionEffect]:
        return self.receives(welcome(self.dials().resume))

    def listens(self) -> None:
        (listen,) = sent(self.asks(1, Listen(topic=ROOM)))
        assert self.receives(Ok(id=listen.id)) == [Resolve(1, Ok(id=listen.id))]

    def moves(self, x: int, event: str = "cursor") -> list[object]:
        asked = AppAsked(RequestId(9), Speak(topic=ROOM, event=event, payload=x), throttle_ms=50)
        effects = self.happens(asked)
        assert answers(effects) == ["ok"]
        return [frame.payload for frame in sent(effects)]

    def sees_typing(self, user: str | None, *, is_typing: bool = True) -> list[list[str]]:
        frame = MessageFrame(topic=ROOM, event="typing", payload={"typing": is_typing}, user=user)
        effects = self.receives(frame)
        assert not events(effects, MessageCame)
        return typists(effects)


def events(effects: list[SessionEffect], kind: type) -> list:
    return [one.event for one in effects if isinstance(one, Tell) and isinstance(one.event, kind)]


def typists(effects: list[SessionEffect]) -> list[list[str]]:
    return [event.users for event in events(effects, TypingHappened)]


def answers(effects: list[SessionEffect]) -> list[str]:
    return [getattr(one.answer, "code", "ok") for one in effects if isinstance(one, Resolve)]


def test_only_a_listener_is_told_a_message() -> None:
    client, frame = Talker(), MessageFrame(topic=ROOM, event="typing", payload="another shape")
    assert client.receives(frame) == []
    client.listens()
    assert client.receives(frame) == [Tell(MessageCame(frame))]
    assert answers(client.asks(2, Listen(topic=ROOM))) == ["ok"]
    assert sent(client.asks(3, Unlisten(topic=ROOM))) == [Unlisten(topic=ROOM)]
    assert client.receives(frame) == []


def test_a_message_gets_the_answer_of_the_gateway() -> None:
    client = Talker()
    (frame,) = sent(client.asks(1, WAVE))
    refusal = Err(id=frame.id, code=ErrorCode.RATE_LIMITED, message="slow down")
    assert client.receives(refusal) == [Resolve(1, refusal)]
    assert client.receives(refusal) == []


def test_after_a_reconnect_the_session_listens_again_and_repeats_no_message() -> None:
    client = Talker()
    client.listens()
    client.asks(2, WAVE)
    assert (client.moves(1), client.moves(2)) == ([1], [])
    assert answers(client.happens(LOST)) == ["unavailable"]
    assert answers(client.asks(3, WAVE)) == ["unavailable"]
    assert (client.moves(3), answers(client.asks(4, KEY))) == ([], ["ok"])
    assert [type(frame) for frame in sent(client.arrives() + client.waits())[:-1]] == [Listen]


def test_listening_and_messages_wait_for_the_permits_of_a_new_connection() -> None:
    client = Talker()
    (shown,) = sent(client.happens(PermitOffered(RequestId(5), [ROOM], "PERMIT")))
    client.receives(Ok(id=shown.id))
    client.listens()
    client.happens(LOST)
    (shown,) = sent(client.arrives())
    assert isinstance(shown, ShowPermit)
    assert answers(client.asks(2, WAVE)) == ["unavailable"]
    assert [type(frame) for frame in sent(client.receives(Ok(id=shown.id)))] == [Listen]


def test_a_listen_is_repeated_after_a_temporary_refusal_only() -> None:
    client = Talker()
    (first,) = sent(client.asks(1, Listen(topic=ROOM)))
    busy = Err(id=first.id, code=ErrorCode.RATE_LIMITED, message="later", retry_after_ms=2_000)
    assert client.receives(busy) == []
    (second,) = sent(client.waits())
    assert (client.at, second.topic) == (3_000, ROOM)
    assert answers(client.receives(replace(busy, id=second.id, code=ErrorCode.FORBIDDEN))) == [
        "forbidden"
    ]
    client.happens(LOST)
    assert sent(client.arrives()) == []


def test_an_ended_permission_ends_the_listening_and_a_forbidden_message_does_not() -> None:
    client = Talker()
    client.listens()
    client.sees_typing("bob")
    error = Err(code=ErrorCode.FORBIDDEN, message="no", topic=ROOM, action=Action.SAY)
    assert client.receives(error) == [Tell(RefusalHappened(ROOM, error.code, "no", Action.SAY))]
    assert typists(client.receives(replace(error, action=Action.WATCH))) == [[]]
    client.happens(LOST)
    assert sent(client.arrives()) == []


def test_the_end_of_the_session_answers_all_that_waits() -> None:
    client = Talker()
    client.asks(1, Listen(topic=ROOM))
    for number in range(REQUESTS_PENDING_MAX):
        client.asks(2 + number, WAVE)
    assert answers(client.asks(0, WAVE)) == ["too_many"]
    assert answers(client.asks(0, Bye())).count("unavailable") == 1 + REQUESTS_PENDING_MAX


def test_a_throttle_sends_the_first_message_and_then_the_latest_of_each_period() -> None:
    client = Talker()
    assert [client.moves(x) for x in (1, 2, 3)] == [[1], [], []]
    assert ([frame.payload for frame in sent(client.waits())], client.at) == ([3], 1_050)
    assert (client.moves(4), client.moves(5, "scroll")) == ([], [5])
    assert ([frame.payload for frame in sent(client.waits())], client.at) == ([4], 1_100)
    assert (client.waits(), client.at) == ([], 1_150)
    assert (client.moves(6), client.moves(7)) == ([6], [])
    client.at += 50  # The application is so busy that no timer runs.
    assert client.moves(8) == [8]


def test_a_throttled_message_never_follows_a_later_plain_one() -> None:
    client = Talker()
    assert (client.moves(1), client.moves(2)) == ([1], [])
    client.asks(1, Speak(topic=ROOM, event="cursor", payload=3))
    assert not any(isinstance(frame, Speak) for frame in sent(client.waits()))


def test_keystrokes_are_sent_every_three_seconds_and_a_stop_only_after_one() -> None:
    client, sent_at = Talker(), []
    assert sent(client.asks(1, STOP)) == []
    for client.at in range(1_000, 8_000, 100):
        sent_at += [client.at for _ in sent(client.asks(1, KEY))]
    assert sent_at == [1_000, 4_000, 7_000]
    assert [sent(client.asks(1, one)) for one in (STOP, STOP, KEY)] == [[STOP], [], [KEY]]
    client.at += 5_000
    assert sent(client.asks(1, STOP)) == []


def test_a_typist_appears_once_and_is_forgotten_five_seconds_after_the_last_message() -> None:
    client = Talker()
    client.listens()
    seen = [client.sees_typing(user) for user in ("bob", "alice", None, "carol", "dave")]
    assert seen == [[["bob"]], [], [], [["bob", "carol"]], [["bob", "carol", "dave"]]]
    assert client.sees_typing("dave", is_typing=False) == [["bob", "carol"]]
    client.at += 3_000
    assert client.sees_typing("bob") == []
    assert (typists(client.waits()), client.at) == ([["bob"]], 6_000)
    client.happens(LOST)
    while client.machine.typists(ROOM):
        client.waits()
    assert client.at == 9_000


def test_a_typist_is_forgotten_when_the_last_device_leaves() -> None:
    client, bob = Talker(), UserId("bob")
    client.watches(2, Sub(topics=[ROOM]))
    client.receives(Snap(topic=ROOM, state=[replace(entry(ref), key=bob) for ref in "ab"]))
    client.listens()
    client.sees_typing(bob)
    leaves = [Diff(topic=ROOM, leaves=[Leave(ref=ref, key=bob, reason="left")]) for ref in "ab"]
    assert [typists(client.receives(diff)) for diff in leaves] == [[], [[]]]


def test_the_typists_of_a_room_are_limited() -> None:
    client = Talker()
    client.listens()
    for number in range(TYPISTS_MAX + 1):
        client.sees_typing(f"user {number}")
    assert len(client.machine.typists(ROOM)) == TYPISTS_MAX


def test_a_count_after_an_interruption_makes_the_view_complete_again() -> None:
    client, count = Talker(), Count(topic=ROOM, users=2, devices=3)
    client.watches(1, Sub(topics=[ROOM], counts=True))
    assert client.machine.count(ROOM) is None
    client.receives(count)
    client.happens(LOST)
    client.at += 10_000
    assert [view.quality for view in events(client.waits(), ViewHappened)] == ["partial"]
    client.happens(ConnectionOpened(client.machine.inspect().url))
    (sub,) = sent(client.receives(welcome(1)))
    client.receives(Ok(id=sub.id))
    assert [view.quality for view in events(client.receives(count), ViewHappened)] == ["complete"]
    assert client.machine.count(ROOM) == count

"""Transcripts of the session machine: events, and the exact effects of each."""

import random
from collections import Counter
from itertools import pairwise
from random import Random

import msgspec
import pytest

from presence_actors.config import Knobs, backoff_ms
from presence_actors.core.contract import DeadlineReached
from presence_actors.core.ids import RequestId, SessionId, UserId
from presence_actors.core.instants import Instant, Now, WallMs
from presence_actors.core.session import Phase, SessionMachine
from presence_actors.core.session.connection import ReconnectPolicy
from presence_actors.core.session.interface import (
    AppAsked,
    CloseConnection,
    ConnectFailed,
    ConnectionLost,
    ConnectionOpened,
    InterruptionHappened,
    JoinHappened,
    OpenConnection,
    Resolve,
    Say,
    ServerSent,
    SessionEffect,
    SessionEnded,
    SessionEvent,
    SnapshotCame,
    StatusHappened,
    Tell,
    ViewHappened,
    WelcomeHappened,
)
from presence_actors.core.session.requests import REQUESTS_PENDING_MAX
from presence_actors.core.vocabulary import (
    Bye,
    ClientMessage,
    Diff,
    Entry,
    Err,
    ErrorCode,
    Goaway,
    Hello,
    Intent,
    Ok,
    Patch,
    Ping,
    Pong,
    Quality,
    ServerMessage,
    Set,
    Snap,
    StatusFrame,
    Sub,
    Unset,
    UserStatus,
    Welcome,
)

SINCE = WallMs(1_000)
KNOBS = Knobs()
BOB = StatusFrame(user=UserId("bob"), status=UserStatus.ONLINE)


class ConstantRng:
    """A constant random generator, which makes waits predictable."""

    def __init__(self, value: float) -> None:
        self.value = value

    def random(self) -> float:
        return self.value

    def getrandbits(self, k: int, /) -> int:
        return 0 * k


class Harness:
    """A session machine with a clock that the test controls."""

    def __init__(
        self, *urls: str, random: float = 0.5, can_renew: bool = False, home: str = ""
    ) -> None:
        self.rng = ConstantRng(random)
        self.at = 1_000
        self.machine = SessionMachine(
            list(urls or ("ws://a",)),
            None if can_renew else "dev:alice",
            device="desktop",
            knobs=KNOBS,
            rng=self.rng,
            home=home,
        )

    def happens(self, event: SessionEvent) -> list[SessionEffect]:
        """Handle one event at the current time."""
        effects = self.machine.handle(event, Now(Instant(self.at), WallMs(self.at)))
        self.machine.check()
        return effects

    def receives(self, message: ServerMessage) -> list[SessionEffect]:
        """Receive a frame from the gateway."""
        return self.happens(ServerSent(message))

    def asks(self, request: int, message: ClientMessage) -> list[SessionEffect]:
        """Make a request as the application."""
        return self.happens(AppAsked(RequestId(request), message))

    def watches(self, request: int, message: Sub) -> None:
        """Subscribe, and receive the gateway's `ok`."""
        (sub,) = sent(self.asks(request, message))
        self.receives(Ok(id=getattr(sub, "id", 0)))

    def waits(self) -> list[SessionEffect]:
        """Advance to the machine's deadline and wake it."""
        deadline = self.machine.deadline()
        assert deadline is not None
        self.at = max(self.at, deadline)
        return self.happens(DeadlineReached())

    def dials(self) -> Hello:
        """Run the next attempt up to the hello."""
        (opened,) = self.waits()
        assert isinstance(opened, OpenConnection)
        (sent,) = self.happens(ConnectionOpened(opened.url))
        assert isinstance(sent, Say)
        assert isinstance(sent.message, Hello)
        return sent.message

    def connects(self, *gateways: str) -> list[SessionEffect]:
        """Run the next attempt up to the welcome, and return the welcome's effects."""
        hello = self.dials()
        return self.receives(welcome(hello.resume, *gateways))


def welcome(resume: int, *gateways: str, session: str = "s1") -> Welcome:
    return Welcome(
        session=SessionId(session),
        user=UserId("alice"),
        resume=resume,
        since=SINCE,
        heartbeat_ms=25_000,
        lease_ms=60_000,
        grace_ms=15_000,
        grace_gateway_ms=30_000,
        server_ms=SINCE,
        gateway="a/g0",
        gateways=list(gateways),
    )


def entry(ref: str, mood: str = "") -> Entry:
    return Entry(
        ref=ref, key=UserId(ref), status="online", device="web", since=SINCE, meta={"mood": mood}
    )


def sent(effects: list[SessionEffect]) -> list[ClientMessage]:
    """Return the frames among the effects."""
    return [effect.message for effect in effects if isinstance(effect, Say)]


def interruption_ms(effects: list[SessionEffect]) -> int:
    """Return how long the machine waits after a loss."""
    (told,) = [effect.event for effect in effects if isinstance(effect, Tell)]
    assert isinstance(told, InterruptionHappened)
    return told.retry_ms


def test_the_first_connection_sends_hello_and_reports_the_welcome() -> None:
    """The machine dials at once, sends no session id, and schedules a heartbeat with jitter."""
    client = Harness("ws://a", "ws://b")
    assert client.waits() == [OpenConnection("ws://a")]
    assert client.happens(ConnectionOpened("ws://a")) == [
        Say(
            Hello(
                token="dev:alice",
                device="desktop",
                status="online",
                caps=["doubt", "statuses", "confirmed", "counts", "homes"],
            )
        )
    ]
    assert client.receives(welcome(0)) == [Tell(WelcomeHappened("a/g0", resumed=False))]
    assert client.machine.deadline() == client.at + 22_500
    assert client.machine.inspect().phase is Phase.STANDING


def test_each_attempt_to_resume_has_a_greater_number() -> None:
    """An attempt that got no welcome counts, too: its gateway may have taken the session."""
    client = Harness("ws://a", "ws://b")
    client.connects()
    client.happens(ConnectionLost(1006, ""))
    hello = client.dials()
    assert (hello.session, hello.resume) == ("s1", 1)
    client.happens(ConnectionLost(1006, ""))
    assert client.dials().resume == 2


def test_a_heartbeat_is_sent_only_on_an_idle_connection() -> None:
    """Any frame postpones the next ping. The jitter is a fifth of the interval."""
    client = Harness(random=0.0)
    client.connects()
    client.at += 10_000
    client.asks(1, Set(status="away"))
    client.receives(Ok(id=1))
    assert client.machine.deadline() == client.at + 20_000
    assert client.waits() == [Say(Ping(t=client.at))]
    client.at += 30
    assert client.receives(Pong(t=client.at - 30, server_ms=SINCE)) == []
    assert client.machine.inspect().rtt_ms == 30


@pytest.mark.parametrize("can_renew", [False, True])
def test_an_expired_token_ends_the_session_only_without_a_new_one(can_renew: bool) -> None:
    client = Harness(can_renew=can_renew)
    client.connects()
    expired = Err(code=ErrorCode.TOKEN_EXPIRED, message="the token has expired")
    if can_renew:
        assert client.receives(expired) == []
        (interrupted,) = client.happens(ConnectionLost(4401, "token expired"))
        assert interrupted.event.retry_ms < 1_000
        assert client.dials().resume == 1
        return
    assert client.receives(expired) == [
        CloseConnection(4401, "token_expired"),
        Tell(SessionEnded(4401, "the token has expired")),
    ]


def test_a_token_is_refreshed_before_it_expires() -> None:
    """A failed refresh is retried. A session with a fixed token never refreshes."""
    client = Harness(can_renew=True, random=0.0)
    client.connects()
    client.receives(msgspec.structs.replace(welcome(0), token_ms=10_000))
    hello = Say(Hello(session=SessionId("s1")))
    start = client.at
    assert client.waits() == [hello]
    assert client.at == start + 8_000
    assert client.waits() == [hello]
    assert client.at == start + 9_600
    assert client.receives(msgspec.structs.replace(welcome(0), token_ms=1_000_000)) == []
    assert sent(client.waits()) == [Ping(t=client.at)]
    client = Harness()
    client.connects()
    client.receives(msgspec.structs.replace(welcome(0), token_ms=10_000))
    assert sent(client.waits()) == [Ping(t=client.at)]


def silent(*urls: str) -> Harness:
    """Return a client that watches a room, and has pinged its gateway after 20 s of silence."""
    client = Harness(*urls, random=0.0)
    client.connects()
    client.watches(1, Sub(topics=["room:lobby"], users=["bob"]))
    client.receives(Snap(topic="room:lobby", state=[entry("x")], cursor="c"))
    client.receives(BOB)
    start = client.at
    assert client.waits() == [Say(Ping(t=start + 20_000))]
    return client


def test_an_unresponsive_gateway_makes_the_state_stale_and_another_is_tried() -> None:
    """The view has `as_of`. The connection stays open until another gateway sends a welcome."""
    client = silent("ws://a", "ws://b")
    since = SINCE + client.at - 20_000 - 1_000
    view = ViewHappened("room:lobby", Quality.PARTIAL, ["a/g0"], WallMs(since), [])
    reason = "ws://a did not answer within 5000 ms"
    interrupted = InterruptionHappened(reason, retry_ms=5_000)
    marked = StatusHappened(msgspec.structs.replace(BOB, as_of=WallMs(since)), UserStatus.ONLINE)
    assert client.waits() == [Tell(interrupted), Tell(view), Tell(marked)]
    assert client.machine.phase is Phase.WAITING
    assert client.machine.statuses["bob"].as_of == since
    assert client.waits() == [OpenConnection("ws://b")]
    client.happens(ConnectionOpened("ws://b"))
    closed, told, sub, *_ = client.receives(welcome(1))
    assert closed == CloseConnection(4000, "a/g0 has the session", fallback=True)
    assert told == Tell(WelcomeHappened("a/g0", resumed=True))
    assert sub == Say(Sub(id=2, topics=["room:lobby"], cursor="c"))
    assert client.machine.view("room:lobby").quality is Quality.PARTIAL
    client.receives(Ok(id=2))
    complete = ViewHappened("room:lobby", Quality.COMPLETE, [], None, [])
    resumed = client.receives(Diff(topic="room:lobby", resumed=True))
    assert resumed == [Tell(SnapshotCame("room:lobby")), Tell(complete)]


@pytest.mark.parametrize("steps", [0, 1, 2])
def test_a_gateway_that_answers_late_keeps_its_client(steps: int) -> None:
    """The answer arrives before the next dial, during the dial, or after the hello."""
    client = silent("ws://a", "ws://b")
    client.waits()
    if steps:
        client.waits()
    if steps == 2:
        client.happens(ConnectionOpened("ws://b"))
    effects = client.happens(ServerSent(Pong(t=0, server_ms=SINCE), fallback=steps == 2))
    closed = [CloseConnection(4000, "ws://a answers again")] if steps else []
    assert effects == [
        *closed,
        Tell(WelcomeHappened("a/g0", resumed=True)),
        Tell(ViewHappened("room:lobby", Quality.COMPLETE, [], None, [])),
        Tell(StatusHappened(BOB, UserStatus.ONLINE)),
    ]
    assert client.machine.inspect().url == "ws://a"
    assert client.machine.statuses["bob"].as_of is None
    # The hello to the other gateway may have moved the session. The client then resumes it.
    lost = client.happens(ConnectionLost(4409, "resumed elsewhere"))
    assert isinstance(lost[-1], Tell)
    assert isinstance(lost[-1].event, InterruptionHappened if steps == 2 else SessionEnded)


def test_a_failed_attempt_pings_the_fallback_again() -> None:
    """The fallback may have answered during the handshake with the other gateway."""
    client = silent("ws://a", "ws://b")
    client.waits()
    client.waits()
    assert client.happens(ConnectFailed("ws://b", "refused")) == [Say(Ping(t=client.at))]
    assert sent(client.asks(2, Set(status="away"))) == [Set(id=2, status="away")]
    client.happens(ConnectionLost(1006, ""))
    assert client.dials().resume == 1


def test_a_view_is_stale_at_once_but_its_event_is_delayed() -> None:
    """Users should not see a short interruption."""
    client = Harness("ws://a", random=0.0)
    client.connects()
    client.watches(1, Sub(topics=["room:lobby"]))
    client.receives(Snap(topic="room:lobby", state=[]))
    for lasts in (False, True):
        client.happens(ConnectionLost(1006, ""))
        view = client.machine.view("room:lobby")
        assert (view.quality, view.silent, view.as_of) == (Quality.PARTIAL, ["a/g0"], SINCE)
        told: list[SessionEffect] = []
        while lasts and not told:
            told = [effect for effect in client.waits() if isinstance(effect, Tell)]
        if lasts:
            assert told == [Tell(ViewHappened("room:lobby", Quality.PARTIAL, ["a/g0"], SINCE, []))]
        else:
            client.connects()
            client.receives(Ok(id=2))
            assert client.receives(Snap(topic="room:lobby", state=[])) == [
                Tell(SnapshotCame("room:lobby"))
            ]


def test_all_gateways_are_tried_once_within_the_grace() -> None:
    """Even with the longest waits, and with every attempt timing out."""
    urls = [f"ws://g{number}" for number in range(10)]
    client = Harness(*urls, random=0.999)
    client.connects()
    client.happens(ConnectionLost(1006, ""))
    start = client.at
    tried: list[str] = []
    while len(tried) < len(urls):
        opened = [effect for effect in client.waits() if isinstance(effect, OpenConnection)]
        tried.extend(effect.url for effect in opened)
    assert sorted(tried) == urls
    assert client.at - start <= 15_000


def test_the_backoff_lies_between_rounds_and_grows_up_to_its_limit() -> None:
    """Each round tries both gateways. The wait after it doubles, up to a minute."""
    client = Harness("ws://a", "ws://b", random=0.999)
    bounds = []
    for _ in range(14):
        (opened,) = client.waits()
        assert isinstance(opened, OpenConnection)
        client.happens(ConnectFailed(opened.url, "refused"))
        deadline = client.machine.deadline()
        assert deadline is not None
        bounds.append(round((deadline - client.at) / 1000))
    assert bounds == [1, 2, 0, 4, 0, 8, 0, 16, 0, 32, 0, 60, 0, 60]


@pytest.mark.parametrize("gone", ["ws://a", "ws://b", "ws://c"])
@pytest.mark.parametrize("silent_ones", ["none", "the gone one", "all"])
def test_a_client_is_back_in_the_time_that_the_server_assumes(gone: str, silent_ones: str) -> None:
    """At worst the gateways return just after an attempt began. A silent one costs a timeout."""
    for seed in range(10):
        client, draws = Harness("ws://a", "ws://b", "ws://c"), Random(seed)
        client.connects()
        lost_at = missed_at = client.at
        client.happens(ConnectionLost(1006, ""))
        while client.at < lost_at + 300_000:
            # Short waits let the backoff outgrow the outage, and long ones then use all of it.
            client.rng.value = draws.choice([0.0, 0.999])
            for url in [one.url for one in client.waits() if isinstance(one, OpenConnection)]:
                if url != gone:
                    within_ms = backoff_ms(KNOBS, missed_at - lost_at) + KNOBS.startup_grace_ms
                    assert client.at - missed_at <= within_ms
                    missed_at = client.at
                if silent_ones == "none" or (silent_ones == "the gone one" and url != gone):
                    client.happens(ConnectFailed(url, "refused"))


@pytest.mark.parametrize(("random", "order"), [(0.1, "abcabc"), (0.5, "abcbca"), (0.9, "abccab")])
def test_the_second_round_begins_at_a_random_gateway(random: float, order: str) -> None:
    """Otherwise the first gateway of the list would get most clients after an outage."""
    client = Harness("ws://a", "ws://b", "ws://c", random=random)
    for name in order:
        assert client.waits() == [OpenConnection(f"ws://{name}")]
        client.happens(ConnectFailed(f"ws://{name}", "refused"))


def test_retry_after_holds_within_a_round() -> None:
    """Otherwise a client that one busy gateway puts off would go straight to the next."""
    client = Harness("ws://a", "ws://b")
    for _ in range(5):
        client.dials()
        client.receives(Err(code=ErrorCode.RATE_LIMITED, message="busy", retry_after_ms=3_000))
        assert (client.machine.deadline() or 0) >= client.at + 3_000


def test_short_lived_connections_do_not_increase_the_waits() -> None:
    """Only attempts that fail double them."""
    client = Harness("ws://a", random=0.999)
    for _ in range(7):
        client.connects()
        client.at += 2_000
        assert interruption_ms(client.happens(ConnectionLost(1011, "broke"))) < 1_000


def test_goaway_sets_when_and_where_to_reconnect() -> None:
    """The client waits for the given delay plus jitter, and learns the other gateways."""
    client = Harness("ws://a", random=0.5)
    client.connects()
    goaway = Goaway(reason="end", retry_in_ms=3_000, jitter_ms=8_000, gateways=["ws://b"])
    assert client.receives(goaway) == []
    assert interruption_ms(client.happens(ConnectionLost(1012, "drain"))) == 3_000 + 4_000
    assert client.waits() == [OpenConnection("ws://b/ws")]


def test_only_a_gateway_in_use_chooses_the_next_one() -> None:
    """Gateways `a` and `c` both drain, and name each other. The client must still reach `b`."""
    client = Harness("ws://a", "ws://b", "ws://c")
    client.connects()
    client.receives(Goaway(reason="end", gateways=["ws://c", "ws://b"]))
    client.happens(ConnectionLost(1012, "drain"))
    assert client.waits() == [OpenConnection("ws://c/ws")]
    policy = ReconnectPolicy(["ws://a/ws", "ws://b/ws", "ws://c/ws"], Knobs(), Random(1))
    policy.begin(Instant(0))
    policy.goaway = Goaway(reason="end", gateways=["ws://c"])
    policy.note_lost(Instant(0), drained=True)
    assert policy.url == "ws://b/ws"


def test_an_attempt_has_time_for_a_handshake_however_many_gateways_there_are() -> None:
    policy = ReconnectPolicy([f"ws://g{index}/ws" for index in range(64)], Knobs(), Random(1))
    spent_ms = 0
    for _ in range(12):
        spent_ms += policy.note_lost(Instant(spent_ms), drained=False)
        policy.begin(Instant(spent_ms))
        assert policy.greeting_ms > 600
        spent_ms += policy.greeting_ms
    assert spent_ms < Knobs().grace_connection_ms


def test_a_client_of_a_balancer_that_refuses_for_9_s_is_back_within_the_grace_period() -> None:
    """A balancer chooses a gateway that drains or is dead, until its own checks have noticed."""

    def back_after_ms(seed: int) -> int:
        policy, now = ReconnectPolicy(["ws://balancer/ws"], Knobs(), random.Random(seed)), 0
        while (now := now + policy.note_lost(Instant(now), drained=False)) < 9_000:
            policy.begin(Instant(now))
        return now

    times = [*map(back_after_ms, range(1_000))]
    assert [one for one in times if one >= Knobs().grace_connection_ms] == []
    assert max(Counter(one // 1_000 for one in times).values()) < 500, "they come in one wave"


def test_close_1012_without_goaway_uses_the_configured_jitter() -> None:
    """Without a `goaway`, the client cannot know how many other clients reconnect."""
    client = Harness("ws://a", random=0.5)
    client.connects()
    assert interruption_ms(client.happens(ConnectionLost(1012, ""))) == 5_000


def test_retry_after_is_a_minimum_wait() -> None:
    """A gateway that is at a limit sends the delay for the retry."""
    client = Harness("ws://a", random=0.5)
    client.dials()
    busy = Err(code=ErrorCode.UNAVAILABLE, message="too many hellos", retry_after_ms=20_000)
    assert client.receives(busy) == [CloseConnection(4000, "too many hellos")]
    deadline = client.machine.deadline()
    assert deadline is not None
    assert deadline - client.at >= 20_000


def test_a_close_code_of_the_44xx_is_final() -> None:
    """Pending requests fail, the application gets an event, and nothing more is sent."""
    client = Harness()
    client.connects()
    client.asks(7, Set(status="away"))
    words = "the session has ended: taken over"
    assert client.happens(ConnectionLost(4409, "taken over")) == [
        Resolve(RequestId(7), Err(id=1, code=ErrorCode.UNAVAILABLE, message=words)),
        Tell(SessionEnded(4409, "taken over")),
    ]
    assert client.machine.deadline() is None
    (resolved,) = client.asks(8, Set(status="away"))
    assert isinstance(resolved, Resolve)
    assert isinstance(resolved.answer, Err)
    assert client.happens(ConnectionOpened("ws://a")) == []


def test_a_close_code_of_the_45xx_is_tried_again() -> None:
    """The session survives a close for being too slow, idle or rate limited."""
    client = Harness()
    client.connects()
    assert interruption_ms(client.happens(ConnectionLost(4513, "too slow"))) == 500


def test_a_refused_token_ends_the_session() -> None:
    """Retrying does not help with an invalid or expired token."""
    client = Harness()
    client.dials()
    assert client.receives(Err(code=ErrorCode.UNAUTHORIZED, message="not valid")) == [
        CloseConnection(4401, "unauthorized"),
        Tell(SessionEnded(4401, "not valid")),
    ]


def test_rooms_are_restated_before_subscriptions() -> None:
    """Order: rooms with `since`, then subs, rooms of one cursor together, then users."""
    client = Harness("ws://a", "ws://b")
    client.connects()
    client.asks(1, Set(topic="room:lobby", meta={"a": 1}))
    client.asks(2, Sub(topics=["room:lobby", "room:design"]))
    client.asks(3, Sub(users=["bob"]))
    client.asks(4, Patch(topic="room:lobby", meta={"b": 2}))
    for answered in (1, 2, 3, 4):
        client.receives(Ok(id=answered, since=WallMs(77)))
    client.receives(Snap(topic="room:lobby", state=[entry("x")], cursor="c1"))
    client.happens(ConnectionLost(1006, ""))
    assert sent(client.connects()) == [
        Set(id=5, topic="room:lobby", meta={"a": 1, "b": 2}, since=WallMs(77)),
        Sub(id=6, topics=["room:lobby"], cursor="c1"),
        Sub(id=7, topics=["room:design"]),
        Sub(id=8, users=["bob"]),
    ]


def test_unanswered_requests_are_merged_and_each_is_answered() -> None:
    """A join and two changes on a connection that breaks: one frame on the next, three answers."""
    client = Harness()
    client.connects()
    since = WallMs(client.at)
    first = sent(client.asks(1, Set(topic="room:lobby", meta={"a": 1})))
    assert first == [Set(id=1, topic="room:lobby", meta={"a": 1}, since=since)]
    client.asks(2, Patch(topic="room:lobby", meta={"b": 2}))
    client.happens(ConnectionLost(1006, ""))
    client.asks(3, Patch(topic="room:lobby", meta={"a": None}))
    assert client.machine.meta("room:lobby") == {"b": 2}
    assert sent(client.connects()) == [Set(id=4, topic="room:lobby", meta={"b": 2}, since=since)]
    done = Ok(id=4, since=WallMs(5))
    assert client.receives(done) == [Resolve(RequestId(number), done) for number in (1, 2, 3)]


def test_a_join_between_connections_counts_from_the_next_one() -> None:
    client = Harness()
    client.connects()
    client.happens(ConnectionLost(1006, ""))
    client.asks(1, Set(topic="room:lobby", meta={}))
    later = msgspec.structs.replace(welcome(client.dials().resume), server_ms=SINCE + 500)
    assert [join.since for join in sent(client.receives(later))] == [SINCE + 500]


def test_a_status_asked_for_between_connections_goes_into_the_hello() -> None:
    """And the request is answered by a frame of its own."""
    client = Harness()
    client.connects()
    client.happens(ConnectionLost(1006, ""))
    client.asks(1, Set(status="away"))
    hello = client.dials()
    assert hello.status == "away"
    assert sent(client.receives(welcome(hello.resume))) == [Set(id=2, status="away", age_ms=500)]


def test_a_room_left_between_connections_is_left_on_the_next_one() -> None:
    """Other pending requests for the room fail with `not_joined`."""
    client = Harness()
    client.connects()
    client.asks(1, Set(topic="room:lobby", meta={}))
    client.receives(Ok(id=1, since=SINCE))
    client.happens(ConnectionLost(1006, ""))
    client.asks(2, Patch(topic="room:lobby", meta={"a": 1}))
    client.asks(3, Unset(topic="room:lobby"))
    effects = client.connects()
    assert sent(effects) == [
        Set(id=4, topic="room:lobby", meta={}, since=SINCE),
        Unset(id=5, topic="room:lobby", age_ms=500),
    ]
    (resolved,) = [effect for effect in effects if isinstance(effect, Resolve)]
    assert resolved.request == 2
    assert isinstance(resolved.answer, Err)
    assert resolved.answer.code is ErrorCode.NOT_JOINED
    assert client.receives(Ok(id=4, since=SINCE)) == []
    assert client.receives(Ok(id=5)) == [Resolve(RequestId(3), Ok(id=5))]


def test_a_leave_succeeds_if_only_its_answer_was_lost() -> None:
    """The resent `unset` gets `not_joined`, which is the desired state."""
    client = Harness()
    client.connects()
    client.asks(1, Set(topic="room:lobby", meta={}))
    client.receives(Ok(id=1, since=SINCE))
    client.asks(2, Unset(topic="room:lobby"))
    client.happens(ConnectionLost(1006, ""))
    assert sent(client.connects()) == [Unset(id=3, topic="room:lobby", age_ms=500)]
    (resolved,) = client.receives(Err(id=3, code=ErrorCode.NOT_JOINED, message="not joined"))
    assert resolved == Resolve(RequestId(2), Ok(id=3))


def test_an_accepted_intent_is_sent_in_each_hello() -> None:
    """A restarted cluster has no other source for the intent."""
    client = Harness()
    client.connects()
    client.asks(1, Intent(status="away"))
    client.receives(Ok(id=1))
    client.asks(2, Intent(status="nonsense"))
    client.receives(Err(id=2, code=ErrorCode.BAD_FRAME, message="no such word"))
    chosen_at = client.at
    client.happens(ConnectionLost(1006, ""))
    assert client.dials().intent == Intent(status="away", age_ms=client.at - chosen_at, made=1_000)


@pytest.mark.parametrize(
    ("accepted", "pending", "in_hello"),
    [
        ("away", ["invisible"], "invisible"),
        ("away", ["dnd", "invisible"], "invisible"),
        ("away", ["invisible", "dnd"], "away"),
        ("invisible", ["dnd"], "invisible"),
    ],
)
def test_a_hello_carries_a_pending_intent_only_if_it_hides(
    accepted: str, pending: list[str], in_hello: str
) -> None:
    """Otherwise the next gateway would show the device until the request is repeated."""
    client = Harness()
    client.connects()
    client.asks(1, Intent(status=accepted))
    client.receives(Ok(id=1))
    made = {accepted: client.at}
    for request, status in enumerate(pending, 2):
        client.at += 100
        made[status] = client.at
        client.asks(request, Intent(status=status))
    client.happens(ConnectionLost(1006, ""))
    intent = client.dials().intent
    assert intent == Intent(status=in_hello, age_ms=client.at - made[in_hello], made=made[in_hello])


def test_an_intent_from_before_the_first_welcome_is_dated_once() -> None:
    """The second gateway's clock differs, but the intent keeps the time from the first."""
    client = Harness()
    client.asks(1, Intent(status="invisible"))
    client.at += 300
    assert client.dials().intent == Intent(status="invisible", age_ms=300)
    dated = Intent(status="invisible", made=SINCE - 300)
    assert sent(client.receives(welcome(0))) == [msgspec.structs.replace(dated, id=2, age_ms=300)]
    client.happens(ConnectionLost(1006, ""))
    assert client.dials().intent == msgspec.structs.replace(dated, age_ms=800)
    assert sent(client.receives(welcome(1))) == [msgspec.structs.replace(dated, id=3, age_ms=800)]


def test_only_the_last_of_several_intents_is_sent() -> None:
    """The later of two intents is sent, and both requests are answered."""
    client = Harness()
    client.asks(1, Intent(status="away"))
    client.asks(2, Intent(status="dnd"))
    assert sent(client.connects()) == [Intent(id=3, status="dnd", made=SINCE)]
    assert [type(effect) for effect in client.receives(Ok(id=3))] == [Resolve, Resolve]


def test_a_refused_join_is_not_resent() -> None:
    """The gateway refused it: the room is not remembered."""
    client = Harness()
    client.connects()
    client.asks(1, Set(topic="room:lobby", meta={}))
    refused = Err(id=1, code=ErrorCode.FORBIDDEN, message="no")
    assert client.receives(refused) == [Resolve(RequestId(1), refused)]
    client.happens(ConnectionLost(1006, ""))
    assert sent(client.connects()) == []


def test_a_refused_change_leaves_the_room_as_it_was() -> None:
    """The client restates the last meta that the gateway accepted."""
    client = Harness()
    client.connects()
    client.asks(1, Set(topic="room:lobby", meta={"a": 1}))
    client.receives(Ok(id=1, since=SINCE))
    client.asks(2, Patch(topic="room:lobby", meta={"b": "too long"}))
    client.receives(Err(id=2, code=ErrorCode.TOO_LONG, message="too long"))
    assert client.machine.meta("room:lobby") == {"a": 1}


def test_a_temporarily_refused_room_is_retried() -> None:
    """A gateway may hit its rate limit in a reconnect storm. The client keeps the room."""
    client = Harness()
    client.connects()
    client.asks(1, Set(topic="room:lobby", meta={"a": 1}))
    client.receives(Ok(id=1, since=SINCE))
    client.happens(ConnectionLost(1006, ""))
    (again,) = sent(client.connects())
    busy = Err(id=2, code=ErrorCode.RATE_LIMITED, message="slow down", retry_after_ms=3_000)
    assert client.receives(busy) == []
    start = client.at
    assert sent(client.waits()) == [again]
    assert client.at == start + 3_000


def test_a_frame_that_is_too_big_is_not_resent() -> None:
    """After close 1009, resending the frame would close the next connection too."""
    client = Harness()
    client.connects()
    client.asks(1, Set(topic="room:lobby", meta={"a": "x" * 70_000}))
    effects = client.happens(ConnectionLost(1009, "too big"))
    (resolved,) = [effect for effect in effects if isinstance(effect, Resolve)]
    assert isinstance(resolved.answer, Err)
    assert resolved.answer.code is ErrorCode.TOO_BIG
    assert sent(client.connects()) == []


@pytest.mark.slow
def test_too_many_requests_are_refused_at_once() -> None:
    """Only the request beyond the limit fails. Earlier ones stay pending."""
    client = Harness()
    for number in range(REQUESTS_PENDING_MAX):
        assert client.asks(number, Set(status="away")) == []
    (resolved,) = client.asks(9_999, Set(status="away"))
    assert isinstance(resolved, Resolve)
    assert isinstance(resolved.answer, Err)
    assert resolved.answer.code is ErrorCode.TOO_MANY


def test_bye_leaves_at_once_and_ends_the_session() -> None:
    """The client sends `bye` even before the welcome, and closes cleanly."""
    for begin in (Harness.connects, Harness.dials):
        begin(client := Harness())
        assert client.asks(1, Bye()) == [
            Say(Bye()),
            Resolve(RequestId(1), Ok(id=0)),
            CloseConnection(1000, "bye"),
            Tell(SessionEnded(1000, "the client left")),
        ]


def test_a_room_that_looks_the_same_after_an_interruption_causes_no_event() -> None:
    """The next gateway's snapshot equals the local state, so only `SnapshotCame` is emitted."""
    client = Harness("ws://a", "ws://b")
    client.connects()
    client.watches(1, Sub(topics=["room:lobby"]))
    snap = Snap(topic="room:lobby", state=[entry("x"), entry("y")], cursor="c")
    assert client.receives(snap) == [
        Tell(JoinHappened("room:lobby", entry("x"))),
        Tell(JoinHappened("room:lobby", entry("y"))),
        Tell(SnapshotCame("room:lobby")),
    ]
    client.happens(ConnectionLost(1006, ""))
    assert sorted(client.machine.who("room:lobby")) == ["x", "y"]
    client.connects()
    assert client.receives(snap) == [Tell(SnapshotCame("room:lobby"))]
    resumed = Diff(topic="room:lobby", updates=[entry("x")], resumed=True)
    assert client.receives(resumed) == [Tell(SnapshotCame("room:lobby"))]


def test_a_snapshot_with_a_missing_part_ends_the_connection() -> None:
    """An incomplete snapshot would give a wrong state."""
    client = Harness()
    client.connects()
    client.watches(1, Sub(topics=["room:lobby"]))
    client.receives(Snap(topic="room:lobby", state=[entry("x")], part=0, last=False))
    effects = client.receives(Snap(topic="room:lobby", state=[entry("y")], part=2, last=True))
    assert effects[0] == CloseConnection(4000, "ws://a left out a part of room:lobby")
    assert client.machine.who("room:lobby") == {}


def test_gateways_from_the_welcome_are_tried_after_the_given_ones() -> None:
    """Each is listed once, with its path. A wss client ignores ws URLs to protect its token."""
    client = Harness("ws://a/ws")
    client.connects("ws://a", "ws://b", "ws://c/ws")
    assert client.machine.inspect().urls == ["ws://a/ws", "ws://b/ws", "ws://c/ws"]
    secure = Harness("wss://a/ws")
    secure.connects("ws://b", "wss://c")
    assert secure.machine.inspect().urls == ["wss://a/ws", "wss://c/ws"]


def test_an_attempt_without_a_welcome_times_out() -> None:
    """A client that has itself stalled waits longer, because the welcome may be unread."""
    client = Harness("ws://a", "ws://b")
    client.dials()
    client.at += 60_000
    assert client.happens(DeadlineReached()) == []
    assert client.waits() == [Say(Bye()), CloseConnection(4000, "ws://a gave no welcome in time")]
    assert client.waits() == [OpenConnection("ws://b")]


def test_stale_events_of_an_old_connection_change_nothing() -> None:
    """For example a loss that is reported twice, or a failure of another URL."""
    client = Harness("ws://a", "ws://b")
    client.connects()
    client.happens(ConnectionLost(1006, ""))
    deadline = client.machine.deadline()
    assert client.happens(ConnectionLost(1006, "")) == []
    assert client.happens(ConnectFailed("ws://a", "refused")) == []
    assert client.happens(ConnectionOpened("ws://a")) == []
    assert client.machine.deadline() == deadline


@pytest.mark.parametrize("is_silent", [False, True], ids=["refused", "unanswered"])
def test_attempts_follow_the_backoff_of_the_last_welcome(is_silent: bool) -> None:
    client = Harness("ws://a", random=0.999)

    def longest_gap_ms(backoff: int | None) -> int:
        client.receives(msgspec.structs.replace(welcome(client.dials().resume), backoff_ms=backoff))
        client.happens(ConnectionLost(1006, ""))
        began: list[int] = []
        for _ in range(10):
            assert client.waits() == [OpenConnection("ws://a")]
            began.append(client.at)
            if is_silent:
                client.waits()
            else:
                client.happens(ConnectFailed("ws://a", "refused"))
        return max(later - earlier for earlier, later in pairwise(began))

    assert 4_000 < longest_gap_ms(5_000) <= 5_000 + 1_000 * is_silent
    assert longest_gap_ms(None) > 50_000

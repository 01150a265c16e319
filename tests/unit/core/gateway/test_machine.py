"""Transcripts of one gateway: input from clients and replicas, and its exact effects."""

import pytest

from crdt import Rows
from presence_actors.core.effects import CloseClient, Deliver, Send
from presence_actors.core.events import (
    ClientConnected,
    ClientRefused,
    ClientSent,
    DeadlineReached,
    DrainCancelled,
    DrainRequested,
    TokenRenewed,
)
from presence_actors.core.ids import ConnectionId, Namespace, SessionId, UserId
from presence_actors.core.instants import WallMs
from presence_actors.core.limits import (
    BAD_FRAMES_MAX,
    DUE_AT_ONCE,
    META_BYTES_MAX,
    RESUME_MAX,
    ROOMS_PER_SESSION_MAX,
    SUBSCRIPTIONS_PER_CONNECTION_MAX,
)
from presence_actors.core.messages import Attach, Beat, Segment
from presence_actors.core.values import decode_entry, entry_status
from presence_actors.core.vocabulary import (
    Bye,
    ClientMessage,
    CloseCode,
    ErrorCode,
    Goaway,
    Hello,
    Identity,
    Intent,
    Ok,
    Patch,
    Ping,
    Pong,
    Set,
    Sub,
    Unset,
    Unsub,
    Welcome,
)
from presence_actors.errors import InvariantBroken
from tests.unit.core.builders import G0, LOBBY, NOTHING, SHARD, WALL, incarnation
from tests.unit.core.gateway.gateway_stage import (
    KNOBS,
    Stage,
    closed,
    ends,
    last_row,
    only,
    refused,
    told,
)

OWN = "default/user:alice"
S1 = SessionId("s1")


# ------------------------------------------------------------------------------- hello and goodbye


def test_a_hello_is_answered_by_a_welcome_with_a_session_that_resumes() -> None:
    """A client without a session gets one, with all the timings that it must follow."""
    stage = Stage()
    welcome = only(stage.says(alice := stage.connects(), Hello(device="web")), alice)
    assert isinstance(welcome, Welcome)
    assert welcome == Welcome(
        session=welcome.session,
        user=UserId("alice"),
        resume=0,
        since=WallMs(WALL + stage.at),
        heartbeat_ms=KNOBS.heartbeat_ms,
        lease_ms=KNOBS.client_lease_ms,
        grace_ms=KNOBS.grace_connection_ms,
        grace_gateway_ms=KNOBS.grace_gateway_ms,
        server_ms=WallMs(WALL + stage.at),
        gateway="a/g0",
        gateways=["ws://g0", "ws://g1"],
        caps=["messages", "own", "groups"],
    )
    resumed = stage.says(again := stage.connects(), Hello(session=welcome.session, resume=1))
    assert [type(message) for message in told(resumed, again)] == [Welcome]


@pytest.mark.parametrize(
    "message", [Ping(), Sub(topics=["room:lobby"]), Set(topic="room:lobby"), Bye()]
)
def test_nothing_is_granted_before_hello(message: ClientMessage) -> None:
    """The connection stays: its hello may follow."""
    stage = Stage()
    alice = stage.connects()
    assert stage.refuses(alice, message) == refused(ErrorCode.BAD_FRAME, "send hello first")
    assert isinstance(only(stage.says(alice, Hello()), alice), Welcome)


def test_a_second_hello_is_refused_and_changes_nothing() -> None:
    """One connection carries one session."""
    stage = Stage()
    alice = stage.enters()
    assert stage.refuses(alice, Hello()) == refused(ErrorCode.BAD_FRAME, "hello was already sent")
    assert stage.machine.inspect().sessions == 1


@pytest.mark.parametrize(
    "hello", [Hello(status="invisible"), Hello(resume=-1), Hello(resume=RESUME_MAX + 1)]
)
def test_an_invalid_hello_closes_the_connection(hello: Hello) -> None:
    """The client gets an error message and a close code that forbids a retry."""
    stage = Stage()
    alice = stage.connects()
    error = f"status must be online, away or dnd, and resume from 0 to {RESUME_MAX}"
    assert stage.says(alice, hello) == [
        Deliver([alice], refused(ErrorCode.BAD_FRAME, error)),
        CloseClient(alice, CloseCode.BAD, "bad hello"),
    ]
    assert stage.machine.inspect().connections == 0


def test_bye_ends_everything_at_once_with_the_reason_left() -> None:
    """There is no grace period, and the driver's later disconnect has no effect."""
    stage = Stage()
    alice = stage.enters()
    stage.says(alice, Set(topic="room:lobby"))
    assert stage.says(alice, Bye()) == []
    assert stage.loses(alice) == []
    stage.ticks()
    assert ends(stage) == [(OWN, "left"), (LOBBY, "left")]
    assert stage.machine.inspect().sessions == 0


def test_an_orderly_close_ends_the_session_at_once() -> None:
    stage = Stage()
    stage.loses(stage.enters(), orderly=True)
    stage.ticks()
    assert ends(stage) == [(OWN, "left")]


# ------------------------------------------------------------------------- leases, tokens and drain


@pytest.mark.parametrize("said_hello", [True, False])
def test_a_silent_connection_is_closed_at_the_end_of_its_lease(said_hello: bool) -> None:
    """The grace period of its session, if any, starts then."""
    stage = Stage()
    alice = stage.connects()
    if said_hello:
        stage.says(alice, Hello())
    assert stage.passes(KNOBS.client_lease_ms - 1) == []
    assert stage.passes(1) == [CloseClient(alice, CloseCode.IDLE, "no heartbeat within the lease")]
    assert stage.machine.inspect().lingering == int(said_hello)


def test_thousands_that_fall_silent_together_are_closed_a_few_at_a_time() -> None:
    """This happens after a partition between the clients and the gateway."""
    stage = Stage()
    crowd = [stage.connects() for _ in range(DUE_AT_ONCE + 1)]
    stage.passes(KNOBS.client_lease_ms - 1)
    stage.at += 1
    assert [len(closed(stage.happens(DeadlineReached()))) for _ in range(2)] == [len(crowd) - 1, 1]


@pytest.mark.parametrize("message", [Ping(t=7), Ping(quiet=True), Unsub(topics=["room:lobby"])])
def test_any_frame_renews_the_lease(message: ClientMessage) -> None:
    """A ping is only the cheapest."""
    stage = Stage()
    alice = stage.enters()
    for _ in range(3):
        assert closed(stage.says(alice, message)) == []
        stage.passes(KNOBS.client_lease_ms - 1)
    assert stage.machine.inspect().connections == 1


def test_a_pong_has_the_time_of_the_ping_and_of_the_server() -> None:
    """This also holds when a deadline is due at the same moment."""
    stage = Stage()
    alice = stage.enters()
    pong = Pong(t=2.5, server_ms=WallMs(WALL + stage.at))
    assert stage.says(alice, Ping(t=2.5)) == [Deliver([alice], pong)]
    due = stage.machine.deadline()
    assert due is not None
    stage.at = due
    late = Pong(t=3, server_ms=WallMs(WALL + stage.at))
    assert only(stage.says(alice, Ping(t=3)), alice) == late
    assert stage.machine.inspect().heartbeats == 2


def test_frames_of_a_closed_connection_are_ignored() -> None:
    """Frames may be in flight when a connection closes."""
    stage = Stage()
    gone = stage.enters()
    stage.says(gone, Bye())
    for message in (Ping(), Set(topic="room:lobby")):
        assert stage.says(gone, message) == []
    assert stage.happens(ClientRefused(gone)) == []


def test_too_many_bad_frames_close_the_connection() -> None:
    """The adapter has already answered each frame."""
    stage = Stage()
    alice = stage.enters()
    for _ in range(BAD_FRAMES_MAX):
        assert stage.happens(ClientRefused(alice)) == []
    assert stage.happens(ClientRefused(alice)) == [
        CloseClient(alice, CloseCode.BAD, "too many bad frames")
    ]


def test_a_connection_ends_with_its_token() -> None:
    """The client can resume with a new token within the grace period."""
    stage = Stage()
    alice = stage.connects(expires=stage.at + 5_000)
    stage.says(alice, Hello(session=S1))
    assert stage.passes(4_999) == []
    error = "the token has expired: connect with a new one"
    assert stage.passes(1) == [
        Deliver([alice], refused(ErrorCode.TOKEN_EXPIRED, error)),
        CloseClient(alice, CloseCode.UNAUTHORIZED, "token expired"),
    ]
    stage.enters(resume=1)
    assert ends(stage) == []


def test_a_connection_lasts_as_long_as_the_newest_token_of_its_user() -> None:
    """The welcome reports the remaining time. Another user's token changes nothing."""
    stage = Stage()
    alice = stage.connects(expires=stage.at + 5_000)
    assert only(stage.says(alice, Hello(session=S1)), alice).token_ms == 5_000
    stage.passes(4_000)
    renewed = Identity(Namespace("default"), UserId("alice"), WallMs(WALL + stage.at + 9_000))
    bobs = Identity(Namespace("default"), UserId("bob"), renewed.expires)
    error = "this token is not alice's: open another connection"
    refusal = Deliver([alice], refused(ErrorCode.FORBIDDEN, error))
    assert stage.happens(TokenRenewed(alice, bobs)) == [refusal]
    welcome = only(stage.happens(TokenRenewed(alice, renewed)), alice)
    assert (welcome.session, welcome.token_ms) == (S1, 9_000)
    assert closed(stage.passes(8_999)) == []
    assert len(closed(stage.passes(1))) == 1


def test_a_connection_that_is_gone_is_not_closed_once_more() -> None:
    """Its lease and its token's deadline are released."""
    stage = Stage()
    alice = stage.connects(expires=stage.at + 5_000)
    stage.says(alice, Hello(session=S1))
    stage.loses(alice)
    assert stage.passes(2 * KNOBS.client_lease_ms) == []


def test_after_a_stall_no_lease_expires_before_the_input_is_read() -> None:
    """Leases ran out during the stall, and the heartbeats that renew them are still unread."""
    stage = Stage()
    alice, silent = stage.enters(), stage.enters("bob")
    stage.at += KNOBS.client_lease_ms + KNOBS.stall_ms
    assert closed(stage.passes(KNOBS.gateway_beat_ms - 1)) == []
    stage.says(alice, Ping())
    assert closed(stage.passes(1)) == [
        CloseClient(silent, CloseCode.IDLE, "no heartbeat within the lease")
    ]


def test_a_drained_gateway_sends_its_clients_to_the_others_and_ends_no_session() -> None:
    """The `goaway` lists the other gateways, which can admit two clients at once."""
    stage = Stage()
    alice, bob = stage.enters(), stage.enters("bob")
    assert stage.happens(DrainRequested("deploy")) == [
        Deliver([alice, bob], Goaway(reason="deploy", jitter_ms=5, gateways=["ws://g1"])),
        CloseClient(alice, CloseCode.DRAIN, "deploy"),
        CloseClient(bob, CloseCode.DRAIN, "deploy"),
    ]
    assert ends(stage) == []
    assert stage.machine.inspect().lingering == 2
    assert stage.happens(DrainRequested("deploy")) == []


def test_a_drained_gateway_admits_no_client_until_the_drain_is_cancelled() -> None:
    """A new client is sent to the other gateways."""
    stage = Stage()
    stage.happens(DrainRequested("deploy", spread_ms=1_000))
    assert stage.machine.inspect().ready is False
    late = ConnectionId(77)
    identity = Identity(Namespace("default"), UserId("late"))
    assert stage.happens(ClientConnected(late, identity)) == [
        Deliver([late], Goaway(reason="deploy", gateways=["ws://g1"])),
        CloseClient(late, CloseCode.DRAIN, "deploy"),
    ]
    assert stage.happens(ClientSent(late, Hello())) == []
    assert stage.machine.inspect().connections == 0
    assert stage.machine.inspect().draining == "deploy"
    stage.happens(DrainCancelled())
    assert stage.machine.inspect().ready
    assert stage.enters("alice")


def test_clients_are_sent_away_one_after_the_other_and_need_not_wait_to_come_back() -> None:
    """The closes are spread over time, so the reconnects need no delay."""
    stage = Stage()
    alice, bob = stage.enters(), stage.enters("bob")
    first = stage.happens(DrainRequested("deploy", spread_ms=1_000))
    goaway = Goaway(reason="deploy", gateways=["ws://g1"])
    assert first == [Deliver([alice], goaway), CloseClient(alice, CloseCode.DRAIN, "deploy")]
    second = [effect for effect in stage.passes(500) if not isinstance(effect, Send)]
    assert second == [Deliver([bob], goaway), CloseClient(bob, CloseCode.DRAIN, "deploy")]


# -------------------------------------------------------------------------------------------- rooms


def test_a_set_joins_the_room_and_returns_the_join_time() -> None:
    """A later `set` replaces the meta and keeps the join time."""
    stage = Stage()
    alice = stage.enters()
    since = WallMs(WALL + stage.at)
    first = stage.says(alice, Set(id=1, topic="room:lobby", meta={"a": 1}))
    assert first == [Deliver([alice], Ok(id=1, since=since))]
    stage.ticks()
    again = stage.says(alice, Set(id="x", topic="room:lobby", meta={"b": 2}))
    assert again == [Deliver([alice], Ok(id="x", since=since))]
    stage.ticks()
    value = decode_entry(last_row(stage).value)
    assert (value.since, value.meta) == (since, {"b": 2})


@pytest.mark.parametrize(
    ("claimed", "granted"), [(-5, 10), (30, 30), (90, 90), (10**9, 60 + KNOBS.drift_ms_max)]
)
def test_a_resuming_client_may_repeat_its_start_within_its_session(
    claimed: int, granted: int
) -> None:
    """The time is clamped between the session's start and the greatest clock drift."""
    stage = Stage()
    alice = stage.enters()
    assert stage.at == 60
    message = Set(id=1, topic="room:lobby", since=WALL + claimed)
    assert only(stage.says(alice, message), alice) == Ok(id=1, since=WallMs(WALL + granted))


def test_a_request_without_an_id_gets_no_ok() -> None:
    """The change is still applied."""
    stage = Stage()
    alice = stage.enters()
    silent: list[ClientMessage] = [
        Set(topic="room:lobby"),
        Patch(topic="room:lobby", meta={"a": 1}),
        Unset(topic="room:lobby"),
        Sub(users=["bob"]),
        Unsub(users=["bob"]),
        Intent(status="dnd"),
    ]
    assert [stage.says(alice, message) for message in silent] == [[]] * len(silent)
    assert [effect for effect in stage.ticks() if isinstance(effect, Deliver)] == []
    assert ends(stage) == [(LOBBY, "left")]


def test_a_status_of_the_device_goes_to_all_its_entries() -> None:
    """An unchanged status writes nothing, and an unknown one is refused."""
    stage = Stage()
    alice = stage.enters()
    stage.says(alice, Set(topic="room:lobby"))
    assert only(stage.says(alice, Set(id=1, status="away")), alice) == Ok(id=1)
    stage.ticks()
    assert [entry_status(last_row(stage, topic).status).word for topic in (OWN, LOBBY)] == [
        "away",
        "away",
    ]
    before = stage.machine.inspect().changes_in
    stage.says(alice, Set(status="away"))
    assert stage.machine.inspect().changes_in == before
    error = "status 'invisible' must be online, away or dnd"
    assert stage.refuses(alice, Set(id=2, status="invisible", topic="room:x")) == refused(
        ErrorCode.BAD_FRAME, error, 2
    )


def test_the_rooms_of_a_session_are_limited() -> None:
    """At the limit, it can still update its entries, or leave one room and join another."""
    stage = Stage()
    alice = stage.enters()
    for number in range(ROOMS_PER_SESSION_MAX):
        assert stage.says(alice, Set(topic=f"room:{number}")) == []
    error = f"a session may be in {ROOMS_PER_SESSION_MAX} rooms; leave one first"
    assert stage.refuses(alice, Set(id=1, topic="room:more")) == refused(
        ErrorCode.TOO_MANY, error, 1
    )
    assert stage.says(alice, Set(topic="room:0", meta={"a": 1})) == []
    stage.says(alice, Unset(topic="room:0"))
    assert stage.says(alice, Set(topic="room:more")) == []


@pytest.mark.parametrize("topic", ["user:alice", "room:more"])
def test_a_set_that_is_refused_leaves_the_status_as_it_was(topic: str) -> None:
    stage = Stage()
    alice = stage.enters()
    for number in range(ROOMS_PER_SESSION_MAX):
        stage.says(alice, Set(topic=f"room:{number}"))
    stage.ticks()
    assert stage.refuses(alice, Set(topic=topic, status="away")).id is None
    stage.ticks()
    assert entry_status(last_row(stage, OWN).status).word == "online"


@pytest.mark.parametrize(("late_ms", "kept_ms"), [(100, 100), (101, 0), (1_500, 0), (9_000, 0)])
def test_a_first_join_with_a_late_time_gets_the_gateway_s(late_ms: int, kept_ms: int) -> None:
    """A page that was busy while its welcome arrived has a late clock, and would seem older."""
    stage = Stage()
    alice = stage.connects("alice")
    stage.says(alice, Hello())
    stage.at += 2_000
    message = Set(id=1, topic="room:lobby", since=WallMs(WALL + stage.at - late_ms))
    assert only(stage.says(alice, message), alice).since == WALL + stage.at - kept_ms


def test_a_patch_changes_a_part_of_the_meta() -> None:
    """It follows RFC 7396 and keeps the join time."""
    stage = Stage()
    alice = stage.enters()
    stage.says(alice, Set(topic="room:lobby", meta={"a": 1, "b": 2}))
    since = WallMs(WALL + stage.at)
    stage.ticks()
    message = Patch(id=1, topic="room:lobby", meta={"a": None, "c": 3})
    assert only(stage.says(alice, message), alice) == Ok(id=1, since=since)
    stage.ticks()
    assert decode_entry(last_row(stage).value).meta == {"b": 2, "c": 3}


def test_patches_that_add_up_to_too_much_are_refused() -> None:
    """Each part is within the limit. The entry keeps its previous meta."""
    stage = Stage()
    alice = stage.enters()
    stage.says(alice, Set(topic="room:lobby", meta={"a": "x" * (META_BYTES_MAX - 20)}))
    size = META_BYTES_MAX - 20 + len('{"a":"","b":"' + 20 * "y" + '"}')
    assert stage.refuses(alice, Patch(id=1, topic="room:lobby", meta={"b": "y" * 20})) == refused(
        ErrorCode.TOO_LONG, f"meta would have {size} bytes; at most {META_BYTES_MAX} are allowed", 1
    )
    stage.ticks()
    assert list(decode_entry(last_row(stage).value).meta) == ["a"]


@pytest.mark.parametrize(
    "message", [Patch(id=1, topic="room:lobby", meta={}), Unset(id=1, topic="room:lobby")]
)
def test_patch_and_unset_need_a_joined_room(message: Patch | Unset) -> None:
    """The error explains what to do."""
    stage = Stage()
    alice = stage.enters()
    error = "not in room:lobby: send set first"
    assert stage.refuses(alice, message) == refused(ErrorCode.NOT_JOINED, error, 1)


@pytest.mark.parametrize(
    "message",
    [
        Set(id=1, topic="user:alice"),
        Patch(id=1, topic="user:alice", meta={}),
        Unset(id=1, topic="user:bob"),
    ],
)
def test_a_user_topic_cannot_be_joined(message: Set | Patch | Unset) -> None:
    """This includes the client's own user."""
    stage = Stage()
    alice = stage.enters()
    error = f"{message.topic} can be watched, not joined: only the gateway writes it"
    assert stage.refuses(alice, message) == refused(ErrorCode.FORBIDDEN, error, 1)


def test_leaving_a_room_ends_only_that_entry() -> None:
    """The tombstone is written at once, with the reason."""
    stage = Stage()
    alice = stage.enters()
    stage.says(alice, Set(topic="room:lobby"))
    stage.ticks()
    assert only(stage.says(alice, Unset(id=1, topic="room:lobby")), alice) == Ok(id=1)
    stage.ticks()
    assert ends(stage) == [(LOBBY, "left")]


# ------------------------------------------------------------------------------------ subscriptions


def test_the_subscriptions_of_a_connection_are_limited() -> None:
    """A refused frame subscribes to none of its topics. An existing subscription counts once."""
    stage = Stage()
    alice = stage.enters()
    topics = [f"room:{number}" for number in range(SUBSCRIPTIONS_PER_CONNECTION_MAX)]
    assert only(stage.says(alice, Sub(id=1, topics=topics)), alice) == Ok(id=1)
    assert only(stage.says(alice, Sub(id=2, topics=topics[:2])), alice) == Ok(id=2)
    error = f"a connection may watch {SUBSCRIPTIONS_PER_CONNECTION_MAX} topics and users"
    assert stage.refuses(alice, Sub(id=3, topics=["room:0"], users=["bob"])) == refused(
        ErrorCode.TOO_MANY, error, 3
    )
    assert stage.machine.inspect().subscriptions == SUBSCRIPTIONS_PER_CONNECTION_MAX


# ----------------------------------------------------------------------------------------- replicas


def test_what_is_meant_for_a_worker_is_ignored() -> None:
    """A gateway has no replicas."""
    stage = Stage()
    attach = Attach(SHARD, incarnation("a/g1"), 1, Rows.empty(), [], (NOTHING, NOTHING))
    assert stage.hears(attach, Beat(1, [SHARD])) == []
    assert stage.hears(Segment(G0, stage.replica.stream, 2, 1, [attach])) == []


def test_a_gateway_is_ready_when_its_replica_is_synced() -> None:
    assert not Stage(cluster=False).machine.ready
    assert not Stage(ready=False).machine.ready
    assert Stage().machine.ready


def test_inspect_counts_connections_sessions_topics_and_traffic() -> None:
    stage = Stage()
    alice = stage.enters()
    stage.says(alice, Sub(users=["alice"]))
    stage.says(alice, Ping())
    stage.connects("bob")
    stage.ticks()
    view = stage.machine.inspect()
    assert (view.node, view.ready) == (G0, True)
    assert (view.connections, view.sessions, view.lingering) == (2, 1, 0)
    assert (view.subscriptions, view.topics, view.heartbeats) == (1, 2, 1)
    assert (view.changes_in, view.frames_out, view.deliveries_out) == (1, 1, 1)


def test_contradictions_between_the_parts_are_found() -> None:
    """A connection lacks its lease, or its session."""
    stage = Stage()
    alice = stage.enters()
    stage.machine._connections.heartbeats.leases.release(alice)
    with pytest.raises(InvariantBroken, match="without a lease"):
        stage.machine.check()
    stage = Stage()
    alice = stage.enters()
    stage.machine._connections.by_id[ConnectionId(9)] = stage.machine._connections.by_id[alice]
    with pytest.raises(InvariantBroken, match="connection 9 without session"):
        stage.machine.check()

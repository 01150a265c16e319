"""Delivery, forwarding and limits of broadcasts."""

from msgspec.structs import replace

from presence_actors.config import Knobs
from presence_actors.core.effects import Deliver, GatewayEffect, PassOn, Send
from presence_actors.core.entries import entry_ref
from presence_actors.core.events import (
    BroadcastPosted,
    ClientLagging,
    ClientSent,
    DeadlineReached,
    MessagesReceived,
)
from presence_actors.core.gateway.sessions.intents import intent_row
from presence_actors.core.ids import ConnectionId, SessionId, ShardId
from presence_actors.core.limits import (
    BROADCAST_BYTES_PER_SECOND_MAX,
    BROADCASTS_PER_SECOND_MAX,
    CLIENT_FRAME_BYTES_MAX,
    REQUESTS_PER_SECOND_MAX,
    SUBSCRIPTIONS_PER_CONNECTION_MAX,
)
from presence_actors.core.messages import Broadcasts, Said
from presence_actors.core.session.typists import typing_message
from presence_actors.core.values import FOR_ALL, INTENT_KEY, EntryStatus, entry_status
from presence_actors.core.vocabulary import (
    Broadcast,
    Err,
    ErrorCode,
    Hello,
    Intent,
    Listen,
    Ok,
    Speak,
    Unlisten,
)
from tests.unit.core.builders import LOBBY, SHARD, WALL, at
from tests.unit.core.gateway.gateway_stage import NOT_READY, Stage, last_row, only, told

REF = entry_ref((LOBBY, "alice", "of alice"))
HELLO = Said(LOBBY, "hello", b'{"n":1}', sender="alice", is_named=True, ref=REF)
WORD = Broadcast(topic="room:lobby", event="hello", payload=b'{"n":1}')
SPOKEN = Speak(topic="room:lobby", event="hello", payload={"n": 1}, id=7)
UNNAMED = replace(HELLO, is_named=False, ref=None)


def listening(stage: Stage, user: str) -> ConnectionId:
    """Connect a client that listens in the lobby."""
    connection = stage.enters(user, session=f"of {user}")
    effects = stage.says(connection, Listen(id=1, topic="room:lobby")) + stage.ticks()
    assert told(effects, connection)[-1] == Ok(id=1)
    return connection


def sent(stage: Stage, *events: object) -> list[Broadcasts]:
    """Return the broadcasts that go to the replica within one flush of these events."""
    effects: list[GatewayEffect] = []
    for event in events:
        effects += stage.machine.handle(event, at(stage.at))  # type: ignore[arg-type]
    stage.at += stage.knobs.flush_ms
    effects += stage.machine.handle(DeadlineReached(), at(stage.at))
    return [
        message
        for effect in effects
        if isinstance(effect, Send)
        for message in effect.messages
        if isinstance(message, Broadcasts)
    ]


def test_local_listeners_receive_a_broadcast_at_once_except_the_sender() -> None:
    stage = Stage()
    alice, bob = listening(stage, "alice"), listening(stage, "bob")
    assert stage.says(alice, WORD) == [PassOn([bob], HELLO)]


def test_a_sender_can_request_an_echo_and_an_ok() -> None:
    """The `ok` means accepted; there may be no other listener."""
    stage = Stage()
    alice = listening(stage, "alice")
    word = Broadcast(topic="room:lobby", event="hello", payload=b'{"n":1}', echo=True, id=7)
    assert stage.says(alice, word) == [PassOn([alice], HELLO), Deliver([alice], Ok(id=7))]


def test_a_client_that_does_not_listen_receives_no_broadcast() -> None:
    stage = Stage()
    alice = listening(stage, "alice")
    stage.enters("bob", session="of bob")
    assert stage.says(alice, WORD) == []


def test_a_broadcast_of_a_client_or_over_http_leaves_without_a_tick() -> None:
    stage = Stage()
    alice = listening(stage, "alice")
    due = stage.machine.deadline()
    for event in (
        ClientSent(alice, WORD),
        ClientSent(alice, SPOKEN),
        BroadcastPosted("default", [WORD], "alice"),
    ):
        (message,) = stage.machine.handle(event, at(stage.at))[-1].messages
        assert [one.event for one in message.said] == ["hello"]
    stage.hears(Broadcasts(SHARD, [HELLO]))
    assert stage.machine.deadline() == due > stage.at


def test_the_broadcasts_of_a_batch_share_a_frame() -> None:
    """They go to the attached replica, in order."""
    stage = Stage()
    alice = listening(stage, "alice")
    more = Broadcast(topic="room:lobby", event="stroke", payload=b"\x00", binary=True)
    said = sent(stage, *(ClientSent(alice, one, is_batched=True) for one in (WORD, more)))
    stroke = replace(HELLO, event="stroke", payload=b"\x00", binary=True)
    assert said == [Broadcasts(SHARD, [HELLO, stroke])]


def test_broadcasts_are_accepted_only_from_the_attached_replica() -> None:
    """A broadcast from another replica may be a duplicate."""
    stage = Stage()
    alice = listening(stage, "alice")
    message = Broadcasts(SHARD, [HELLO])
    assert stage.hears(message) == [PassOn([alice], HELLO)]
    other = stage.other.node
    assert stage.happens(MessagesReceived(other, [message])) == []


def test_a_listen_waits_for_its_room_to_load() -> None:
    """If the room does not load, the `ok` comes after `snapshot_wait_ms`."""
    stage = Stage()
    stage.replica.loads = False
    alice = stage.enters("alice")
    assert stage.says(alice, Listen(id=1, topic="room:den")) == []
    assert told(stage.ticks(), alice) == []
    late = stage.passes(stage.knobs.snapshot_wait_ms)
    assert told(late, alice) == [Ok(id=1)]


def test_unlisten_and_disconnect_stop_delivery() -> None:
    stage = Stage()
    alice, bob, carl = (listening(stage, user) for user in ("alice", "bob", "carl"))
    stage.says(bob, Unlisten(topic="room:lobby"))
    stage.loses(carl)
    assert stage.says(alice, WORD) == []


def test_a_room_without_listeners_is_unwatched() -> None:
    """Like any interest, it ends after `interest_linger_ms`."""
    stage = Stage()
    alice = listening(stage, "alice")
    assert LOBBY in stage.replica.topics
    stage.says(alice, Unlisten(topic="room:lobby"))
    stage.passes(stage.knobs.interest_linger_ms + 100)
    assert LOBBY not in stage.replica.topics


def test_broadcasts_over_the_rate_limit_are_dropped() -> None:
    """Only a broadcast with an id gets an error, and the client stays connected."""
    stage = Stage()
    alice, bob = listening(stage, "alice"), listening(stage, "bob")
    for _ in range(BROADCASTS_PER_SECOND_MAX):
        assert stage.says(alice, WORD) == [PassOn([bob], HELLO)]
    refusal = Broadcast(topic="room:lobby", event="hello", payload=b"1", id=9)
    answer = only(stage.says(alice, refusal), alice)
    assert isinstance(answer, Err)
    assert (answer.id, answer.code) == (9, ErrorCode.RATE_LIMITED)
    assert stage.says(alice, WORD) == []
    # The limit is per client, and refills within a second.
    assert stage.says(bob, WORD) == [
        PassOn([alice], replace(HELLO, sender="bob", ref=entry_ref((LOBBY, "bob", "of bob"))))
    ]
    stage.passes(1_000)
    assert stage.says(alice, WORD) == [PassOn([bob], HELLO)]


def test_too_many_bytes_a_second_are_refused_too() -> None:
    """A few large broadcasts cost as much as many small ones."""
    stage = Stage()
    alice, bob = listening(stage, "alice"), listening(stage, "bob")
    large = Broadcast(topic="room:lobby", event="x", payload=b"1" * CLIENT_FRAME_BYTES_MAX)
    heard = 0
    while stage.says(alice, large) != []:
        heard += 1
    assert 0 < heard <= BROADCAST_BYTES_PER_SECOND_MAX // CLIENT_FRAME_BYTES_MAX
    assert stage.machine.inspect().broadcasts == {"refused": 1, "said": heard}
    assert stage.says(bob, WORD) == [
        PassOn([alice], replace(HELLO, sender="bob", ref=entry_ref((LOBBY, "bob", "of bob"))))
    ]


def test_a_paused_client_receives_no_broadcast() -> None:
    """Broadcasts are neither queued nor repeated."""
    stage = Stage()
    alice, bob = listening(stage, "alice"), listening(stage, "bob")
    stage.happens(ClientLagging(bob))
    assert stage.says(alice, WORD) == []


def test_without_a_replica_a_broadcast_stays_local() -> None:
    """Nothing is queued, so no stale broadcast goes out when a replica returns."""
    stage = Stage()
    alice, bob = listening(stage, "alice"), listening(stage, "bob")
    for replica in stage.replicas.values():
        replica.is_there = False
    stage.passes(3 * stage.knobs.peer_silence_ms)
    assert stage.says(alice, WORD) == [PassOn([bob], HELLO)]
    assert stage.machine.inspect().broadcasts["kept_here"] == 1
    for replica in stage.replicas.values():
        replica.is_there = True
    stage.passes(3 * stage.knobs.peer_silence_ms)
    assert sent(stage) == []


def test_a_posted_broadcast_reaches_the_listeners_of_its_namespace() -> None:
    """It has no name, because the gateway has not loaded its sender's intent."""
    stage = Stage()
    alice = listening(stage, "alice")
    assert stage.happens(BroadcastPosted("default", [WORD], "alice")) == [PassOn([alice], UNNAMED)]
    assert stage.happens(BroadcastPosted("elsewhere", [WORD])) == []


def test_the_rooms_that_a_connection_listens_in_are_limited() -> None:
    stage = Stage()
    alice = stage.seats("alice")
    for number in range(SUBSCRIPTIONS_PER_CONNECTION_MAX):
        stage.says(alice, Listen(topic=f"room:{number}"))
    assert stage.refuses(alice, Listen(id=1, topic="room:more")).code is ErrorCode.TOO_MANY
    assert stage.says(alice, Listen(id=2, topic="room:7")) == []


def test_a_broadcast_for_an_unknown_shard_is_ignored() -> None:
    stage = Stage()
    listening(stage, "alice")
    assert stage.hears(Broadcasts(ShardId(99), [HELLO])) == []


def test_a_native_message_is_a_broadcast_with_its_senders_name() -> None:
    stage = Stage()
    alice, bob = listening(stage, "alice"), listening(stage, "bob")
    assert stage.says(alice, SPOKEN) == [PassOn([bob], HELLO), Deliver([alice], Ok(id=7))]


def test_s_invis_an_invisible_sender_is_dropped_or_if_stock_has_no_name() -> None:
    """The intent of one device applies to the others at once, and nothing reaches a replica."""
    stage = Stage()
    phone, laptop = stage.enters("alice", session="phone"), stage.enters("alice", session="laptop")
    stock, bob = stage.seats("alice"), listening(stage, "bob")
    stage.says(phone, Intent(status="invisible"))
    assert stage.says(laptop, SPOKEN) == [Deliver([laptop], Ok(id=7))]
    assert stage.says(stock, WORD) == [PassOn([bob], UNNAMED)]
    both = sent(stage, ClientSent(laptop, SPOKEN), ClientSent(stock, WORD))
    assert both == [Broadcasts(SHARD, [UNNAMED])]


def test_s_invis_no_sender_is_named_before_its_intent_has_loaded() -> None:
    """That holds also after the gateway has stopped waiting, and has sent the entries as unsure."""
    stage = Stage()
    bob = listening(stage, "bob")
    stage.replica.loads = False
    alice, stock = stage.enters("alice"), stage.seats("alice")
    for _ in range(2):
        assert stage.refuses(alice, SPOKEN).code is ErrorCode.UNAVAILABLE
        assert stage.says(stock, WORD) == [PassOn([bob], UNNAMED)]
        stage.passes(2 * stage.knobs.snapshot_wait_ms)


def test_s_invis_an_invisible_in_a_hello_silences_a_resumed_session_without_a_replica() -> None:
    stage = Stage()
    alice, _ = stage.enters("alice"), listening(stage, "bob")
    stage.loses(alice)
    stage.hears(stage.replica.says(reach=NOT_READY))
    alice = stage.connects("alice")
    stage.says(alice, Hello(session=SessionId("s1"), resume=1, intent=Intent(status="invisible")))
    assert stage.says(alice, SPOKEN) == [Deliver([alice], Ok(id=7))]


def test_s_invis_a_gateway_that_has_the_intent_first_drops_a_named_broadcast() -> None:
    stage = Stage()
    bob = listening(stage, "bob")
    row = intent_row(("default/user:alice", "alice", INTENT_KEY), Intent(status="invisible"), WALL)
    stage.hears(stage.replica.says(durable=[row._replace(holder=FOR_ALL)]))
    assert stage.hears(Broadcasts(SHARD, [HELLO, UNNAMED])) == [PassOn([bob], UNNAMED)]


def test_each_listen_and_unlisten_gets_its_answer() -> None:
    stage = Stage()
    stage.replica.loads = False
    alice = stage.enters("alice")
    assert stage.says(alice, Listen(id=1, topic="room:den")) == []
    assert told(stage.says(alice, Listen(id=2, topic="room:den")), alice) == [Ok(id=1)]
    assert told(stage.says(alice, Unlisten(id=3, topic="room:den")), alice) == [Ok(id=2), Ok(id=3)]


def test_s_rate_a_native_listen_counts_as_a_request() -> None:
    stage = Stage()
    alice = stage.enters("alice")
    for _ in range(REQUESTS_PER_SECOND_MAX):
        stage.says(alice, Listen(topic="room:den"))
    assert stage.refuses(alice, Listen(id=1, topic="room:den")).code is ErrorCode.RATE_LIMITED


def test_typing_keeps_a_device_active_and_other_messages_do_not() -> None:
    stage = Stage(knobs=Knobs(auto_away_ms=60_000))
    alice, keystroke = stage.enters("alice"), typing_message("room:lobby", is_typing=True)
    for message, status in ((keystroke, EntryStatus.ONLINE), (SPOKEN, EntryStatus.AWAY)):
        for _ in range(2):
            stage.says(alice, message)
            stage.passes(40_000)
        assert entry_status(last_row(stage, "default/user:alice").status) is status


def test_a_flood_that_delays_the_tick_is_dropped_until_that_has_run() -> None:
    stage = Stage()
    alice, bob = listening(stage, "alice"), listening(stage, "bob")
    stage.at = stage.machine.deadline() + 200
    assert stage.says(alice, WORD) == [PassOn([bob], HELLO)]  # A stall alone is no flood.
    stage.hears(Broadcasts(SHARD, [HELLO] * 2_000))
    assert stage.hears(Broadcasts(SHARD, [HELLO])) == stage.says(alice, WORD) == []
    (err,) = told(stage.says(alice, SPOKEN), alice)
    assert (err.code, err.id) == (ErrorCode.UNAVAILABLE, 7)
    stage.ticks()
    stage.hears(Broadcasts(SHARD, [HELLO] * 2_000))
    assert stage.says(alice, WORD) == [PassOn([bob], HELLO)]  # Nor is a burst in time.

"""What a gateway does at once, and what waits for its next tick."""

from presence_actors.core.effects import Send
from presence_actors.core.events import (
    ClientSent,
    DeadlineReached,
    HeartbeatsReceived,
)
from presence_actors.core.messages import Beat, Broadcasts, Segment
from presence_actors.core.vocabulary import (
    Broadcast,
    Hello,
    Intent,
    Ok,
    Ping,
    Set,
    Snap,
    Sub,
    Welcome,
)
from tests.unit.core.builders import at, name
from tests.unit.core.gateway.gateway_stage import KNOBS, Stage, told


def test_a_change_is_answered_at_once_and_sent_on_the_next_tick() -> None:
    """The tick is due at once."""
    stage = Stage()
    alice = stage.enters()
    change = ClientSent(alice, Set(id=1, topic="room:lobby"))
    (answer,) = stage.machine.handle(change, at(stage.at))
    assert isinstance(answer.message, Ok)
    assert stage.machine.deadline() == stage.at
    (send,) = stage.machine.handle(DeadlineReached(), at(stage.at))
    assert [type(message) for message in send.messages] == [Segment]
    assert stage.machine.deadline() > stage.at


def test_more_input_does_not_postpone_the_tick() -> None:
    stage = Stage()
    alice, first = stage.enters(), stage.at
    for _ in range(3):
        stage.says(alice, Set(topic="room:lobby"))
        stage.at += 1
    assert stage.machine.deadline() == first


def test_heartbeats_need_no_tick() -> None:
    stage = Stage()
    alice = stage.enters()
    due = stage.machine.deadline()
    stage.says(alice, Ping())
    stage.happens(HeartbeatsReceived([alice]))
    assert stage.machine.deadline() == due > stage.at


def test_a_tick_sends_each_worker_one_frame() -> None:
    """The frame has the beat, the segment and the broadcasts."""
    stage = Stage()
    alice = stage.enters()
    stage.at = KNOBS.gateway_beat_ms
    stage.says(alice, Set(topic="room:lobby"))
    wave = Broadcast(topic="room:lobby", event="wave", payload=b"{}")
    stage.happens(ClientSent(alice, wave, is_batched=True))
    sends = stage.machine.handle(DeadlineReached(), at(stage.at))
    assert [(send.to, [type(message) for message in send.messages]) for send in sends] == [
        (name(stage.replica.node), [Beat, Segment, Broadcasts]),
        (name(stage.other.node), [Beat]),
    ]
    assert all(isinstance(send, Send) for send in sends)


def test_all_intents_that_arrived_during_a_stall_date_from_its_start() -> None:
    """Otherwise all but the first would supersede newer intents from other gateways."""
    stage = Stage()
    alice, bob = stage.enters(), stage.enters("bob")
    stage.at += 10 * KNOBS.stall_ms
    for client in (alice, bob):
        stage.says(client, Intent(status="dnd"))
    stage.ticks()
    first, second = (row.epoch for replica in stage.replicas.values() for row in replica.chosen)
    assert first == second


def test_a_sub_never_overtakes_its_hello() -> None:
    """Both arrive before one tick, and the room is already loaded."""
    stage = Stage()
    stage.says(stage.enters("carol"), Sub(topics=["room:lobby"]))
    stage.ticks()
    alice = stage.connects()
    effects = stage.says(alice, Hello()) + stage.says(alice, Sub(id=1, topics=["room:lobby"]))
    assert [type(frame) for frame in told(effects + stage.ticks(), alice)] == [Welcome, Ok, Snap]

"""Tests which stream of each gateway a worker keeps, and when it sends in it."""

from presence_actors.config import Knobs
from presence_actors.core.ids import NodeId, name_of
from presence_actors.core.instants import Instant, Now, WallMs
from presence_actors.core.messages import Beat, Changed
from presence_actors.core.replica.gateways.attachments import GatewayStreams
from presence_actors.core.shared.reliable_stream import Stream
from tests.unit.core.builders import G0, G1, NOTHING, SHARD, W0, incarnation

KNOBS = Knobs()
CHANGED = Changed(SHARD, (NOTHING, NOTHING))
START = Instant(0)


def sending(streams: GatewayStreams, gateway: NodeId, number: int = 1, now: int = 0) -> Stream:
    """Return the stream that a message names, with one body queued."""
    stream = streams.note_message(gateway, number, Instant(now))
    assert stream is not None
    stream.queue(CHANGED)
    return stream


def receivers(streams: GatewayStreams, now: int) -> list[str]:
    """Return the destinations of a tick."""
    return [send.to for send in streams.take_segments(Instant(now))]


def test_a_greater_number_replaces_the_stream_and_a_smaller_one_is_ignored() -> None:
    streams = GatewayStreams(W0, KNOBS)
    old = sending(streams, G0, 2)
    assert streams.note_message(G0, 1, START) is None
    assert streams.note_message(G0, 2, START) is old
    new = streams.note_message(G0, 3, START)
    assert new is not None
    assert (old.is_open, new.is_open, new.number) == (False, True, 3)
    assert receivers(streams, 0) == []


def test_an_ended_stream_stays_ended_and_sends_nothing() -> None:
    """Otherwise a retransmission would open it again, with its numbers starting over."""
    streams = GatewayStreams(W0, KNOBS)
    stream = sending(streams, G0)
    assert receivers(streams, 0) == [name_of(G0)]
    stream.is_open = False
    assert streams.note_message(G0, 1, START) is stream
    assert not stream.is_open
    assert (streams.deadline(START), receivers(streams, KNOBS.resend_ms)) == (None, [])


def test_unacknowledged_segments_are_resent_only_while_the_gateway_beats() -> None:
    streams, silent = GatewayStreams(W0, KNOBS), Instant(KNOBS.gateway_lease_ms)
    sending(streams, G0)
    assert receivers(streams, 0) == [name_of(G0)]
    assert streams.deadline(START) == KNOBS.resend_ms
    assert receivers(streams, KNOBS.resend_ms) == [name_of(G0)]
    assert (streams.deadline(silent), receivers(streams, silent)) == (None, [])
    streams.note_message(G0, 1, silent)
    assert receivers(streams, silent) == [name_of(G0)]


def test_a_new_incarnation_drops_only_long_silent_streams_of_the_same_name() -> None:
    """An old incarnation may still run, and then keeps a stream of its own."""
    streams = GatewayStreams(W0, KNOBS)
    old, other = sending(streams, G0, 5), sending(streams, G1)
    recent = sending(streams, incarnation("a/g0", 2), now=KNOBS.outlasts_ms)
    assert old.is_open
    sending(streams, incarnation("a/g0", 3), now=KNOBS.outlasts_ms + 1)
    assert [stream.is_open for stream in (old, other, recent)] == [False, True, True]
    assert G0 not in streams._streams


def test_a_slot_answers_the_newest_beat_and_not_one_that_was_overtaken() -> None:
    streams = GatewayStreams(W0, Knobs(pulse_ms=500))
    now = Now(Instant(100), WallMs(0))
    streams.note_size(4, now)
    for sent in (30_000, 6_000):
        streams.defers_answer(G1, Beat(0, [], Instant(sent)), now.instant)
    assert [beat.sent for _, beat in streams.begin_tick(now)] == [30_000]

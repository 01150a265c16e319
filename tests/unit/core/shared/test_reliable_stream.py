"""Tests the ordered, exactly-once delivery between the two ends of a stream."""

import random

import pytest

from presence_actors.core.ids import ShardId
from presence_actors.core.instants import Instant
from presence_actors.core.limits import PARTS_UNACKNOWLEDGED_MAX, SEGMENTS_UNACKNOWLEDGED_MAX
from presence_actors.core.messages import Body, Operations, Segment
from presence_actors.core.shared.reliable_stream import Stream
from tests.unit.core.builders import G0, W0, at

RESEND = 500
#: Until when an acknowledgement waits for a segment in its direction.
LAZY = 250
START = Instant(0)


def body(number: int) -> Body:
    """Return a body that differs from those with other numbers."""
    return Operations(ShardId(number))


def sent(segments: int = 0, *, is_part: bool = False) -> Stream:
    """Return a stream that has sent this many segments at instant 0, each with its own number."""
    stream = Stream(W0, 1, resend_ms=RESEND)
    for number in range(1, segments + 1):
        stream.queue(body(number), is_part=is_part)
        stream.take_segments(START)
    return stream


def incoming(sequence: int, *, urgent: bool = False) -> Segment:
    """Return a segment from the peer."""
    return Segment(G0, 1, sequence, 0, [body(sequence)], urgent)


def due(stream: Stream, instant: int) -> list[int]:
    """Return the sequence numbers of the segments that go out at an instant."""
    return [segment.sequence for segment in stream.take_segments(Instant(instant))]


# ------------------------------------------------------------------------------------------ sending


def test_the_bodies_of_a_tick_form_one_segment_numbered_from_one() -> None:
    stream = sent()
    assert (stream.take_segments(START), stream.deadline()) == ([], None)
    stream.queue(body(1))
    stream.queue(body(2))
    assert stream.take_segments(START) == [Segment(W0, 1, 1, 0, [body(1), body(2)])]
    stream.queue(body(3))
    assert stream.take_segments(START) == [Segment(W0, 1, 2, 0, [body(3)])]


def test_unacknowledged_segments_are_resent_in_order() -> None:
    """All are resent once per interval, starting when the oldest is due, and before a new one."""
    stream = sent(1)
    stream.queue(body(2))
    assert (due(stream, RESEND - 1), stream.deadline()) == ([2], RESEND)
    stream.queue(body(3))
    assert stream.take_segments(Instant(RESEND)) == [
        Segment(W0, 1, number, 0, [body(number)], urgent=number < 3) for number in (1, 2, 3)
    ]
    assert (due(stream, RESEND + 1), stream.deadline()) == ([], 2 * RESEND)


def test_a_retransmission_can_be_postponed() -> None:
    """New bodies still go out."""
    stream = sent(1)
    stream.queue(body(2))
    assert [one.sequence for one in stream.take_segments(Instant(RESEND), repeats=False)] == [2]
    assert due(stream, RESEND + 1) == [1, 2]


@pytest.mark.parametrize("period", [250, 490, 500, 510, 750, 1_000])
@pytest.mark.parametrize("begins", range(0, 1_000, 50))
def test_a_resend_soon_gets_through_a_flapping_network(period: int, begins: int) -> None:
    """With even intervals, the network could be down at every retransmission."""
    stream = sent(1)
    tries = []
    for _ in range(8):
        now = stream.deadline()
        assert now is not None
        assert due(stream, now) == [1]
        tries.append(now)
    assert tries[-1] <= 4_000
    assert any((one + begins) % period >= period // 2 for one in tries)


def test_an_acknowledgement_counts_for_everything_before_it() -> None:
    """The rest waits for a new interval."""
    stream = sent(3)
    assert stream.take_acknowledged(2, Instant(200)) == [body(1), body(2)]
    assert stream.deadline() == 200 + RESEND
    assert due(stream, 200 + RESEND) == [3]


def test_an_old_acknowledgement_does_not_delay_the_resend() -> None:
    stream = sent(2)
    stream.take_acknowledged(1, Instant(100))
    assert [stream.take_acknowledged(ack, Instant(400)) for ack in (1, 0)] == [[], []]
    assert stream.deadline() == 100 + RESEND


def test_a_fully_acknowledged_stream_is_idle() -> None:
    """Nothing is due, and the next segment gets an interval of its own."""
    stream = sent(1)
    stream.take_acknowledged(1, Instant(200))
    assert (stream.deadline(), due(stream, 9_000)) == (None, [])
    stream.queue(body(2))
    assert (due(stream, 9_000), stream.deadline()) == ([2], 9_000 + RESEND)


# ------------------------------------------------------------------------------------------ windows


@pytest.mark.parametrize("for_part", [False, True])
def test_a_window_is_full_at_its_limit_and_opens_with_an_acknowledgement(*, for_part: bool) -> None:
    """The last segment takes any number of bodies."""
    stream = sent(SEGMENTS_UNACKNOWLEDGED_MAX - 1)
    stream.queue(body(0))
    room = [stream.has_room(for_part=for_part)]
    stream.take_segments(START)
    room.append(stream.has_room(for_part=for_part))
    stream.take_acknowledged(1, START)
    room.append(stream.has_room(for_part=for_part))
    assert room == [True, False, True]


def test_parts_of_a_large_update_have_a_smaller_window() -> None:
    """Parts count from when they are queued until they are acknowledged."""
    stream = sent(PARTS_UNACKNOWLEDGED_MAX - 1, is_part=True)
    assert stream.has_room(for_part=True)
    stream.queue(body(0), is_part=True)
    for _ in range(2):
        assert (stream.has_room(for_part=True), stream.has_room(for_part=False)) == (False, True)
        stream.take_segments(START)
    stream.take_acknowledged(1, START)
    assert stream.has_room(for_part=True)


@pytest.mark.parametrize("reason", ["is_part", "urgent"])
def test_a_part_or_an_urgent_body_makes_only_its_own_segment_urgent(reason: str) -> None:
    stream = sent()
    stream.queue(body(1), **{reason: True})
    for urgent in (True, False):
        stream.queue(body(2))
        assert [segment.urgent for segment in stream.take_segments(START)] == [urgent]


def test_segments_are_urgent_once_half_the_window_is_used() -> None:
    """Otherwise frequent ticks would fill the window before the lazy acknowledgement comes."""
    stream = sent(SEGMENTS_UNACKNOWLEDGED_MAX // 2 - 1)
    for urgent in (False, True):
        stream.queue(body(0))
        assert [segment.urgent for segment in stream.take_segments(START)] == [urgent]


# ---------------------------------------------------------------------------------------- receiving


def test_only_the_next_number_is_accepted() -> None:
    """A number after a gap is not acknowledged, and must be resent."""
    stream = sent()
    assert (stream.receive(incoming(2), at(0)), stream.deadline()) == ([], None)
    assert [stream.receive(incoming(number), at(0)) for number in (1, 2)] == [[body(1)], [body(2)]]


def test_a_repeated_number_is_not_accepted_but_acknowledged_again() -> None:
    """The peer repeats because our acknowledgement was lost."""
    stream = sent()
    for instant, bodies in ((0, [body(1)]), (RESEND, [])):
        assert stream.receive(incoming(1), at(instant)) == bodies
        assert stream.take_segments(Instant(instant + LAZY)) == [Segment(W0, 1, 0, 1)]


def test_one_lazy_acknowledgement_covers_all_segments_since_the_first() -> None:
    stream = sent(1)
    stream.receive(incoming(1), at(70))
    stream.receive(incoming(2), at(LAZY - 1))
    assert (due(stream, LAZY - 1), stream.deadline()) == ([], LAZY)
    assert stream.take_segments(Instant(LAZY)) == [Segment(W0, 1, 1, 2)]
    assert stream.deadline() == RESEND


def test_an_urgent_segment_is_acknowledged_at_once() -> None:
    """Lazy segments before and after it cause no delay."""
    stream = sent()
    for number in (1, 2, 3):
        stream.receive(incoming(number, urgent=number == 2), at(number))
    assert stream.deadline() == 2
    assert stream.take_segments(Instant(3)) == [Segment(W0, 1, 0, 3)]


def test_an_acknowledgement_travels_with_the_next_segment() -> None:
    stream = sent()
    stream.receive(incoming(1), at(0))
    stream.queue(body(7))
    assert stream.take_segments(START) == [Segment(W0, 1, 1, 1, [body(7)])]
    assert due(stream, LAZY) == []


def test_a_bare_acknowledgement_is_neither_counted_nor_acknowledged() -> None:
    """It repeats the number of a segment that may have been lost."""
    stream = sent()
    assert (stream.receive(Segment(G0, 1, 1, 0), at(0)), stream.deadline()) == ([], None)
    assert stream.receive(incoming(1), at(0)) == [body(1)]


# ---------------------------------------------------------------------------------------- both ends


class End:
    """One end of a stream, with what it has queued, received and had acknowledged."""

    def __init__(self) -> None:
        self.stream = sent()
        self.queued: list[Body] = []
        self.received: list[Body] = []
        self.acknowledged: list[Body] = []
        #: The segments on their way to this end, each with its time of arrival.
        self.in_flight: list[tuple[int, Segment]] = []

    def writes(self, rng: random.Random) -> None:
        """Queue a few bodies, as far as the windows allow."""
        for _ in range(rng.randrange(3)):
            is_part = rng.random() < 0.2
            if self.stream.has_room(for_part=is_part):
                self.queued.append(body(len(self.queued)))
                self.stream.queue(self.queued[-1], is_part=is_part, urgent=rng.random() < 0.1)

    def reads(self, now: Instant) -> None:
        """Handle the segments that have arrived."""
        for arrival, segment in self.in_flight:
            if arrival <= now:
                self.acknowledged += self.stream.take_acknowledged(segment.ack, now)
                self.received += self.stream.receive(segment, at(now))
        self.in_flight = [one for one in self.in_flight if one[0] > now]


@pytest.mark.parametrize("loss", [0, 0.05, 0.5])
@pytest.mark.parametrize("seed", range(10))
def test_bodies_arrive_once_and_in_order_despite_loss_duplication_and_reordering(
    seed: int, loss: float
) -> None:
    """Only received bodies are acknowledged. On a healed network, both ends soon become idle."""
    rng = random.Random(seed)
    first, second = End(), End()
    heals_at = 40 * RESEND
    for now in map(Instant, range(0, heals_at + 5 * RESEND, 10)):
        for end, other in ((first, second), (second, first)):
            end.reads(now)
            before = len(end.queued)
            if now < heals_at:
                end.writes(rng)
            # An end ticks only after a write or at its deadline, so a missing deadline shows.
            if len(end.queued) == before and (end.stream.deadline() or now + 1) > now:
                continue
            segments = end.stream.take_segments(now)
            assert len(segments) <= SEGMENTS_UNACKNOWLEDGED_MAX + 1
            for segment in segments:
                delays = [rng.choice((0, 0, 0, rng.randrange(2 * RESEND))) for _ in range(2)]
                copies = [ms for ms in delays if rng.random() >= loss] if now < heals_at else [0]
                other.in_flight += [(now + ms, segment) for ms in copies]
            assert len(end.acknowledged) <= len(other.received)
    for end, other in ((first, second), (second, first)):
        assert len(end.queued) > 2 * SEGMENTS_UNACKNOWLEDGED_MAX
        assert end.queued == other.received == end.acknowledged
        assert (end.stream.deadline(), end.in_flight) == (None, [])

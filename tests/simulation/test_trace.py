"""Tests that equal traces have equal hashes, and different traces different ones."""

from presence_actors.lab.sim.cluster.world import Trace
from tests.simulation.steering import arrive, small_world

Note = tuple[int, str, bytes | str | int]


def hash_of(*notes: Note, read_every: int = 1_000_000) -> str:
    """Return the hash of the records, also reading it after every `read_every` of them."""
    trace = Trace()
    for number, note in enumerate(notes, start=1):
        trace.note(*note)
        if number % read_every == 0:
            trace.hexdigest()
    return trace.hexdigest()


def test_the_hash_depends_on_time_receiver_content_and_order() -> None:
    """A different time, receiver, frame or order changes the hash."""
    first, second = (1, "a/g0", b"frame"), (2, "alice", "text")
    others = [
        hash_of(first),
        hash_of(second, first),
        hash_of(first, (3, "alice", "text")),
        hash_of(first, (2, "bob", "text")),
        hash_of(first, (2, "alice", "texts")),
        hash_of(first, (2, "alice", 4)),
    ]
    assert hash_of(first, second) not in others
    assert len(set(others)) == len(others)


def test_reading_the_hash_does_not_change_it() -> None:
    """This includes traces long enough to be hashed in several batches."""
    notes: list[Note] = [(at_ms, "a/w0", at_ms % 7) for at_ms in range(2_000)]
    assert hash_of(*notes) == hash_of(*notes, read_every=3) == hash_of(*notes, read_every=256)


def test_the_trace_tells_runs_apart():
    first, second = small_world(), small_world()
    assert first.trace_hash == second.trace_hash
    arrive(first, "alice", [0])
    arrive(second, "bob", [0])
    assert first.trace_hash != second.trace_hash

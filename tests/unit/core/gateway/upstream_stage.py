"""Helpers for testing one `Upstream`, with the test in the role of the replica at W0."""

from __future__ import annotations

from typing import Final

from crdt import Origin, Row, Rows, VersionVector, epoch_resume
from presence_actors.core.epochs import entry_epoch
from presence_actors.core.gateway.upstream import Upstream
from presence_actors.core.ids import RequestId
from presence_actors.core.instants import Instant
from presence_actors.core.messages import Changed, Operations, Segment
from tests.unit.core.builders import G0, SHARD, W0, at, name, stamp
from tests.unit.core.gateway.gateway_stage import NOT_READY

__all__ = [
    "RESEND",
    "attached_upstream",
    "attaching_upstream",
    "bodies",
    "changed",
    "lost_upstream",
    "moved",
    "operations",
    "received",
    "sent",
]

#: The resend interval in milliseconds.
RESEND: Final = 500


def lost_upstream() -> Upstream:
    """Return a new upstream without a replica."""
    return Upstream(SHARD, at(0))


def attaching_upstream(*entries: Row) -> Upstream:
    """Return an upstream that has sent its announcement to W0 and waits for the answer."""
    upstream = lost_upstream()
    upstream.choose(name(W0), W0)
    upstream.attach(G0, entries, [], [], Instant(RESEND))
    return upstream


def attached_upstream() -> Upstream:
    """Return an upstream that is attached to W0 since instant 0, with nothing queued."""
    upstream = attaching_upstream()
    upstream.note_attached(at(0))
    upstream.note_reach(NOT_READY)
    assert sent(upstream, 0) == []
    return upstream


def sent(upstream: Upstream, instant: int) -> list[Segment]:
    """Return the segments that are due at an instant."""
    return upstream.take_segments(G0, Instant(instant), repeat_ms=RESEND)


def bodies(segments: list[Segment]) -> list[Operations]:
    """Return the operations in these segments."""
    return [segment.body for segment in segments if isinstance(segment.body, Operations)]


def operations(*rows: Row, durable: list[Row] | None = None) -> Operations:
    """Return operations with these rows."""
    return Operations(
        rows=Rows.of(rows),
        durable=Rows.of(durable or []),
        watch=[],
        unwatch=[],
    )


def changed(*rows: Row, upto: int = 0) -> Changed:
    """Return a replica's message with these changed rows."""
    seen = VersionVector({Origin(W0): stamp(upto)})
    return Changed(Rows.of(rows), Rows.empty(), (seen, seen), [], Rows.empty(), None)


def moved(row: Row, attachment: int) -> Row:
    """Return the row with the epoch of a later attachment."""
    return row._replace(epoch=entry_epoch(resume=epoch_resume(row.epoch), attachment=attachment))


def received(
    upstream: Upstream, *, sequence: int = 0, ack: int = 0, body: Changed | None = None
) -> tuple[Changed | None, list[RequestId]]:
    """Deliver a segment from the replica, and return its changes and the finished requests."""
    segment = Segment(SHARD, W0, G0, upstream.number, sequence, ack, body)
    return upstream.receive(segment, Instant(2 * RESEND))

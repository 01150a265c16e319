"""One attachment of a gateway to a replica of W0 for which a test speaks."""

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
    "attached_link",
    "attaching_link",
    "bodies",
    "changed",
    "lost_link",
    "moved",
    "operations",
    "received",
    "sent",
]

#: Unacknowledged segments are repeated after so many milliseconds.
RESEND: Final = 500


def lost_link() -> Upstream:
    """A link that was just made."""
    return Upstream(SHARD, at(0))


def attaching_link(*held: Row) -> Upstream:
    """A link that has announced itself to W0 and waits for the answer."""
    link = lost_link()
    link.choose(name(W0), W0)
    link.attach(G0, held, [], [], Instant(RESEND))
    return link


def attached_link() -> Upstream:
    """A link that is attached to W0 since instant 0 and has nothing to say."""
    link = attaching_link()
    link.note_attached(at(0))
    link.note_reach(NOT_READY)
    assert sent(link, 0) == []
    return link


def sent(link: Upstream, instant: int) -> list[Segment]:
    """What goes out at an instant."""
    return link.take_segments(G0, Instant(instant), repeat_ms=RESEND)


def bodies(segments: list[Segment]) -> list[Operations]:
    """The operations of segments that have some."""
    return [segment.body for segment in segments if isinstance(segment.body, Operations)]


def operations(*rows: Row, durable: list[Row] | None = None) -> Operations:
    """A body of rows."""
    return Operations(
        rows=Rows.of(rows),
        durable=Rows.of(durable or []),
        watch=[],
        unwatch=[],
    )


def changed(*rows: Row, upto: int = 0) -> Changed:
    """News from the replica."""
    seen = VersionVector({Origin(W0): stamp(upto)})
    return Changed(Rows.of(rows), Rows.empty(), (seen, seen), [], Rows.empty(), None)


def moved(row: Row, attachment: int) -> Row:
    """The row under the number of a later attempt to attach."""
    return row._replace(epoch=entry_epoch(resume=epoch_resume(row.epoch), attachment=attachment))


def received(
    link: Upstream, *, sequence: int = 0, ack: int = 0, body: Changed | None = None
) -> tuple[Changed | None, list[RequestId]]:
    """What a segment of the replica brings."""
    segment = Segment(SHARD, W0, G0, link.number, sequence, ack, body)
    return link.receive(segment, Instant(2 * RESEND))

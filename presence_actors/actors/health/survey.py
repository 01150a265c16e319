"""Gathers the inspections of all seats of a zone over the peer links. Does not import Ray."""

from collections.abc import Callable, Iterable, Mapping
from typing import Final

import msgspec

from presence_actors.actors.directory import Directory, Inspection, Seat
from presence_actors.config import ClusterConfig
from presence_actors.core.ids import NodeName, zone_of
from presence_actors.core.instants import WallMs
from presence_actors.core.views import GatewayView, WorkerView
from presence_actors.links.inquiries import Inquiries

#: The subject of the inquiry for a seat's inspection. Its body is empty or `_WITH_DIGESTS`.
_SUBJECT: Final = "inspect"
_WITH_DIGESTS: Final = b"digests"
TIMEOUT_SECONDS: Final = 0.3


class Survey(msgspec.Struct, frozen=True, kw_only=True):
    """The state of one zone, as one seat has gathered it."""

    #: The seat that asked the others, and its time when it had their answers.
    source: NodeName
    wall: WallMs
    directory: Directory
    #: Each seat's inspection, workers first; None if the seat did not answer.
    seats: dict[NodeName, Inspection | None]
    #: Whether each worker shares its process with a gateway.
    nodes: bool
    drift_ms_max: int
    unreachable_after_ms: int
    #: Set by a command: how far its own clock is ahead of the source's.
    command_offset_ms: int | None = None

    @property
    def zone(self) -> str:
        """The zone's name."""
        return zone_of(self.source)

    def answers(self) -> dict[NodeName, Inspection]:
        """Return the inspections of the seats that answered."""
        return {name: one for name, one in self.seats.items() if one is not None}

    def by_long_name(self) -> dict[str, Inspection | None]:
        """Return the inspections in the form of `Cluster.inspect`."""
        return {seat_of(name).actor_name: one for name, one in self.seats.items()}

    def process_of(self, name: NodeName) -> str:
        """Return the name of the Ray actor that hosts a seat."""
        seat = seat_of(name)
        # Nodes and separate seats run side by side while a cluster changes its form.
        if (inspection := self.seats.get(name)) is not None and inspection.description.actor:
            return inspection.description.actor
        return f"node-{seat.index}" if self.nodes else seat.actor_name

    def processes(self) -> dict[str, list[NodeName]]:
        """Return the seats of each Ray actor by its name."""
        processes: dict[str, list[NodeName]] = {}
        for name in self.seats:
            processes.setdefault(self.process_of(name), []).append(name)
        return processes


def seat_of(name: str) -> Seat:
    """Return the seat with a node name.

    >>> seat_of("a/g10")
    Seat(zone='a', role='gateway', index=10)
    """
    zone, _, short = name.partition("/")
    return Seat(zone, "worker" if short.startswith("w") else "gateway", int(short[1:]))


def survey_of(
    seats: Mapping[NodeName, Inspection | None],
    *,
    source: NodeName,
    wall: WallMs,
    directory: Directory,
    config: ClusterConfig,
) -> Survey:
    """Return a survey with these inspections."""
    return Survey(
        source=source,
        wall=wall,
        directory=directory,
        seats={name: seats[name] for name in in_order(seats)},
        nodes=bool(config.nodes),
        drift_ms_max=config.knobs.drift_ms_max,
        unreachable_after_ms=config.knobs.unreachable_after_ms,
    )


def in_order(names: Iterable[NodeName]) -> list[NodeName]:
    """Return the names of seats once each: workers first, and then by index."""
    return sorted(set(names), key=lambda name: (seat_of(name).role != "worker", seat_of(name)))


def serve_inspections(inquiries: Inquiries, report: Callable[..., Inspection]) -> None:
    """Answer `gather` with the result of `report(digests=...)`."""
    inquiries.serve(
        _SUBJECT, lambda body: msgspec.msgpack.encode(report(digests=body == _WITH_DIGESTS))
    )


async def gather(
    inquiries: Inquiries, names: Iterable[NodeName], *, digests: bool, timeout_s: float
) -> dict[NodeName, Inspection | None]:
    """Ask seats for their inspections. An answer that this release cannot read counts as none."""
    body = _WITH_DIGESTS if digests else b""
    answers = await inquiries.ask_all(in_order(names), _SUBJECT, body, timeout_s=timeout_s)
    return {name: _decode_inspection(answer) for name, answer in answers.items()}


def decode_survey(body: bytes) -> Survey:
    """Decode a survey from JSON.

    Raises:
        ValueError: The body is no survey.
    """
    survey = msgspec.json.decode(body, type=Survey)
    answers = {name: _with_typed_view(one) for name, one in survey.answers().items()}
    return msgspec.structs.replace(survey, seats={**survey.seats, **answers})


def _decode_inspection(answer: bytes | None) -> Inspection | None:
    try:
        return Inspection.from_bytes(answer or b"")
    except ValueError:
        return None


def _with_typed_view(inspection: Inspection) -> Inspection:
    kind = WorkerView if inspection.description.role == "worker" else GatewayView
    view = msgspec.convert(inspection.view, kind, str_keys=True)
    return msgspec.structs.replace(inspection, view=view)

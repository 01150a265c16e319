"""Gathers the inspections of all seats of a zone over the peer links, and compares their clocks.

Gateways do this and not the supervisor, which can be reached only through Ray: `presence status`
must also answer when Ray is the trouble.
"""

from collections.abc import Callable, Iterable, Mapping
from typing import Final

import msgspec

from presence_actors.actors.directory import Directory, Inspection, actor_of, seat_of
from presence_actors.config import ClusterConfig
from presence_actors.core.ids import NodeName, zone_of
from presence_actors.core.instants import WallMs
from presence_actors.core.views import GatewayView, WorkerView
from presence_actors.links.inquiries import Inquiries

#: The subject of the inquiry for a seat's inspection. Its body is empty or `_WITH_DIGESTS`.
_SUBJECT: Final = "inspect"
_WITH_DIGESTS: Final = b"digests"
TIMEOUT_SECONDS: Final = 0.3
#: The name of the clock of the command that asked for the survey.
COMMAND: Final = NodeName("")


class Survey(msgspec.Struct, frozen=True, kw_only=True):
    """The state of one zone, as one seat has gathered it."""

    #: The seat that asked the others, and its time when it had their answers.
    source: NodeName
    wall: WallMs
    directory: Directory
    #: Each seat's inspection, workers first; None if the seat did not answer.
    seats: dict[NodeName, Inspection | None]
    drift_ms_max: int
    unreachable_after_ms: int
    #: Set by a command: how far its own clock is ahead of the source's.
    command_offset_ms: int | None = None
    #: The commands of 0.5.0 need this field to watch an upgrade.
    nodes: bool = True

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
        return actor_of(seat_of(name))

    def processes(self) -> dict[str, list[NodeName]]:
        """Return the seats of each Ray actor by its name."""
        processes: dict[str, list[NodeName]] = {}
        for name in self.seats:
            processes.setdefault(self.process_of(name), []).append(name)
        return processes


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
    """Ask seats for their inspections."""
    body = _WITH_DIGESTS if digests else b""
    answers = await inquiries.ask_all(in_order(names), _SUBJECT, body, timeout_s=timeout_s)
    return {name: Inspection.from_answer(answer) for name, answer in answers.items()}


def decode_survey(body: bytes) -> Survey:
    """Decode a survey from JSON.

    Raises:
        ValueError: The body is no survey.
    """
    survey = msgspec.json.decode(body, type=Survey)
    answers = {name: _with_typed_view(one) for name, one in survey.answers().items()}
    return msgspec.structs.replace(survey, seats={**survey.seats, **answers})


def _with_typed_view(inspection: Inspection) -> Inspection:
    kind = WorkerView if inspection.description.role == "worker" else GatewayView
    view = msgspec.convert(inspection.view, kind, str_keys=True)
    return msgspec.structs.replace(inspection, view=view)


# Which clocks are off, from readings that only compare two clocks each.


def least_offset_ms(wall: int, *, before: int, after: int) -> int:
    """Return how far a clock is at least ahead, if it read `wall` between two readings of ours.

    A slow answer thus hides an offset, and never invents one.

    >>> [least_offset_ms(wall, before=100, after=110) for wall in (40, 105, 170)]
    [-60, 0, 60]
    """
    return wall - max(before, min(wall, after))


def clock_offsets(survey: Survey) -> dict[NodeName, int]:
    """Return how far each clock is ahead of the one that most others agree with, in ms.

    Covers the seats that answered, the linked workers of other zones, and `COMMAND` if the survey
    has its clock. Each machine of this zone has one vote, as has each other zone and the command.
    """
    offsets = _offsets_from_source(survey)
    if survey.command_offset_ms is not None:
        offsets[COMMAND] = survey.command_offset_ms
    hosts = {name: one.description.host for name, one in survey.answers().items()}

    def support(candidate: NodeName) -> tuple[int, bool, int, bool]:
        near = [
            name
            for name, offset in offsets.items()
            if abs(offset - offsets[candidate]) <= survey.drift_ms_max // 2
        ]
        voters = {(zone_of(name), hosts.get(name)) for name in near}
        return len(voters), COMMAND in near, len(near), candidate in hosts

    reference = offsets[max(sorted(offsets), key=support)] if offsets else 0
    return {name: offset - reference for name, offset in sorted(offsets.items())}


def wrong_clocks(offsets: Mapping[NodeName, int], drift_ms_max: int) -> dict[NodeName, int]:
    """Return the offsets that take part in a difference of more than `drift_ms_max`.

    >>> wrong_clocks({"a/w0": 0, "a/w1": 1500, "a/w2": -1500}, 2000)
    {'a/w1': 1500, 'a/w2': -1500}
    >>> wrong_clocks({"a/w0": 0, "a/w1": 1500}, 2000)
    {}
    """
    seats = {name: offset for name, offset in offsets.items() if name != COMMAND}
    return {
        name: offset
        for name, offset in seats.items()
        if abs(offset) > drift_ms_max // 2
        and any(abs(offset - other) > drift_ms_max for other in seats.values())
    }


def _offsets_from_source(survey: Survey) -> dict[NodeName, int]:
    """Follow the readings over open links, outwards from the seat that made the survey."""
    readings: dict[NodeName, dict[NodeName, int]] = {}
    for name, inspection in survey.answers().items():
        linked = {link.name for link in inspection.links if link.open}
        peers = {} if inspection.signals is None else inspection.signals.peers
        for peer, clock in peers.items():
            if peer in linked:
                readings.setdefault(name, {})[peer] = clock.offset_ms
                readings.setdefault(peer, {}).setdefault(name, -clock.offset_ms)
    for names in survey.processes().values():
        # The seats of a node have one clock, and no link.
        for name in names:
            readings.setdefault(name, {}).update(dict.fromkeys(names, 0))
    offsets, reached = {survey.source: 0}, [survey.source]
    for name in reached:
        for peer, offset_ms in readings.get(name, {}).items():
            if peer not in offsets:
                offsets[peer] = offsets[name] + offset_ms
                reached.append(peer)
    return offsets

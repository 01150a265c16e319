"""Decides which clocks are off, from readings that only compare two clocks each. Does no I/O."""

from collections.abc import Mapping
from typing import TYPE_CHECKING, Final

from presence_actors.core.ids import NodeName, zone_of

if TYPE_CHECKING:
    from presence_actors.actors.health.survey import Survey

#: The name of the clock of the command that asked for the survey.
COMMAND: Final = NodeName("")


def least_offset_ms(wall: int, *, before: int, after: int) -> int:
    """Return how far a clock is at least ahead, if it read `wall` between two readings of ours.

    A slow answer thus hides an offset, and never invents one.

    >>> [least_offset_ms(wall, before=100, after=110) for wall in (40, 105, 170)]
    [-60, 0, 60]
    """
    return wall - max(before, min(wall, after))


def clock_offsets(survey: "Survey") -> dict[NodeName, int]:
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


def _offsets_from_source(survey: "Survey") -> dict[NodeName, int]:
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

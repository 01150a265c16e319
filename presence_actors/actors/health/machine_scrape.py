"""Gathers the metrics of all nodes of one machine, at any of its gateways.

The series of a seat or a process come from its own machine only, so sums need no care. What a
machine observes of the whole zone comes from each, since a dead one cannot report itself.
"""

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Iterator
from typing import Final

import msgspec

from presence_actors.actors.health.metrics import METRICS, Reading, of_seat, of_survey
from presence_actors.actors.health.survey import Survey
from presence_actors.core.ids import NodeName, zone_of
from presence_actors.links.inquiries import Inquiries

#: The inquiry for the readings that a gateway's inspection lacks. Its body names a machine.
_SUBJECT: Final = "edge readings"
#: The metrics with the label `seat` that others observe.
_OBSERVED: Final = ("seat_up", "clock_offset_seconds")


class MachineScrape:
    """Reads for a scrape, and answers the machine's other gateways when they do.

    Args:
        inquiries: Those of this gateway.
        machine: The address of this machine, as in `Description.host`.
        edge_readings: Returns this gateway's part.
    """

    def __init__(
        self, inquiries: Inquiries, machine: str, edge_readings: Callable[[], Iterable[Reading]]
    ) -> None:
        self._inquiries = inquiries
        self._machine = machine
        self._edge_readings = edge_readings
        inquiries.serve(_SUBJECT, self._answer)

    async def read(
        self, surveying: Awaitable[Survey], gateways: list[NodeName], timeout_s: float
    ) -> list[Reading]:
        """Return the readings. A node that does not answer in time has only `seat_up`."""
        # Only the survey tells who is here, and waiting for it first would double the wait.
        body = self._machine.encode()
        asking = self._inquiries.ask_all(gateways, _SUBJECT, body, timeout_s=timeout_s)
        survey, answers = await asyncio.gather(surveying, asking)
        edges = [reading for answer in answers.values() for reading in _decode(answer)]
        return [*_of_machine(survey, self._machine), *edges]

    def _answer(self, machine: bytes) -> bytes:
        readings = self._edge_readings() if machine == self._machine.encode() else ()
        return msgspec.msgpack.encode([_as_number(one) for one in readings])


def _as_number(reading: Reading) -> Reading:
    return (
        reading._replace(value=int(reading.value)) if isinstance(reading.value, bool) else reading
    )


def _decode(answer: bytes | None) -> list[Reading]:
    """Return the readings that this release knows. A sibling may run another."""
    try:
        readings = msgspec.msgpack.decode(answer or b"", type=list[Reading])
    except ValueError:
        return []
    return [one for one in readings if one.name in METRICS]


def _of_machine(survey: Survey, machine: str) -> Iterator[Reading]:
    here = {name: one for name, one in survey.answers().items() if one.description.host == machine}
    for reading in of_survey(survey):
        if reading.name in _OBSERVED or not {"seat", "process"} & reading.labels.keys():
            yield reading
    for inspection in here.values():
        for reading in of_seat(inspection):
            peer = reading.labels.get("peer")
            # A link to a seat that scaling has removed would show as down for good.
            if peer is None or peer in survey.seats or zone_of(peer) != survey.zone:
                yield reading

"""The measured cost of each term of the work, and the file that holds them."""

from __future__ import annotations

from typing import Annotated, Final, Literal

import msgspec

from presence_actors.capacity.work import Work
from presence_actors.errors import UsageError

__all__ = ["FILE_NAME", "TERMS", "Costs", "Largest", "Resource", "decode_costs"]

#: The costs that come with the package, in this folder.
FILE_NAME: Final = "costs.json"

Resource = Literal["cpu_us", "memory_bytes", "client_bytes", "link_bytes"]

#: {resource: the terms that use it}. Memory is per object, and the others are per event.
TERMS: Final[dict[Resource, tuple[str, ...]]] = {
    "cpu_us": (
        *("node", "beat", "replica", "attachment", "scan", "heartbeat", "batch", "write", "merge"),
        *("message", "frame", "forward", "delivery", "connect", "subscribe", "bulk_row"),
        *("watch", "lookup", "loaded_record"),
    ),
    "memory_bytes": (
        *("node", "link", "replica", "attachment", "connection", "entry", "row", "subscription"),
        *("view", "viewed_row", "tombstone", "user_view", "record", "viewed_record"),
    ),
    "client_bytes": (
        *("heartbeat", "write", "connect", "status_frame", "room_frame", "entry_row", "leave_row"),
        *("cursor_origin", "listed_record", "listed_name"),
    ),
    "link_bytes": (
        *("beat_message", "promise", "report", "frame", "link_message", "link_row"),
        *("link_lookup", "link_record"),
    ),
}
#: {term that the files of earlier releases lack: the term whose cost it then takes}.
_STAND_INS: Final = {
    "watch": "subscribe",
    "lookup": "message",
    "loaded_record": "bulk_row",
    "user_view": "view",
    "record": "row",
    "viewed_record": "viewed_row",
    "listed_record": "status_frame",
    "listed_name": "status_frame",
    "report": "attachment",
    "link_lookup": "link_row",
    "link_record": "link_row",
}

_Cost = Annotated[float, msgspec.Meta(ge=0, le=1e12)]
_Measured = Annotated[int, msgspec.Meta(ge=1)]


class Largest(msgspec.Struct, frozen=True, kw_only=True):
    """The greatest value of each dimension in any measured cluster."""

    connections: _Measured
    connections_per_node: _Measured
    writes_per_s: _Measured
    nodes: _Measured
    shards: _Measured


class Costs(msgspec.Struct, frozen=True, kw_only=True):
    """One calibration."""

    machine: str
    commit: str
    date: str
    largest: Largest
    #: Ray's own processes and the supervisor, on each machine.
    ray_cores: _Cost
    ray_memory_bytes: _Cost
    #: {resource: {term: the cost of one}}.
    units: dict[Resource, dict[str, _Cost]]

    def of(self, resource: Resource, work: Work) -> dict[str, float]:
        """Return how much of a resource each term of the work uses."""
        units = self.units[resource]
        return {term: units[term] * work.get(term, 0.0) for term in TERMS[resource]}

    def total(self, resource: Resource, work: Work) -> float:
        """Return how much of a resource the work uses."""
        return sum(self.of(resource, work).values())


def decode_costs(data: bytes, *, name: str) -> Costs:
    """Decode a costs file.

    Raises:
        UsageError: The file is malformed, or lacks a term.
    """
    remedy = "write one with: python -m benchmarks.bench_plan --costs FILE"
    try:
        costs = msgspec.json.decode(data, type=Costs)
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as error:
        raise UsageError(f"{name} is not a costs file: {error}", remedy=remedy) from error
    for resource, terms in TERMS.items():
        units = costs.units.get(resource, {})
        for term in terms:
            if _STAND_INS.get(term) in units:
                units.setdefault(term, units[_STAND_INS[term]])
            if term not in units:
                raise UsageError(f"{name} lacks units.{resource}.{term}", remedy=remedy)
    return costs

"""Two releases exchange structs through Ray's pickles, although their fields differ."""

import pickle
import random

import msgspec
import pytest

from crdt import KeyHasher
from presence_actors.actors.directory import (
    Description,
    Directory,
    Fault,
    Inspection,
    WorkerEntry,
    cluster_changed,
)
from presence_actors.config import Knobs
from presence_actors.core.gateway import GatewayMachine
from presence_actors.core.replica.worker import WorkerMachine
from presence_actors.runtime.clock import SystemClock

DIRECTORY = Directory(
    version=7,
    workers=(WorkerEntry("a/w0", "a/w0/01", "here", ("127.0.0.1", 1)),),
    faults=(Fault("cut", "a/w0", "a/g0"),),
)


def through_ray(value):
    return pickle.loads(pickle.dumps(value))  # noqa: S301


def test_unknown_fields_are_skipped_and_missing_ones_get_their_defaults() -> None:
    read, (kind, encoded) = DIRECTORY.__reduce__()
    fields = msgspec.msgpack.decode(encoded)
    del fields["retired"]
    fields["workers"][0]["rack"] = 3
    assert read(kind, msgspec.msgpack.encode({"weather": "fine", **fields})) == DIRECTORY


@pytest.mark.parametrize("role", ["worker", "gateway"])
def test_an_inspection_keeps_the_type_of_its_view(role: str) -> None:
    now, node = SystemClock().now(), f"a/{role[0]}0/01"
    common = {"shards": 2, "replicas": 1, "knobs": Knobs(), "now": now}
    if role == "worker":
        machine = WorkerMachine(node, hasher=KeyHasher.derived_from(b"s"), first=True, **common)
    else:
        machine = GatewayMachine(node, rng=random.Random(1), **common)
    machine.handle(cluster_changed(DIRECTORY), now)
    description = Description(node[:4], node, role, "here", 1, 7, ("127.0.0.1", 1), None, None)
    inspection = Inspection(description, machine.inspect(), [], list(DIRECTORY.faults))
    assert through_ray(inspection) == inspection

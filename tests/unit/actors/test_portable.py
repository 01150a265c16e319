"""Two releases exchange structs through Ray's pickles, although their fields differ."""

import pickle
import pkgutil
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
from presence_actors.actors.node import NodeActor
from presence_actors.actors.portable import repr_of_actors
from presence_actors.actors.seats.gateway import HostedGateway
from presence_actors.actors.seats.worker import HostedWorker
from presence_actors.actors.supervisor import SupervisorActor
from presence_actors.config import Knobs
from presence_actors.core.gateway import GatewayMachine
from presence_actors.core.replica.worker import WorkerMachine
from presence_actors.runtime.clock import SystemClock

DIRECTORY = Directory(
    version=7,
    workers=(WorkerEntry("a/w0", "a/w0/01", "here", ("127.0.0.1", 1)),),
    faults=(Fault("cut", "a/w0", "a/g0"),),
)

#: {module: the names in it that another release unpickles or runs}
SHARED_NAMES = {
    "actors.directory": """
        Description Directory Fault Inspection LeaseAnswer LinkSample Overview Seat""",
    "actors.node": "NodeActor",
    "actors.portable": "restore",
    "actors.release": "print_installation",
    "actors.settings": "Settings",
    "actors.supervisor": "SupervisorActor",
    "actors.takeover_reports": "ZoneState",
    "core.ids": "NodeId",
    "core.replica.disk_writer": "SavedUpTo",
    "core.rollout": "Drain MoveShards Rest Start Stop Undrain Wait",
    "core.stored": "Restored SessionNote Sessions ShardChanges ShardKey",
    "errors": "ConfigError Unavailable UsageError",
    "runtime.logs.files": "read_after",
    "storage.claims": "Claim read_claims",
    "storage.errors": "DiskError",
    "storage.moving": "add_file list_files read_file remove_file",
}
#: {class: the methods that another release unpickles or calls}
SHARED_METHODS = {
    NodeActor: """
        _descriptions _readings ask describe directory save_and_close set_directory settings stop
        wait_for_change""",
    SupervisorActor: """
        _actors_at _ask _call _carry_out _check_actor _clear_machines _end _fetch_file
        _find_or_create _plan _poll _publish_directory _recover _require_faults _send_directory
        _take_over _wait_for_change _wait_for_first_round _watch _watch_machines describe directory
        heal inject overview process_id remove_machine restore_zone retire_zone set_faults settings
        stop _describe _place""",
    HostedGateway: "describe drain end_drain inspect sample_links",
    HostedWorker: """
        answer_lease ask_zone describe export inspect open_shards read_arrived_files report restore
        run_beside sample_links""",
}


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


@pytest.mark.ray
def test_what_other_releases_name_stays_in_place() -> None:
    """A re-export is not enough: a pickle names the module of the definition."""
    modules = {f"presence_actors.{module}": names for module, names in SHARED_NAMES.items()}
    modules |= {"crdt.rows": "Row", "crdt.version_vector": "VersionVector"}
    for module, names in modules.items():
        for name in names.split():
            assert pkgutil.resolve_name(f"{module}:{name}").__module__ == module, name
    for kind, methods in SHARED_METHODS.items():
        assert {*methods.split()} <= {*dir(kind)}
    # An earlier release cannot call an actor that has a method which it lacks.
    for kind in (NodeActor, SupervisorActor):
        own = {name for name in vars(kind) if not name.startswith("__")}
        assert own == {*SHARED_METHODS[kind].split()}
        assert "<locals>" in kind.__repr__.__qualname__


def test_an_actor_whose_constructor_has_failed_can_still_be_named() -> None:
    class Unbuilt:
        __repr__ = repr_of_actors()

    actor = Unbuilt()
    assert repr(actor) == "Unbuilt"
    actor.caption = "presence: a node"
    assert repr(actor) == "presence: a node"

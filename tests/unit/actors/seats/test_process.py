"""How an actor's `SeatRuntime` applies a directory, tested without Ray or sockets."""

import asyncio
import logging
from types import SimpleNamespace

import msgspec
import pytest

from presence_actors.actors.directory import Directory, Fault, Seat, WorkerEntry
from presence_actors.actors.seats.process import HostEvent, SeatRuntime
from presence_actors.actors.settings import Secret, Settings
from presence_actors.config import ClusterConfig
from presence_actors.core.effects import Dial, Report
from presence_actors.core.events import ClusterChanged, MessagesReceived, PeerLinked
from presence_actors.core.ids import NodeId, NodeName, name_of
from presence_actors.core.messages import BeatAck, PeerMessage
from presence_actors.links.connection import SeedInfo
from presence_actors.links.faults import LinkFault
from presence_actors.wire.peer import encode_frame

W0, W1, G0 = NodeName("a/w0"), NodeName("a/w1"), NodeName("a/g0")


class ScriptedHost:
    """Records the posted events."""

    def __init__(self) -> None:
        self.events: list[HostEvent] = []

    def start(self) -> None:
        """Do nothing: there is no timer."""

    def close(self) -> None:
        """Do nothing: there is no machine."""

    def post(self, event: HostEvent) -> None:
        self.events.append(event)


def process_of(
    seat: Seat, *, faults: bool = True, join: tuple[str, ...] = ()
) -> tuple[SeatRuntime, ScriptedHost]:
    """Return a process that has not started, and its host."""
    config = ClusterConfig(faults=faults, join=list(join))
    settings = Settings(config=config, link_secret=Secret(b"s" * 32))
    process = SeatRuntime(seat=seat, settings=settings, ray_node="ray-node", link_host="127.0.0.1")
    host = ScriptedHost()
    process.drive(host, lambda: "view")
    return process, host


def directory_of(version: int, *faults: Fault) -> Directory:
    """Return a directory with two workers and these faults."""
    workers = tuple(
        WorkerEntry(name, NodeId(f"{name}/01"), "ray-node", ("127.0.0.1", 1)) for name in (W0, W1)
    )
    return Directory(version=version, workers=workers, faults=faults)


def faults_of(process: SeatRuntime) -> list[LinkFault]:
    """Return the faults that the process applies to its links."""
    assert process._faults is not None
    return process._faults.describe()


def test_each_incarnation_at_a_seat_has_its_own_id() -> None:
    """This distinguishes its writes from those of earlier incarnations."""
    seat = Seat("a", "worker", 0)
    first, second = process_of(seat)[0].node, process_of(seat)[0].node
    assert first != second
    assert name_of(first) == name_of(second) == "a/w0"


def test_the_machine_receives_a_directory_once() -> None:
    """A directory that the supervisor sends twice causes one event."""
    process, host = process_of(Seat("a", "worker", 0))
    assert process.set_directory(directory_of(1)) == 1
    assert process.set_directory(directory_of(1)) == 1
    assert [type(event) for event in host.events] == [ClusterChanged]


def test_an_old_directory_is_ignored_and_the_current_version_returned() -> None:
    """A newer directory overtook it in transit."""
    process, host = process_of(Seat("a", "worker", 0))
    process.set_directory(directory_of(5))
    assert process.set_directory(Directory(version=4)) == 5
    assert process.directory() == directory_of(5)
    assert len(host.events) == 1


def test_a_new_incarnation_of_a_peer_causes_no_event() -> None:
    """The addresses are the same, and a new version alone is not a change."""
    process, host = process_of(Seat("a", "worker", 0))
    process.set_directory(directory_of(1))
    restarted = msgspec.structs.replace(directory_of(2).workers[1], node=NodeId("a/w1/02"))
    process.set_directory(Directory(version=2, workers=(directory_of(1).workers[0], restarted)))
    process.set_directory(directory_of(3, Fault("cut", W0, W1)))
    assert len(host.events) == 1


def test_a_new_address_of_a_peer_causes_an_event() -> None:
    """The machine sends the new address to other zones."""
    process, host = process_of(Seat("a", "worker", 0))
    process.set_directory(directory_of(1))
    moved = msgspec.structs.replace(directory_of(2).workers[1], link_address=("127.0.0.1", 9))
    process.set_directory(Directory(version=2, workers=(directory_of(1).workers[0], moved)))
    told = host.events[-1]
    assert isinstance(told, ClusterChanged)
    assert (told.version, told.workers[1].address) == (2, ("127.0.0.1", 9))


def test_a_retired_zone_causes_an_event() -> None:
    """The machine has to remove that zone's users."""
    process, host = process_of(Seat("a", "worker", 0))
    process.set_directory(directory_of(1))
    process.set_directory(msgspec.structs.replace(directory_of(2), retired=("b",)))
    told = host.events[-1]
    assert isinstance(told, ClusterChanged)
    assert told.retired == ["b"]


def test_a_link_with_a_worker_is_an_event_whatever_its_zone_is() -> None:
    """Linked workers exchange their zone reports. Gateways only deal with their own zone."""
    process, host = process_of(Seat("a", "worker", 0))
    for node in ("a/w1/01", "a/g0/01", "b/w0/01"):
        process._on_link(NodeId(node), True, "open")
        process._on_link(NodeId(node), False, "silence")
    assert host.events == [PeerLinked(NodeId("a/w1/01")), PeerLinked(NodeId("b/w0/01"))]


def test_workers_of_other_zones_are_dialled_besides_our_own() -> None:
    """The order of directory and `Dial` does not matter. Invalid addresses are skipped."""
    process, _ = process_of(Seat("a", "worker", 0))
    far = {NodeName("b/w0"): ("127.0.0.1", 7), NodeName("b/w1"): ("", 0)}
    process.dial(Dial(far))
    assert process._hub._targets == {"b/w0": ("127.0.0.1", 7)}
    process.set_directory(directory_of(1))
    assert process._hub._targets == {"a/w1": ("127.0.0.1", 1), "b/w0": ("127.0.0.1", 7)}
    process.dial(Dial({}))
    assert process._hub._targets == {"a/w1": ("127.0.0.1", 1)}


def test_a_closed_link_to_another_zone_is_shown_only_while_it_is_needed() -> None:
    process, _ = process_of(Seat("b", "worker", 0))
    for name in ("a/w0", "a/w1", "c/w0"):
        process.send(NodeName(name), [])
    process.dial(Dial({}, awaited=[W0]))
    assert [link.name for link in process._links()] == ["a/w0", "c/w0"]


def test_a_zone_is_joined_only_after_the_first_directory() -> None:
    """Only workers dial the join addresses."""
    worker, _ = process_of(Seat("b", "worker", 0), join=("127.0.0.1:4050",))
    gateway, _ = process_of(Seat("b", "gateway", 0), join=("127.0.0.1:4050",))
    assert worker.describe().seeds == ()
    for process in (worker, gateway):
        process.set_directory(directory_of(1))
    address = ("127.0.0.1", 4050)
    assert worker.describe().seeds == (SeedInfo(address=address, name=None, open=False),)
    assert gateway.describe().seeds == ()


def test_a_partition_applies_at_both_sender_and_receiver() -> None:
    cut = Fault("cut", W0, W1)
    first, _ = process_of(Seat("a", "worker", 0))
    second, _ = process_of(Seat("a", "worker", 1))
    first.set_directory(directory_of(1, cut))
    second.set_directory(directory_of(1, cut))
    assert faults_of(first) == [LinkFault(W1, "out", cut=True)]
    assert faults_of(second) == [LinkFault(W0, "in", cut=True)]


def test_delay_and_loss_apply_only_at_the_sender() -> None:
    """Applied at both ends, they would count twice."""
    faults = (Fault("delay", W0, W1, delay_ms=50), Fault("loss", W0, W1, loss=0.5))
    first, _ = process_of(Seat("a", "worker", 0))
    second, _ = process_of(Seat("a", "worker", 1))
    first.set_directory(directory_of(1, *faults))
    second.set_directory(directory_of(1, *faults))
    assert faults_of(first) == [LinkFault(W1, "out", delay_ms=50, loss=0.5)]
    assert faults_of(second) == []


def test_faults_between_other_nodes_are_ignored() -> None:
    """A gateway ignores a fault between two workers."""
    process, _ = process_of(Seat("a", "gateway", 0))
    process.set_directory(directory_of(1, Fault("cut", W0, W1), Fault("cut", W1, G0)))
    assert faults_of(process) == [LinkFault(W1, "in", cut=True)]


def test_a_fault_may_name_a_node_of_another_zone() -> None:
    """This lets one zone create a partition between two."""
    process, _ = process_of(Seat("a", "worker", 0))
    far = NodeName("b/w0")
    process.set_directory(directory_of(1, Fault("cut", W0, far), Fault("cut", far, W0)))
    cut = [LinkFault(far, "in", cut=True), LinkFault(far, "out", cut=True)]
    assert faults_of(process) == cut


def test_a_directory_without_faults_heals() -> None:
    """Only the faults missing from the new directory are removed."""
    process, _ = process_of(Seat("a", "worker", 0))
    process.set_directory(directory_of(1, Fault("cut", W0, W1), Fault("cut", W0, G0)))
    process.set_directory(directory_of(2, Fault("cut", W0, G0)))
    assert faults_of(process) == [LinkFault(G0, "out", cut=True)]
    process.set_directory(directory_of(3))
    assert faults_of(process) == []


def test_s_admin_without_permission_faults_do_nothing() -> None:
    """The supervisor refuses them, and the actor has no means to apply them."""
    process, _ = process_of(Seat("a", "worker", 0), faults=False)
    process.set_directory(directory_of(1, Fault("cut", W0, W1)))
    assert process._faults is None


def test_a_frame_becomes_an_event_and_garbage_becomes_nothing() -> None:
    """No frame from a peer crashes the actor."""
    process, host = process_of(Seat("a", "gateway", 0))
    sender = NodeId("a/w0/01")
    messages = [BeatAck(sender, [])]
    process._on_frame(sender, encode_frame(list(messages)))
    process._on_frame(sender, b"\xff garbage")
    assert host.events == [MessagesReceived(sender, list(messages))]


def node_of(*faults: Fault) -> tuple[SeatRuntime, ScriptedHost, SeatRuntime, ScriptedHost]:
    """Return the worker and the gateway of a node with their hosts, after the first directory."""
    worker, worker_host = process_of(Seat("a", "worker", 0))
    gateway, gateway_host = process_of(Seat("a", "gateway", 0))
    for process, host, other in ((worker, worker_host, gateway), (gateway, gateway_host, worker)):
        process.pair_with(other)
        process.set_directory(directory_of(1, *faults))
        host.events.clear()
    return worker, worker_host, gateway, gateway_host


def test_the_seats_of_a_node_exchange_the_same_objects_without_a_link() -> None:
    """The gateway dials only the other worker."""
    worker, _, gateway, gateway_host = node_of()
    messages: list[PeerMessage] = [BeatAck(worker.node, [])]
    worker.send(G0, messages)
    (event,) = gateway_host.events
    assert isinstance(event, MessagesReceived)
    assert event == MessagesReceived(worker.node, messages)
    assert event.messages is messages
    for process in (worker, gateway):
        assert [link.name for link in process.inspect().links] == [W1]


@pytest.mark.parametrize("fault", [Fault("cut", W0, G0), Fault("loss", W0, G0, loss=1.0)])
def test_a_fault_within_a_node_drops_messages_in_its_direction_until_healed(fault: Fault) -> None:
    worker, worker_host, gateway, gateway_host = node_of(fault)
    worker.send(G0, [])
    gateway.send(W0, [])
    assert (len(worker_host.events), len(gateway_host.events)) == (1, 0)
    worker.set_directory(directory_of(2))
    worker.send(G0, [])
    assert len(gateway_host.events) == 1


def test_a_delay_within_a_node_postpones_messages(monkeypatch: pytest.MonkeyPatch) -> None:
    timers = []
    loop = SimpleNamespace(call_later=lambda *timer: timers.append(timer))
    monkeypatch.setattr(asyncio, "get_running_loop", lambda: loop)
    worker, _, _, gateway_host = node_of(Fault("delay", W0, G0, delay_ms=50))
    worker.send(G0, [])
    ((delay_s, deliver, event),) = timers
    assert (delay_s, gateway_host.events) == (0.05, [])
    deliver(event)
    assert gateway_host.events == [MessagesReceived(worker.node, [])]


def test_s_secrets_a_secret_does_not_show() -> None:
    """Logs and stack traces use `repr`."""
    settings = Settings(config=ClusterConfig(), link_secret=Secret(b"hush"), token_key=Secret(b"k"))
    assert "hush" not in repr(settings)
    assert "Secret(...)" in repr(settings)


def test_a_report_is_logged(caplog: pytest.LogCaptureFixture) -> None:
    """One line names the sender and the reason."""
    process, _ = process_of(Seat("a", "worker", 0))
    with caplog.at_level(logging.WARNING):
        process.report(Report("DeltaRefused", NodeId("a/w1/01"), "its clock is ahead"))
    assert [record.getMessage() for record in caplog.records] == [
        "DeltaRefused sender=a/w1/01 reason='its clock is ahead'"
    ]

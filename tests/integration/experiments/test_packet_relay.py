"""Cuts, loss and delay between two machines, as their sockets see them."""

import contextlib
import socket
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from presence_actors.lab.experiments.real.network import Machine, Network, why_unavailable
from presence_actors.lab.experiments.real.packet_relay import PacketRelay
from presence_actors.lab.experiments.schedule import Impairment
from tests.integration.machines.conftest import require
from tests.integration.polling import until

pytestmark = pytest.mark.slow

PORT = 7000
TIMEOUT_SECONDS = 20


@pytest.fixture
def network(tmp_path: Path) -> Iterator[Network]:
    require(why_unavailable())
    with Network(tmp_path) as network:
        network.add("a")
        network.add("b")
        yield network


@pytest.fixture
def relay(network: Network) -> Iterator[PacketRelay]:
    with PacketRelay(network, seed=1) as relay:
        yield relay


@contextlib.contextmanager
def socket_on(machine: Machine, kind: int = socket.SOCK_DGRAM) -> Iterator[socket.socket]:
    with machine.entered():
        made = socket.socket(type=kind)
    with made:
        made.settimeout(TIMEOUT_SECONDS)
        made.bind((machine.address, PORT))
        yield made


def test_a_cut_drops_one_direction_until_the_heal(network: Network, relay: PacketRelay) -> None:
    a, b = network.machines
    with socket_on(a) as at_a, socket_on(b) as at_b:
        relay.impair({(a, b): Impairment(loss=1)})
        at_a.sendto(b"lost", (b.address, PORT))
        at_b.sendto(b"carried", (a.address, PORT))
        assert at_a.recv(99) == b"carried"
        until(lambda: relay.hits == 1, within_s=5, what="the drop is counted")
        relay.impair({})
        at_a.sendto(b"healed", (b.address, PORT))
        assert at_b.recv(99) == b"healed"
    assert relay.hits == 1


def test_loss_drops_its_share_and_counts_exactly_those_packets(
    network: Network, relay: PacketRelay
) -> None:
    a, b = network.machines
    with socket_on(a) as at_a, socket_on(b) as at_b:
        relay.impair({(a, b): Impairment(loss=0.3)})
        for _ in range(100):
            at_a.sendto(b"x", (b.address, PORT))
        arrived = []
        at_b.setblocking(False)

        def is_all_counted() -> bool:
            with contextlib.suppress(BlockingIOError):
                while True:
                    arrived.append(at_b.recv(99))
            return len(arrived) + relay.hits == 100

        until(is_all_counted, within_s=5, what="each packet has arrived or was dropped")
    assert 15 < relay.hits < 45


def test_tcp_works_through_a_delay(network: Network, relay: PacketRelay) -> None:
    """The data is large enough for the kernel to merge segments."""
    a, b = network.machines
    data = bytes(range(256)) * 100
    with socket_on(a, socket.SOCK_STREAM) as client, socket_on(b, socket.SOCK_STREAM) as server:
        server.listen()
        relay.impair(dict.fromkeys([(a, b), (b, a)], Impairment(delay_ms=50)))
        began = time.monotonic()
        client.connect((b.address, PORT))
        assert time.monotonic() - began >= 0.1
        client.sendall(data)
        with server.accept()[0] as accepted, accepted.makefile("rb") as stream:
            accepted.settimeout(TIMEOUT_SECONDS)
            assert stream.read(len(data)) == data
    assert relay.hits > 0

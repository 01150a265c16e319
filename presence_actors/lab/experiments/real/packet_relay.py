"""Cuts, loses and delays the packets between machines."""

import heapq
import select
import socket
import time
from collections.abc import Mapping
from concurrent.futures import ThreadPoolExecutor
from itertools import count
from random import Random
from typing import Final, Self

from presence_actors.lab.experiments.real.network import BRIDGE, Machine, Network
from presence_actors.lab.experiments.schedule import Impairment

_ETH_P_IP: Final = 0x0800
_SOL_PACKET: Final = 263
#: Precedes each frame with its offload state. Otherwise a copy would have an unfinished checksum.
_PACKET_VNET_HDR: Final = 15
_BUFFER_BYTES: Final = 16 << 20
_FRAME_BYTES_MAX: Final = 1 << 17
#: Positions in a frame with that header: the receiver's MAC address, and both IP addresses.
_MAC: Final = slice(10, 16)
_ADDRESSES: Final = slice(36, 44)
#: The longest time until the thread notices that it should end.
_IDLE_SECONDS: Final = 0.1


class PacketRelay:
    """Impairs a network from a thread of its own, inside its `with` block.

    Each impaired direction is cut in the kernel. The relay receives a copy of every dropped packet.
    For loss and delay it sends that copy on, since many kernels are built without `netem`.

    Args:
        network: The machines. The relay takes over their cuts.
        seed: Decides which packets are lost, and their delays.
    """

    def __init__(self, network: Network, seed: int) -> None:
        #: The packets that were dropped or delayed.
        self.hits = 0
        self._network = network
        self._random = Random(seed)
        #: {the sender's and the receiver's IP address: (the receiver's MAC address, impairment)}.
        #: A healed direction stays, for the packets that are still on their way to the relay.
        self._directions: dict[bytes, tuple[bytes, Impairment]] = {}
        #: A heap of (time to send, order of arrival, frame).
        self._delayed: list[tuple[float, int, bytearray]] = []
        self._arrivals = count()
        self._is_closing = False

    def __enter__(self) -> Self:
        with self._network.entered():
            self._socket = socket.socket(socket.AF_PACKET, socket.SOCK_RAW)
        self._socket.setsockopt(_SOL_PACKET, _PACKET_VNET_HDR, 1)
        self._socket.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, _BUFFER_BYTES)
        self._socket.bind((BRIDGE, _ETH_P_IP))
        self._thread = ThreadPoolExecutor(1, "packet relay")
        self._running = self._thread.submit(self._run)
        return self

    def __exit__(self, *_error: object) -> None:
        self._is_closing = True
        with self._socket, self._thread:
            # Raises an error of the thread, which has turned loss and delay into cuts.
            self._running.result()

    def impair(self, directions: Mapping[tuple[Machine, Machine], Impairment]) -> None:
        """Impair exactly these pairs of a sender and a receiver."""
        for (sender, receiver), impairment in directions.items():
            addresses = socket.inet_aton(sender.address) + socket.inet_aton(receiver.address)
            self._directions[addresses] = bytes.fromhex(receiver.mac.replace(":", "")), impairment
        self._network.set_cuts(directions)

    def _run(self) -> None:
        poller, delayed = select.poll(), self._delayed
        poller.register(self._socket, select.POLLIN)
        while not self._is_closing:
            wait_s = delayed[0][0] - time.monotonic() if delayed else _IDLE_SECONDS
            if poller.poll(1_000 * min(max(wait_s, 0), _IDLE_SECONDS)):
                self._receive(bytearray(self._socket.recv(_FRAME_BYTES_MAX)))
            while delayed and delayed[0][0] <= time.monotonic():
                self._socket.send(heapq.heappop(delayed)[2])

    def _receive(self, frame: bytearray) -> None:
        direction = self._directions.get(bytes(frame[_ADDRESSES]))
        if direction is None:
            return
        frame[_MAC], impairment = direction
        delay_ms = impairment.draw_delay_ms(self._random)
        self.hits += delay_ms != 0
        if delay_ms is not None:
            due = time.monotonic() + delay_ms / 1_000
            heapq.heappush(self._delayed, (due, next(self._arrivals), frame))

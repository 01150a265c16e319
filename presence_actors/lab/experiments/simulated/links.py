"""Connects the simulated servers of an experiment, and injects the faults between them."""

from __future__ import annotations

from collections.abc import Callable, Container, Iterable
from functools import partial
from itertools import permutations
from random import Random
from typing import Final, assert_never

from presence_actors.core.events import (
    MessagesReceived,
    PeerLinked,
)
from presence_actors.core.ids import (
    NodeName,
    zone_of,
)
from presence_actors.core.instants import Instant
from presence_actors.core.messages import PeerMessage
from presence_actors.lab.experiments.ours import (
    impaired_pairs,
    processes_of,
)
from presence_actors.lab.experiments.schedule import (
    Impairment,
    Layout,
    SiteFault,
    impairments,
)
from presence_actors.lab.sim.cluster.network import Pair
from presence_actors.lab.sim.cluster.process import Process
from presence_actors.lab.sim.cluster.world import World
from presence_actors.lab.sim.plan import is_worker
from presence_actors.links.handshake import NONCE_SIZE, LinkIdentity, Side
from presence_actors.links.link import (
    FrameArrived,
    LinkClosed,
    LinkEffect,
    LinkLimits,
    LinkMachine,
    LinkOpened,
    WriteBytes,
)
from presence_actors.wire.peer import decode_frame, encode_frame

__all__ = ["Links"]

_LIMITS: Final = LinkLimits()
_LATENCY_MS: Final = 1
_RETRY_JITTER: Final = 0.2
_SECRET: Final = bytes(range(32))


class _End:
    """One end of one connection."""

    other: _End

    def __init__(self, pair: Pair, process: Process, side: Side, machine: LinkMachine) -> None:
        #: (this end's process, the peer).
        self.pair = pair
        self.process = process
        self.side = side
        self.machine = machine
        #: When the latest output reaches the other end. Later output cannot overtake it.
        self.arrival = Instant(0)


class Links:
    """Carries all frames between the processes of a world.

    Both ends of a connection run a `LinkMachine`, so a link closes after silence and needs a new
    handshake, as it does over TCP. Dialling follows `links.hub`, and faults follow `links.faults`:
    a fault acts on whole frames, a delay keeps their order, and a cut in either direction prevents
    new connections. Bandwidth is unlimited.
    """

    def __init__(self, world: World, layout: Layout, random: Random) -> None:
        self._world = world
        self._random = random
        self._sites = {
            name: site for site in range(layout.sites) for name in processes_of(layout, site)
        }
        self._layout = layout
        self._impaired: dict[Pair, Impairment] = {}
        #: {(process, peer): the process's end of their open link}.
        self._open: dict[Pair, _End] = {}
        #: What has reached the ends in paused processes, in order.
        self._held: list[tuple[_End, Callable[[], None]]] = []
        #: Bytes of the frames for other sites, including those that found no open link.
        self.bytes_between_sites = 0
        #: The frames and connection attempts that faults have dropped or delayed.
        self.hits = 0
        world.network.carrier = self._send
        self.start(self._sites)

    def start(self, names: Container[NodeName]) -> None:
        """Have processes that have just started open their links."""
        for name, peer in permutations(self._sites, 2):
            if name in names and self._dials(name, peer):
                self._dial(self._world.processes[name], peer)

    def end(self, names: Container[NodeName], *, silently: bool) -> None:
        """Drop the links of processes that have ended."""
        for end in [end for (name, _), end in self._open.items() if name in names]:
            del self._open[end.pair]
            if not silently:
                self._world.after(_LATENCY_MS, partial(self._hang_up, end))

    def resume(self) -> None:
        """Hand processes that run again what has waited for them."""
        held, self._held = self._held, []
        for end, call in held:
            self._in_process(end, call)

    def set_faults(self, faults: Iterable[SiteFault]) -> None:
        """Make exactly these faults active."""
        self._impaired = impairments(faults, partial(impaired_pairs, self._layout))

    def _send(self, sender: NodeName, to: NodeName, messages: list[PeerMessage]) -> None:
        payload = encode_frame(messages)
        if self._sites[sender] != self._sites[to]:
            self.bytes_between_sites += len(payload)
        if (end := self._open.get((sender, to))) is not None:
            self._carry_out(end, end.machine.send(payload))
        elif self._is_cut((sender, to)):
            self.hits += 1

    # Connections.

    def _dials(self, name: NodeName, peer: NodeName) -> bool:
        """Return whether a process keeps a link to a peer open."""
        if not is_worker(peer) or peer in self._world.seats(name):
            return False
        return name < peer if is_worker(name) else zone_of(name) == zone_of(peer)

    def _dial(self, process: Process, peer: NodeName) -> None:
        pair, back = (process.name, peer), (peer, process.name)
        if not process.alive:
            return
        if self._is_cut(pair) or self._is_cut(back) or not self._world.processes[peer].alive:
            self.hits += 1
            self._world.after(_LIMITS.connect_ms, partial(self._redial, process, peer))
            return
        dialer, listener = self._new_end(pair, Side.DIALER), self._new_end(back, Side.LISTENER)
        dialer.other, listener.other = listener, dialer
        for end in (dialer, listener):
            self._carry_out(end, end.machine.start(self._world.instant))
            self._on_deadline(end)

    def _redial(self, process: Process, peer: NodeName) -> None:
        pause_ms = _LIMITS.retry_ms * self._random.uniform(1 - _RETRY_JITTER, 1 + _RETRY_JITTER)
        self._world.after(round(pause_ms), partial(self._dial, process, peer))

    def _new_end(self, pair: Pair, side: Side) -> _End:
        name, peer = pair
        identity = LinkIdentity(
            cluster="experiment",
            node=self._world.processes[name].node,
            role="worker" if is_worker(name) else "gateway",
            secret=_SECRET,
        )
        machine = LinkMachine(
            identity=identity,
            side=side,
            expected=peer if side is Side.DIALER else None,
            nonce=self._random.randbytes(NONCE_SIZE),
            limits=_LIMITS,
        )
        return _End(pair, self._world.processes[name], side, machine)

    def _in_process(self, end: _End, call: Callable[[], None]) -> None:
        if end.process.alive and end.process.inbox is None:
            call()
        elif end.process.alive:
            self._held.append((end, call))

    def _on_deadline(self, end: _End) -> None:
        # One timer is enough, because no input makes a link's deadline earlier.
        self._carry_out(end, end.machine.deadline_reached(self._world.instant))
        if (deadline := end.machine.deadline()) is not None:
            self._world.at(
                deadline, partial(self._in_process, end, partial(self._on_deadline, end))
            )

    def _carry_out(self, end: _End, effects: list[LinkEffect]) -> None:
        if data := b"".join(one.data for one in effects if isinstance(one, WriteBytes)):
            self._write(end, data)
        for effect in effects:
            match effect:
                case FrameArrived(payload):
                    event = MessagesReceived(end.other.process.node, decode_frame(payload))
                    self._world.tell(end.process.name, event)
                case LinkOpened():
                    self._on_opened(end)
                case LinkClosed():
                    self._on_closed(end)
                case WriteBytes():
                    pass
                case _:
                    assert_never(effect)

    def _on_opened(self, end: _End) -> None:
        if (old := self._open.get(end.pair)) is not None:
            self._carry_out(old, old.machine.close("replaced", "the peer has reconnected"))
        self._open[end.pair] = end
        name, peer = end.pair
        if is_worker(name) and is_worker(peer):
            self._world.tell(name, PeerLinked(end.other.process.node))

    def _on_closed(self, end: _End) -> None:
        if self._open.get(end.pair) is end:
            del self._open[end.pair]
        self._world.after(_LATENCY_MS, partial(self._hang_up, end))
        if end.side is Side.DIALER:
            self._redial(end.process, end.pair[1])

    def _hang_up(self, end: _End) -> None:
        """Close the other end too. Behind a cut, that end must notice the silence instead."""
        if not self._is_cut(end.pair):
            self._in_process(end.other, partial(self._lose, end.other))

    def _lose(self, end: _End) -> None:
        self._carry_out(end, end.machine.connection_lost("closed by the peer"))

    # Faults.

    def _is_cut(self, pair: Pair) -> bool:
        return pair in self._impaired and self._impaired[pair].is_cut

    def _write(self, end: _End, data: bytes) -> None:
        latency_ms = _LATENCY_MS
        if (impairment := self._impaired.get(end.pair)) is not None:
            delay_ms = impairment.draw_delay_ms(self._random)
            self.hits += delay_ms != 0
            if delay_ms is None:
                return
            latency_ms += round(delay_ms)
        end.arrival = max(end.arrival, Instant(self._world.instant + latency_ms))
        self._world.at(end.arrival, partial(self._arrive, end, data))

    def _arrive(self, end: _End, data: bytes) -> None:
        if self._is_cut(end.pair):
            self.hits += 1
        else:
            self._in_process(end.other, partial(self._receive, end.other, data))

    def _receive(self, end: _End, data: bytes) -> None:
        self._carry_out(end, end.machine.receive_bytes(data, self._world.instant))

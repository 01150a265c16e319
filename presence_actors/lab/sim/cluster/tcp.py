"""Models TCP between machines: it loses no frame and keeps their order, until a link breaks."""

from collections import Counter
from dataclasses import dataclass
from functools import partial
from random import Random
from typing import Final

from presence_actors.core.ids import NodeId
from presence_actors.lab.fault_language import NEVER, Distribution
from presence_actors.lab.sim.cluster.world import World

#: A link opens again up to this long after a cut.
REDIAL_MS_MAX: Final = 2_000
#: An open link breaks after this long without a frame in one direction.
_SILENCE_MS: Final = 1_500
#: The first wait for a lost packet. After the longest, the link is dialled again.
_RESEND_MS: Final = 200
#: A rising delay takes this many times itself to build up.
_RISES: Final = 3

#: (sending machine, receiving machine).
_Link = tuple[str, str]


@dataclass(slots=True, eq=False)
class LinkFault:
    """A `cut`, `loss` or `delay` of `lab.fault_language`. Times count from the world's start."""

    verb: str
    links: list[_Link]
    begin_ms: int
    end_ms: int = NEVER
    amount: float = 0
    distribution: Distribution | None = None
    is_rising: bool = False

    @property
    def is_cut(self) -> bool:
        """Whether no packet passes."""
        return self.verb == "cut" or (self.verb == "loss" and self.amount >= 1)


class Tcp:
    """The links between the machines of a world."""

    def __init__(self, world: World, random: Random) -> None:
        self._world, self._random = world, random
        #: {link: the number of its cuts}.
        self.cuts: Counter[_Link] = Counter()
        #: The losses and delays of each link, and when its last late frame arrives.
        self._slowed: dict[_Link, list[LinkFault]] = {}
        self._arrivals_ms: dict[_Link, int] = {}
        #: {(sender, receiver): until when their connection stays open}.
        self._open_until: dict[tuple[NodeId, NodeId], int] = {}
        #: The frames that faults have dropped or delayed.
        self.hits = 0

    def begin(self, fault: LinkFault) -> LinkFault:
        """Begin a fault, and return it."""
        if fault.is_cut:
            self.cuts.update(fault.links)
        for link in () if fault.is_cut else fault.links:
            self._slowed.setdefault(link, []).append(fault)
        if fault.end_ms != NEVER:
            self._world.after(fault.end_ms - self._world.elapsed_ms, partial(self.end, fault))
        return fault

    def end(self, fault: LinkFault) -> None:
        """End a fault. After a cut, each pair of machines dials again in its own time."""
        world, fault.end_ms = self._world, self._world.elapsed_ms
        if not fault.is_cut:
            for link in fault.links:
                self._slowed[link].remove(fault)
            return

        def join(one: str, other: str) -> None:
            self.cuts -= Counter(link for link in fault.links if {*link} == {one, other})

        for pair in dict.fromkeys(tuple(sorted(link)) for link in fault.links):
            world.after(self._random.randrange(REDIAL_MS_MAX), partial(join, *pair))
        world.after(REDIAL_MS_MAX, lambda: world.relink(*world.processes))

    def are_linked(self, one: str, other: str) -> bool:
        """Return whether two machines are cut apart in neither direction."""
        return (one, other) not in self.cuts and (other, one) not in self.cuts

    def is_timely(self, one: str, other: str) -> bool:
        """Return whether no fault drops or holds up the frames between two machines."""
        now, links = self._world.elapsed_ms, ((one, other), (other, one))
        is_late = any(self._slowed.get(to) or self._arrivals_ms.get(to, -1) >= now for to in links)
        return self.are_linked(one, other) and not is_late

    def is_open(self, link: _Link, sender: NodeId, receiver: NodeId, newest: NodeId) -> bool:
        """Return whether a frame passes. That needs both ways, and the `newest` of a name wins."""
        now, until = self._world.elapsed_ms, self._open_until
        if self.are_linked(*link):
            until[sender, receiver] = now + _SILENCE_MS
        elif link in self.cuts or now >= until.get((sender, receiver), 0):
            self.hits += 1
            return False
        return newest == sender or now >= until.get((newest, receiver), 0)

    def delay_ms(self, link: _Link) -> int | None:
        """Return how late a frame is, or None if nothing holds it up."""
        now, arrival = self._world.elapsed_ms, self._arrivals_ms.get(link, -1)
        for one in sorted(self._slowed.get(link, ()), key=lambda one: one.verb == "delay"):
            if one.verb == "delay":
                grown_ms = (now - one.begin_ms) // _RISES if one.is_rising else one.amount
                late_ms = min(one.amount, grown_ms)
                if one.distribution:
                    late_ms = one.distribution.draw(late_ms, self._random)
                arrival = max(arrival, min(one.end_ms, now + round(late_ms)))
            elif arrival < now:  # Otherwise the frame shares a packet that is being repeated.
                wait_ms = _RESEND_MS
                while self._random.random() < one.amount:
                    arrival = min(one.end_ms, max(arrival, now) + wait_ms)
                    wait_ms = min(2 * wait_ms, _SILENCE_MS)
        if arrival < now:
            return None
        self._arrivals_ms[link], self.hits = arrival, self.hits + 1
        return arrival - now

"""Reads the clocks of peers: how late their messages are, and what time the zone has.

*Late is silent.* Behind a full queue messages keep arriving, but say nothing about the present. So
each beat, answer and promise has a `Timing`, which echoes the receiver's own monotonic clock. The
receiver learns from it how long the round trip took, and the message is no older than that.

*A monotonic clock can stand still,* as in a paused virtual machine. Echoes then come from its
future, and would pass for punctual however late they are. So a seat adds the time that it has lost
to the clock that it shows that peer.

*One wrong clock is outvoted.* Replicas refuse stamps from the future, so a clock that is off by
more than `drift_ms_max` would act like a partition. Each seat therefore keeps its wall time near
that of most machines of its zone. It stores their times against its monotonic clock, and so
corrects a jump of its own clock before it stamps anything. Two machines have no majority, so a
seat that starts while the third is away takes the word of one that remembers it.
"""

from collections.abc import Iterable
from dataclasses import dataclass
from typing import Final

from presence_actors.config import Knobs
from presence_actors.core.ids import NodeId, NodeName, is_newer, name_of, started_wall, zone_of
from presence_actors.core.instants import Instant, Now, WallMs
from presence_actors.core.messages import Roster, Timing, Worker

#: A peer's quickest message sets its offset, which then ages by 1 ms in this many. Otherwise our
#: own stall would make our next message look late, or drift would hide a lag.
_AGEING: Final = 64
#: Our wall time may differ from the majority's by `drift_ms_max` divided by this.
_SLACKS_PER_DRIFT: Final = 4
_VOTERS_MIN: Final = 3


@dataclass(slots=True)
class _Reading:
    #: The peer's incarnation, and its start.
    node: NodeId
    life: int
    #: `Timing.sent` of its quickest recent message, and when that arrived.
    sent: int
    arrived: int
    #: When its first and its last message arrived, and how old that was.
    met: int
    heard: int = 0
    late_ms: int = 0
    #: How long our own clock has stood still, by its echoes.
    lost_ms: int = 0

    def at(self, now: int) -> Instant:
        """Return the least time that the peer's monotonic clock can show."""
        return Instant(self.sent + (now - self.arrived) * (_AGEING - 1) // _AGEING)


class PeerClocks:
    """The clocks of one seat and of its peers."""

    def __init__(self, node: NodeId, knobs: Knobs, now: Now) -> None:
        self._node, self._life = node, started_wall(node)
        self._slack_ms = knobs.drift_ms_max // _SLACKS_PER_DRIFT
        self._silence_ms = knobs.peer_silence_ms
        #: The time of the present event, without the correction.
        self._own = now
        self._readings: dict[NodeName, _Reading] = {}
        #: {seat on another machine of our zone: that machine}.
        self._machines: dict[NodeName, str] = {}
        #: {seat: its incarnations that the roster has on that machine}, if it has any.
        self._voters: dict[NodeName, set[NodeId]] = {}
        #: {machine: how far its wall clock is ahead of our monotonic one}.
        self._offsets: dict[str, int] = {}
        #: The machines whose offset comes from a message of unknown age.
        self._guessed: set[str] = set()
        self._can_be_outvoted = self._has_votes = False
        #: The least and greatest offset that our own wall clock may have.
        self._bounds: tuple[int, int] | None = None

    def note_cluster(
        self, workers: list[Worker], gateways: Iterable[NodeName], roster: Roster | None
    ) -> None:
        """Set who shares a clock: seats with one number, and those on one machine."""
        running = {} if roster is None else roster.running
        places = {_number_of(one): at for one, at in running.items()}
        if len({*places.values(), *(one.host for one in workers if one.host)}) == 1:
            places = {}  # On a single machine, only an injected fault sets a process's clock.
        seats = (name_of(self._node), *(one.name for one in workers), *gateways)
        machines = {name: places.get(_number_of(name), _number_of(name)) for name in seats}
        # After a loss, a worker may run beside another gateway than its own. `host` is its home.
        hosts = {one.name: one.host for one in workers}
        for lease in roster.leases if roster else ():
            hosts |= {name_of(one): at for one, at in lease.voters.items() if name_of(one) in hosts}
        machines |= {name: at for name, at in hosts.items() if at in places.values()}
        self._machines = {name: at for name, at in machines.items() if at != machines[seats[0]]}
        self._voters = {}
        for placed in (running, *(lease.voters for lease in (roster.leases if roster else ()))):
            for node in (one for one in placed if placed[one] == self._machines.get(name_of(one))):
                self._voters.setdefault(name_of(node), set()).add(node)
        kept = {*self._machines.values()}
        self._can_be_outvoted = len(kept) + 1 >= _VOTERS_MIN
        # Among few machines, a lost one still breaks the tie. A mere number does not.
        if sum(not at.isdigit() for at in kept) + 1 < _VOTERS_MIN:
            kept |= {at for at in self._offsets if not at.isdigit()}
        self._offsets = {at: ms for at, ms in self._offsets.items() if at in kept}
        self._guessed &= kept
        self._vote()

    @property
    def awaits_votes(self) -> bool:
        """Whether the zone could outvote our clock, but has yet to be heard."""
        return self._bounds is None and self._can_be_outvoted

    def correct(self, now: Now) -> Now:
        """Take the time of an event, and return it with the wall time of the zone."""
        self._own = now
        if self._bounds is None:
            return now
        (least, most), offset = self._bounds, now.wall - now.instant
        if least <= offset <= most:
            return now
        return Now(now.instant, WallMs(now.instant + max(least, min(offset, most))))

    @property
    def correction_ms(self) -> int:
        """How far the wall time of the zone is ahead of this machine's."""
        return self.correct(self._own).wall - self._own.wall

    def timing_for(self, peer: NodeName, *, age_ms: int = 0) -> Timing:
        """Return the timing of a message that leaves now, with news that is `age_ms` old."""
        now, reading = self._own, self._readings.get(peer)
        echo = None if reading is None else Instant(max(0, reading.at(now.instant) - age_ms))
        life = 0 if reading is None else reading.life
        correction_ms = self.correction_ms if self._has_votes else None
        return Timing(self.shown_to(peer, now.instant), now.wall, echo, life, correction_ms)

    def shown_to(self, peer: NodeName, now: Instant) -> Instant:
        """Return our monotonic clock as a peer knows it, with the time that it has lost."""
        reading = self._readings.get(peer)
        return now if reading is None else Instant(now + reading.lost_ms)

    def age_ms(self, peer: NodeId, sent: Instant, now: Instant) -> int:
        """Return how long ago, at least, a peer has shown us this time."""
        reading = self._readings.get(name_of(peer))
        return reading.at(now) - sent if reading is not None and reading.node == peer else 0

    def late_ms(self, peer: NodeId) -> int:
        """Return how old a peer's last dated message was, or 0 if none has come."""
        reading = self._readings.get(name_of(peer))
        return 0 if reading is None else reading.late_ms

    def note(self, sender: NodeId, timing: Timing | None) -> int:
        """Record the clocks of a message's sender. Return how much time ours has newly lost."""
        name, now = name_of(sender), self._own.instant
        reading = self._readings.get(name)
        if reading is not None and reading.node != sender:
            # A replaced incarnation may still run, but our messages go to its successor.
            if is_newer(reading.node, sender) and now - reading.heard < self._silence_ms:
                return 0
            del self._readings[name]
            reading = None
        if timing is None:
            return 0
        if reading is None:
            reading = self._readings[name] = _Reading(
                sender, started_wall(sender), timing.sent, now, now
            )
        elif timing.sent >= reading.at(now):
            reading.sent, reading.arrived = timing.sent, now
        reading.heard = now
        echo = timing.echo if timing.life == self._life else None
        lost_ms = 0 if echo is None else max(0, echo - now - reading.lost_ms)
        reading.lost_ms += lost_ms
        # Without an echo, the first round trip is still under way.
        reading.late_ms = max(0, now - (reading.met if echo is None else echo - reading.lost_ms))
        # A replaced incarnation has the clock of another machine, which must not get two votes.
        if name in self._machines and sender in self._voters.get(name, (sender,)):
            # A late message shows a clock as slow. So a guess ends once the echo is overdue.
            is_guess = echo is None and reading.late_ms <= self._slack_ms
            late_ms = None if is_guess else reading.late_ms
            self._note_wall(self._machines[name], timing.wall - now, late_ms)
        if not self._has_votes and reading.late_ms <= self._slack_ms:
            self._take_word(name, timing)
        return lost_ms

    def _take_word(self, peer: NodeName, timing: Timing) -> None:
        own, slack_ms = self._own, self._slack_ms
        if timing.correction_ms is not None and zone_of(peer) == zone_of(self._node):
            offset = timing.wall + timing.correction_ms - own.instant
            self._bounds = offset - slack_ms, offset + slack_ms
        elif (
            self.correct(own) != own
            and peer in self._machines
            and abs(timing.wall - own.wall) < slack_ms
        ):
            self._bounds = None  # Two clocks that agree count for more than an old word.

    def _note_wall(self, machine: str, offset: int, late_ms: int | None) -> None:
        before = self._offsets.get(machine)
        if late_ms is None:
            if before is None:
                self._offsets[machine] = offset
                self._guessed.add(machine)
        elif late_ms <= self._slack_ms:
            self._guessed.discard(machine)
            if before is None or abs(offset - before) > self._slack_ms // _SLACKS_PER_DRIFT:
                self._offsets[machine] = offset
        elif machine in self._guessed:
            self._offsets.pop(machine, None)
        if self._offsets.get(machine) != before:
            self._vote()

    def _vote(self) -> None:
        """Find the offsets beyond which a majority, of the others and us, would be against us."""
        offsets = sorted(self._offsets.values())
        if self._has_votes:
            self._bounds = None
        self._has_votes = len(offsets) + 1 >= _VOTERS_MIN
        if self._has_votes:
            most = (len(offsets) + 1) // 2 + 1
            self._bounds = offsets[-most] - self._slack_ms, offsets[most - 1] + self._slack_ms


def _number_of(seat: str) -> str:
    """Return the 12 of `a/w12`. Its worker and its gateway are placed on one machine."""
    return seat.split("/")[1][1:]

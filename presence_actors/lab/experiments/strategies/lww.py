"""Models a register per session, in which the last writer by wall clock wins.

The rest follows our service. Sites exchange changes and relay them. A site to which no path leads
is silent: its users are shown in doubt, and all offline users with a mark.

No register has an epoch, so nothing but the clocks orders the writes of two sites. A site that
finds the register of a connected device overwritten writes it again at the device's next heartbeat.

The site's number breaks a tie. The old site of a move writes no end once the register names another
site.

The wait for that heartbeat decides the time to agree. Writing again at once would be quicker, but
the old site would still show the leave.
"""

from collections import defaultdict
from collections.abc import Iterable
from functools import partial
from itertools import permutations
from typing import Final

import msgspec
from msgspec.structs import replace

from presence_actors.lab.experiments.schedule import Status
from presence_actors.lab.experiments.strategies.model import (
    Channel,
    End,
    Frame,
    ModelWorld,
    Session,
    Site,
    belief_in_silence,
    deciding,
    initial_sessions,
    why_ended,
)

#: The wall clock at time 0. A real date gives stamps their real size.
_START_MS: Final = 1_800_000_000_000


class _Register(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The last write to a session. The greater (stamp, site) wins."""

    stamp: int
    site: int
    session: Session


#: For each site, its latest sign of life that the sender has: (counter, age in milliseconds).
_Signs = list[tuple[int, int]]
_DECODER: Final = msgspec.msgpack.Decoder(Frame[_Register, _Signs])


def start(world: ModelWorld) -> list[_LwwSite]:
    """Return the sites, each connected to all others and with the initial registers."""
    sites = [_LwwSite(world, site) for site in world.sites]
    for one, other in permutations(sites, 2):
        one.channels[other.number].connect(other.channels[one.number])
    return sites


class _LwwSite(Site):
    def __init__(self, world: ModelWorld, number: int) -> None:
        super().__init__(world, number)
        #: {user: {number of the session: its register}}.
        self._registers: defaultdict[int, dict[int, _Register]] = defaultdict(dict)
        for site in world.sites:
            for session in initial_sessions(world.schedule, site):
                self._registers[session.user][session.number] = _Register(0, site, session)
        #: For each site, the counter of its latest sign of life, and the time of that sign.
        self._counters = [0 for _ in world.sites]
        self._alive_ms = [0 for _ in world.sites]
        self._silent: list[int] = []
        self.channels: dict[int, Channel[_Register, _Signs]] = {
            peer: Channel(
                world, (number, peer), _DECODER, self._signs, partial(self._receive, peer)
            )
            for peer in world.sites
            if peer != number
        }
        world.every(world.knobs.gossip_idle_ms, self._find_silent_sites)

    def on_session(self, session: Session) -> None:
        stored = self._registers[session.user].get(session.number)
        has_moved = stored is not None and stored.site != self.number
        if not (has_moved and session.end in (End.CLOSED, End.SILENT)):
            self._write(session)

    def on_heartbeat(self, session: Session) -> None:
        if self._registers[session.user][session.number].site != self.number:
            self._write(session)

    def belief(self, user: int) -> tuple[Status, str]:
        registers = self._registers[user].values()
        session = deciding(one.session for one in registers if one.site not in self._silent)
        if session is not None and session.end is None:
            return session.status, (
                "the write with the latest wall-clock time wins, even over a later write from a "
                "site whose clock is behind"
            )
        if self._silent:
            return belief_in_silence((one.session for one in registers), self.world.knobs)
        if session is None:
            return Status.OFFLINE, "no write for the user had arrived"
        why = why_ended(session, self.world.knobs)
        if session.end is End.CLOSED:
            why += ", and that end won because it had the latest wall-clock time"
        return Status.OFFLINE, why

    def missing_bulk_users(self) -> Iterable[int]:
        # Only a write changes a register, and the bulk users cause none.
        return ()

    def _write(self, session: Session) -> None:
        stamp = _START_MS + self.world.now + self.world.schedule.clocks_ms[self.number]
        # The count of resumes would be an epoch.
        self._merge(_Register(stamp, self.number, replace(session, resumes=0)), self.number)
        self.publish([session.user])

    def _merge(self, register: _Register, sender: int) -> None:
        session = register.session
        stored = self._registers[session.user].get(session.number)
        if stored is None or (register.stamp, register.site) > (stored.stamp, stored.site):
            self._registers[session.user][session.number] = register
            for peer, channel in self.channels.items():
                if peer not in (sender, register.site):
                    channel.put(session.key, register)

    def _signs(self) -> _Signs:
        now = self.world.now
        self._counters[self.number] += 1
        self._alive_ms[self.number] = now
        return [(self._counters[site], now - self._alive_ms[site]) for site in self.world.sites]

    def _receive(self, sender: int, registers: list[_Register], signs: _Signs) -> None:
        # The frame leaves no gap, so this site has every write from before those signs of life.
        for register in registers:
            self._merge(register, sender)
        for site, (counter, age_ms) in enumerate(signs):
            if counter > self._counters[site]:
                self._counters[site], self._alive_ms[site] = counter, self.world.now - age_ms
        self._find_silent_sites()
        self.publish(register.session.user for register in registers)

    def _find_silent_sites(self) -> None:
        since_ms = self.world.now - self.world.knobs.unreachable_after_ms
        silent = [peer for peer in self.channels if self._alive_ms[peer] <= since_ms]
        if silent != self._silent:
            self._silent = silent
            self.publish(self.users)

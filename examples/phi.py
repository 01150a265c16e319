"""Each site sends its sessions every second, and a phi-accrual detector marks silent sites.

Run: presence experiment halves --strategies ours,examples/phi.py:start
"""

import math
from collections import deque
from statistics import NormalDist

from msgspec import msgpack

from presence_actors.sim import strategy
from presence_actors.sim.strategy import ModelWorld, Session, Site, Status

ROUND_MS, CHECK_MS = 1_000, 100
THRESHOLD = 8
#: Without a least deviation, a regular link would be suspected at its first late frame.
DEVIATION_MS_MIN = 200


def phi(intervals: deque[int], silence_ms: int) -> float:
    """Return -log10 of the probability of so long a silence, if intervals are normal."""
    mean = sum(intervals) / len(intervals)
    deviation = math.sqrt(sum((one - mean) ** 2 for one in intervals) / len(intervals))
    longer = 1 - NormalDist(mean, max(deviation, DEVIATION_MS_MIN)).cdf(silence_ms)
    return -math.log10(longer) if longer else math.inf


class PhiSite(Site):
    """Stores the newest copy of each session, with the site that wrote it. It relays nothing."""

    def __init__(self, world: ModelWorld, number: int, sites: list[PhiSite]) -> None:
        super().__init__(world, number)
        self.sites = sites
        self.heard_ms = {site: 0 for site in world.sites if site != number}
        self.intervals = {site: deque([ROUND_MS], maxlen=100) for site in self.heard_ms}
        self.suspects: list[int] = []
        self.copies: list[dict[int, tuple[int, Session]]] = [{} for _ in self.users]
        for site in world.sites:
            self._merge(site, strategy.initial_sessions(world.schedule, site))
        self.bulk = strategy.encode_bulk(strategy.bulk_users_at(world.schedule, number))
        world.every(ROUND_MS, self._send)
        world.every(CHECK_MS, self._check)

    def on_session(self, session: Session) -> None:
        """Store a change at this site. The next round sends it."""
        self._merge(self.number, [session])
        self.publish([session.user])

    def on_frame(self, frame: bytes) -> None:
        """Store another site's sessions, and learn from the interval unless it was an outage."""
        site, sessions, _bulk = msgpack.decode(frame, type=tuple[int, list[Session], bytes])
        if self.heard_ms[site] and site not in self.suspects:
            self.intervals[site].append(self.world.now - self.heard_ms[site])
        self.heard_ms[site] = self.world.now
        self._merge(site, sessions)
        self.publish(session.user for session in sessions)

    def belief(self, user: int) -> tuple[Status, str]:
        """Return the status to show, and the cause that a report quotes if it is wrong."""
        copies = self.copies[user].values()
        session = strategy.deciding(one for site, one in copies if site not in self.suspects)
        if session and session.end is None:
            return session.status, "the last list from the user's site had this status"
        if self.suspects:
            return strategy.belief_in_silence((one for _, one in copies), self.world.knobs)
        return Status.OFFLINE, "no list had a live session, and no site was suspected"

    def missing_bulk_users(self) -> list[int]:
        """Return nobody, since no list is ever dropped."""
        return []

    def _merge(self, site: int, sessions: list[Session]) -> None:
        for session in sessions:
            stored = self.copies[session.user].get(session.number)
            if stored is None or session.resumes >= stored[1].resumes:
                self.copies[session.user][session.number] = (site, session)

    def _send(self) -> None:
        own = [one for user in self.copies for site, one in user.values() if site == self.number]
        frame = msgpack.encode((self.number, own, self.bulk))
        for site in self.heard_ms:
            self.world.send((self.number, site), frame, self.sites[site].on_frame)

    def _check(self) -> None:
        silences = {site: self.world.now - at_ms for site, at_ms in self.heard_ms.items()}
        suspects = [at for at, ms in silences.items() if phi(self.intervals[at], ms) >= THRESHOLD]
        if suspects != self.suspects:
            self.suspects = suspects
            self.publish(self.users)


def start(world: ModelWorld) -> list[PhiSite]:
    """Return one site for each site of the world."""
    sites: list[PhiSite] = []
    sites += [PhiSite(world, number, sites) for number in world.sites]
    return sites

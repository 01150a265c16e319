"""Models whole-state gossip, with a down period or with marks.

Each site owns the list of its sessions, and numbers the versions of that list. In each round it
sends every list that it has to every other site, so news crosses a bridge. A site whose version
stands still for the down period is declared down, and its list is dropped. The variant that marks
keeps the list instead, and says what it cannot know, as our service does.

After a move, two lists have the session, and the copy with more resumes counts. An ended session
stays listed until older copies are gone.

The down period follows Phoenix.Tracker. That sends deltas, so this model says nothing of its
traffic.
"""

from collections import defaultdict
from collections.abc import Callable, Iterable
from functools import partial
from typing import Final

import msgspec

from presence_actors.lab.experiments.schedule import Status
from presence_actors.lab.experiments.strategies.model import (
    ModelWorld,
    Session,
    SessionKey,
    Site,
    belief_in_silence,
    bulk_users_at,
    deciding,
    encode_bulk,
    initial_sessions,
    seconds,
    why_ended,
)

ROUND_MS: Final = 1_000
#: The variant that marks has no down period. It keeps an end for this long beyond the grace period.
_END_KEPT_MS: Final = 30_000


class _State(msgspec.Struct, frozen=True, array_like=True):
    """One version of one site's sessions."""

    site: int
    version: int
    sessions: list[Session]
    bulk: bytes


_DECODER: Final = msgspec.msgpack.Decoder(list[_State])


def start(world: ModelWorld, down_after_ms: int) -> list[_GossipSite]:
    """Return sites that drop a silent site, each with the initial state of all."""
    return _start(world, partial(_GossipSite, down_after_ms=down_after_ms))


def start_marking(world: ModelWorld) -> list[_GossipSite]:
    """Return sites that mark while a site is silent, each with the initial state of all."""
    return _start(world, _MarkingSite)


def _start(
    world: ModelWorld, create: Callable[[ModelWorld, int, list[_State]], _GossipSite]
) -> list[_GossipSite]:
    schedule = world.schedule
    states = [
        _State(
            site, 0, initial_sessions(schedule, site), encode_bulk(bulk_users_at(schedule, site))
        )
        for site in world.sites
    ]
    sites = [create(world, site, states) for site in world.sites]
    for site in sites:
        site.peers = [peer for peer in sites if peer is not site]
    return sites


class _GossipSite(Site):
    def __init__(
        self, world: ModelWorld, number: int, states: list[_State], down_after_ms: int
    ) -> None:
        super().__init__(world, number)
        self.peers: list[_GossipSite] = []
        self._down_after_ms = down_after_ms
        self._own = {session.key: session for session in states[number].sessions}
        #: {own session that has ended: when it leaves the list}.
        self._ended: dict[SessionKey, int] = {}
        #: The latest state of each site that is not down.
        self._states: dict[int, _State] = {}
        #: For each site, its latest version, and when that version arrived.
        self._versions = [0] * len(states)
        self._advanced_ms = [0] * len(states)
        #: {user: {(site, number of the session): the copy in that site's list}}.
        self._copies: defaultdict[int, dict[tuple[int, int], Session]] = defaultdict(dict)
        #: {user: the site that is down, and with which the user's last live copy was dropped}.
        self._dropped: dict[int, int] = {}
        for state in states:
            self._replace(state.site, state)
        world.every(ROUND_MS, self._gossip)

    def on_session(self, session: Session) -> None:
        self._own[session.key] = session
        self._ended.pop(session.key, None)
        if session.end is not None:
            # The end stays for as long as another site's older copy can. Otherwise that copy
            # would bring the user back.
            kept_ms = self.world.knobs.grace_connection_ms + self._down_after_ms
            self._ended[session.key] = self.world.now + kept_ms
        self.publish(self._advance())

    def on_frame(self, data: bytes) -> None:
        self.publish(self._merge(data))

    def belief(self, user: int) -> tuple[Status, str]:
        session = deciding(copy for _, copy in self._newest_copies(user))
        down_after = seconds(self._down_after_ms)
        if session is not None and session.end is None:
            return session.status, (
                "a site keeps showing the last state that it received from the user's site, "
                f"until that site has been silent for {down_after}"
            )
        if user in self._dropped:
            return Status.OFFLINE, (
                f"the user's site was silent for {down_after}, so it was declared down and its "
                "users were dropped"
            )
        if session is None:
            return Status.OFFLINE, "no state that the site had received listed the user"
        return Status.OFFLINE, why_ended(session, self.world.knobs)

    def missing_bulk_users(self) -> Iterable[int]:
        for site in self.world.sites:
            if site not in self._states:
                yield from bulk_users_at(self.world.schedule, site)

    def _newest_copies(self, user: int) -> list[tuple[int, Session]]:
        """Return the copy that counts for each session of a user, with the site that lists it."""
        copies = sorted(self._copies[user].items(), key=lambda item: item[1].resumes)
        return list({number: (site, copy) for (site, number), copy in copies}.values())

    def _merge(self, data: bytes) -> list[int]:
        """Store the newer states of a frame, and return the users that they change."""
        changed = []
        for state in _DECODER.decode(data):
            if state.version > self._versions[state.site]:
                changed += self._replace(state.site, state)
        return changed

    def _gossip(self) -> None:
        self._forget_ends()
        changed = self._advance()
        for site in list(self._states):
            if self.world.now - self._advanced_ms[site] >= self._down_after_ms:
                changed += self._replace(site, None)
        self.publish(changed)
        self._send(list(self._states.values()))

    def _forget_ends(self) -> None:
        for key in [key for key, until_ms in self._ended.items() if until_ms <= self.world.now]:
            del self._ended[key], self._own[key]

    def _send(self, known: list[_State]) -> None:
        for peer in self.peers:
            states = [state for state in known if state.site != peer.number]
            self.world.send(
                (self.number, peer.number), msgspec.msgpack.encode(states), peer.on_frame
            )

    def _advance(self) -> list[int]:
        """Make the next version of the own state, and return the users that it changes."""
        last = self._states[self.number]
        state = _State(self.number, last.version + 1, list(self._own.values()), last.bulk)
        return self._replace(self.number, state)

    def _replace(self, site: int, state: _State | None) -> list[int]:
        """Store a site's state, or drop it if None. Return the users that this changes."""
        last = self._states.pop(site, None)
        old = dict.fromkeys(last.sessions if last else ())
        new = dict.fromkeys(state.sessions if state else ())
        gone = [session for session in old if session not in new]
        added = [session for session in new if session not in old]
        for session in gone:
            del self._copies[session.user][site, session.number]
            if state is None and session.end is None:
                self._dropped[session.user] = site
        for session in added:
            self._copies[session.user][site, session.number] = session
            if session.end is None:
                self._dropped.pop(session.user, None)
        if state is not None:
            self._states[site] = state
            self._versions[site], self._advanced_ms[site] = state.version, self.world.now
            if last is None:
                self._dropped = {user: at for user, at in self._dropped.items() if at != site}
        return [session.user for session in gone + added]


class _MarkingSite(_GossipSite):
    """Never declares a site down. It marks whatever a silent site could know better."""

    def __init__(self, world: ModelWorld, number: int, states: list[_State]) -> None:
        super().__init__(world, number, states, down_after_ms=_END_KEPT_MS)
        self._silent: list[int] = []
        world.every(world.knobs.gossip_idle_ms, self._find_silent_sites)

    def on_frame(self, data: bytes) -> None:
        # The marks change after the merge, so none goes before the news that it waited for.
        changed = self._merge(data)
        self._find_silent_sites()
        self.publish(changed)

    def belief(self, user: int) -> tuple[Status, str]:
        copies = self._newest_copies(user)
        session = deciding(copy for site, copy in copies if site not in self._silent)
        if session is not None and session.end is None:
            return session.status, "the last state received from the user's site had this status"
        if self._silent:
            return belief_in_silence((copy for _, copy in copies), self.world.knobs)
        return super().belief(user)

    def _gossip(self) -> None:
        # A silent site's list stays, so the ends that outrank its copies must stay too.
        if not self._silent:
            self._forget_ends()
        self.publish(self._advance())
        # A receiver that lacked a silent site's last version would take it for a sign of life.
        self._send([state for site, state in self._states.items() if site not in self._silent])

    def _find_silent_sites(self) -> None:
        since_ms = self.world.now - self.world.knobs.unreachable_after_ms
        silent = [peer.number for peer in self.peers if self._advanced_ms[peer.number] < since_ms]
        if silent != self._silent:
            self._silent = silent
            self.publish(self.users)

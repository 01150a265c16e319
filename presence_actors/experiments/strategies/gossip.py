"""Models whole-state gossip with a down period.

Each site owns the list of its sessions, and numbers the versions of that list. In each round it
sends every list that it has to every other site, so news crosses a bridge. A site whose version
stands still for the down period is declared down, and its list is dropped.

After a move, two lists have the session, and the copy with more resumes counts.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable
from typing import Final

import msgspec

from presence_actors.experiments.schedule import Status
from presence_actors.experiments.strategies.sessions import (
    Session,
    SessionKey,
    bulk_users_at,
    deciding,
    encode_bulk,
    initial_sessions,
    seconds,
    why_ended,
)
from presence_actors.experiments.strategies.site import Site
from presence_actors.experiments.strategies.world import World

__all__ = ["ROUND_MS", "start"]

ROUND_MS: Final = 1_000


class _State(msgspec.Struct, frozen=True, array_like=True):
    """One version of one site's sessions."""

    site: int
    version: int
    sessions: list[Session]
    bulk: bytes


_DECODER: Final = msgspec.msgpack.Decoder(list[_State])


def start(world: World, down_after_ms: int) -> list[_GossipSite]:
    """Return the sites, each with the initial state of all."""
    schedule = world.schedule
    states = [
        _State(
            site, 0, initial_sessions(schedule, site), encode_bulk(bulk_users_at(schedule, site))
        )
        for site in world.sites
    ]
    sites = [_GossipSite(world, site, states, down_after_ms) for site in world.sites]
    for site in sites:
        site.peers = [peer for peer in sites if peer is not site]
    return sites


class _GossipSite(Site):
    def __init__(self, world: World, number: int, states: list[_State], down_after_ms: int) -> None:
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
        changed = []
        for state in _DECODER.decode(data):
            if state.version > self._versions[state.site]:
                changed += self._replace(state.site, state)
        self.publish(changed)

    def belief(self, user: int) -> tuple[Status, str]:
        copies = sorted(self._copies[user].values(), key=lambda copy: copy.resumes)
        session = deciding({copy.number: copy for copy in copies}.values())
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

    def _gossip(self) -> None:
        now = self.world.now
        for key in [key for key, until_ms in self._ended.items() if until_ms <= now]:
            del self._ended[key], self._own[key]
        changed = self._advance()
        for site in list(self._states):
            if now - self._advanced_ms[site] >= self._down_after_ms:
                changed += self._replace(site, None)
        self.publish(changed)
        for peer in self.peers:
            states = [state for site, state in self._states.items() if site != peer.number]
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

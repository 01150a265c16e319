"""The token and the permits that a client has shown."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from types import MappingProxyType
from typing import Final

from presence_actors.core.grants import Permit
from presence_actors.core.ids import Topic, user_topic
from presence_actors.core.instants import WallMs
from presence_actors.core.limits import PERMITS_PER_TOPIC_MAX, PERMITTED_TOPICS_MAX
from presence_actors.core.vocabulary import Identity

__all__ = ["Credentials"]

_NO_PERMITS: Final[Mapping[str, Sequence[Permit]]] = MappingProxyType({})


class Credentials:
    """A client's newest token and its permits. `Revocations` decides what they allow."""

    __slots__ = ("_permits", "identity", "issued")

    def __init__(self, identity: Identity, wall: WallMs, permits: Iterable[Permit] = ()) -> None:
        self.identity = identity
        self.issued = wall if identity.issued is None else identity.issued
        #: {topic without namespace: its permits, the one that expires first at the front}.
        self._permits = _NO_PERMITS
        for permit in permits:
            self.add(permit)

    @property
    def topic(self) -> Topic:
        """The topic of the token's user."""
        return user_topic(self.identity.namespace, self.identity.user)

    def is_for(self, permit: Permit) -> bool:
        """Return whether a permit was issued to the token's user."""
        return (permit.namespace, permit.user) == (self.identity.namespace, self.identity.user)

    def add(self, permit: Permit) -> bool:
        """Keep a permit. Return False if it is another user's or exceeds the limit of topics."""
        topics = dict.fromkeys(permit.grants.topics())
        fresh = sum(topic not in self._permits for topic in topics)
        if not self.is_for(permit) or len(self._permits) + fresh > PERMITTED_TOPICS_MAX:
            return False
        permits = self._permits = self._permits if isinstance(self._permits, dict) else {}
        # Topics with the same permits share their list, so each list is compared only once.
        replaced: dict[int, tuple[Sequence[Permit], Sequence[Permit]]] = {}
        for topic in topics:
            old = permits.get(topic, ())
            if id(old) not in replaced:
                others = [one for one in old if one != permit]
                by_expiry = sorted([*others, permit], key=lambda one: one.expires)
                replaced[id(old)] = old, by_expiry[-PERMITS_PER_TOPIC_MAX:]
            permits[topic] = replaced[id(old)][1]
        return True

    def inherit(self, earlier: Credentials) -> None:
        """Keep the permits of the same user's earlier credentials, if these have none."""
        if not self._permits and earlier.topic == self.topic:
            self._permits = earlier._permits

    def opens_all_of(self, earlier: Credentials) -> bool:
        """Return whether the token has an earlier one's user and permissions, and is no older."""
        is_same = (self.topic, self.identity.grants) == (earlier.topic, earlier.identity.grants)
        return is_same and self.issued >= earlier.issued

    def permits_for(self, topic: str) -> Sequence[Permit]:
        """Return the permits that name a topic, which has no namespace."""
        return self._permits.get(topic, ())

    def names_any(self, token_ids: Collection[str]) -> bool:
        """Return whether the token or a permit has one of these ids."""
        return self.identity.token_id in token_ids or any(
            permit.token_id in token_ids for permit in self._all_permits()
        )

    def drop_expired(self, wall: WallMs) -> WallMs | None:
        """Drop the expired permits, and return when the next one expires."""
        if not self._permits:
            return None
        valid = {id(old): [one for one in old if one.expires > wall] for old in self._lists()}
        self._permits = {
            topic: valid[id(old)] for topic, old in self._permits.items() if valid[id(old)]
        }
        return min((permit.expires for permit in self._all_permits()), default=None)

    def _all_permits(self) -> Iterator[Permit]:
        for permits in self._lists():
            yield from permits

    def _lists(self) -> Iterable[Sequence[Permit]]:
        return {id(permits): permits for permits in self._permits.values()}.values()

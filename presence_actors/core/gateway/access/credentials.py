"""Decides what a client's token and permits allow."""

from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from itertools import islice
from types import MappingProxyType
from typing import Final

from crdt import Key, Row
from presence_actors.core.entries import Meta
from presence_actors.core.gateway.access.wording import ended_permission, missing_permission
from presence_actors.core.gateway.context import Context
from presence_actors.core.gateway.upstream.upstreams import Upstreams
from presence_actors.core.grants import Action, Grants, Permit
from presence_actors.core.ids import ShardId, Topic, user_topic
from presence_actors.core.instants import WallMs
from presence_actors.core.limits import PERMITS_PER_TOPIC_MAX, PERMITTED_TOPICS_MAX
from presence_actors.core.shared.lease import LeaseTable
from presence_actors.core.shared.rules import (
    ALL,
    REVOKED,
    REVOKED_ID,
    REVOKED_ROOM,
    Markers,
    ends_at,
    is_revocation,
    rule_key,
)
from presence_actors.core.vocabulary import Err, ErrorCode, Identity

_NO_PERMITS: Final[Mapping[str, Sequence[Permit]]] = MappingProxyType({})
#: Finding the unused topics visits all in use. So drop at least this many, to do that seldom.
_DROPPED_AT_ONCE: Final = PERMITTED_TOPICS_MAX // 10
#: A refusal names the permits of this many topics, so that its cost has a bound.
_TOPICS_NAMED: Final = 10


class Credentials:
    """A client's newest token and its permits. `Revocations` decides what they allow."""

    __slots__ = ("_permits", "identity", "is_abandoned", "issued")

    def __init__(self, identity: Identity, wall: WallMs, permits: Iterable[Permit] = ()) -> None:
        self.identity = identity
        self.issued = wall if identity.issued is None else identity.issued
        #: Whether the client has turned to another user, after which nothing checks for their end.
        self.is_abandoned = False
        #: {topic without namespace: its permits}. Both are in the order in which they were shown.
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

    def add(self, permit: Permit, in_use: Callable[[], Iterable[str]] | None = None) -> bool:
        """Keep a permit. Return False if it is another user's or exceeds the limit of topics.

        At the limit, it displaces the topics that were shown longest ago and are not `in_use`.
        Without that function, all topics count as in use.
        """
        if not self.is_for(permit):
            return False
        topics = dict.fromkeys(permit.grants.topics())
        permits = self._permits = self._permits if isinstance(self._permits, dict) else {}
        excess = len(permits) + sum(topic not in permits for topic in topics) - PERMITTED_TOPICS_MAX
        if excess > 0:
            needed = {*topics, *(permits if in_use is None else in_use())}
            unused = (topic for topic in permits if topic not in needed)
            dropped = [*islice(unused, max(excess, _DROPPED_AT_ONCE))]
            if len(dropped) < excess:
                return False
            for topic in dropped:
                del permits[topic]
        # Topics with the same permits share their list, so each list is compared only once.
        replaced: dict[int, tuple[Sequence[Permit], Sequence[Permit]]] = {}
        for topic in topics:
            old = permits.pop(topic, ())
            if id(old) not in replaced:
                others = [one for one in old if one != permit]
                if len(others) >= PERMITS_PER_TOPIC_MAX:
                    others.remove(min(others, key=lambda one: one.expires))
                replaced[id(old)] = old, [*others, permit]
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

    def latest_permits(self) -> list[Permit]:
        """Return the permits of the few topics that were shown last, the last first."""
        lists = (
            islice(reversed(self._permits.values()), _TOPICS_NAMED)
            if isinstance(self._permits, dict)
            else ()
        )
        return [*{id(one): one for permits in lists for one in reversed(permits)}.values()]

    def profile_issued(self, room: str) -> WallMs:
        """Return the latest `iat` of the sources of a room's profile, or 0 if none has one."""
        permits = (one.issued for one in self.permits_for(room) if one.profile)
        return WallMs(max([self.identity.issued or 0, *permits]))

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

    def next_expiry(self, topics: Iterable[str], wall: WallMs) -> WallMs | None:
        """Return when the token expires, or before that the last permit of one of these topics."""
        lists = filter(None, map(self.permits_for, topics)) if self._permits else ()
        ends = [self.identity.expires, *(max(one.expires for one in old) for old in lists)]
        return min((end for end in ends if end is not None and end > wall), default=None)

    def _all_permits(self) -> Iterator[Permit]:
        for permits in self._lists():
            yield from permits

    def _lists(self) -> Iterable[Sequence[Permit]]:
        return {id(permits): permits for permits in self._permits.values()}.values()


TOKEN_REVOKED: Final = Err(
    code=ErrorCode.UNAUTHORIZED, message="the token has been revoked; get a new one"
)


class Revocations:
    """The revocations of all namespaces, until they end.

    Replicas send every revocation to every attached gateway. A revoked token is therefore refused
    at once, without a round trip.
    """

    def __init__(self, context: Context, upstreams: Upstreams, markers: Markers) -> None:
        self._context = context
        self._markers = markers
        self._upstreams = upstreams
        self._rows: dict[Key, Row] = {}
        #: {a user's topic: the keys of the user's revocations that end in a wildcard}.
        self._patterns: dict[str, dict[Key, None]] = {}
        #: The shards whose revocations have come from another gateway (`Loans`).
        self.borrowed: set[ShardId] = set()
        self._ends: LeaseTable[Key] = LeaseTable()

    @property
    def rows(self) -> Iterable[Row]:
        """The newest version of each revocation."""
        return self._rows.values()

    def merge(self, records: Iterable[Row]) -> list[Row]:
        """Store the revocations among durable records, and return those that are new."""
        new: list[Row] = []
        for row in filter(is_revocation, records):
            stored = self._rows.get(row.key)
            if stored is None or stored.order < row.order:
                self._rows[row.key] = row
                if row.key[2].startswith(REVOKED_ROOM) and row.key[2].endswith("*"):
                    self._patterns.setdefault(row.key[0], {})[row.key] = None
                self._schedule_end(row)
                new.append(row)
        return new

    def drop_ended(self) -> None:
        """Drop the revocations that outlived all tokens that they apply to."""
        for key in self._ends.take_expired(self._context.now.instant):
            if key in self._rows:
                self._schedule_end(self._rows[key])

    def drop_erased(self) -> None:
        """Drop the revocations that name forgotten users. Markers refuse these users' tokens."""
        for row in [*filter(self._markers.erases, self._rows.values())]:
            self._drop(row.key)

    def _drop(self, key: Key) -> None:
        del self._rows[key]
        self._ends.release(key)
        if key in self._patterns.get(key[0], ()):
            del self._patterns[key[0]][key]
            if not self._patterns[key[0]]:
                del self._patterns[key[0]]

    def _schedule_end(self, row: Row) -> None:
        end = ends_at(row)
        if end is not None and end <= self._context.now.wall:
            self._drop(row.key)
        elif end is not None:
            self._ends.renew(row.key, self._context.instant_of(end))

    def are_loaded(self, identity: Identity) -> bool:
        """Return whether this gateway has ever had the revocations that could name a token."""
        if identity.issued is None:
            return True  # The token counts as new, so no earlier revocation applies.
        topics = (user_topic(identity.namespace, user) for user in (identity.user, ALL))
        return all(self.has_all_of(self._upstreams.of(topic).shard) for topic in topics)

    def has_all_of(self, shard: ShardId) -> bool:
        """Return whether this gateway has ever had all revocations of a shard."""
        return self._upstreams.by_shard[shard].health.was_synced or shard in self.borrowed

    def is_revoked(self, token: Identity | Permit, issued: WallMs) -> bool:
        """Return whether a token or a permit is revoked as a whole."""
        marker = self._markers.find(token.namespace, token.user)
        if marker is not None and issued // 1_000 <= marker.revokes_until // 1_000:
            return True
        return bool(self._rows) and (
            self._covers(rule_key(token.namespace, token.user, REVOKED), issued)
            or self._covers(rule_key(token.namespace, ALL, REVOKED), issued)
            or rule_key(token.namespace, ALL, REVOKED_ID + token.token_id) in self._rows
        )

    def revoked_up_to(self, namespace: str, user: str) -> WallMs | None:
        """Return the time up to which a user's tokens are revoked, alone or with the namespace."""
        rows = (self._rows.get(rule_key(namespace, one, REVOKED)) for one in (user, ALL))
        return max((WallMs(row.epoch) for row in rows if row is not None), default=None)

    def opens_all(self, credentials: Credentials) -> bool:
        """Return whether `allows` needs no look at the topic."""
        return credentials.identity.grants is None and not self._rows

    def allows(self, credentials: Credentials, action: Action, topic: str) -> bool:
        """Return whether an unrevoked token, or one of its permits, opens a topic."""
        identity = credentials.identity
        if self.opens_all(credentials):
            return True
        rule = self._latest_for(identity, topic)
        is_granted = identity.grants is None or identity.grants.allows(action, topic)
        return (is_granted and not self._covers(rule, credentials.issued)) or any(
            self._opens(permit, action, topic, rule) for permit in credentials.permits_for(topic)
        )

    def _opens(self, permit: Permit, action: Action, topic: str, rule: Key) -> bool:
        return (
            permit.expires > self._context.now.wall
            and permit.grants.allows(action, topic)
            and not (self._covers(rule, permit.issued) or self.is_revoked(permit, permit.issued))
        )

    def profile_in(self, credentials: Credentials, room: str) -> Meta | None:
        """Return the token's profile, with the keys of the newest valid permit to join a room."""
        own, permits = credentials.identity.profile or None, credentials.permits_for(room)
        if not (permits and any(one.profile for one in permits)):
            return own
        rule = self._latest_for(credentials.identity, room)
        valid = [one for one in permits if self._opens(one, Action.JOIN, room, rule)]
        # `iat` has whole seconds, so a tie goes to the permit that was shown last.
        newest = max(reversed(valid), key=lambda one: one.issued, default=None)
        return (own or {}) | newest.profile if newest and newest.profile else own

    def keeps(self, credentials: Credentials, room: str) -> bool:
        """Return whether the token or a valid permit keeps an invisible user in a room."""
        identity, name = credentials.identity, room.removeprefix("room:")
        return (identity.keeps is not None and name in identity.keeps) or any(
            one.keeps is not None
            and name in one.keeps
            and self._opens(one, Action.JOIN, room, self._latest_for(identity, room))
            for one in credentials.permits_for(room)
        )

    def stays_visible(self, credentials: Credentials, room: str) -> bool:
        """Return whether an unrevoked token or a valid permit shows an invisible user in a room."""
        identity, permits = credentials.identity, credentials.permits_for(room)
        if credentials.is_abandoned or (identity.visible_in is None and not permits):
            return False
        name, rule = room.removeprefix("room:"), self._latest_for(identity, room)
        is_named = name in (identity.visible_in or ())
        return (is_named and not self._covers(rule, credentials.issued)) or any(
            name in (one.visible_in or ()) and self._opens(one, Action.JOIN, room, rule)
            for one in permits
        )

    def refusal(
        self,
        credentials: Credentials,
        action: Action,
        topics: Iterable[str],
        request: int | str | None = None,
    ) -> Err | None:
        """Return the error for a revoked token or for the first forbidden topic, if any."""
        if self.is_revoked(credentials.identity, credentials.issued):
            return Err(code=TOKEN_REVOKED.code, message=TOKEN_REVOKED.message, id=request)
        for topic in () if self.opens_all(credentials) else topics:
            if not self.allows(credentials, action, topic):
                return Err(
                    code=ErrorCode.FORBIDDEN,
                    message=self._why_not(credentials, action, topic),
                    id=request,
                    topic=topic,
                    action=action,
                )
        return None

    def _why_not(self, credentials: Credentials, action: Action, topic: str) -> str:
        """Return the message for a forbidden topic."""
        identity, wall = credentials.identity, self._context.now.wall
        grants = [identity.grants, *(one.grants for one in credentials.permits_for(topic))]
        if any(one is None or one.allows(action, topic) for one in grants):
            return ended_permission(identity.user, action, topic)
        permits = credentials.latest_permits()
        valid = [
            one.grants
            for one in permits
            if one.expires > wall and not self.is_revoked(one, one.issued)
        ]
        return missing_permission(identity.user, action, topic, identity.grants or Grants(), valid)

    def _latest_for(self, identity: Identity, topic: str) -> Key:
        """Return the key of a user's latest revocation that matches a topic, or else its own."""
        exact = latest = rule_key(identity.namespace, identity.user, REVOKED_ROOM + topic)
        for pattern in self._patterns.get(exact[0], ()):
            up_to = WallMs(self._rows[pattern].epoch)
            if exact[2].startswith(pattern[2][:-1]) and not self._covers(latest, up_to):
                latest = pattern
        return latest

    def _covers(self, key: Key, issued: WallMs) -> bool:
        row = self._rows.get(key)
        return row is not None and issued <= row.epoch

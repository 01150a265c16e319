"""Models one store with a key per session, which expires unless its site refreshes it.

The store is at site 0. Each site writes its sessions there, and shows a copy that the store keeps
current. A site that gets no answer shows every user in doubt, and reads the whole store when it is
connected again.

The store refuses a write with fewer resumes than the key has had. The old site of a move therefore
cannot overwrite or delete the new site's key.

A site writes a key at each change and every third of the TTL, spread over time, and deletes it when
the session ends. The store pushes changes and expiries reliably and at the exact time.

The store's place matters. In the topology `bridge` it is at one of the two sites that lose each
other. At the third, it would see no fault.
"""

from collections import defaultdict
from collections.abc import Iterable
from functools import partial
from typing import Final

import msgspec

from presence_actors.lab.experiments.schedule import Schedule, Status
from presence_actors.lab.experiments.strategies.model import (
    Channel,
    End,
    Frame,
    ModelWorld,
    Session,
    SessionKey,
    Site,
    bulk_users_at,
    deciding,
    encode_bulk,
    initial_sessions,
    seconds,
    why_ended,
)

_STORE_SITE: Final = 0
_REFRESHES_PER_TTL: Final = 3
#: A site refreshes its keys in this many groups, at equal intervals. Otherwise one random phase
#: would decide the traffic before a fault, and the expiry of all keys.
_GROUPS: Final = 30


class _Put(msgspec.Struct, frozen=True, array_like=True, tag=0):
    """Writes, refreshes or deletes a key. From the store, it reports a change."""

    session: Session

    @property
    def key(self) -> SessionKey:
        return self.session.key

    @property
    def is_live(self) -> bool:
        return self.session.end is None

    def expired(self) -> _Put:
        return _Put(self.session.ended(End.EXPIRED))


class _PutBulk(msgspec.Struct, frozen=True, array_like=True, tag=1):
    """The same for the keys of one group of a site's bulk users."""

    #: The first of these users.
    key: int
    #: None if the keys have expired.
    sessions: bytes | None

    @property
    def is_live(self) -> bool:
        return self.sessions is not None

    def expired(self) -> _PutBulk:
        return _PutBulk(self.key, None)


class _Read(msgspec.Struct, frozen=True, array_like=True, tag=2):
    """Subscribes to all keys. From the store, it comes before all live keys, in their frame."""

    #: The number of connections that the site has lost. A repeated request causes no second read.
    losses: int


_Key = SessionKey | int
_Write = _Put | _PutBulk
_Item = _Put | _PutBulk | _Read
#: A site's note numbers its frames, and the store's note repeats the last number.
_Channel = Channel[_Item, int]
_DECODER: Final = msgspec.msgpack.Decoder(Frame[_Item, int])


def start(world: ModelWorld, ttl_ms: int) -> list[_TtlSite]:
    """Return the sites, connected to a store that has the initial keys."""
    store = _Store(world, ttl_ms)
    sites = [_TtlSite(world, site, ttl_ms) for site in world.sites]
    interval_ms = ttl_ms // _REFRESHES_PER_TTL
    for site in sites:
        site.channel.connect(store.channels[site.number])
        store.channels[site.number].connect(site.channel)
        phase_ms = world.random.randrange(interval_ms)
        for group, writes in enumerate(site.groups):
            first_ms = (phase_ms + interval_ms * group // _GROUPS) % interval_ms
            world.every(interval_ms, partial(site.refresh, group), first_ms)
            for write in writes.values():
                store.keep(write, first_ms - interval_ms)
                for reader in sites:
                    reader.copy(write)
    return sites


def _bulk_groups(schedule: Schedule, site: int) -> list[range]:
    users = bulk_users_at(schedule, site)
    return [users[group::_GROUPS] for group in range(min(_GROUPS, len(users)))]


class _Store:
    def __init__(self, world: ModelWorld, ttl_ms: int) -> None:
        self._world = world
        self._ttl_ms = ttl_ms
        #: The last write of each key, also of a key that was deleted or has expired.
        self._keys: dict[_Key, _Write] = {}
        self._expires_ms: dict[_Key, int] = {}
        #: {subscribed site: its request}.
        self._subscribed = dict.fromkeys(world.sites, _Read(0))
        #: For each site, the number of the last frame that it sent while subscribed.
        self._answers = [0 for _ in world.sites]
        self.channels: list[_Channel] = [
            Channel(
                world,
                (_STORE_SITE, site),
                _DECODER,
                partial(self._answer, site),
                partial(self._receive, site),
            )
            for site in world.sites
        ]
        world.every(world.knobs.gossip_idle_ms, self._drop_silent_sites)

    def keep(self, write: _Write, written_ms: int) -> None:
        """Store a write, and start its time to live."""
        self._keys[write.key] = write
        self._expires_ms[write.key] = written_ms + self._ttl_ms
        self._world.at(written_ms + self._ttl_ms, partial(self._expire, write.key))

    def _answer(self, site: int) -> int:
        return self._answers[site]

    def _receive(self, site: int, items: list[_Item], number: int) -> None:
        for item in items:
            if not isinstance(item, _Read):
                self._write(item)
            elif item != self._subscribed.get(site):
                self._subscribe(site, item)
        if site in self._subscribed:
            self._answers[site] = number

    def _write(self, write: _Write) -> None:
        last = self._keys.get(write.key)
        match last, write:
            case _Put(stored), _Put(session) if session.resumes < stored.resumes:
                return
        self.keep(write, self._world.now)
        if write != last:
            self._push(write)

    def _expire(self, key: _Key) -> None:
        if self._expires_ms[key] == self._world.now and self._keys[key].is_live:
            self._keys[key] = self._keys[key].expired()
            self._push(self._keys[key])

    def _push(self, write: _Write) -> None:
        for site in self._subscribed:
            self.channels[site].put(write.key, write)

    def _subscribe(self, site: int, read: _Read) -> None:
        self._subscribed[site] = read
        channel = self.channels[site]
        channel.clear()
        channel.put(_Read, read)
        for write in self._keys.values():
            if write.is_live:
                channel.put(write.key, write)

    def _drop_silent_sites(self) -> None:
        for site, channel in enumerate(self.channels):
            if channel.silence_ms >= self._world.knobs.unreachable_after_ms:
                self._subscribed.pop(site, None)
                channel.clear()


class _TtlSite(Site):
    def __init__(self, world: ModelWorld, number: int, ttl_ms: int) -> None:
        super().__init__(world, number)
        self._ttl = seconds(ttl_ms)
        #: The keys that this site refreshes, by group.
        self.groups: list[dict[_Key, _Write]] = [{} for _ in range(_GROUPS)]
        for session in initial_sessions(world.schedule, number):
            self._group_of(session)[session.key] = _Put(session)
        for group, users in zip(self.groups, _bulk_groups(world.schedule, number), strict=False):
            group[users[0]] = _PutBulk(users[0], encode_bulk(users))
        #: The copy of the store: {user: {number: session}}, and {bulk key: whether it is live}.
        self._sessions: defaultdict[int, dict[int, Session]] = defaultdict(dict)
        self._has_bulk: dict[int, bool] = {}
        #: Cleared when the store stops answering, set when the site has read the store again.
        self._is_connected = True
        self._losses = self._frames_sent = self._frames_answered = 0
        #: The last answer, or the last attempt to connect.
        self._waiting_ms = 0
        self.channel: _Channel = Channel(
            world, (number, _STORE_SITE), _DECODER, self._number_frame, self._receive
        )
        world.every(world.knobs.gossip_idle_ms, self._check_connection)

    def on_session(self, session: Session) -> None:
        group = self._group_of(session)
        write = group[session.key] = _Put(session)
        if not write.is_live:
            del group[write.key]
        self.channel.put(write.key, write)

    def belief(self, user: int) -> tuple[Status, str]:
        if not self._is_connected:
            return Status.DOUBT, "the site could not reach the store"
        session = deciding(self._sessions[user].values())
        if session is None:
            return Status.OFFLINE, (
                "the site read the store again after a lost connection, and the key had expired "
                "or been deleted"
            )
        if session.end is None:
            return session.status, (
                f"the store keeps a key for {self._ttl} after its last refresh, unless a change "
                "from the user's site reaches it"
            )
        if session.end is End.EXPIRED:
            return (
                Status.OFFLINE,
                f"the key expired in the store after {self._ttl} without a refresh",
            )
        return Status.OFFLINE, why_ended(session, self.world.knobs)

    def missing_bulk_users(self) -> Iterable[int]:
        for site in self.world.sites:
            for users in _bulk_groups(self.world.schedule, site):
                if not self._has_bulk.get(users[0]):
                    yield from users

    def refresh(self, group: int) -> None:
        """Write a group of keys again, which also restores those that have expired."""
        for write in self.groups[group].values():
            self.channel.put(write.key, write)

    def copy(self, write: _Write) -> None:
        """Apply a change of the store to the copy."""
        if isinstance(write, _Put):
            self._sessions[write.session.user][write.session.number] = write.session
        else:
            self._has_bulk[write.key] = write.is_live

    def _group_of(self, session: Session) -> dict[_Key, _Write]:
        return self.groups[session.user // len(self.world.sites) % _GROUPS]

    def _number_frame(self) -> int:
        self._frames_sent += 1
        return self._frames_sent

    def _receive(self, items: list[_Item], answered: int) -> None:
        if answered > self._frames_answered:
            self._frames_answered, self._waiting_ms = answered, self.world.now
        for item in items:
            if isinstance(item, _Read):
                self._is_connected = True
                self._sessions.clear()
                self._has_bulk.clear()
            else:
                self.copy(item)
        if any(isinstance(item, _Read) for item in items):
            self.publish(self.users)
        else:
            self.publish(item.session.user for item in items if isinstance(item, _Put))

    def _check_connection(self) -> None:
        if self.world.now - self._waiting_ms >= self.world.knobs.unreachable_after_ms:
            if self._is_connected:
                self._losses += 1
            self._is_connected, self._waiting_ms = False, self.world.now
            self.channel.put(_Read, _Read(self._losses))
            self.publish(self.users)

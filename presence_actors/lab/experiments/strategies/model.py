"""What all models share: virtual time, a network, sessions, and the devices that hold them."""

import heapq
from abc import ABC, abstractmethod
from collections import Counter
from collections.abc import Callable, Hashable, Iterable, Sequence
from dataclasses import dataclass
from enum import IntEnum
from functools import partial
from itertools import count
from random import Random
from typing import Final

import msgspec
from msgspec.structs import replace

from presence_actors.config import Knobs
from presence_actors.lab.experiments.schedule import (
    TRAFFIC_STEP_MS,
    Action,
    Belief,
    DeviceKey,
    Impairment,
    Link,
    Schedule,
    SiteFault,
    SiteFaultKind,
    Status,
    Verb,
    impairments,
)

# Time and the network.

#: A healthy link is as fast as in the simulator of our service.
_LATENCIES_MS: Final = (1, 2)


class ModelWorld:
    """Runs timers in order of time, and carries frames between sites in the order sent."""

    def __init__(self, schedule: Schedule, knobs: Knobs) -> None:
        self.schedule = schedule
        self.knobs = knobs
        self.sites = range(schedule.layout.sites)
        self.random = Random(f"{schedule.seed}/sites")
        self.now = 0
        self.beliefs: list[Belief] = []
        #: The frames that a fault dropped or delayed, and the sites that it ended.
        self.fault_hits = 0
        self._bytes_sent = 0
        self._timers: list[tuple[int, int, Callable[[], None]]] = []
        self._order = count()
        self._faults: list[SiteFault] = []
        self._impaired: dict[Link, Impairment] = {}
        self._down: set[int | None] = set()
        self._last_arrival_ms: dict[Link, int] = {}
        for fault in schedule.faults:
            self.at(fault.start_ms, partial(self._impair, fault))
            if fault.end_ms is not None:
                self.at(fault.end_ms, partial(self._repair, fault))

    def at(self, at_ms: int, call: Callable[[], None]) -> None:
        """Call a function at the given time, after the calls that are already due then."""
        if at_ms < self.now:
            raise ValueError(f"{at_ms} ms is in the past; for a delay, add it to world.now")
        heapq.heappush(self._timers, (int(at_ms), next(self._order), call))

    def every(
        self, interval_ms: int, call: Callable[[], None], first_ms: int | None = None
    ) -> None:
        """Call a function periodically, from `first_ms` or else from a random phase."""

        def repeat() -> None:
            self.at(self.now + interval_ms, repeat)
            call()

        self.at(self.random.randrange(interval_ms) if first_ms is None else first_ms, repeat)

    def run(self, progress: Callable[[float], None]) -> list[tuple[int, int]]:
        """Run to the end of the schedule, and return the traffic as `History` has it."""
        end_ms = self.schedule.end_ms
        traffic = []
        for until_ms in (*range(0, end_ms, TRAFFIC_STEP_MS), end_ms):
            while self._timers and self._timers[0][0] < until_ms:
                self.now, _, call = heapq.heappop(self._timers)
                call()
            traffic.append((until_ms, self._bytes_sent))
            progress(until_ms / end_ms)
        return traffic

    def is_down(self, site: int) -> bool:
        """Return whether a site is killed or without power. It then sends and receives nothing."""
        return site in self._down

    def send(self, link: Link, frame: bytes, receive: Callable[[bytes], None]) -> None:
        """Pass a frame to `receive`, unless a fault drops it. A frame within a site is free."""
        # Anything but bytes raises here. Its length would be no measure of traffic.
        size = memoryview(frame).nbytes
        if link[0] in self._down:
            return
        if link[0] != link[1]:
            self._bytes_sent += size
        arrival_ms = self.now + self.random.choice(_LATENCIES_MS)
        if (impairment := self._impaired.get(link)) is not None:
            delay_ms = impairment.draw_delay_ms(self.random)
            self.fault_hits += delay_ms != 0
            if delay_ms is None:
                return
            # A drawn delay is the whole time on the way, as in the formulas of papers.
            arrival_ms = (self.now if impairment.distribution else arrival_ms) + int(delay_ms)
        arrival_ms = max(arrival_ms, self._last_arrival_ms.get(link, 0))
        self._last_arrival_ms[link] = arrival_ms
        self.at(arrival_ms, partial(self._deliver, link, frame, receive))

    def _deliver(self, link: Link, frame: bytes, receive: Callable[[bytes], None]) -> None:
        impairment = self._impaired.get(link)
        if link[1] in self._down or (impairment is not None and impairment.is_cut):
            self.fault_hits += 1
        else:
            receive(frame)

    def _impair(self, fault: SiteFault) -> None:
        self.fault_hits += fault.kind.is_loss_of_site
        self._set_faults([*self._faults, fault])

    def _repair(self, fault: SiteFault) -> None:
        self._set_faults([other for other in self._faults if other is not fault])

    def _set_faults(self, faults: list[SiteFault]) -> None:
        self._faults, self._impaired = faults, impairments(faults, lambda fault: fault.links)
        self._down = {fault.site for fault in faults if fault.kind.is_loss_of_site}


# Reliable delivery, with the timing of our gossip.


class Frame[Item, Note](msgspec.Struct, frozen=True, array_like=True):
    """The sender's items with numbers above `base` and up to `top`."""

    base: int
    top: int
    #: The number up to which the sender has the receiver's items.
    acknowledged: int
    #: How often the sender has gone back to resend.
    attempt: int
    #: The `attempt` of the last frame that the sender refused because it left a gap. Otherwise
    #: each report of one gap would cause a resend.
    refused: int | None
    items: list[Item]
    #: The model's sign of life.
    note: Note


class Channel[Item, Note]:
    """One end of a connection.

    An end numbers its items, and sends them again from the last acknowledged one when the peer
    reports a gap. An idle end sends empty frames, which reveal the loss of a last frame. An end
    whose peer is silent sends only those. An item replaces the unacknowledged item of its key, so a
    backlog holds only the difference.

    Args:
        world: Carries the frames.
        link: The site of this end, and the site of the other end.
        decoder: Decodes the frames.
        note: Returns the note for a frame that is being sent.
        receive: Takes the items and the note of each frame that leaves no gap.
    """

    def __init__(
        self,
        world: ModelWorld,
        link: Link,
        decoder: msgspec.msgpack.Decoder[Frame[Item, Note]],
        note: Callable[[], Note],
        receive: Callable[[list[Item], Note], None],
    ) -> None:
        self._world = world
        self._link = link
        self._decoder = decoder
        self._note = note
        self._receive = receive
        self._peer = self
        #: {key: (number, item)}, in order of number.
        self._unacknowledged: dict[Hashable, tuple[int, Item]] = {}
        #: The numbers of the last item put, sent, acknowledged by the peer, and received from it.
        self._top = self._sent = self._acknowledged = self._received = 0
        self._sent_ms = self._received_ms = 0
        #: Set when a frame is scheduled, cleared when it is sent.
        self._is_due = False
        self._attempt = 0
        self._refused: int | None = None

    def connect(self, peer: Channel[Item, Note]) -> None:
        """Start sending to the other end, which must connect to this one too."""
        self._peer = peer
        self._world.every(self._world.knobs.gossip_idle_ms, self._send_soon)

    @property
    def silence_ms(self) -> int:
        """The time since the last frame from the peer."""
        return self._world.now - self._received_ms

    def put(self, key: Hashable, item: Item) -> None:
        """Send an item."""
        self._top += 1
        self._unacknowledged.pop(key, None)
        self._unacknowledged[key] = (self._top, item)
        if not self._is_peer_silent:
            self._send_soon()

    def clear(self) -> None:
        """Give up the unacknowledged items."""
        self._unacknowledged.clear()

    @property
    def _is_peer_silent(self) -> bool:
        knobs = self._world.knobs
        return self.silence_ms > knobs.peer_silence_ms + 2 * knobs.gossip_idle_ms

    def _send_soon(self) -> None:
        if not self._is_due:
            self._is_due = True
            earliest_ms = self._sent_ms + self._world.knobs.gossip_interval_ms
            self._world.at(max(self._world.now, earliest_ms), self._send)

    def _send(self) -> None:
        self._is_due, self._sent_ms = False, self._world.now
        base = self._top if self._is_peer_silent else self._sent
        self._sent = self._top
        items = [item for number, item in self._unacknowledged.values() if number > base]
        frame = Frame(
            base, self._top, self._received, self._attempt, self._refused, items, self._note()
        )
        self._world.send(self._link, msgspec.msgpack.encode(frame), self._peer.on_frame)

    def on_frame(self, data: bytes) -> None:
        """Handle a frame of the other end."""
        frame = self._decoder.decode(data)
        if frame.refused == self._attempt or self._is_peer_silent:
            self._attempt += 1
            self._sent = frame.acknowledged
            self._send_soon()
        self._received_ms = self._world.now
        if frame.acknowledged > self._acknowledged:
            self._acknowledged = frame.acknowledged
            self._unacknowledged = {
                key: numbered
                for key, numbered in self._unacknowledged.items()
                if numbered[0] > frame.acknowledged
            }
        if frame.base > self._received:
            self._refused = frame.attempt
            self._send_soon()
            return
        items = frame.items if frame.top > self._received else []
        self._received = frame.top
        if items:
            self._send_soon()
        self._receive(items, frame.note)


# Sessions.

#: (user, the number of the session among those of the user).
SessionKey = tuple[int, int]


class End(IntEnum):
    """The reason for which a session is offline."""

    SIGNED_OFF = 0
    #: The grace period ran out after the connection closed.
    CLOSED = 1
    #: The lease and the grace period ran out on an open connection.
    SILENT = 2
    #: The key's time to live ran out.
    EXPIRED = 3


class Session(msgspec.Struct, frozen=True, array_like=True, omit_defaults=True, gc=False):
    """The state of one session, as one site knows it."""

    user: int
    number: int
    #: How often the device has resumed the session. The device counts.
    resumes: int
    status: Status
    end: End | None = None

    @property
    def key(self) -> SessionKey:
        """Identifies the session at all sites."""
        return self.user, self.number

    def ended(self, end: End) -> Session:
        """Return the session as offline."""
        return msgspec.structs.replace(self, status=Status.OFFLINE, end=end)


def deciding(sessions: Iterable[Session]) -> Session | None:
    """Return the session that gives a user's status: the highest status, then the newest."""
    return max(sessions, key=lambda session: (session.status.rank, session.number), default=None)


def belief_in_silence(sessions: Iterable[Session], knobs: Knobs) -> tuple[Status, str]:
    """Return what to show while a site is silent, for a user who is live at no other site.

    It follows our service, which shows `unreachable`, or else `offline` with `as_of`.
    """
    session = deciding(sessions)
    if session is not None and session.end is None:
        return Status.DOUBT, "the user's site was silent"
    why = "no session of the user had arrived" if session is None else why_ended(session, knobs)
    return Status.MARKED_OFFLINE, f"{why}, while a site was silent"


def initial_sessions(schedule: Schedule, site: int) -> list[Session]:
    """Return the sessions of the live users who are connected to a site at time 0."""
    return [_first_session(user) for user, home in enumerate(schedule.initial) if home == site]


def bulk_users_at(schedule: Schedule, site: int) -> range:
    """Return the users loaded in bulk who are connected to a site."""
    first, sites = len(schedule.initial), schedule.layout.sites
    return range(first + (site - first) % sites, first + schedule.bulk_users, sites)


def encode_bulk(users: range) -> bytes:
    """Encode the sessions of bulk users. They never change, so they travel as a block."""
    encode = msgspec.msgpack.Encoder().encode
    return b"".join(encode(_first_session(user)) for user in users)


def _first_session(user: int) -> Session:
    return Session(user, 0, 0, Status.ONLINE)


def why_ended(session: Session, knobs: Knobs) -> str:
    """Explain why a site ended a session, as a clause."""
    if session.end is End.CLOSED:
        return (
            f"a site ended the session {seconds(knobs.grace_connection_ms)} after its connection "
            "closed, with no news that the device had moved to another site"
        )
    if session.end is End.SILENT:
        silent_ms = knobs.client_lease_ms + knobs.grace_connection_ms
        return f"a site ended the session after {seconds(silent_ms)} without a heartbeat"
    return "the user had signed off, and no news of a later session had arrived"


def seconds(span_ms: int) -> str:
    """Return a duration as text, such as "1.5 s"."""
    return f"{span_ms / 1000:.10g} s"


# What a model implements.


class Site(ABC):
    """Replicates the sessions of its own devices, and shows the users of all sites."""

    def __init__(self, world: ModelWorld, number: int) -> None:
        self.world = world
        self.number = number
        #: The live users.
        self.users = range(len(world.schedule.initial))
        #: None until the first belief about a user who starts online. The judge assumes the
        #: initial state, so that belief must be recorded even if it is `OFFLINE`.
        self._shown = [Status.OFFLINE if at is None else None for at in world.schedule.initial]

    @abstractmethod
    def on_session(self, session: Session) -> None:
        """Handle a session that began, resumed, changed its status or ended at this site."""

    def on_heartbeat(self, session: Session) -> None:  # noqa: B027  # optional
        """Handle a heartbeat of a device at this site. Its lease is already renewed."""

    def on_restart(self) -> None:
        """Forget what a crash loses. The site's sessions are gone, and its timers have gone on."""
        raise NotImplementedError(f"a site restarts, so {type(self).__name__} needs on_restart()")

    @abstractmethod
    def belief(self, user: int) -> tuple[Status, str]:
        """Return the status to show for a user, and the mechanism behind it (`Belief.why`)."""

    def missing_bulk_users(self) -> Iterable[int]:
        """Return the bulk users that this site does not store as online; by default, all."""
        return range(len(self.users), len(self.users) + self.world.schedule.bulk_users)

    def publish(self, users: Iterable[int]) -> None:
        """Show the watcher the net changes of these users."""
        is_down = self.world.is_down(self.number)
        for user in users:
            status, why = (Status.DOUBT, "the site was down") if is_down else self.belief(user)
            if status is not self._shown[user]:
                if (type(status), type(why)) != (Status, str):
                    raise TypeError(f"belief must return a Status and a str, not {(status, why)}")
                self._shown[user] = status
                self.world.beliefs.append(Belief(self.world.now, self.number, user, status, why))


# Devices, with our heartbeat, lease and grace period.


@dataclass(slots=True)
class _Device:
    site: int
    session: Session
    #: The time of the next heartbeat or reconnect; None once the user has left.
    due_ms: int | None = None
    #: Whether its site has crashed since it connected, and so does not have its session.
    is_forgotten: bool = False
    #: Whether it is dialling a site that is down.
    is_waiting: bool = False


class Devices:
    """Tells each site what happens to its sessions. No strategy can influence that.

    A site knows only its own connections. After a move, the old site therefore ends its copy of the
    session when the grace period runs out, and each strategy must decide what that end means.
    """

    def __init__(self, world: ModelWorld, sites: Sequence[Site]) -> None:
        self._world = world
        self._sites = sites
        self._knobs = world.knobs
        schedule = world.schedule
        self._random = Random(f"{schedule.seed}/devices")
        self._cuts = [fault for fault in schedule.faults if fault.kind is SiteFaultKind.CLIENT_CUT]
        self._devices: dict[DeviceKey, _Device] = {}
        #: {user: the number of her sessions so far}.
        self._sessions: Counter[int] = Counter()
        #: {(site, session): when the site ends the session}.
        self._ends_ms: dict[tuple[int, SessionKey], int] = {}
        self.heartbeats_lost = 0
        for site in world.sites:
            for session in initial_sessions(schedule, site):
                self._devices[session.user, 0] = device = _Device(site, session)
                self._sessions[session.user] += 1
                self._renew(device)
        for fault in schedule.faults:
            if fault.site is not None and fault.kind.is_loss_of_site:
                world.at(fault.start_ms, partial(self._lose, sites[fault.site]))
                if fault.end_ms is not None:
                    world.at(fault.end_ms, partial(self._restart, sites[fault.site]))
        for action in schedule.actions:
            world.at(action.at_ms, partial(self._act, action))

    def _lose(self, site: Site) -> None:
        self._ends_ms = {key: at for key, at in self._ends_ms.items() if key[0] != site.number}
        for device in self._devices.values():
            if device.site == site.number:
                device.due_ms, device.is_forgotten = None, True
        site.publish(site.users)

    def _restart(self, site: Site) -> None:
        if self._world.is_down(site.number):  # Its next fault has begun at the same moment.
            return
        site.on_restart()
        site.publish(site.users)
        for device in self._devices.values():
            if device.site == site.number and device.is_waiting:
                self._resume(device)

    def _act(self, action: Action) -> None:
        if action.verb is Verb.SIGN_IN:
            session = Session(action.user, self._sessions[action.user], 0, action.status)
            self._sessions[action.user] += 1
            self._devices[action.key] = _Device(action.site, session)
        device = self._devices[action.key]
        match action.verb:
            case Verb.SIGN_IN | Verb.SET:
                device.session = replace(device.session, status=action.status)
                self._write(device)
            case Verb.SIGN_OFF:
                device.due_ms, device.is_waiting = None, False
                self._ends_ms.pop((device.site, device.session.key), None)
                if not device.is_forgotten:
                    self._sites[device.site].on_session(device.session.ended(End.SIGNED_OFF))
            case Verb.CRASH:
                self._close(device)
            case Verb.MOVE:
                self._close(device)
                device.site = action.site
                self._resume(device)

    def _write(self, device: _Device) -> None:
        device.is_forgotten = device.is_waiting = self._world.is_down(device.site)
        if not device.is_waiting:
            self._renew(device)
            self._sites[device.site].on_session(device.session)

    def _resume(self, device: _Device) -> None:
        device.session = replace(device.session, resumes=device.session.resumes + 1)
        self._write(device)

    def _close(self, device: _Device) -> None:
        device.due_ms, device.is_waiting = None, False
        if not device.is_forgotten:
            self._end_after(self._knobs.grace_connection_ms, device, End.CLOSED)

    def _renew(self, device: _Device) -> None:
        knobs = self._knobs
        self._end_after(knobs.client_lease_ms + knobs.grace_connection_ms, device, End.SILENT)
        wait_ms = max(1, int(knobs.heartbeat_ms * self._random.uniform(0.8, 1)))
        device.due_ms = self._world.now + wait_ms
        self._world.at(device.due_ms, partial(self._beat, device))

    def _beat(self, device: _Device) -> None:
        if device.due_ms != self._world.now:
            return
        cut = self._cut_at(device.site)
        if cut is None:
            self._renew(device)
            self._sites[device.site].on_heartbeat(device.session)
            return
        # The device gives up its connection, and retries until the network is back.
        self.heartbeats_lost += 1
        if cut.end_ms is not None:
            device.due_ms = cut.end_ms + self._random.randrange(self._knobs.reconnect_ms_max)
            self._world.at(device.due_ms, partial(self._reconnect, device))

    def _reconnect(self, device: _Device) -> None:
        if device.due_ms == self._world.now:
            self._resume(device)

    def _cut_at(self, site: int) -> SiteFault | None:
        now = self._world.now
        return next((cut for cut in self._cuts if cut.site == site and cut.holds_at(now)), None)

    def _end_after(self, span_ms: int, device: _Device, end: End) -> None:
        at_ms = self._ends_ms[device.site, device.session.key] = self._world.now + span_ms
        self._world.at(at_ms, partial(self._end, device.site, device.session, end))

    def _end(self, site: int, session: Session, end: End) -> None:
        if self._ends_ms.get((site, session.key)) == self._world.now:
            del self._ends_ms[site, session.key]
            self._sites[site].on_session(session.ended(end))

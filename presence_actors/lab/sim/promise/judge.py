"""Compares what users did with what watchers were told, by the promise in the README.

1. A connected user who is not hidden is never absent without a mark, from 5 s after connecting.
   A hidden user has a mark whenever an absent one has.
2. A user is present without a mark only if that was true 5 s ago. A device that vanishes has its
   lease and grace period.
3. The device that chose `invisible` shows nothing new. The user's other entries are gone once
   that device has been connected for 5 s without a fault.
4. A connected user who is not hidden is present without a mark, and a gateway is ready, unless the
   record has a trouble for the machines and shards that this needs. Two minutes after the last
   fault, all is true and has no mark.

Stock clients have no marks, and webhooks are late by design. They are judged on false leaves in
place of the ages in 1 and 2. A leave is false unless a device has signed off, hidden, stayed away
for too long, roamed across a cut or been kicked, or its machine has been silent for `doubt_ms`.
The mark of a webhook stands until the next webhook about its user, and must end like any other.

A profile or an activity is a *detail*, and is judged like a room of those who have it. Its name is
that of the room, or `STATUS`, with a suffix such as `+profile`.

A watcher without a gateway shows nothing, and neither does an `unknown` status or a native client's
`starting` room. A node that Ray has replaced counts as cut off until it ends.
"""

from __future__ import annotations

import enum
from collections import Counter
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from functools import cache
from itertools import pairwise, zip_longest
from typing import Final, NamedTuple

__all__ = [
    "ALL",
    "FRESH_MS",
    "NEVER",
    "READY",
    "SETTLED_MS",
    "STATUS",
    "Block",
    "Cut",
    "Device",
    "Hiding",
    "Interface",
    "Judge",
    "Look",
    "Record",
    "Screen",
    "Stay",
    "Timed",
    "look_of",
]

# The record.

#: The end of something that lasts.
NEVER: Final = 1 << 60
#: Stands for a user's status, in place of the name of a room.
STATUS: Final = "status"
#: In `Record.troubles`, these stand for every room and user, and for the readiness of gateways.
ALL: Final = "*"
READY: Final = "/readyz"

Span = tuple[int, int]


@dataclass(slots=True)
class Stay:
    """One connection of a device, from the welcome until either end has lost it."""

    machine: str
    begin: int
    end: int = NEVER
    #: Whether the device signed off, or the gateway died. Otherwise the connection broke.
    has_left: bool = False
    has_died: bool = False


@dataclass(slots=True, eq=False)
class Device:
    """One session of a user."""

    user: str
    stays: list[Stay] = field(default_factory=list)
    #: {room or detail: since when the device has it}. That lasts until it signs off.
    rooms: dict[str, int] = field(default_factory=dict)


@dataclass(slots=True)
class Hiding:
    """The time from a device's `invisible` until its user chooses something else."""

    device: Device
    begin: int
    end: int = NEVER


@dataclass(slots=True)
class Block:
    """A backend hides a user from the user of a screen, for good."""

    user: str
    watcher: str
    begin: int
    #: When the service confirmed it. The backend repeats it, since a fault can lose it.
    confirmed: list[int] = field(default_factory=list)


class Timed(NamedTuple):
    """An activity that a backend sets. One that `is_offline` shows whatever its user does."""

    begin: int
    end: int
    is_offline: bool


@dataclass(slots=True)
class Cut:
    """A time in which two groups of machines cannot reach each other in time."""

    side: Collection[str]
    other: Collection[str]
    begin: int
    end: int = NEVER

    def separates(self, one: str, other: str) -> bool:
        """Return whether two machines are on different sides."""
        pairs = ((one, other), (other, one))
        return any(here in self.side and there in self.other for here, there in pairs)


class Interface(enum.StrEnum):
    """How a watcher is told."""

    NATIVE = "native"
    STOCK = "stock"
    HTTP = "http"
    STREAM = "stream"
    WEBHOOK = "webhook"


class Look(enum.Enum):
    """How a watcher is shown one user, as a status or in a room."""

    #: The watcher has no gateway, or the status is `unknown`.
    NOTHING = "nothing"
    ABSENT = "absent"
    PRESENT = "present"
    MAYBE_ABSENT = "absent with a mark"
    MAYBE_PRESENT = "present with a mark"
    #: The room may lack members, but does not have this one as `unreachable`.
    LISTED = "present in a room with a mark"

    @classmethod
    def of(cls, *, is_listed: bool, is_marked: bool) -> Look:
        """Return the look of a user that a room or a status has or lacks."""
        if is_marked:
            return cls.MAYBE_PRESENT if is_listed else cls.MAYBE_ABSENT
        return cls.PRESENT if is_listed else cls.ABSENT


def look_of(status: str, as_of: int | None) -> Look:
    """Return the look of a status."""
    if status == "unknown":
        return Look.NOTHING
    is_marked = as_of is not None or status == "unreachable"
    return Look.of(is_listed=status != "offline", is_marked=is_marked)


@dataclass(slots=True, eq=False)
class Screen:
    """All that one watcher was shown.

    A native client keeps its screen across connections. Stock clients and event streams get a new
    one with each. An HTTP response or a webhook speaks only of its own moment.
    """

    name: str
    interface: Interface
    #: {(room or `STATUS`, user): [(time, look)]}.
    looks: dict[tuple[str, str], list[tuple[int, Look]]] = field(default_factory=dict)
    #: Set once the watcher has gone, so that its final state says nothing.
    is_closed: bool = False
    #: The watcher's user, and its connections or requests. Use is demanded during these.
    user: str = ""
    stays: list[Stay] = field(default_factory=list)

    @property
    def is_momentary(self) -> bool:
        """Whether a look holds only at its time, and not until the next one."""
        return self.interface in (Interface.HTTP, Interface.WEBHOOK)

    def show(self, at: int, topic: str, looks: Mapping[str, Look]) -> None:
        """Record the looks of users in a room, or their statuses."""
        for user, look in looks.items():
            earlier = self.looks.setdefault((topic, user), [])
            if self.is_momentary or not earlier or earlier[-1][1] is not look:
                earlier.append((at, look))

    def show_room(
        self,
        at: int,
        room: str,
        users: Iterable[str],
        listed: Collection[str],
        *,
        is_marked: bool,
        sure: Collection[str] = (),
    ) -> None:
        """Record which of `users` a room lists. A room has a mark unless it is `complete`."""
        looks = {u: Look.of(is_listed=u in listed, is_marked=is_marked) for u in users}
        self.show(at, room, looks | {u: Look.LISTED for u in sure if is_marked and u in looks})

    def connect(self, at: int, machine: str) -> None:
        """Record that the watcher has a gateway on this machine, until `darken`."""
        if not self.stays or (self.stays[-1].machine, self.stays[-1].end) != (machine, NEVER):
            self._disconnect(at)
            self.stays.append(Stay(machine, at))

    def _disconnect(self, at: int) -> None:
        for stay in self.stays[-1:]:
            stay.end = min(stay.end, at)

    def darken(self, at: int) -> None:
        """Record that the watcher has lost its gateway."""
        self._disconnect(at)
        for topic, user in self.looks:
            self.show(at, topic, {user: Look.NOTHING})


@dataclass(slots=True)
class Record:
    """One run.

    A record has only what can be observed from outside a cluster. Times are milliseconds on one
    clock.
    """

    #: The settings of the cluster, as its welcome gives them.
    lease_ms: int
    grace_ms: int
    devices: list[Device] = field(default_factory=list)
    hidings: list[Hiding] = field(default_factory=list)
    cuts: list[Cut] = field(default_factory=list)
    #: Each fault, until its cut has healed and its machines are back, removed or past their lease.
    faults: list[Span] = field(default_factory=list)
    screens: list[Screen] = field(default_factory=list)
    end: int = NEVER
    blocks: list[Block] = field(default_factory=list)
    #: (user, when a backend asked for the kick).
    kicks: list[tuple[str, int]] = field(default_factory=list)
    #: {(machine, room or user): when a fault kept its gateways from the replicas of that}.
    troubles: dict[tuple[str, str], list[Span]] = field(default_factory=dict)
    #: (time, machine, answer) for each check of a gateway that has started and does not drain.
    probes: list[tuple[int, str, bool]] = field(default_factory=list)
    #: `unreachable_ms_max`.
    doubt_ms: int = NEVER
    #: {(detail, user): the backend's activity}.
    timed: dict[tuple[str, str], Timed] = field(default_factory=dict)


# The judge.

FRESH_MS: Final = 5_000
SETTLED_MS: Final = 120_000
#: The marks of two users may come in different frames.
_FRAMES_MS: Final = 1_000
_LISTED: Final = (Look.PRESENT, Look.LISTED, Look.MAYBE_PRESENT)
_MARKED: Final = (Look.MAYBE_ABSENT, Look.LISTED, Look.MAYBE_PRESENT)
#: A gateway that kept failing stays out of the load balancer for this long.
_PROBATION_MS: Final = 30_000


class Breach(NamedTuple):
    """One violation of the promise."""

    at: int
    rule: str
    text: str


def _without(spans: Iterable[Span], holes: Iterable[Span]) -> list[Span]:
    """Return the parts of spans that are in no hole. Each includes its begin, but not its end.

    >>> _without([(0, 9)], [(2, 3), (7, 12)])
    [(0, 2), (3, 7)]
    """
    left = [(begin, end) for begin, end in spans if begin < end]
    for first, last in holes:
        parts = [((begin, min(end, first)), (max(begin, last), end)) for begin, end in left]
        left = [(b, e) for pair in parts for b, e in pair if b < e] if first < last else left
    return left


def _within(spans: Iterable[Span], others: Sequence[Span]) -> list[Span]:
    """Return the parts of spans that are in one of the others, earliest first."""
    parts = ((max(b, first), min(e, last)) for b, e in spans for first, last in others)
    return sorted((begin, end) for begin, end in parts if begin < end)


def _first_lasting(spans: Iterable[Span]) -> int:
    """Return when the first of these spans has lasted for `FRESH_MS`."""
    return min((begin + FRESH_MS for begin, end in spans if end - begin > FRESH_MS), default=NEVER)


class _Truth(NamedTuple):
    """When a user is in a room, or online."""

    must_show: list[Span]
    may_show: list[Span]
    #: While a device is connected, or on its way back in time.
    sessions: list[Span]
    #: From each cause for a leave until its news has reached every watcher.
    departures: list[Span]
    #: The part of `must_show` in which the user's gateway has no trouble.
    served: list[Span]

    def until(self, blocked: int) -> _Truth:
        """Return the truth for a watcher from whom the user is hidden at some time."""
        after = [(blocked, NEVER)]
        must_show, served = _without(self.must_show, after), _without(self.served, after)
        return _Truth(must_show, self.may_show, self.sessions, self.departures + after, served)


class Judge:
    """Finds the breaches in one record. A short run may demand that all settles sooner."""

    def __init__(self, record: Record, *, settled_ms: int = SETTLED_MS) -> None:
        self._record = record
        self._vanish_ms = record.lease_ms + record.grace_ms
        self._unsettled = [
            (begin, end + min(settled_ms, SETTLED_MS)) for begin, end in record.faults
        ]
        self._truth = cache(self._truth_of)
        #: {rule and interface: the number of looks that it applied to}.
        self.cases: Counter[str] = Counter()

    def breaches(self) -> list[Breach]:
        """Return the first breach of each rule for each user on each screen, in order of time."""
        found: dict[tuple[str, str, str, str], Breach] = {}
        for at, machine, is_ready in self._record.probes:
            if _without([(at, at + 1)], self._troubles(machine, [READY], _PROBATION_MS + FRESH_MS)):
                self.cases["unready, http"] += 1
                if not is_ready:
                    text = f"a gateway on the healthy machine {machine} is not ready"
                    found.setdefault((machine, "", "", READY), Breach(at, "unready", text))
        places = [
            (topic, one.user) for one in self._record.devices for topic in (STATUS, *one.rooms)
        ]
        for screen in self._record.screens:
            owed = [*places, *self._record.timed]
            if screen.interface is Interface.STOCK:
                owed = [one for one in places if one[0] != STATUS and "+" not in one[0]]
            blank = {one: [(0, Look.NOTHING)] for one in owed if screen.stays}
            for (topic, user), looks in (blank | screen.looks).items():
                for rule, look, spans in self._judge(screen, topic, user, looks):
                    self.cases[f"{rule}, {screen.interface}"] += 1
                    if spans:
                        where = "" if topic == STATUS else f" in {topic}"
                        until = f" until {spans[0][1]} ms" if spans[0][1] > spans[0][0] + 1 else ""
                        text = f"{screen.name} has {user} as {look.value}{where}{until}"
                        breach = Breach(spans[0][0], rule, text)
                        found.setdefault((screen.name, topic, user, rule), breach)
        return sorted(found.values())

    def _judge(
        self, screen: Screen, topic: str, user: str, looks: list[tuple[int, Look]]
    ) -> Iterator[tuple[str, Look, list[Span]]]:
        """Yield each rule that applies to a look, with the times at which the look breaks it."""
        truth, end = self._truth(topic, user), self._record.end
        is_stock = screen.interface is Interface.STOCK
        is_late = is_stock or screen.interface is Interface.WEBHOOK
        timed = self._record.timed.get((topic, user))
        can_hide = timed is None or not timed.is_offline
        hidings = self._hidings_of(user) if can_hide else []
        hidden = [(self._reached(one, screen, looks), one.end) for one in hidings]
        for block in self._record.blocks if can_hide else ():
            if (block.user, block.watcher) == (user, screen.user):
                hidden.append((self._binds(block, screen), NEVER))
                truth = truth.until(block.begin)
        yield from self._judge_use(screen, topic, user, looks, truth)
        first_seen = min((begin for begin, _ in truth.may_show), default=NEVER)
        doubts = self._doubts(screen) if hidden and topic == STATUS else []
        listed_since: int | None = None
        for (at, look), shown in zip(looks, self._spans(screen, looks), strict=True):
            if look is Look.ABSENT and not is_stock:
                yield "false offline", look, _within([shown], truth.must_show)
            if look is Look.PRESENT and not is_late:
                yield "stale", look, _without([shown], truth.may_show)
            if look in _LISTED:
                yield "revealed", look, _within([shown], [*hidden, (-NEVER, first_seen)])
            if look is Look.ABSENT and topic == STATUS and hidden and not is_late:
                yield "unlike the absent", look, _within(_within([shown], hidden), doubts)
            if look in _MARKED and not is_late:
                yield "lasting mark", look, _without([shown], self._unsettled)
            if is_late and listed_since is not None and look in (Look.ABSENT, Look.MAYBE_ABSENT):
                is_true = _within([(listed_since, at + 1)], truth.departures)
                yield (
                    "false leave",
                    look,
                    [] if is_true else _within([(at, at + 1)], truth.sessions),
                )
            listed_since = (
                (at if listed_since is None else listed_since) if look in _LISTED else None
            )
        if screen.interface is Interface.WEBHOOK:
            yield from self._judge_confirmations(looks)
        if not screen.is_closed and (is_late or not screen.is_momentary):
            last, final = looks[-1][1], _without([(end - 1, end)], self._unsettled)
            is_listed = last in _LISTED
            wrong = (
                _without(final, truth.may_show) if is_listed else _within(final, truth.must_show)
            )
            yield "final state", last, final if last is Look.NOTHING else wrong

    def _judge_confirmations(
        self, looks: list[tuple[int, Look]]
    ) -> Iterator[tuple[str, Look, list[Span]]]:
        """Yield the webhooks with a mark, each of which stands until the user's next one."""
        for (at, look), (until, _) in pairwise([*looks, (self._record.end, Look.NOTHING)]):
            if look in _MARKED:
                yield "lasting mark", look, _without([(at, until)], self._unsettled)

    def _judge_use(
        self, screen: Screen, topic: str, user: str, looks: list[tuple[int, Look]], truth: _Truth
    ) -> Iterator[tuple[str, Look, list[Span]]]:
        """Yield the looks that fall in a time in which sentence 4 demands a presence."""
        needs, wait_ms = (ALL, topic, user, screen.user), 0 if screen.is_momentary else FRESH_MS
        watched = [
            span
            for stay in screen.stays
            for span in _without(
                [(stay.begin + wait_ms, stay.end)], self._troubles(stay.machine, needs)
            )
        ]
        demanded, looks = _within(watched, truth.served), [(-NEVER, Look.NOTHING), *looks]
        for (_, look), shown in zip(looks, self._spans(screen, looks), strict=True):
            if spans := _within([shown], demanded):
                yield "needless doubt", look, [] if look in (Look.PRESENT, Look.LISTED) else spans

    def _troubles(self, machine: str, needs: Iterable[str], after_ms: int = FRESH_MS) -> list[Span]:
        keys = ((machine, one.partition("+")[0]) for one in needs)
        return [(b, e + after_ms) for key in keys for b, e in self._record.troubles.get(key, ())]

    def _binds(self, block: Block, screen: Screen) -> int:
        """Return when a confirmed block has had 5 s without a fault, and reached the watcher."""
        safe = (at for at in block.confirmed if self._news_by(at) == at + FRESH_MS)
        holes = [(-NEVER, min(safe, default=NEVER)), *self._record.faults]
        stays = [(one.begin, one.end) for one in screen.stays]
        return _first_lasting(
            _without(stays if screen.interface is Interface.NATIVE else [(0, NEVER)], holes)
        )

    def _spans(self, screen: Screen, looks: Sequence[tuple[int, Look]]) -> list[Span]:
        times = [at for at, _ in looks]
        if screen.is_momentary:
            return [(at, at + 1) for at in times]
        return [*pairwise([*times, self._record.end])]

    def _doubts(self, screen: Screen) -> list[Span]:
        """Return the times at which a user who never connects has a mark."""
        present = {device.user for device in self._record.devices}
        return [
            span if screen.is_momentary else (span[0] + _FRAMES_MS, span[1] - _FRAMES_MS)
            for (topic, user), looks in screen.looks.items()
            if topic == STATUS and user not in present
            for (_, look), span in zip(looks, self._spans(screen, looks), strict=True)
            if look is Look.MAYBE_ABSENT
        ]

    def _hidings_of(self, user: str) -> list[Hiding]:
        return [hiding for hiding in self._record.hidings if hiding.device.user == user]

    def _reached(
        self, hiding: Hiding, screen: Screen | None = None, looks: Sequence[tuple[int, Look]] = ()
    ) -> int:
        """Return when the news of an `invisible` has reached all gateways, or a native client."""
        holes = [(-NEVER, hiding.begin), *self._record.faults]
        if screen is not None and screen.interface is Interface.NATIVE:
            shown = zip(looks, self._spans(screen, looks), strict=True)
            holes += [span for (_, look), span in shown if look is Look.NOTHING]
        return _first_lasting(_without(((s.begin, s.end) for s in hiding.device.stays), holes))

    def _truth_of(self, topic: str, user: str) -> _Truth:
        if (timed := self._record.timed.get((topic, user))) is None:
            return self._truth_of_devices(topic, user)
        must = [(timed.begin + FRESH_MS, timed.end - FRESH_MS)]
        may = [(timed.begin, timed.end + FRESH_MS)]
        status = self._truth(STATUS, user)
        if not timed.is_offline:
            must, may = _within(must, status.must_show), _within(may, status.may_show)
        return _Truth(must, may, [], [], [] if timed.is_offline else _within(must, status.served))

    def _truth_of_devices(self, topic: str, user: str) -> _Truth:
        hidings = self._hidings_of(user)
        truth = _Truth([], [], [], [(one.begin, self._news_by(one.end)) for one in hidings], [])
        unserved = [*truth.departures]
        kicks = (at for kicked, at in self._record.kicks if kicked == user)
        truth.departures.extend((at, self._news_by(at)) for at in kicks)
        hidden = [(one.begin, one.end + FRESH_MS) for one in hidings]
        reached = [(self._reached(one), one.end) for one in hidings]
        for device in self._record.devices:
            joined = 0 if topic == STATUS else device.rooms.get(topic)
            if device.user != user or joined is None:
                continue
            for stay, following in zip_longest(device.stays, device.stays[1:]):
                if stay.end <= joined:
                    continue
                begin = max(stay.begin, joined)
                truth.must_show.extend(_without([(begin + FRESH_MS, stay.end)], hidden))
                troubles = self._troubles(stay.machine, (ALL, topic, user))
                truth.served.extend(_without([(begin + FRESH_MS, stay.end)], unserved + troubles))
                truth.departures.extend(self._given_up(stay, troubles))
                last = stay.end + FRESH_MS + (0 if stay.has_left else self._vanish_ms)
                # The session begins with the hello, before the device has its welcome.
                shown = [(max(stay.begin - FRESH_MS, joined), last)]
                chosen = [
                    (one.begin + FRESH_MS if begin < one.begin else -NEVER, one.end)
                    for one in hidings
                    if one.device is device and one.begin < stay.end and begin < one.end
                ]
                truth.may_show.extend(_without(shown, [*chosen, *reached]))
                if following is not None and self._is_seamless(stay, following):
                    truth.sessions.append((begin, following.begin))
                else:
                    truth.sessions.append((begin, stay.end))
                    truth.departures.append((stay.end, self._news_by(last)))
        return truth

    def _given_up(self, stay: Stay, troubles: list[Span]) -> list[Span]:
        """Return the times after a device's machine has been out of contact for `doubt_ms`."""
        doubt_ms = self._record.doubt_ms
        cuts: list[Span] = []
        for other in sorted({one for c in self._record.cuts for one in (*c.side, *c.other)}):
            apart = [
                (c.begin, c.end) for c in self._record.cuts if c.separates(stay.machine, other)
            ]
            cuts += _without([(0, NEVER)], _without([(0, NEVER)], apart))  # Joins overlapping ones.
        during = ((b, e) for b, e in troubles + cuts if b <= stay.end and stay.begin < e)
        return [(b + doubt_ms, self._news_by(e)) for b, e in during if e - b > doubt_ms]

    def _is_seamless(self, stay: Stay, following: Stay) -> bool:
        """Return whether a device came back in time, and without crossing a cut."""
        allowed_ms = self._vanish_ms if stay.has_died else self._record.grace_ms
        return following.begin - stay.end < allowed_ms and not any(
            cut.separates(stay.machine, following.machine)
            and cut.begin < self._news_by(following.begin)
            and stay.end < cut.end
            for cut in self._record.cuts
        )

    def _news_by(self, at: int) -> int:
        """Return when the news of something has reached all gateways."""
        return _first_lasting(_without([(at, NEVER)], self._record.faults))

"""Describes the input and the output of a driver: a `Schedule` and a `History`.

A schedule has everything that happens in one run: sites, clocks, faults and the users' actions.
Every strategy and every target plays the same schedule. Times are milliseconds from the moment at
which the initial users are connected and every watcher shows them. Sites and users are numbers.
"""

from collections.abc import Callable, Iterable, Sequence
from enum import IntEnum, StrEnum
from random import Random
from string import ascii_lowercase
from typing import Final, NamedTuple

import msgspec

from presence_actors.errors import Unavailable
from presence_actors.lab.fault_language import Distribution

#: (sending site, receiving site).
Link = tuple[int, int]
#: (user, 0 for her first device or 1 for her second).
DeviceKey = tuple[int, int]

SETTLED_MS: Final = 120_000
#: Ray gives up no machine that has been silent for less.
_RAY_WAITS_MS: Final = 13_000


class Status(IntEnum):
    """The status of a user, in truth or as a site shows it."""

    OFFLINE = 0
    ONLINE = 1
    AWAY = 2
    DND = 3
    #: Shown only: the site says that it cannot tell. Our service says so with `unreachable`,
    #: `unknown`, or `as_of` on a present user.
    DOUBT = 4
    #: Shown only: offline, with a mark that says that the site may have missed the user. In our
    #: service, it is `offline` with `as_of`.
    MARKED_OFFLINE = 5

    @property
    def is_doubt(self) -> bool:
        """Whether the site admits that it may be wrong."""
        return self in (Status.DOUBT, Status.MARKED_OFFLINE)

    @property
    def is_offline(self) -> bool:
        """Whether an app that ignores marks shows the user as offline."""
        return self in (Status.OFFLINE, Status.MARKED_OFFLINE)

    @property
    def rank(self) -> int:
        """Of a user's devices, the one with the highest rank gives her true status."""
        return (Status.OFFLINE, Status.AWAY, Status.ONLINE, Status.DND).index(self)


class Form(StrEnum):
    """What a site is in our service. Except as `MACHINES`, every worker has every shard."""

    #: Site 0 is zone `a`, site 1 is zone `b`, and so on.
    ZONES = "zones"
    #: Site N is node N of one zone.
    NODES = "nodes"
    #: Site N is gateway N of one zone, which has as many separate workers.
    GATEWAYS = "gateways"
    #: A site is a machine with one node. Neighbours form zones, with the default of two replicas.
    MACHINES = "machines"


class Layout(msgspec.Struct, frozen=True, kw_only=True):
    """The servers of a run."""

    sites: int
    form: Form
    #: The nodes of each zone, if sites are zones. User U connects to node U modulo this number.
    nodes: int = 1
    #: The number of zones, if sites are machines. It divides the number of sites.
    zones: int = 1

    @property
    def zone_size(self) -> int:
        """The number of sites in one zone."""
        return 1 if self.form is Form.ZONES else self.sites // self.zones


class SiteFaultKind(StrEnum):
    """What a fault does to its links, or to its site."""

    #: Drops everything silently.
    CUT = "cut"
    #: Drops the share `amount`.
    LOSS = "loss"
    #: Delays everything by `amount` milliseconds.
    DELAY = "delay"
    #: Cuts the gateway of `site` from all workers. Its links are those of an isolated site.
    GATEWAY_CUT = "gateway-cut"
    #: Cuts the devices at `site` from all servers, silently. Watchers are spared. It has no links.
    CLIENT_CUT = "client-cut"
    #: Kills every process on the machine of `site`. Its kernel closes their connections.
    KILL = "kill"
    #: The same, but nobody is told. At the end of either fault, the site starts with its disk.
    POWER_OFF = "power-off"
    #: Suspends every process on the machine of `site`. Its kernel keeps their connections.
    PAUSE = "pause"

    @property
    def is_loss_of_site(self) -> bool:
        """Whether the fault ends the processes of a site, and with them its watcher."""
        return self in (SiteFaultKind.KILL, SiteFaultKind.POWER_OFF)

    @property
    def stops_site(self) -> bool:
        """Whether the fault needs a machine. It then has no links."""
        return self.is_loss_of_site or self is SiteFaultKind.PAUSE


class SiteFault(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """One impairment, for one span of time. Only a loss and a delay affect one link at once."""

    kind: SiteFaultKind
    start_ms: int
    #: None if the fault never ends.
    end_ms: int | None
    links: tuple[Link, ...] = ()
    site: int | None = None
    amount: float = 0
    #: Only of a delay, whose mean `amount` then is.
    distribution: Distribution | None = None

    def holds_at(self, at_ms: int) -> bool:
        """Return whether the fault has begun and not ended."""
        return self.start_ms <= at_ms and (self.end_ms is None or at_ms < self.end_ms)


class Impairment(NamedTuple):
    """What all faults together do to one direction of a link."""

    loss: float | None = None
    delay_ms: float = 0
    distribution: Distribution | None = None
    is_cut: bool = False

    def draw_delay_ms(self, random: Random) -> float | None:
        """Return the delay of one frame, or None if it is lost."""
        if self.is_cut or (self.loss is not None and random.random() < self.loss):
            return None
        return self.distribution.draw(self.delay_ms, random) if self.distribution else self.delay_ms


def impairments[L](
    faults: Iterable[SiteFault], links_of: Callable[[SiteFault], Iterable[L]]
) -> dict[L, Impairment]:
    """Combine faults that hold at once. `links_of` names a fault's links in a driver's terms."""
    found: dict[L, Impairment] = {}
    for fault in faults:
        for link in links_of(fault):
            before = found.get(link, Impairment())
            if fault.kind is SiteFaultKind.LOSS:
                found[link] = before._replace(loss=fault.amount)
            elif fault.kind is SiteFaultKind.DELAY:
                found[link] = before._replace(
                    delay_ms=fault.amount, distribution=fault.distribution
                )
            else:
                found[link] = before._replace(is_cut=True)
    return found


class Verb(StrEnum):
    """What a user does with one of her devices."""

    #: Starts a new session at `site`, as `online`.
    SIGN_IN = "sign-in"
    #: Ends the session with a goodbye.
    SIGN_OFF = "sign-off"
    #: Closes the connection without a goodbye. The session never returns.
    CRASH = "crash"
    #: Sets the device's status.
    SET = "set"
    #: Closes the connection without a goodbye, and resumes the same session at `site` at once.
    MOVE = "move"


class Action(msgspec.Struct, frozen=True, array_like=True, omit_defaults=True):
    """One step of the workload."""

    at_ms: int
    user: int
    verb: Verb
    #: The device's site and status after the action. A device that leaves keeps the site.
    site: int
    status: Status
    device: int = 0

    @property
    def key(self) -> DeviceKey:
        """Identifies the device."""
        return self.user, self.device


class Stranded(msgspec.Struct, frozen=True, array_like=True):
    """A span in which a device stays at a stopped site."""

    start_ms: int
    end_ms: int
    user: int
    device: int

    @property
    def key(self) -> DeviceKey:
        """Identifies the device."""
        return self.user, self.device


class Schedule(msgspec.Struct, frozen=True, kw_only=True):
    """The input of one run. Each site has one watcher, which watches every live user."""

    seed: int
    layout: Layout
    #: How far each site's wall clock is ahead of the true time.
    clocks_ms: tuple[int, ...]
    faults: tuple[SiteFault, ...]
    end_ms: int
    #: The site at which each live user is `online` at time 0, or None if the user is offline.
    #: That is her first device. A second one signs in by an action.
    initial: tuple[int | None, ...]
    #: The number of further users. They take the next numbers, and user U is `online` at site U
    #: modulo the number of sites throughout.
    bulk_users: int
    #: In order of time.
    actions: tuple[Action, ...]
    stranded: tuple[Stranded, ...] = ()
    #: Whether a device stays at a site that sends it away. Otherwise it tries one after the other.
    pinned: bool = False
    #: The least and the most time that a device takes to notice that its site has stopped.
    notice_ms: tuple[int, int] = (0, 0)

    @property
    def watched_sites(self) -> list[int]:
        """The sites whose watchers are judged."""
        return watched_sites(self.layout, self.faults)

    @property
    def fault_ms(self) -> int:
        """The start of the first fault."""
        return min(fault.start_ms for fault in self.faults)

    @property
    def heal_ms(self) -> int | None:
        """The end of the last fault, or None if a fault never ends."""
        ends = [fault.end_ms for fault in self.faults if fault.end_ms is not None]
        return max(ends) if len(ends) == len(self.faults) else None

    @property
    def starting(self) -> list[tuple[int, int]]:
        """The times that the promise allows after a machine has returned.

        One also returns from a long cut off its zone's head, since Ray then starts its node anew.
        """
        size = self.layout.zone_size
        return [
            (one.end_ms, one.end_ms + SETTLED_MS)
            for one in self.faults
            if one.end_ms is not None
            for loses_head in [any(min(link) == max(link) // size * size for link in one.links)]
            for is_long in [one.end_ms - one.start_ms >= _RAY_WAITS_MS]
            if one.kind.stops_site or (one.kind is SiteFaultKind.CUT and loses_head and is_long)
        ]


def watched_sites(layout: Layout, faults: Sequence[SiteFault]) -> list[int]:
    """Return the sites that outlast these faults, or return from them."""
    lost = {fault.site for fault in faults if fault.kind.is_loss_of_site and fault.end_ms is None}
    return [site for site in range(layout.sites) if site not in lost]


def site_name(site: int) -> str:
    """Return the letter of a site."""
    return ascii_lowercase[site]


def user_name(user: int) -> str:
    """Return the id of a user."""
    return f"u{user}"


# What a driver observed while it played a schedule.

#: The longest interval between two samples of the traffic.
TRAFFIC_STEP_MS: Final = 100
#: Receives the name of a driver's current step, and the share of that step that is done.
Progress = Callable[[str, float], None]
#: The step in which a driver plays the schedule. All other steps are setup.
PLAYING: Final = "playing"


class Belief(msgspec.Struct, frozen=True, gc=False):
    """A change in what the watcher at a site shows for a user."""

    at_ms: int
    site: int
    user: int
    shown: Status
    #: The mechanism behind it, as a clause that a report quotes if the belief is wrong: "the key
    #: expired in the store after 30 s without a refresh". It names no user, site or moment, so
    #: that equal causes can be counted.
    why: str


class Served(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A server has accepted a device, or the device has lost it. After a sign-in it has none."""

    at_ms: int
    user: int
    device: int
    is_served: bool
    #: The site that has accepted it, if the system says so.
    site: int | None = None


class History(msgspec.Struct, frozen=True, kw_only=True):
    """The output of one run of one strategy."""

    #: In order of time. At time 0 every site shows the schedule's initial state, and a belief only
    #: gives its mechanism. All later beliefs are changes.
    beliefs: list[Belief]
    #: (time, bytes of encoded frames that sites have sent to other sites since time 0), in order of
    #: time. Frames that a fault drops count too.
    traffic: list[tuple[int, int]]
    #: Evidence that the faults took effect: the frames, packets or connections that they hit.
    fault_hits: int
    #: The users loaded in bulk that some site does not store as online at the end.
    bulk_lost: int = 0
    #: What a real system says that it is.
    version: str = ""
    #: In order of time; None if the system does not report it.
    service: list[Served] | None = None
    #: Only of ours: how long it promises to wait for a device that has lost its server.
    patience_ms: int | None = None
    #: Beyond those of the schedule: the devices that had been sent to a site that then stopped.
    stranded: tuple[Stranded, ...] = ()


class FellBehind(Unavailable):
    """A run in real time has missed its schedule, so its history would prove nothing."""


class StrategyFailed(Exception):
    """A user's strategy or adapter has failed, so there is no history.

    `calls` are the lines of the strategy's file that led there, or the adapter's standard error.
    """

    def __init__(self, error: str, calls: list[str]) -> None:
        super().__init__(error)
        self.calls = calls

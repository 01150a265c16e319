"""Translates between a schedule and our service, for the simulated and the real drivers alike.

It maps sites to processes and faults to pairs of processes, and reads status frames as beliefs.
"""

from collections.abc import Mapping
from itertools import product
from typing import Final

from presence_actors.config import ClusterConfig, Knobs
from presence_actors.core.ids import NodeName, ZoneId
from presence_actors.core.values import LeaveReason
from presence_actors.core.vocabulary import StatusFrame, UserStatus
from presence_actors.lab.experiments.definition import Strategy
from presence_actors.lab.experiments.schedule import (
    Belief,
    DeviceKey,
    Form,
    Layout,
    Schedule,
    Served,
    SiteFault,
    SiteFaultKind,
    Status,
    site_name,
    user_name,
)
from presence_actors.lab.sim.shape import SimConfig

_PRESENT: Final = {
    UserStatus.ONLINE: Status.ONLINE,
    UserStatus.AWAY: Status.AWAY,
    UserStatus.DND: Status.DND,
}
_WHY_OFFLINE: Final[dict[str | None, str]] = {
    None: "the replica stored no entry of the user",
    LeaveReason.LEFT: "the newest record that had reached the replica was a sign-off",
    LeaveReason.TIMEOUT: (
        "a gateway ended the session after its grace period, and no newer entry had reached the "
        "replica"
    ),
    LeaveReason.GATEWAY_LOST: "a replica ended the sessions of a gateway that stayed silent",
}


def zones_of(layout: Layout) -> tuple[ZoneId, ...]:
    """Return the zones of a layout. The others join the first."""
    count = layout.sites if layout.form is Form.ZONES else layout.zones
    return tuple(ZoneId(site_name(site)) for site in range(count))


def cluster_config(layout: Layout, knobs: Knobs, zone: str = "a") -> ClusterConfig:
    """Return the shape and settings of one zone."""
    count = layout.nodes * layout.zone_size
    if layout.form is Form.MACHINES:
        return ClusterConfig(zone=zone, nodes=count, replicas=min(2, count), knobs=knobs)
    if layout.form is Form.GATEWAYS:
        return SimConfig(zone=zone, workers=count, gateways=count, replicas=count, knobs=knobs)
    return ClusterConfig(zone=zone, nodes=count, replicas=count, knobs=knobs)


def processes_of(layout: Layout, site: int) -> list[NodeName]:
    """Return the gateways and workers of a site. A separate worker N counts to site N."""
    zone, place = divmod(site, layout.zone_size)
    indices = range(place * layout.nodes, (place + 1) * layout.nodes)
    return [NodeName(f"{site_name(zone)}/{role}{index}") for index in indices for role in "gw"]


def gateway_of(layout: Layout, site: int, user: int = 0) -> NodeName:
    """Return the gateway that serves a user at a site. The watcher has the gateway of user 0.

    >>> gateway_of(Layout(sites=2, form=Form.ZONES, nodes=2), 1, 7)
    'b/g1'
    """
    gateways = processes_of(layout, site)[::2]
    return gateways[user % len(gateways)]


def impaired_pairs(layout: Layout, fault: SiteFault) -> list[tuple[NodeName, NodeName]]:
    """Return the (sender, receiver) pairs of processes that a fault affects."""
    if fault.kind is SiteFaultKind.GATEWAY_CUT and fault.site is not None:
        gateway = gateway_of(layout, fault.site)
        workers = [processes_of(layout, site)[1] for site in range(layout.sites)]
        return [pair for worker in workers for pair in ((gateway, worker), (worker, gateway))]
    return [
        pair
        for sender, receiver in fault.links
        for pair in product(processes_of(layout, sender), processes_of(layout, receiver))
    ]


def watcher_name(site: int) -> str:
    """Return the user id of a site's watcher."""
    return f"watcher-{site_name(site)}"


def read_status(frame: StatusFrame) -> tuple[Status, str]:
    """Return the status that a frame shows, and the mechanism behind it."""
    if frame.status is UserStatus.UNREACHABLE:
        return Status.DOUBT, "the replica or the gateway of the user's entry was silent"
    if frame.status is UserStatus.UNKNOWN:
        return Status.DOUBT, "no synced replica had answered the gateway"
    if frame.status is UserStatus.OFFLINE:
        other = f"the session had ended with the reason {frame.reason}"
        why = _WHY_OFFLINE.get(frame.reason, other)
        if frame.as_of is None:
            return Status.OFFLINE, why
        return Status.MARKED_OFFLINE, f"{why}, while a part of the cluster was silent"
    if frame.as_of is not None:
        return Status.DOUBT, "a silent part of the cluster might have had a newer entry"
    return _PRESENT[frame.status], "the newest entry that had reached the replica had this status"


class Route:
    """Leads the connections of one device to sites, by the rule that holds for every system.

    A device stays at its site through a lost connection, since the schedule decides when it notices
    a dead server. Once it has been sent away, each new connection goes to the next site.
    """

    def __init__(self, schedule: Schedule, site: int) -> None:
        self._schedule, self.site = schedule, site
        self._is_searching = False

    def move(self, site: int) -> None:
        """Follow an action of the schedule."""
        self.site, self._is_searching = site, False

    def note_sent_away(self) -> None:
        """Take note that a server has refused the device, or told it to leave."""
        self._is_searching = not self._schedule.pinned

    def dial(self) -> int:
        """Return the site of a new connection."""
        self.site = (self.site + self._is_searching) % self._schedule.layout.sites
        return self.site


class Recorder:
    """Collects the changes in what the sites' watchers show, and in which devices are served.

    Before `start`, it only tracks their state.
    """

    def __init__(self, schedule: Schedule, strategy: Strategy | None = None) -> None:
        self.beliefs: list[Belief] = []
        self.service: list[Served] = []
        self._acts_on_goodbye = strategy is Strategy.OURS_GOODBYE
        self._numbers = {user_name(user): user for user in range(len(schedule.initial))}
        self._initial = [Status.OFFLINE if at is None else Status.ONLINE for at in schedule.initial]
        #: By site and user.
        self._shown = {site: [Status.DOUBT] * len(self._initial) for site in schedule.watched_sites}
        self._closed: set[int] = set()
        #: {a device that is served: by which site, if that is known}.
        self.serving: dict[DeviceKey, int | None] = {}
        #: The (site, user) whose app has seen her present, and has not acted since.
        self._present: set[tuple[int, int]] = set()
        self.is_started = False

    @property
    def users(self) -> list[str]:
        """The ids of the users to watch."""
        return list(self._numbers)

    @property
    def shows_initial(self) -> bool:
        """Whether every site shows the schedule's initial state."""
        return all(shown == self._initial for shown in self._shown.values())

    def start(self) -> None:
        """Begin to record, with all that differs from the initial state."""
        self.is_started = True
        self.beliefs += [
            Belief(0, site, user, shown, "the site did not show the initial users")
            for site, users in self._shown.items()
            for user, shown in enumerate(users)
            if shown is not self._initial[user]
        ]
        self.service += [
            Served(0, *key, is_served=True, site=self.serving[key]) for key in sorted(self.serving)
        ]

    def close(self, at_ms: int, site: int) -> None:
        """End the watcher of a lost site. Until `open`, the site can tell nothing."""
        for user in self._numbers.values():
            self.note_shown(at_ms, site, user, Status.DOUBT, "the site was down")
        self._closed.add(site)

    def open(self, site: int) -> None:
        """Record a site again, for a new watcher."""
        self._closed.discard(site)

    def note(self, at_ms: int, site: int, frame: StatusFrame) -> None:
        """Record a status that a site's watcher shows, if it is a change."""
        user, (shown, why) = self._numbers[frame.user], read_status(frame)
        is_goodbye = shown.is_offline and frame.reason == LeaveReason.LEFT
        if self._acts_on_goodbye and is_goodbye and (site, user) in self._present:
            self.note_shown(at_ms, site, user, Status.OFFLINE, "the app acted on a goodbye")
        self.note_shown(at_ms, site, user, shown, why)

    def note_shown(self, at_ms: int, site: int, user: int, shown: Status, why: str) -> None:
        """Like `note`, for a watcher of any system. A site that is not watched is ignored."""
        if site not in self._shown or site in self._closed or shown is self._shown[site][user]:
            return
        self._shown[site][user] = shown
        if shown is Status.OFFLINE:
            self._present.discard((site, user))
        elif not shown.is_doubt:
            self._present.add((site, user))
        if self.is_started:
            self.beliefs.append(Belief(at_ms, site, user, shown, why))

    def note_all(self, at_ms: int, site: int, statuses: Mapping[str, StatusFrame]) -> None:
        """Record a watcher's whole state, as after a change of its connection."""
        for frame in statuses.values():
            self.note(at_ms, site, frame)

    def note_served(self, at_ms: int, key: DeviceKey, site: int | None, *, is_served: bool) -> None:
        """Record that the server of a site has accepted a device, or the device has lost it."""
        if is_served:
            self.serving[key] = site
        else:
            self.serving.pop(key, None)
        if self.is_started:
            self.service.append(Served(at_ms, *key, is_served, self.serving.get(key)))

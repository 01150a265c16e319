"""The work that `presence bench` gives to every system."""

from typing import Final

import msgspec

from presence_actors.config import Knobs

P99_MS_MAX: Final = 250.0
#: The limit per client and second. Beyond it, a service that keeps up would merge changes too.
_CHANGES_PER_CLIENT_MAX: Final = 4
_HEARTBEATS_PER_SECOND_MAX: Final = 5_000


class Plan(msgspec.Struct, frozen=True, kw_only=True):
    """The size and the duration of each section of the busy rooms."""

    seed: int = 0
    clients: int = 5_000
    room_size: int = 20
    #: Whether clients send their room messages, in place of changing their meta.
    sends_messages: bool = False
    heartbeat_s: float = Knobs().heartbeat_ms / 1_000
    #: Changes per second, in ascending order.
    rates: tuple[float, ...] = (200.0, 500.0, 2_000.0)
    #: The duration of a section at one rate.
    seconds: float = 6.0
    #: The duration of every other section, and of a step of the search.
    short_s: float = 3.0
    #: Whether to measure silent clients, which takes another start and a heartbeat interval.
    silent: bool = True
    #: Additional clients in large rooms, where deliveries outweigh the rest of a change's cost.
    large_clients: int = 1_000
    large_room_size: int = 200
    large_rate: float = 100.0
    #: The most steps of the search for the highest rate.
    search_steps: int = 5
    #: How long a wrong state may last without a delivery.
    patience_s: float = 10.0
    #: The load ends this long after the start of the run. None for no limit.
    run_s_max: float | None = None

    @property
    def rate_max(self) -> float:
        """The highest rate that the clients can send."""
        return float(self.clients * _CHANGES_PER_CLIENT_MAX)

    @property
    def short_heartbeat_s(self) -> float:
        """The heartbeat interval of the section that measures heartbeats."""
        return max(min(1.0, self.short_s), self.clients / _HEARTBEATS_PER_SECOND_MAX)


FULL: Final = Plan()
QUICK: Final = Plan(
    clients=2_000,
    rates=(200.0, 2_000.0),
    seconds=2.0,
    short_s=2.0,
    silent=False,
    search_steps=3,
    run_s_max=270.0,
)
#: For systems that take turns. They get no large rooms, search or silent clients.
FULL_ALTERNATING: Final = Plan(clients=1_000, rates=(50.0, 200.0, 500.0, 2_000.0), seconds=10.0)
QUICK_ALTERNATING: Final = msgspec.structs.replace(FULL_ALTERNATING, seconds=0.5, short_s=0.5)


class Turns(msgspec.Struct, frozen=True, kw_only=True):
    """The sections in which running systems take turns, and how often."""

    #: The "changes" are messages if the plan says so.
    parts: tuple[str, ...] = ("idle", "changes", "heartbeats")
    runs: int = 3
    #: Heartbeats per second, of all clients together.
    heartbeat_rate: float = 4_000.0


class DayPlan(msgspec.Struct, frozen=True, kw_only=True):
    """The users of the day, and the duration of each section."""

    #: The users that are online at any time. Friends are drawn from all accounts.
    users: int = 5_000
    accounts_per_user: int = 10
    friends: int = 100
    #: Whether one user is in every list, stays online, and changes status at this interval.
    celebrity: bool = False
    celebrity_interval_s: float = 5.0
    #: The servers of each system.
    nodes: int = 2
    #: Whether each server has one tenant, whose users watch and meet only each other.
    homes: bool = False
    room_size: int = 20
    #: The mean length of a session, and the mean time between a user's changes of status.
    session_s: float = 1_200.0
    change_interval_s: float = 600.0
    #: The share of sessions that end without `bye`.
    dropped_share: float = 0.3
    #: What clients announce in `hello`.
    caps: tuple[str, ...] = ("doubt", "statuses")
    #: Whether each user has a profile and an activity. Only our service has these.
    profiles: bool = False
    repeats: int = 1
    #: The pause after the start, and the part of the day that is not measured.
    warm_up_s: float = 2.0
    #: The measured part: one heartbeat interval.
    seconds: float = 25.0
    #: How long changes go on after the kill, and how long clients have to come back.
    storm_s: float = 10.0
    back_s_max: float = 120.0
    #: The shortest watch after the kill, and after the last client is back.
    watch_s: float = 0.0
    calm_s: float = 5.0
    #: How long a wrong state may last. It exceeds the grace period of a dead gateway's sessions.
    patience_s: float = 90.0
    #: A step of the search for the capacity.
    rush_s: float = 6.0

    @property
    def events_per_s(self) -> float:
        """The changes and new sessions of all users."""
        return self.users / self.change_interval_s + self.users / self.session_s


#: The watch outlasts the wait for a user who has vanished with the server.
FULL_DAY: Final = DayPlan(watch_s=120.0)
QUICK_DAY: Final = DayPlan(
    users=1_000, seconds=8.0, dropped_share=0.0, storm_s=3.0, calm_s=2.0, rush_s=1.0
)


class GrowthPlan(msgspec.Struct, frozen=True, kw_only=True):
    """Clusters whose users and events grow with their nodes. An event is a change or a session."""

    seed: int = 0
    nodes: tuple[int, ...] = (1, 2, 4, 8)
    #: The values of `DayPlan.homes`.
    routings: tuple[bool, ...] = (False, True)
    #: For each node: its users, and its events per second, which are near its limit.
    users: int = 600
    rate: float = 400.0
    friends: int = 100
    #: A few users stand for many, so their sessions are short. As with real ones, a gateway follows
    #: an unused topic for a few hundredths of a session.
    linger_ms: int = 50
    repeats: int = 1
    #: How long each cluster is measured.
    simulated_s: float = 1.5
    real_s: float = 12.0

    def day(self, nodes: int, *, homes: bool) -> DayPlan:
        """Return the users of one cluster."""
        return DayPlan(users=nodes * self.users, nodes=nodes, homes=homes, friends=self.friends)

    def slow(self, nodes: int) -> int:
        """Return by what factor real nodes are slowed, so that all fit one core with their load."""
        return 3 * nodes


QUICK_GROWTH: Final = GrowthPlan(nodes=(2, 4), users=100, simulated_s=0.3, real_s=2.0)

"""Defines what a model implements: one site, with its sessions and its watcher."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Iterable

from presence_actors.experiments.history import Belief
from presence_actors.experiments.schedule import Status
from presence_actors.experiments.strategies.sessions import Session
from presence_actors.experiments.strategies.world import World

__all__ = ["Site"]


class Site(ABC):
    """Replicates the sessions of its own devices, and shows the users of all sites."""

    def __init__(self, world: World, number: int) -> None:
        self.world = world
        self.number = number
        #: The live users.
        self.users = range(len(world.schedule.initial))
        self._shown = [Status.OFFLINE for _ in self.users]

    @abstractmethod
    def on_session(self, session: Session) -> None:
        """Handle a session that began, resumed, changed its status or ended at this site."""

    def on_heartbeat(self, session: Session) -> None:  # noqa: B027  # optional
        """Handle a heartbeat of a device at this site. Its lease is already renewed."""

    @abstractmethod
    def belief(self, user: int) -> tuple[Status, str]:
        """Return the status to show for a user, and the mechanism behind it (`Belief.why`)."""

    @abstractmethod
    def missing_bulk_users(self) -> Iterable[int]:
        """Return the users loaded in bulk that this site does not store as online."""

    def publish(self, users: Iterable[int]) -> None:
        """Show the watcher the net changes of these users."""
        for user in users:
            status, why = self.belief(user)
            if status is not self._shown[user]:
                self._shown[user] = status
                self.world.beliefs.append(Belief(self.world.now, self.number, user, status, why))

"""Reaches the actors of one zone through Ray, and keeps its state folder up to date."""

from __future__ import annotations

import contextlib
import time
from typing import TYPE_CHECKING, Any, Final

import ray
from msgspec.structs import replace
from ray.exceptions import RayError

from presence_actors.actors.directory import (
    SUPERVISOR,
    Change,
    Description,
    Directory,
    Inspection,
    Overview,
    Role,
    Seat,
    actor_of,
    seats_in,
    seats_of,
)
from presence_actors.actors.health.diagnosis import (
    unread_records,
)
from presence_actors.actors.local import local_ray
from presence_actors.actors.local.ray_watchdog import RayWatchdog
from presence_actors.actors.local.state_folder import (
    ClusterState,
    StateFolder,
    command_for,
)
from presence_actors.actors.ray import actor_factory, connection
from presence_actors.actors.settings import Settings
from presence_actors.config import ClusterConfig
from presence_actors.errors import Unavailable, UsageError

if TYPE_CHECKING:
    from ray.actor import ActorHandle

CALL_SECONDS: Final = 3.0
#: The supervisor may wait for several actors, each with its own timeout, before it replies.
SUPERVISOR_SECONDS: Final = 10.0
POLL_SECONDS: Final = 0.2


class ZoneHandle:
    """The connection of this process to a zone."""

    def __init__(
        self, state: ClusterState, folder: StateFolder, watchdog: RayWatchdog | None = None
    ) -> None:
        self.state = state
        self.folder = folder
        self.watchdog = watchdog
        #: The wanted generation, as last ordered or learnt.
        self.generation = ""
        #: After `stop`: why the last backup is missing, if it is.
        self.missing_backup: str | None = None

    @property
    def config(self) -> ClusterConfig:
        """The cluster's configuration."""
        return self.state.config

    # Connecting.

    def connect(self) -> None:
        """Connect this process to the cluster. Raises the same errors as `attach`."""
        self.state.require_alive()
        self.open_connection()
        self.learn_config()

    def disconnect(self) -> None:
        """Disconnect this process. The cluster keeps running."""
        connection.close()

    def is_alive(self) -> bool:
        """Return whether the local Ray is running. An external Ray is assumed to be."""
        return self.state.is_alive()

    def open_connection(self) -> None:
        """Connect to the zone's Ray, whether or not the zone runs there."""
        ours = self.state.local_ray
        connection.open_to(
            self.state.address,
            zone=self.config.zone,
            settings={} if ours is None else local_ray.settings_of(self.folder.path),
        )

    # Inspecting.

    def descriptions(self) -> list[Description]:
        """Return the latest description that the supervisor has of each worker and gateway."""
        described: list[Description] = self.ask_supervisor("describe")
        return described

    def descriptions_or_empty(self) -> list[Description]:
        """Return `descriptions`, or none if the supervisor does not answer."""
        try:
            return self.descriptions()
        except Unavailable:
            return []

    def settings(self) -> Settings:
        """Return the settings that the cluster was started with, including secrets."""
        settings: Settings = self.ask_supervisor("settings")
        return settings

    def directory(self) -> Directory:
        """Return the supervisor's directory."""
        directory: Directory = self.ask_supervisor("directory")
        return directory

    def inspect(self) -> dict[str, Inspection | None]:
        """Return each seat's inspection by name (`worker-0`), or None if it does not respond."""
        return self.inspect_seats(self.seats())

    def unread(self) -> str | None:
        """Describe the shards that stay closed without an operator or a machine, if any."""
        reports = self.inspect_seats(self.seats("worker"), "report").values()
        if unread_records(reports, self.config) is None:
            return None
        return unread_records(reports, self.config, self.directory().backups)

    def change(self) -> Change | None:
        """Return the progress of the change that is under way, or None if there is none."""
        return self._overview().change

    def _overview(self) -> Overview:
        overview: Overview = self.ask_supervisor("overview")
        return overview

    # Keeping the state folder up to date.

    def learn_config(self) -> Overview:
        """Adopt the wanted configuration, and bring the state folder up to date after a change.

        Every command does this, since the one that ordered the change may have been interrupted.
        """
        overview = self._overview()
        self.generation = overview.generation
        self.state = replace(self.state, config=overview.config)
        if overview.change is None:
            self.state = replace(self.state, generation=overview.generation)
            if self.is_recorded() and self.folder.read() != self.state:
                self.record_change(self.settings(), with_key=True)
        return overview

    def record_change(self, settings: Settings, *, with_key: bool) -> None:
        """Write changed settings to the state folder, if that is this cluster's."""
        if not self.is_recorded():
            return
        urls = [one.url for one in self.descriptions_or_empty() if one.url is not None]
        # If the folder is locked, the cluster is stopping, or another command is recording it.
        with contextlib.suppress(UsageError), self.folder.locked():
            if self.is_recorded():
                self.record_secrets(settings, with_key=with_key)
                if urls:
                    self.folder.note_gateways(urls)
                self.folder.write(self.state)

    def is_recorded(self) -> bool:
        """Return whether the state folder is that of this cluster, and not of another machine's."""
        recorded = self.folder.read()
        return recorded is not None and recorded.address == self.state.address

    def record_secrets(self, settings: Settings, *, with_key: bool = True) -> None:
        """Write the secrets with which other commands join the cluster and sign tokens."""
        self.folder.write_link_secret(settings.link_secret.value)
        key = settings.token_key
        if with_key:
            self.folder.write_client_key(None if key is None else key.value)

    # Calling actors through Ray.

    def ask(
        self, seat: Seat, method: str, *arguments: object, timeout_s: float = CALL_SECONDS
    ) -> Any:  # noqa: ANN401
        """Call a method of a worker or a gateway, and return the result.

        Raises:
            Unavailable: The actor does not exist or does not respond.
        """
        actor: Any = self.require_actor(self.actor_of(seat))
        call = actor.ask.remote(seat, method, *arguments)
        with connection.translated(f"{seat.node_name} of cluster {self.config.zone}"):
            return ray.get(call, timeout=timeout_s)

    def seats(self, role: Role | None = None) -> list[Seat]:
        """Return the seats, also the separate ones of 0.5.0, so that these can stop in order."""
        if self.config.nodes:
            return seats_of(self.config, role)
        zone = self.config.zone
        seats = (seat for name in actor_factory.actor_names(zone) for seat in seats_in(name, zone))
        return sorted(seat for seat in seats if role in (None, seat.role))

    def actor_of(self, seat: Seat) -> str:
        """Return the name of the actor that hosts a seat."""
        return actor_of(seat) if self.config.nodes else seat.actor_name

    def ask_supervisor(self, method: str, *arguments: object) -> Any:  # noqa: ANN401
        """Call a method of the supervisor, and return the result. Raises like `ask`."""
        ask = getattr(self.require_actor(SUPERVISOR), method)
        with connection.translated(f"{SUPERVISOR} of cluster {self.config.zone}"):
            return ray.get(ask.remote(*arguments), timeout=SUPERVISOR_SECONDS)

    def tell_actors(self, method: str, *arguments: object) -> list[str]:
        """Have the supervisor change the directory. Return the actors that it has not reached."""
        unreached: list[str] = self.ask_supervisor(method, *arguments)
        return unreached

    def inspect_seats(
        self, seats: list[Seat], method: str = "inspect"
    ) -> dict[str, Inspection | None]:
        """Inspect seats side by side. A worker's `report` omits the digests of all its entries."""
        calls: dict[Seat, Any] = {}
        for seat in seats:
            handle: Any = self.find_actor(self.actor_of(seat))
            calls[seat] = None if handle is None else handle.ask.remote(seat, method)
        deadline = time.monotonic() + CALL_SECONDS
        inspections: dict[str, Inspection | None] = {}
        for seat, call in calls.items():
            inspections[seat.actor_name] = None
            with contextlib.suppress(RayError):
                if call is not None:
                    left = max(0.1, deadline - time.monotonic())
                    inspections[seat.actor_name] = ray.get(call, timeout=left)
        return inspections

    def has_supervisor(self) -> bool:
        """Return whether Ray has a supervisor of this zone."""
        return self.find_actor(SUPERVISOR) is not None

    def find_actor(self, name: str) -> ActorHandle[Any] | None:
        """Return an actor of this zone, if Ray has it."""
        try:
            return actor_factory.find_actor(name, self.config.zone)
        except ValueError:
            return None

    def require_actor(self, name: str) -> ActorHandle[Any]:
        """Return an actor of this zone, or raise `Unavailable`."""
        handle = self.find_actor(name)
        if handle is None and not actor_factory.actor_names(self.config.zone):
            raise Unavailable(
                what=f"cluster {self.config.zone} has ended: its Ray does not run it, as after the "
                f"loss of the head; start it with: {command_for(self.config.zone, 'up')}",
                where="",
            )
        if handle is None:
            raise Unavailable(what=f"there is no {name}", where=f"cluster {self.config.zone}")
        return handle

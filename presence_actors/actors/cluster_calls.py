"""Asks the actors of a running cluster through Ray. Every call blocks for a bounded time."""

import time
from typing import TYPE_CHECKING, Any, Final

import ray
from ray.exceptions import RayError, RayTaskError

from presence_actors.actors import actor_factory, connection
from presence_actors.actors.directory import (
    SUPERVISOR,
    Description,
    Directory,
    Inspection,
    LinkSample,
    Seat,
    actor_of,
    seats_of,
)
from presence_actors.actors.inspections import restart_wait
from presence_actors.actors.preconditions import (
    older_release_error,
)
from presence_actors.actors.settings import Settings
from presence_actors.actors.state_folder import ClusterState, StateFolder, command_for
from presence_actors.actors.zone_join import Contact
from presence_actors.config import ClusterConfig
from presence_actors.errors import Unavailable

if TYPE_CHECKING:
    from ray.actor import ActorHandle

CALL_SECONDS: Final = 3.0
#: The supervisor may wait for several actors, each with its own timeout, before it replies.
_SUPERVISOR_SECONDS: Final = 10.0


class ClusterCalls:
    """The part of `Cluster` that reads from its actors."""

    def __init__(self, state: ClusterState, folder: StateFolder) -> None:
        self._state = state
        self._folder = folder

    @property
    def config(self) -> ClusterConfig:
        """The cluster's configuration."""
        return self._state.config

    @property
    def gateway_urls(self) -> list[str]:
        """The URLs of the gateways that are listening for clients."""
        return [
            description.url for description in self.descriptions() if description.url is not None
        ]

    @property
    def link_addresses(self) -> list[str]:
        """The addresses of the workers' peer links. Another zone can join at any of them."""
        return [
            f"{description.link_address[0]}:{description.link_address[1]}"
            for description in self.descriptions()
            if description.role == "worker" and description.link_address is not None
        ]

    @property
    def unreached(self) -> dict[str, str]:
        """The addresses in `config.join` that have no open link, each with the reason."""
        return Contact(self.config, self.descriptions()).missing()

    def descriptions(self) -> list[Description]:
        """Return the latest description that the supervisor has of each worker and gateway."""
        described: list[Description] = self._ask_supervisor("describe")
        return described

    def settings(self) -> Settings:
        """Return the settings that the cluster was started with, including secrets."""
        settings: Settings = self._ask_supervisor("settings")
        return settings

    def directory(self) -> Directory:
        """Return the supervisor's directory."""
        directory: Directory = self._ask_supervisor("directory")
        return directory

    def inspect(self) -> dict[str, Inspection | None]:
        """Return each seat's inspection by name (`worker-0`), or None if it does not respond."""
        return self._inspect_seats(seats_of(self.config))

    def restart_wait(self) -> str | None:
        """Describe the gateways' wait for the clients of an earlier run, if they are waiting."""
        gateways = [seat for seat in seats_of(self.config) if seat.role == "gateway"]
        return restart_wait(self._inspect_seats(gateways).values())

    def sample_links(self) -> list[LinkSample]:
        """Return the counters of each seat's links. Raises the same errors as `ask`."""
        return [self.ask(seat, "sample_links") for seat in seats_of(self.config)]

    def ask(self, seat: Seat, method: str, *arguments: object) -> Any:  # noqa: ANN401
        """Call a method of a worker or a gateway, and return the result.

        Raises:
            Unavailable: The actor does not exist or does not respond.
            UsageError: An older release started the cluster.
        """
        ask = getattr(self._require(actor_of(self.config, seat)), "ask", None)
        if ask is None:
            raise older_release_error(self.config.zone)
        call = ask.remote(seat, method, *arguments)
        with connection.translated(f"{seat.node_name} of cluster {self.config.zone}"):
            return ray.get(call, timeout=CALL_SECONDS)

    def supervisor_process_id(self) -> int:
        """Return the process id of the supervisor's current incarnation."""
        process_id: int = self._ask_supervisor("process_id")
        return process_id

    def _descriptions_or_empty(self) -> list[Description]:
        try:
            return self.descriptions()
        except Unavailable:
            return []

    def _inspect_seats(
        self, seats: list[Seat], method: str = "inspect"
    ) -> dict[str, Inspection | None]:
        """Inspect seats side by side. A worker's `report` omits the digests of all its entries."""
        calls: dict[Seat, Any] = {}
        for seat in seats:
            handle = self._find(actor_of(self.config, seat))
            calls[seat] = None if handle is None else _inspect(handle, seat, method)
        deadline = time.monotonic() + CALL_SECONDS
        inspections: dict[str, Inspection | None] = {}
        for seat, call in calls.items():
            inspections[seat.actor_name] = None
            try:
                if call is not None:
                    left = max(0.1, deadline - time.monotonic())
                    inspections[seat.actor_name] = ray.get(call, timeout=left)
            except RayError as error:
                if isinstance(error, RayTaskError) and method != "inspect":  # An earlier release.
                    inspections |= self._inspect_seats([seat])
        return inspections

    def _find(self, name: str) -> "ActorHandle[Any] | None":
        try:
            return actor_factory.find_actor(name, self.config.zone)
        except ValueError:
            return None

    def _require(self, name: str) -> "ActorHandle[Any]":
        handle = self._find(name)
        if handle is None and not actor_factory.actor_names(self.config.zone):
            raise Unavailable(
                what=f"cluster {self.config.zone} has ended: its Ray does not run it, as after the "
                f"loss of the head; start it with: {command_for(self.config.zone, 'up')}",
                where="",
            )
        if handle is None:
            raise Unavailable(what=f"there is no {name}", where=f"cluster {self.config.zone}")
        return handle

    def _ask_supervisor(self, method: str, *arguments: object) -> Any:  # noqa: ANN401
        ask = getattr(self._require(SUPERVISOR), method, None)
        if ask is None:
            raise older_release_error(self.config.zone)
        with connection.translated(f"{SUPERVISOR} of cluster {self.config.zone}"):
            return ray.get(ask.remote(*arguments), timeout=_SUPERVISOR_SECONDS)


def _inspect(handle: Any, seat: Seat, method: str) -> Any:  # noqa: ANN401  # Ray's types
    """Start inspecting a seat. An actor of a release without nodes has one seat and no `ask`."""
    return handle.ask.remote(seat, method) if hasattr(handle, "ask") else handle.inspect.remote()

"""Starts, inspects and stops a cluster, and injects faults into it.

Used by the command line, the demo, benchmarks and tests. Every call blocks for a bounded time; in
an event loop, use `asyncio.to_thread`. A process can be connected to only one Ray at a time.
"""

import contextlib
import os
import secrets
import signal
import time
from collections.abc import Sequence
from itertools import product
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, Self

import msgspec
import ray
from ray.exceptions import RayError

from presence_actors.actors import actor_factory, connection, local_ray
from presence_actors.actors.directory import (
    SUPERVISOR,
    Description,
    Directory,
    Fault,
    FaultKind,
    Inspection,
    Seat,
    actor_of,
    find_node,
    seats_of,
)
from presence_actors.actors.idle_machines import collect_files
from presence_actors.actors.inspections import has_clients
from presence_actors.actors.preconditions import (
    already_running,
    older_release_error,
    require_free_ports,
    require_none_running,
    require_usable_certificate,
    require_usable_data,
    require_valid_edge,
    require_valid_webhook,
)
from presence_actors.actors.ray_version import require_ray
from presence_actors.actors.ray_watchdog import RayWatchdog
from presence_actors.actors.readiness import (
    READY_SECONDS,
    START_SECONDS,
    Progress,
    wait_until_ready,
)
from presence_actors.actors.settings import Secret, Settings
from presence_actors.actors.state_folder import ClusterState, StateFolder, command_for
from presence_actors.actors.zone_join import Contact
from presence_actors.actors.zone_secret import find_secret
from presence_actors.config import ClusterConfig
from presence_actors.core.ids import NodeName, zone_of
from presence_actors.core.instants import WallMs
from presence_actors.errors import PresenceError, Unavailable, UsageError
from presence_actors.runtime.clock import SystemClock

if TYPE_CHECKING:
    from ray.actor import ActorHandle

_CALL_SECONDS: Final = 3.0
#: The supervisor may wait for several actors, each with its own timeout, before it replies.
_SUPERVISOR_SECONDS: Final = 10.0
_LINK_SECRET_BYTES: Final = 32


class Cluster:
    """Controls the cluster of one zone. Create it with `start` or `attach`."""

    def __init__(
        self, state: ClusterState, folder: StateFolder, watchdog: RayWatchdog | None = None
    ) -> None:
        self._state = state
        self._folder = folder
        self._watchdog = watchdog

    @classmethod
    def start(  # noqa: PLR0913  # once per cluster, from configuration
        cls,
        config: ClusterConfig,
        *,
        state_dir: Path,
        address: str | None = None,
        link_secret: bytes | None = None,
        token_key: bytes | None = None,
        old_token_key: bytes | None = None,
        allowed_origins: Sequence[str] = (),
        webhook_key: bytes | Sequence[bytes] | None = None,
        wait: bool = True,
        timeout_s: float = START_SECONDS,
        tied: bool = False,
        progress: Progress = lambda _stage: None,
    ) -> Self:
        """Start a cluster. It outlives this process unless `tied` is set.

        A cluster that joins another zone (`config.join`) needs that zone's secret. It waits briefly
        for a link, and starts anyway if the zone does not respond (see `unreached`).

        Args:
            config: The cluster's configuration.
            state_dir: The state folder of this zone.
            address: A running Ray to use, `HOST:PORT` or `auto`. None starts a local Ray.
            link_secret: Authenticates peer links. Defaults to a new secret or, with `config.join`,
                to that of the joined zone, which must then have its state folder next to
                `state_dir`.
            token_key: The key that client tokens are signed with.
            old_token_key: A second such key, which is accepted during a change.
            allowed_origins: Web origins that may connect, in addition to the gateways' own.
            webhook_key: Signs webhooks (`config.webhook`). Several keys each sign every request.
            wait: Whether to wait until all gateways are ready.
            timeout_s: Time limit for the whole start.
            tied: Whether the local Ray stops when this process exits or crashes. Still call `stop`
                before a normal exit.
            progress: Called with a short description of what the start is waiting for.

        Raises:
            PresenceError: The cluster cannot start, or the joined zone refuses it. Nothing is left
                running.
        """
        require_ray()
        config.check()
        if link_secret is None and config.join:
            link_secret = find_secret(config, state_dir.parent)
        require_valid_edge(config, token_key, allowed_origins, old_token_key)
        webhook_keys = [webhook_key] if isinstance(webhook_key, bytes) else webhook_key or ()
        require_valid_webhook(config, webhook_keys)
        folder = StateFolder(state_dir)
        data_folder = folder.data_folder(config)
        require_usable_data(data_folder, config.zone)
        with folder.locked():
            require_none_running(folder)
            if address is None:
                require_usable_certificate(config)
                require_free_ports(config)
            watchdog = RayWatchdog(state_dir) if address is None else None
            deadline = time.monotonic() + timeout_s
            try:
                ours = None
                if watchdog is not None:
                    ours = local_ray.start(
                        state_dir,
                        on_spawn=watchdog.watch,
                        on_wait=lambda: progress("Ray"),
                        timeout_s=timeout_s,
                    )
                address = address if ours is None else ours.address
                state = ClusterState(config=config, address=str(address), local_ray=ours)
                cluster = cls(state, folder, watchdog)
                settings = Settings(
                    config=config,
                    link_secret=Secret(link_secret or secrets.token_bytes(_LINK_SECRET_BYTES)),
                    token_key=None if token_key is None else Secret(token_key),
                    old_token_key=None if old_token_key is None else Secret(old_token_key),
                    allowed_origins=tuple(allowed_origins),
                    webhook_keys=tuple(map(Secret, webhook_keys)),
                    ended=folder.read_end(),
                    data_folder=None if data_folder is None else str(data_folder),
                )
                cluster._begin(settings, progress)
                if wait:
                    cluster._wait_or_end(progress, timeout_s=deadline - time.monotonic())
            except BaseException:
                _release(watchdog)
                folder.forget()
                raise
            if not tied:
                _release(watchdog)
        return cluster

    @classmethod
    def find(cls, zone: str, *, state_dir: Path, address: str | None = None) -> Self:
        """Look up a cluster that was started earlier, running or not, without connecting to it.

        Args:
            zone: The zone's name.
            state_dir: The state folder of this zone.
            address: The address of its Ray, if the cluster was started from another machine.

        Raises:
            UsageError: No cluster is recorded in `state_dir`, and no address is given.
        """
        require_ray()
        folder = StateFolder(state_dir)
        state = folder.read()
        if state is None and address is None:
            raise UsageError(
                f"no cluster {zone} is running here",
                remedy=f"start one with: {command_for(zone, 'up')}",
            )
        if state is None or (address is not None and address != state.address):
            config = ClusterConfig(zone=zone)
            state = ClusterState(config=config, address=str(address), local_ray=None)
        return cls(state, folder)

    @classmethod
    def attach(cls, zone: str, *, state_dir: Path, address: str | None = None) -> Self:
        """Connect to a running cluster. Takes the same arguments as `find`.

        Raises:
            UsageError: There is no such cluster.
            Unavailable: Its Ray does not respond.
        """
        cluster = cls.find(zone, state_dir=state_dir, address=address)
        cluster.connect()
        return cluster

    def connect(self) -> None:
        """Connect this process to the cluster. Raises the same errors as `attach`."""
        ours = self._state.local_ray
        if ours is not None and not local_ray.is_running(ours):
            raise UsageError(
                f"cluster {self.config.zone} was started here, but its Ray is gone",
                remedy=f"clean up with: {command_for(self.config.zone, 'down')}",
            )
        self._connect()
        self._learn_config()

    def disconnect(self) -> None:
        """Disconnect this process. The cluster keeps running."""
        connection.close()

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

    def _inspect_seats(self, seats: list[Seat]) -> dict[str, Inspection | None]:
        calls: dict[str, Any] = {}
        for seat in seats:
            handle = self._find(actor_of(self.config, seat))
            calls[seat.actor_name] = None if handle is None else _inspect(handle, seat)
        deadline = time.monotonic() + _CALL_SECONDS
        inspections: dict[str, Inspection | None] = {}
        for name, call in calls.items():
            inspections[name] = None
            with contextlib.suppress(RayError):
                if call is not None:
                    left = max(0.1, deadline - time.monotonic())
                    inspections[name] = ray.get(call, timeout=left)
        return inspections

    def wait_ready(
        self, progress: Progress = lambda _stage: None, *, timeout_s: float = READY_SECONDS
    ) -> None:
        """Wait until all gateways are ready, then wait briefly for links to the joined zones.

        Raises:
            Unavailable: An actor is not ready within `timeout_s`.
            UsageError: An actor reports that it cannot start, or a joined zone refuses this one.
        """
        wait_until_ready(self.config, self._descriptions_or_empty, progress, timeout_s=timeout_s)

    def kill_worker(self, index: int, *, hard: bool = False) -> None:
        """Kill a worker's process through Ray, or with SIGKILL if `hard`. Ray restarts it.

        The worker and the gateway of a node share their process, so both die.
        """
        self._kill(Seat(self.config.zone, "worker", index), hard=hard)

    def kill_gateway(self, index: int, *, hard: bool = False) -> None:
        """Kill a gateway's process, like `kill_worker`."""
        self._kill(Seat(self.config.zone, "gateway", index), hard=hard)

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
            return ray.get(call, timeout=_CALL_SECONDS)

    def supervisor_process_id(self) -> int:
        """Return the process id of the supervisor's current incarnation."""
        process_id: int = self._ask_supervisor("process_id")
        return process_id

    def kill_supervisor(self) -> None:
        """Kill the supervisor's process. Ray restarts it."""
        ray.kill(self._require(SUPERVISOR), no_restart=False)

    def cut(self, source: str, target: str, *, one_way: bool = False) -> list[str]:
        """Silently drop all frames between two actors; if `one_way`, only those from `source`.

        Returns:
            The same as `inject`.

        Raises:
            UsageError: The cluster does not allow faults, or an actor does not exist.
        """
        return self.inject("cut", source, target, one_way=one_way)

    def inject(
        self,
        kind: FaultKind,
        source: str,
        target: str,
        *,
        one_way: bool = False,
        delay_ms: int = 0,
        loss: float = 0.0,
    ) -> list[str]:
        """Inject a fault. It lasts until `heal`, even if the actors restart.

        Returns:
            The actors that could not be reached. They receive the fault before they communicate
            with any peer again.
        """
        one, other = find_node(self.config, source), find_node(self.config, target)
        if one == other:
            raise UsageError(f"{source} and {target} are the same actor")
        if self.config.zone not in (zone_of(one), zone_of(other)):
            raise UsageError(f"neither {source} nor {target} is in zone {self.config.zone}")
        directions = [(one, other)] if one_way else [(one, other), (other, one)]
        return self._inject(
            [
                Fault(kind, source, target, delay_ms=delay_ms, loss=loss)
                for source, target in directions
            ]
        )

    def cut_zone(self, zone: str, workers: int) -> list[str]:
        """Silently drop all frames between this zone's workers and another's, until `heal`.

        Args:
            zone: The other zone.
            workers: The number of workers in that zone.

        Returns:
            The same as `inject`.
        """
        if zone == self.config.zone:
            raise UsageError(
                f"zone {zone} cannot be partitioned from itself", remedy="name two zones"
            )
        ours = [seat.node_name for seat in seats_of(self.config) if seat.role == "worker"]
        theirs = [NodeName(f"{zone}/w{index}") for index in range(workers)]
        directions = [*product(ours, theirs), *product(theirs, ours)]
        return self._inject([Fault("cut", source, target) for source, target in directions])

    def _inject(self, faults: list[Fault]) -> list[str]:
        unreached: list[str] = self._ask_supervisor("inject", faults)
        return unreached

    def heal(self) -> list[str]:
        """Remove all faults. Return the actors that could not be reached, like `inject`."""
        unreached: list[str] = self._ask_supervisor("heal")
        return unreached

    def retire_zone(self, zone: str) -> list[str]:
        """Retire another zone: this zone reports its users as gone and stops waiting for it.

        Returns:
            The same as `inject`.

        Raises:
            UsageError: `zone` is this zone, or is unknown.
        """
        if zone == self.config.zone:
            raise UsageError(
                f"zone {zone} cannot retire itself", remedy="run this in another zone with --zone"
            )
        self._require_known(zone)
        unreached: list[str] = self._ask_supervisor("retire_zone", zone)
        return unreached

    def restore_zone(self, zone: str) -> list[str]:
        """Undo `retire_zone`. Returns and raises the same."""
        self._require_known(zone)
        unreached: list[str] = self._ask_supervisor("restore_zone", zone)
        return unreached

    def _require_known(self, zone: str) -> None:
        """Refuse an unknown zone, such as a mistyped name."""
        directory = self.directory()
        zones = sorted({*directory.retired, *(report.zone for report in directory.zones)})
        if zone not in zones:
            raise UsageError(
                f"zone {self.config.zone} knows no zone {zone}",
                remedy=f"choose one of {', '.join(zones)}"
                if zones
                else "no other zone has joined it",
            )

    def is_alive(self) -> bool:
        """Return whether the local Ray is running. An external Ray is assumed to be."""
        ours = self._state.local_ray
        return ours is None or local_ray.is_running(ours)

    def stop(self) -> None:
        """Stop the cluster and every process of its local Ray, and clean up after them.

        Raises:
            Unavailable: The Ray is external and does not respond, so the actors may still run.
        """
        with self._folder.locked():
            if self._state.local_ray is None:
                self._connect()
            self._folder.note_end(self._last_end())
            self._end()
            _release(self._watchdog)

    # Private methods.

    def _begin(self, settings: Settings, progress: Progress) -> None:
        try:
            self._connect()
            self._require_no_supervisor()
        except BaseException:
            # This call has created no actors yet, so existing ones belong to another cluster.
            self._end_local()
            raise
        try:
            self._create(settings, progress)
        except BaseException:
            self._end()
            raise

    def _wait_or_end(self, progress: Progress, *, timeout_s: float) -> None:
        try:
            self.wait_ready(progress, timeout_s=timeout_s)
        except BaseException:
            self._end()
            raise

    def _create(self, settings: Settings, progress: Progress) -> None:
        self._folder.write_link_secret(settings.link_secret.value)
        key = settings.token_key
        self._folder.write_client_key(None if key is None else key.value)
        self._folder.write(self._state)
        if settings.data_folder is not None:
            with connection.translated(f"a machine of cluster {self.config.zone}"):
                machines, folder = actor_factory.machines(), Path(settings.data_folder)
                collect_files(folder, self.config, machines, actor_factory.run_on)
        progress("the supervisor")
        actor_factory.create_supervisor(settings)

    def _require_no_supervisor(self) -> None:
        """Refuse to start if the Ray already hosts this zone, started from another machine."""
        if self._find(SUPERVISOR) is not None:
            raise already_running(self.config.zone)

    def _last_end(self) -> WallMs | None:
        """Return when clients lose this cluster: 0 if unknown, None if it has no clients."""
        ours = self._state.local_ray
        if ours is not None and not local_ray.is_running(ours):
            return self._folder.read_end()
        with contextlib.suppress(RayError, PresenceError):
            self._connect()
            # Ray would print a stack trace for the inspection of an older release's worker.
            gateways = [seat for seat in seats_of(self.config) if seat.role == "gateway"]
            if has_clients(self._inspect_seats(gateways).values()):
                return SystemClock().now().wall
        return None

    def _end(self) -> None:
        ours = self._state.local_ray
        if ours is None or local_ray.is_running(ours):
            with contextlib.suppress(RayError, PresenceError):
                self._connect()
                self._end_actors()
        self._end_local()

    def _end_local(self) -> None:
        connection.close()
        if self._state.local_ray is not None:
            local_ray.stop(self._state.local_ray)
        stored = self._folder.read()
        other = None if stored is None else stored.local_ray
        # Keep the state of another running cluster of this name. Otherwise it could not be stopped.
        if other is None or other == self._state.local_ray or not local_ray.is_running(other):
            self._folder.forget()

    def _end_actors(self) -> None:
        supervisor = self._find(SUPERVISOR)
        if supervisor is not None:
            # Stop the supervisor first. Otherwise it would re-create the killed actors.
            with contextlib.suppress(RayError):
                ray.get(supervisor.stop.remote(), timeout=2 * _CALL_SECONDS)
            ray.kill(supervisor, no_restart=True)
        for name in actor_factory.actor_names(
            self.config.zone
        ):  # The configuration may be unknown.
            handle = self._find(name)
            if handle is not None:
                ray.kill(handle, no_restart=True)

    def _connect(self) -> None:
        ours = self._state.local_ray
        connection.open_to(
            self._state.address,
            zone=self.config.zone,
            settings={} if ours is None else local_ray.settings_of(self._folder.path),
        )

    def _learn_config(self) -> None:
        config: ClusterConfig = self._ask_supervisor("config")
        self._state = msgspec.structs.replace(self._state, config=config)

    def _kill(self, seat: Seat, *, hard: bool) -> None:
        if not hard:
            ray.kill(self._require(actor_of(self.config, seat)), no_restart=False)
            return
        if self._state.local_ray is None:
            raise UsageError("only processes of a local Ray can be killed hard")
        description: Description = self.ask(seat, "describe")
        os.kill(description.process_id, signal.SIGKILL)

    def _find(self, name: str) -> "ActorHandle[Any] | None":
        try:
            return actor_factory.find_actor(name, self.config.zone)
        except ValueError:
            return None

    def _require(self, name: str) -> "ActorHandle[Any]":
        handle = self._find(name)
        if handle is None:
            raise Unavailable(what=f"there is no {name}", where=f"cluster {self.config.zone}")
        return handle

    def _ask_supervisor(self, method: str, *arguments: object) -> Any:  # noqa: ANN401
        ask = getattr(self._require(SUPERVISOR), method, None)
        if ask is None:
            raise older_release_error(self.config.zone)
        with connection.translated(f"{SUPERVISOR} of cluster {self.config.zone}"):
            return ray.get(ask.remote(*arguments), timeout=_SUPERVISOR_SECONDS)

    def _descriptions_or_empty(self) -> list[Description]:
        try:
            return self.descriptions()
        except Unavailable:
            return []


def _inspect(handle: Any, seat: Seat) -> Any:  # noqa: ANN401  # Ray's handle and reference
    """Start inspecting a seat. An actor of a release without nodes has one seat and no `ask`."""
    return handle.ask.remote(seat, "inspect") if hasattr(handle, "ask") else handle.inspect.remote()


def _release(watchdog: RayWatchdog | None) -> None:
    if watchdog is not None:
        watchdog.release()

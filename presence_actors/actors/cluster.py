"""Starts, inspects and stops a cluster, and injects faults into it.

Used by the command line, the demo, benchmarks and tests. Every call blocks for a bounded time; in
an event loop, use `asyncio.to_thread`. A process can be connected to only one Ray at a time.
"""

import contextlib
import secrets
import time
from collections.abc import Sequence
from functools import partial
from pathlib import Path
from typing import Final, Self

import msgspec
import ray
from ray.exceptions import RayError

from presence_actors.actors import actor_factory, connection, local_ray, release_check
from presence_actors.actors.changes.generations import generation_of
from presence_actors.actors.cluster_calls import CALL_SECONDS
from presence_actors.actors.cluster_changes import ClusterChanges, create_supervisor
from presence_actors.actors.cluster_faults import ClusterFaults
from presence_actors.actors.directory import (
    SUPERVISOR,
    seats_of,
)
from presence_actors.actors.idle_machines import collect_files
from presence_actors.actors.inspections import has_clients, unsaved_records
from presence_actors.actors.preconditions import (
    already_running,
    require_none_running,
    require_usable_machine,
    require_valid,
)
from presence_actors.actors.ray_version import require_ray
from presence_actors.actors.ray_watchdog import RayWatchdog
from presence_actors.actors.readiness import (
    READY_SECONDS,
    START_SECONDS,
    Progress,
    wait_until_ready,
)
from presence_actors.actors.release import this_release
from presence_actors.actors.settings import Secret, Settings
from presence_actors.actors.state_folder import ClusterState, StateFolder, command_for
from presence_actors.actors.zone_secret import find_secret
from presence_actors.config import NO_DATA, ClusterConfig
from presence_actors.core.instants import WallMs
from presence_actors.errors import PresenceError, UsageError
from presence_actors.runtime.clock import SystemClock

_LINK_SECRET_BYTES: Final = 32
#: How long a failed or slow save gets to succeed. A worker repeats it within this time.
_SAVE_SECONDS: Final = 3.0
_POLL_SECONDS: Final = 0.2


class Cluster(ClusterChanges, ClusterFaults):
    """Controls the cluster of one zone. Create it with `start` or `attach`."""

    def __init__(
        self, state: ClusterState, folder: StateFolder, watchdog: RayWatchdog | None = None
    ) -> None:
        super().__init__(state, folder)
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
        idp_key: bytes | None = None,
        allowed_origins: Sequence[str] = (),
        webhook_key: bytes | Sequence[bytes] | None = None,
        metrics_token: bytes | None = None,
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
            idp_key: The secret of an identity provider (`config.idp`) that signs with HS256.
            allowed_origins: Web origins that may connect, in addition to the gateways' own.
            webhook_key: Signs webhooks (`config.webhook`). Several keys each sign every request.
            metrics_token: The bearer token that a request for metrics must send.
            wait: Whether to wait until all gateways are ready.
            timeout_s: Time limit for the whole start.
            tied: Whether the local Ray stops when this process exits or crashes. Still call `stop`
                before a normal exit.
            progress: Called with a short description of what the start is waiting for.

        Raises:
            PresenceError: The cluster cannot start, or the joined zone refuses it. Nothing is left
                running.
        """
        webhook_keys = [webhook_key] if isinstance(webhook_key, bytes) else webhook_key or ()
        requested = Settings(
            config=config,
            link_secret=Secret(link_secret or b""),
            token_key=None if token_key is None else Secret(token_key),
            old_token_key=None if old_token_key is None else Secret(old_token_key),
            idp_key=None if idp_key is None else Secret(idp_key),
            allowed_origins=tuple(allowed_origins),
            webhook_keys=tuple(map(Secret, webhook_keys)),
            metrics_token=None if metrics_token is None else Secret(metrics_token),
        )
        return cls.start_with(
            requested,
            state_dir=state_dir,
            address=address,
            wait=wait,
            timeout_s=timeout_s,
            tied=tied,
            progress=progress,
        )

    @classmethod
    def start_with(  # the arguments of `start`
        cls,
        requested: Settings,
        *,
        state_dir: Path,
        address: str | None = None,
        wait: bool = True,
        timeout_s: float = START_SECONDS,
        tied: bool = False,
        progress: Progress = lambda _stage: None,
    ) -> Self:
        """Start a cluster like `start`. An empty link secret stands for the default."""
        require_ray()
        config = requested.config.check()
        link_secret = requested.link_secret.value
        if not link_secret and config.join:
            link_secret = find_secret(config, state_dir.parent)
        folder = StateFolder(state_dir)
        data_folder = folder.data_folder(config)
        require_valid(requested, folder)
        with folder.locked():
            require_none_running(folder)
            if address is None:
                require_usable_machine(config)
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
                settings = msgspec.structs.replace(
                    requested,
                    link_secret=Secret(link_secret or secrets.token_bytes(_LINK_SECRET_BYTES)),
                    ended=folder.read_end(),
                    data_folder=None if data_folder is None else str(data_folder),
                    default_log_folder=str(folder.log_folder()),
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

    def wait_ready(
        self, progress: Progress = lambda _stage: None, *, timeout_s: float = READY_SECONDS
    ) -> None:
        """Wait until all gateways are ready, then wait briefly for links to the joined zones.

        Raises:
            Unavailable: An actor is not ready within `timeout_s`.
            UsageError: An actor reports that it cannot start, or a joined zone refuses this one.
        """
        wait_until_ready(self.config, self._descriptions_or_empty, progress, timeout_s=timeout_s)
        self._folder.note_gateways(one.url for one in self._descriptions_or_empty() if one.url)

    def is_alive(self) -> bool:
        """Return whether the local Ray is running. An external Ray is assumed to be."""
        ours = self._state.local_ray
        return ours is None or local_ray.is_running(ours)

    def unsaved(self) -> str | None:
        """Describe the changes that `stop` would lose because of failing disks, if there are any.

        Raises:
            Unavailable: The Ray is external and does not respond.
        """
        if self._state.local_ray is None:
            self._connect()
        if self.is_alive():
            with contextlib.suppress(RayError, PresenceError):
                self._refresh()
                return self._wait_until_saved()
        return None

    def stop(self) -> str | None:
        """Stop the cluster and every process of its local Ray, and clean up after them.

        Returns:
            A description of the changes that could not be saved and are lost, or None.

        Raises:
            Unavailable: The Ray is external and does not respond, so the actors may still run.
        """
        with self._folder.locked():
            if self._state.local_ray is None:
                self._connect()
            self._folder.note_end(self._last_end())
            lost = self._end(checks_disks=True)
            _release(self._watchdog)
        return lost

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
        settings = msgspec.structs.replace(
            settings,
            release=this_release(),
            has_own_environment=self._state.local_ray is None
            and release_check.is_needed_at_start(),
        )
        self._generation = generation_of(settings)
        settings = msgspec.structs.replace(settings, generation=self._generation)
        self._state = msgspec.structs.replace(self._state, generation=self._generation)
        self._record_secrets(settings)
        self._folder.write(self._state)
        if settings.data_folder is not None:
            with connection.translated(f"a machine of cluster {self.config.zone}"):
                machines, folder = actor_factory.machines(), Path(settings.data_folder)
                run_on = partial(actor_factory.run_on, settings=settings)
                collect_files(folder, self.config, machines, run_on)
        progress("the supervisor")
        # Another machine may have started the zone in the meantime.
        with contextlib.suppress(ValueError):
            create_supervisor(settings)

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
            self._refresh()
            # Ray would print a stack trace for the inspection of an older release's worker.
            gateways = [seat for seat in seats_of(self.config) if seat.role == "gateway"]
            if has_clients(self._inspect_seats(gateways).values()):
                return SystemClock().now().wall
        return None

    def _refresh(self) -> None:
        self._connect()
        with contextlib.suppress(PresenceError, OSError):  # The state folder may be full.
            self._learn_config()  # Another process may have changed the cluster.

    def _wait_until_saved(self) -> str | None:
        """Describe the changes that are still unsaved after `_SAVE_SECONDS`, if there are any."""
        # The workers of a release without generations send inspections that this one cannot read.
        if self.config.data == NO_DATA or not (self._generation or self._state.generation):
            return None
        workers = [seat for seat in seats_of(self.config) if seat.role == "worker"]
        deadline = time.monotonic() + _SAVE_SECONDS
        while True:
            is_last = time.monotonic() > deadline
            reports = self._inspect_seats(workers, "report").values()
            # A peer saves later than the worker that took a change, so its disk may yet fail too.
            if is_last or not any(one and one.disk and one.disk.trouble for one in reports):
                return unsaved_records(reports, self.config)
            time.sleep(_POLL_SECONDS)

    def _end(self, *, checks_disks: bool = False) -> str | None:
        lost = None
        if self.is_alive():
            with contextlib.suppress(RayError, PresenceError):
                self._connect()
                self._close_actors()
                lost = self._wait_until_saved() if checks_disks else None
                self._end_actors()
        self._end_local()
        return lost

    def _end_local(self) -> None:
        connection.close()
        if self._state.local_ray is not None:
            local_ray.stop(self._state.local_ray)
        stored = self._folder.read()
        other = None if stored is None else stored.local_ray
        # Keep the state of another running cluster of this name. Otherwise it could not be stopped.
        if other is None or other == self._state.local_ray or not local_ray.is_running(other):
            self._folder.forget()

    def _close_actors(self) -> None:
        supervisor = self._find(SUPERVISOR)
        if supervisor is not None:
            # Stop the supervisor first. Otherwise it would re-create the killed actors.
            with contextlib.suppress(RayError):
                ray.get(supervisor.stop.remote(), timeout=2 * CALL_SECONDS)

    def _end_actors(self) -> None:
        zone = self.config.zone
        for name in actor_factory.supervisors_among(actor_factory.actor_names(zone)):
            actor_factory.end_actor(name, zone)
        for name in actor_factory.actor_names(zone):  # The configuration may be unknown.
            actor_factory.end_actor(name, zone)

    def _connect(self) -> None:
        ours = self._state.local_ray
        connection.open_to(
            self._state.address,
            zone=self.config.zone,
            settings={} if ours is None else local_ray.settings_of(self._folder.path),
        )


def _release(watchdog: RayWatchdog | None) -> None:
    if watchdog is not None:
        watchdog.release()

"""Starts a zone, on a Ray of its own or on a running one. A failure leaves nothing running."""

import contextlib
import time
from functools import partial
from pathlib import Path
from typing import Any

from msgspec.structs import replace

from presence_actors.actors import machine_checks
from presence_actors.actors.backups.recall import recalled
from presence_actors.actors.control import change_rules, preconditions
from presence_actors.actors.control.readiness import (
    Progress,
    wait_until_ready,
)
from presence_actors.actors.control.sizes import sized_for
from presence_actors.actors.local import local_ray
from presence_actors.actors.local.ray_watchdog import RayWatchdog
from presence_actors.actors.local.start_secret import with_secret
from presence_actors.actors.local.state_folder import (
    ClusterState,
    StateFolder,
    find_secret,
)
from presence_actors.actors.operations.handle import (
    ZoneHandle,
)
from presence_actors.actors.operations.stopping import Stopping, release_watchdog
from presence_actors.actors.ray import actor_factory, connection, head, machine_tasks
from presence_actors.actors.release import require_ray, this_release
from presence_actors.actors.settings import Order, Settings, generation_of
from presence_actors.config import NO_DATA
from presence_actors.core.instants import WallMs
from presence_actors.core.views import GatewayView
from presence_actors.errors import UsageError


def start[Handle: ZoneHandle](
    kind: type[Handle],
    requested: Settings,
    *,
    state_dir: Path,
    address: str | None,
    wait: bool,
    timeout_s: float,
    tied: bool,
    progress: Progress,
) -> Handle:
    """Start a zone, and return a handle of this kind; see `Cluster.start_with`."""
    require_ray()
    config = requested.config.check()
    needs_secret = config.join and not requested.link_secret.value
    joined = find_secret(config, state_dir.parent) if needs_secret else b""
    folder = StateFolder(state_dir)
    data_folder = folder.data_folder(config)
    preconditions.require_valid(requested, folder)
    with folder.locked():
        preconditions.require_none_running(folder)
        if address is None:
            preconditions.require_own_records(config, data_folder)
            preconditions.require_usable_machine(config)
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
            handle = kind(state, folder, watchdog)
            settings = replace(
                with_secret(requested, folder, joined=joined),
                ended=folder.read_end(),
                data_folder=None if data_folder is None else str(data_folder),
                default_log_folder=str(folder.log_folder()),
            )
            Start(handle).begin(settings, progress, ready_by=deadline if wait else None)
        except BaseException:
            release_watchdog(watchdog)
            folder.forget()
            raise
        if not tied:
            release_watchdog(watchdog)
    return handle


class Start:
    """The start of the actors of one zone."""

    def __init__(self, handle: ZoneHandle) -> None:
        self._handle = handle

    def begin(self, settings: Settings, progress: Progress, *, ready_by: float | None) -> None:
        """Create the actors, and wait for them if given a deadline. A failure leaves none."""
        try:
            self._handle.open_connection()
            self._require_no_supervisor()
        except BaseException:
            # This call has created no actors yet, so existing ones belong to another cluster.
            Stopping(self._handle).end_local()
            raise
        try:
            self._create(settings, progress)
            if ready_by is not None:
                self.wait_ready(progress, timeout_s=ready_by - time.monotonic())
        except BaseException:
            Stopping(self._handle).end()
            raise

    def wait_ready(self, progress: Progress, *, timeout_s: float) -> None:
        """Wait until all gateways are ready; see `Cluster.wait_ready`."""

        def lacking() -> list[str]:
            gateways = self._handle.inspect_seats(self._handle.seats("gateway")).items()
            return [
                name
                for name, one in gateways
                if not (one and isinstance(one.view, GatewayView) and one.view.is_whole)
            ]

        wait_until_ready(
            self._handle.config,
            self._handle.descriptions_or_empty,
            progress,
            timeout_s=timeout_s,
            lacking=lacking,
            is_closed=lambda: self._handle.unread() is not None,
        )
        self._handle.folder.note_gateways(
            one.url for one in self._handle.descriptions_or_empty() if one.url
        )
        if self._handle.config.data != NO_DATA and self._handle.is_recorded():
            self._handle.folder.note_roll(
                head.roll_of(self._handle.config.zone) or self._handle.folder.read_roll() or b""
            )

    def _require_no_supervisor(self) -> None:
        """Refuse to start if the Ray already hosts this zone, started from another machine."""
        if self._handle.has_supervisor():
            raise preconditions.already_running(self._handle.config.zone)

    def _create(self, settings: Settings, progress: Progress) -> None:
        if relies_on_exposed_ray(self._handle, settings):
            raise UsageError(change_rules.EXPOSED_RAY)
        machine_tasks.require_machines(self._handle.config)
        settings = self._recalled(replace(settings, release=this_release()), progress)
        unfit: list[str] = []
        if self._handle.state.local_ray is None:
            progress("the release on each machine")
            with connection.translated(f"a machine of cluster {self._handle.config.zone}"):
                settings, fit, unfit = machine_checks.prepare_start(settings)
            settings = replace(settings, order=Order(machines=tuple(fit.values())))
        else:
            fit = actor_factory.wanted_machines(self._handle.config)
        machines = [*fit.values()]
        if self._handle.config.nodes_per_machine:
            settings = replace(settings, config=sized_for(self._handle.config, len(machines)))
            self._handle.state = replace(self._handle.state, config=settings.config)
        # A new head, or a job on Kubernetes, has no state folder that knows of the last run.
        # Without a wait, the users of that run would be certainly offline before they can return.
        is_unknown = settings.ended is None and self._handle.state.local_ray is None
        if is_unknown and (
            settings.remembered.roll or machine_tasks.has_served(settings, machines)
        ):
            settings = replace(settings, ended=WallMs(0))
        self._handle.generation = generation_of(settings)
        settings = replace(settings, generation=self._handle.generation)
        self._handle.state = replace(self._handle.state, generation=self._handle.generation)
        self._handle.record_secrets(settings)
        self._handle.folder.write(self._handle.state)
        if settings.data_folder is not None:
            with connection.translated(f"a machine of cluster {self._handle.config.zone}"):
                folder = Path(settings.data_folder)
                unwanted = machine_tasks.others_with(folder, [*machines, *unfit])
                run_on = partial(actor_factory.run_on, settings=settings)
                machine_tasks.collect_files(folder, self._handle.config, machines, run_on, unwanted)
                if self._handle.state.local_ray is None:
                    uses = machine_tasks.uses_of(folder, self._handle.config.zone, machines, run_on)
                    preconditions.require_own_records(self._handle.config, folder, uses)
        progress("the supervisor")
        # Another machine may have started the zone in the meantime.
        with contextlib.suppress(ValueError):
            create_supervisor(settings)
        guard(self._handle, settings)

    def _recalled(self, settings: Settings, progress: Progress) -> Settings:
        zone, noted = self._handle.config.zone, self._handle.folder.read_roll()
        if settings.data_folder is not None and head.has_no_records(zone):
            noted = noted or None  # A command with another state folder may have stopped it.
            head.forget_roll(zone)
        if settings.config.backups:
            progress("the backups")
        return recalled(settings, [noted, head.roll_of(zone)])


def relies_on_exposed_ray(handle: ZoneHandle, settings: Settings) -> bool:
    """Return whether strangers could reach the zone through its Ray, without consent."""
    is_exempt = settings.config.trusted_network or handle.state.local_ray is not None
    return not is_exempt and machine_tasks.is_ray_exposed()


def guard(handle: ZoneHandle, settings: Settings) -> None:
    """Give a zone whose code came with a job its guardian."""
    if settings.release.is_shipped:
        actor_factory.ensure_guardian(handle.config.zone)


def create_supervisor(settings: Settings) -> Any:  # noqa: ANN401  # Ray's handle
    """Create the supervisor for an order. Raises like `actor_factory.create_supervisor`."""
    # Imported lazily: most commands create none.
    from presence_actors.actors.supervisor import SupervisorActor  # noqa: PLC0415

    return actor_factory.create_supervisor(SupervisorActor, settings)

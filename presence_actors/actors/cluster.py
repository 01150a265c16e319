"""Starts, inspects, changes and stops a cluster, and injects faults into it.

Used by the command line, the demo, benchmarks and tests. Every start, also that of a
`ClusterProcess`, goes through `Cluster.start_with`. Every call blocks for a bounded time; in an
event loop, use `asyncio.to_thread`. A process can be connected to only one Ray at a time.
"""

from __future__ import annotations

import contextlib
import json
import os
import signal
import time
from collections.abc import Callable, Collection, Sequence
from functools import partial, wraps
from itertools import product
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, Self

import msgspec
import ray
from msgspec.structs import replace
from ray.exceptions import RayError

from presence_actors.actors import machine_checks
from presence_actors.actors.backups.keeper import LAST_BACKUP_SECONDS
from presence_actors.actors.backups.recall import recalled
from presence_actors.actors.control import change_rules, preconditions
from presence_actors.actors.control.readiness import (
    READY_SECONDS,
    START_SECONDS,
    Contact,
    Progress,
    wait_until_ready,
)
from presence_actors.actors.control.sizes import resized, sized_for
from presence_actors.actors.directory import (
    SUPERVISOR,
    Change,
    Description,
    Directory,
    Fault,
    FaultKind,
    Inspection,
    LinkSample,
    Overview,
    Role,
    Seat,
    actor_of,
    find_node,
    find_seat,
    seats_in,
    seats_of,
)
from presence_actors.actors.health.diagnosis import (
    end_of_run,
    restart_wait,
    unposted_triggers,
    unread_records,
    unsaved_records,
)
from presence_actors.actors.local import local_ray
from presence_actors.actors.local.ray_watchdog import RayWatchdog
from presence_actors.actors.local.start_secret import with_secret
from presence_actors.actors.local.state_folder import (
    ClusterState,
    StateFolder,
    command_for,
    find_secret,
    not_running,
)
from presence_actors.actors.ray import actor_factory, connection, guardian, head, machine_tasks
from presence_actors.actors.release import require_ray, this_release
from presence_actors.actors.settings import OVER_MS, Order, Secret, Settings, generation_of
from presence_actors.config import NO_DATA, ClusterConfig, refuse_removed
from presence_actors.core.ids import NodeName, zone_of
from presence_actors.core.instants import WallMs
from presence_actors.core.views import GatewayView
from presence_actors.errors import PresenceError, Unavailable, UsageError
from presence_actors.runtime.clock import SystemClock

if TYPE_CHECKING:
    from ray.actor import ActorHandle

__all__ = ["Cluster", "find_running", "start_or_attach"]

_CALL_SECONDS: Final = 3.0
#: The supervisor may wait for several actors, each with its own timeout, before it replies.
_SUPERVISOR_SECONDS: Final = 10.0
#: How long a failed or slow save gets to succeed. A worker repeats it within this time.
_SAVE_SECONDS: Final = 3.0
_TAKE_BACK_SECONDS: Final = 45.0
_POLL_SECONDS: Final = 0.2
_RAY_POLL_SECONDS: Final = 0.5
#: The default of an argument whose value stays as it is in the running cluster.
_KEEP: Final[Any] = msgspec.UNSET


def _of_nodes[**Arguments](method: Callable[Arguments, None]) -> Callable[Arguments, None]:
    """Let a method name the changelog's step if it is given `workers` or `gateways`."""

    @wraps(method)
    def checked(*arguments: Arguments.args, **options: Arguments.kwargs) -> None:
        refuse_removed(options)
        method(*arguments, **options)

    return checked


class Cluster:
    """Controls the cluster of one zone. Create it with `start` or `attach`."""

    def __init__(
        self, state: ClusterState, folder: StateFolder, watchdog: RayWatchdog | None = None
    ) -> None:
        self._state = state
        self._folder = folder
        self._watchdog = watchdog
        #: The wanted generation, as last ordered or learnt.
        self._generation = ""
        #: After `stop`: why the last backup is missing, if it is.
        self.missing_backup: str | None = None

    # Starting.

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
        requested = _with_arguments(
            Settings(config=config, link_secret=Secret(link_secret or b"")),
            allowed_origins,
            webhook_key,
            token_key=token_key,
            old_token_key=old_token_key,
            idp_key=idp_key,
            metrics_token=metrics_token,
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
                cluster = cls(state, folder, watchdog)
                settings = replace(
                    with_secret(requested, folder, joined=joined),
                    ended=folder.read_end(),
                    data_folder=None if data_folder is None else str(data_folder),
                    default_log_folder=str(folder.log_folder()),
                )
                cluster._begin(settings, progress, ready_by=deadline if wait else None)
            except BaseException:
                _release(watchdog)
                folder.forget()
                raise
            if not tied:
                _release(watchdog)
        return cluster

    def wait_ready(
        self, progress: Progress = lambda _stage: None, *, timeout_s: float = READY_SECONDS
    ) -> None:
        """Wait until all gateways are ready, then wait briefly for links to the joined zones.

        Also returns if shards stay closed because they lack their records; see `unread`.

        Raises:
            Unavailable: An actor is not ready within `timeout_s`.
            UsageError: An actor reports that it cannot start, or a joined zone refuses this one.
        """

        def lacking() -> list[str]:
            gateways = self._inspect_seats(self._seats("gateway")).items()
            return [
                name
                for name, one in gateways
                if not (one and isinstance(one.view, GatewayView) and one.view.is_whole)
            ]

        wait_until_ready(
            self.config,
            self._descriptions_or_empty,
            progress,
            timeout_s=timeout_s,
            lacking=lacking,
            is_closed=lambda: self.unread() is not None,
        )
        self._folder.note_gateways(one.url for one in self._descriptions_or_empty() if one.url)
        if self.config.data != NO_DATA and self._is_recorded():
            self._folder.note_roll(
                head.roll_of(self.config.zone) or self._folder.read_roll() or b""
            )

    def _begin(self, settings: Settings, progress: Progress, *, ready_by: float | None) -> None:
        """Create the actors, and wait for them if given a deadline. A failure leaves none."""
        try:
            self._connect()
            self._require_no_supervisor()
        except BaseException:
            # This call has created no actors yet, so existing ones belong to another cluster.
            self._end_local()
            raise
        try:
            self._create(settings, progress)
            if ready_by is not None:
                self.wait_ready(progress, timeout_s=ready_by - time.monotonic())
        except BaseException:
            self._end()
            raise

    def _relies_on_exposed_ray(self, settings: Settings) -> bool:
        is_exempt = settings.config.trusted_network or self._state.local_ray is not None
        return not is_exempt and machine_tasks.is_ray_exposed()

    def _require_no_supervisor(self) -> None:
        """Refuse to start if the Ray already hosts this zone, started from another machine."""
        if self._has_supervisor():
            raise preconditions.already_running(self.config.zone)

    def _create(self, settings: Settings, progress: Progress) -> None:
        if self._relies_on_exposed_ray(settings):
            raise UsageError(change_rules.EXPOSED_RAY)
        machine_tasks.require_machines(self.config)
        settings = self._recalled(replace(settings, release=this_release()), progress)
        unfit: list[str] = []
        if self._state.local_ray is None:
            progress("the release on each machine")
            with connection.translated(f"a machine of cluster {self.config.zone}"):
                settings, fit, unfit = machine_checks.prepare_start(settings)
            settings = replace(settings, order=Order(machines=tuple(fit.values())))
        else:
            fit = actor_factory.wanted_machines(self.config)
        machines = [*fit.values()]
        if self.config.nodes_per_machine:
            settings = replace(settings, config=sized_for(self.config, len(machines)))
            self._state = replace(self._state, config=settings.config)
        # A new head, or a job on Kubernetes, has no state folder that knows of the last run.
        # Without a wait, the users of that run would be certainly offline before they can return.
        is_unknown = settings.ended is None and self._state.local_ray is None
        if is_unknown and (
            settings.remembered.roll or machine_tasks.has_served(settings, machines)
        ):
            settings = replace(settings, ended=WallMs(0))
        self._generation = generation_of(settings)
        settings = replace(settings, generation=self._generation)
        self._state = replace(self._state, generation=self._generation)
        self._record_secrets(settings)
        self._folder.write(self._state)
        if settings.data_folder is not None:
            with connection.translated(f"a machine of cluster {self.config.zone}"):
                folder = Path(settings.data_folder)
                unwanted = machine_tasks.others_with(folder, [*machines, *unfit])
                run_on = partial(actor_factory.run_on, settings=settings)
                machine_tasks.collect_files(folder, self.config, machines, run_on, unwanted)
                if self._state.local_ray is None:
                    uses = machine_tasks.uses_of(folder, self.config.zone, machines, run_on)
                    preconditions.require_own_records(self.config, folder, uses)
        progress("the supervisor")
        # Another machine may have started the zone in the meantime.
        with contextlib.suppress(ValueError):
            _create_supervisor(settings)
        self._guard(settings)

    def _recalled(self, settings: Settings, progress: Progress) -> Settings:
        zone, noted = self.config.zone, self._folder.read_roll()
        if settings.data_folder is not None and head.has_no_records(zone):
            noted = noted or None  # A command with another state folder may have stopped it.
            head.forget_roll(zone)
        if settings.config.backups:
            progress("the backups")
        return recalled(settings, [noted, head.roll_of(zone)])

    def _guard(self, settings: Settings) -> None:
        if settings.release.is_shipped:
            actor_factory.ensure_guardian(self.config.zone)

    # Connecting.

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
        if state is not None and state.server is not None:
            if address is None and state.is_alive():
                raise preconditions.needs_cluster(zone)
            state = None
        if state is None and address is None:
            raise not_running(zone)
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
        self._state.require_alive()
        self._connect()
        self._learn_config()

    def disconnect(self) -> None:
        """Disconnect this process. The cluster keeps running."""
        connection.close()

    def is_alive(self) -> bool:
        """Return whether the local Ray is running. An external Ray is assumed to be."""
        return self._state.is_alive()

    def _connect(self) -> None:
        ours = self._state.local_ray
        connection.open_to(
            self._state.address,
            zone=self.config.zone,
            settings={} if ours is None else local_ray.settings_of(self._folder.path),
        )

    # Inspecting.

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
        return self._inspect_seats(self._seats())

    def other_zones(self) -> list[str]:
        """Return the other zones that this one knows, except those that it has retired."""
        directory = self.directory()
        return sorted({str(report.zone) for report in directory.zones} - {*directory.retired})

    def restart_wait(self) -> str | None:
        """Describe the gateways' wait for the clients of an earlier run, if they are waiting."""
        gateways = self._seats("gateway")
        return restart_wait(self._inspect_seats(gateways).values())

    def unread(self) -> str | None:
        """Describe the shards that stay closed without an operator or a machine, if any."""
        reports = self._inspect_seats(self._seats("worker"), "report").values()
        if unread_records(reports, self.config) is None:
            return None
        return unread_records(reports, self.config, self.directory().backups)

    def has_begun(self) -> bool:
        """Return whether a worker has run. Waits a while for a supervisor that is starting."""
        deadline = time.monotonic() + READY_SECONDS
        while not self.directory().workers:
            if time.monotonic() > deadline or any(one.trouble for one in self.descriptions()):
                return False
            time.sleep(_POLL_SECONDS)
        return True

    def lacks_environment(self, running: Settings) -> bool:
        """Return whether this job has other packages or variables than the running zone."""
        self._guard(running)
        if not this_release().is_shipped:
            return False
        theirs, ours = (
            json.loads(one.environment or "{}") | {"working_dir": ""}
            for one in (running, machine_checks.for_this_release(running))
        )
        return bool(theirs != ours)

    def unposted(self) -> str | None:
        """Describe the stored triggers that cannot be posted for want of a webhook, if any."""
        workers = self._seats("worker")
        return unposted_triggers(self._inspect_seats(workers, "report").values())

    def sample_links(self) -> list[LinkSample]:
        """Return the counters of each seat's links. Raises the same errors as `ask`."""
        return [self.ask(seat, "sample_links") for seat in self._seats()]

    def supervisor_process_id(self) -> int:
        """Return the process id of the supervisor's current incarnation."""
        process_id: int = self._ask_supervisor("process_id")
        return process_id

    def _descriptions_or_empty(self) -> list[Description]:
        try:
            return self.descriptions()
        except Unavailable:
            return []

    # Scaling and restarting.

    @_of_nodes
    def scale(  # each is an option of the command
        self,
        *,
        nodes: int | None = None,
        replicas: int | None = None,
        over_ms: int = OVER_MS,
        wait: bool = True,
        timeout_s: float | None = None,
        progress: Progress = lambda _stage: None,
    ) -> None:
        """Add or remove nodes, or change the number of replicas.

        A change loses no session and causes no event at subscribers. The supervisor carries it out,
        so it goes on if this process exits. A later one replaces it, wherever it has got to.

        Args:
            nodes: The number of nodes.
            replicas: Replicas per shard. The default follows the size: 2, or 1 on one node.
            over_ms: The time over which each gateway that stops sends its clients away.
            wait: Whether to wait for the end of the change.
            timeout_s: As in `wait_changed`.
            progress: As in `wait_changed`.

        Raises:
            PresenceError: The change is refused, or as in `wait_changed`.
        """
        running = self.settings()
        if running.release.digest != this_release().digest:
            restart = command_for(self.config.zone, "restart --rolling")
            raise UsageError(
                f"cluster {self.config.zone} runs release {running.release} from "
                f"{running.release.python}, and this is {this_release()}",
                remedy=f"scale with that release, or change to this one with: {restart}",
            )
        if running.config.nodes_per_machine and nodes is not None:
            raise UsageError(
                f"cluster {self.config.zone} follows its machines",
                remedy="add or drain a machine, or restart it with another --nodes-per-machine",
            )
        config = resized(running.config, nodes=nodes, replicas=replicas)
        order = replace(running.order, is_restart=self._is_restarting(running), over_ms=over_ms)
        self._order(running, replace(running, config=config, order=order))
        if wait:
            self.wait_changed(progress, timeout_s=timeout_s)

    def restart(  # noqa: PLR0913  # the arguments of `start`
        self,
        config: ClusterConfig | None = None,
        *,
        link_secret: bytes = _KEEP,
        token_key: bytes | None = _KEEP,
        old_token_key: bytes | None = _KEEP,
        idp_key: bytes | None = _KEEP,
        allowed_origins: Sequence[str] = _KEEP,
        webhook_key: bytes | Sequence[bytes] | None = _KEEP,
        metrics_token: bytes | None = _KEEP,
        refuse_old_tokens: bool = False,
        over_ms: int = OVER_MS,
        wait: bool = True,
        timeout_s: float | None = None,
        progress: Progress = lambda _stage: None,
    ) -> None:
        """Restart the processes one by one, with this process's release.

        Takes the arguments of `start` and `scale`, and raises like `scale`. What is not given stays
        as it is. With `refuse_old_tokens`, a new key may disconnect the clients of the old one.
        """
        running = self.settings_to_restart()
        if config is not None and not refuse_old_tokens:
            change_rules.require_meant_to_close(running, config)
        wanted = _with_arguments(
            replace(running, config=config or running.config),
            allowed_origins,
            webhook_key,
            link_secret=link_secret,
            token_key=token_key,
            old_token_key=old_token_key,
            idp_key=idp_key,
            metrics_token=metrics_token,
        )
        self.restart_with(wanted, refuse_old_tokens=refuse_old_tokens, over_ms=over_ms)
        if wait:
            self.wait_changed(progress, timeout_s=timeout_s)

    def settings_to_restart(self) -> Settings:
        """Return `settings()`, or raise `UsageError` if that release cannot run beside ours."""
        running = self.settings()
        change_rules.require_upgradable([running])
        change_rules.require_nodes(running.config, self.descriptions())
        return running

    def restart_with(
        self,
        changed: Settings,
        *,
        refuse_old_tokens: bool = False,
        over_ms: int = OVER_MS,
        repeats: bool = True,
    ) -> None:
        """Order a restart like `restart`, with a changed copy of `settings()`. Does not wait.

        Without `repeats`, processes that already have these settings keep running.
        """
        running, release = self.settings_to_restart(), this_release()
        is_restarting = self._is_restarting(running)
        proven = (running.fallback if is_restarting else None) or running
        # A supervisor of ours would otherwise pass its own Python on to that one.
        proven = replace(proven, fallback=None, has_own_environment=not proven.release.is_shipped)
        wanted = replace(
            changed,
            release=release,
            fallback=None if proven.release.digest == release.digest else proven,
            has_own_environment=running.has_own_environment or release != running.release,
        )
        if self._state.local_ray is None:
            wanted = machine_checks.for_this_release(wanted)
        if (config := wanted.config).nodes_per_machine:
            # The supervisor counts the machines. It shrinks a pool only after its wait.
            hosts = {*self.directory().files.running.values()}
            is_kept = config.nodes_per_machine == running.config.nodes_per_machine
            nodes = running.config.nodes if is_kept else sized_for(config, len(hosts)).nodes
            nodes = max(nodes, config.replicas)
            config = resized(config, nodes=nodes, replicas=config.replicas)
            wanted = replace(wanted, config=config)
        # Unchanged settings restart every process, unless the command only continues a restart.
        is_repeated = repeats and not is_restarting and generation_of(wanted) == running.generation
        order = Order(
            number=changed.order.number,
            restarts=changed.order.restarts + is_repeated,
            is_restart=True,
            over_ms=over_ms,
        )
        wanted = replace(wanted, order=order)
        wanted = replace(wanted, generation=generation_of(wanted))
        self._order(running, wanted, refuse_old_tokens=refuse_old_tokens)
        if (failed := head.failed_release(config.zone)) and failed.digest == release.digest:
            head.note_failed(config.zone, None)
        self._guard(wanted)

    def change(self) -> Change | None:
        """Return the progress of the change that is under way, or None if there is none."""
        return self._overview().change

    def wait_changed(
        self, progress: Progress = lambda _stage: None, *, timeout_s: float | None = None
    ) -> None:
        """Wait until the change that this object has ordered, or found under way, is complete.

        Args:
            progress: Called with the current step, and after a colon what it waits for.
            timeout_s: A time limit for the wait. The change itself has none.

        Raises:
            PresenceError: The change has halted or was taken back, or another has replaced it.
            Unavailable: The time is up, or the supervisor does not answer.
        """
        zone, awaited = self.config.zone, (_unsized(self.config), self._generation)
        answered = began = going = time.monotonic()
        taken_back: head.FailedRelease | None = None
        while timeout_s is None or time.monotonic() - began < timeout_s:
            try:
                overview = self._learn_config()
            except Unavailable:
                # Ray restarts a supervisor that has died. No supervisor is left after `stop`.
                if time.monotonic() - answered > READY_SECONDS or not self._has_supervisor():
                    raise
            else:
                answered = time.monotonic()
                if (_unsized(overview.config), overview.generation) != awaited:
                    failed = head.failed_release(zone)
                    if failed is None or failed.digest != this_release().digest:
                        raise PresenceError(
                            f"another command has replaced this change of cluster {zone}"
                        )
                    awaited, taken_back = (_unsized(overview.config), overview.generation), failed
                if overview.change is None and taken_back:
                    raise PresenceError(taken_back.text)
                if overview.change is None:
                    return
                if not overview.change.is_halted:
                    going = time.monotonic()
                elif time.monotonic() - going > self._halt_seconds(overview, taken_back):
                    raise PresenceError(overview.change.explain_halt())
                action, step = overview.change.action or "preparing", overview.change.step
                progress(step if step == action else f"{action}: {step}")
            time.sleep(_POLL_SECONDS)
        raise Unavailable(
            what=f"the change is not complete in time, and goes on ({command_for(zone, 'status')})",
            where=f"cluster {zone}",
        )

    def _halt_seconds(self, overview: Overview, taken_back: object) -> float:
        """Return how long to wait for the supervisor to end a halt by taking a release back."""
        with contextlib.suppress(Unavailable):
            is_new = overview.change and overview.change.starting and self.settings().fallback
            return _TAKE_BACK_SECONDS if is_new or taken_back else 0.0
        return _TAKE_BACK_SECONDS

    def _order(
        self, running: Settings, wanted: Settings, *, refuse_old_tokens: bool = False
    ) -> None:
        """Check a change, and hand it to a new supervisor."""
        machine_tasks.require_machines(wanted.config)
        # This comes first, because Ray cannot call an actor whose class fails to load here.
        machines = self._checked_machines(wanted)
        self._require_possible(running, wanted, refuse_old_tokens=refuse_old_tokens)
        zone = wanted.config.zone
        number = wanted.order.number + 1
        order = replace(wanted.order, number=number, machines=machines, is_handover=False)
        try:
            successor = _create_supervisor(replace(wanted, order=order))
        except ValueError as error:
            raise UsageError(
                f"another command is changing cluster {zone}",
                remedy=f"see {command_for(zone, 'status')}, then repeat this one",
            ) from error
        try:
            with connection.translated(f"the new supervisor of cluster {zone}"):
                ray.get(successor.process_id.remote(), timeout=READY_SECONDS)
        except Unavailable as error:
            self._abandon(order.number, error)
        self._state = replace(self._state, config=wanted.config)
        self._generation = wanted.generation
        # Commands keep signing with the earlier key until all gateways accept the new one.
        old = wanted.old_token_key
        is_kept = old is not None and old.value == self._folder.read_client_key()
        self._record_change(wanted, with_key=not is_kept)

    def _checked_machines(self, wanted: Settings) -> tuple[str, ...]:
        """Check the machines with nodes, and return their Ray nodes. The supervisor checks others.

        Raises:
            UsageError: One of them cannot run the release.
        """
        used: Collection[str] = ()
        with contextlib.suppress(PresenceError, RayError):
            used = [one.host for one in self.descriptions()]
        machines = actor_factory.wanted_machines(wanted.config, used)
        machines = {at: node for at, node in machines.items() if at in used} or machines
        if wanted.release == this_release() and (wanted.has_own_environment or wanted.environment):
            machine_checks.require_ready(wanted, machines)
        return tuple(machines.values()) if wanted.environment else ()

    def _abandon(self, number: int, error: Unavailable) -> None:
        """End a successor that has not started, unless it has taken over after all."""
        zone = self.config.zone
        *earlier, newest = actor_factory.supervisors_among(actor_factory.actor_names(zone)) or [""]
        if newest == actor_factory.supervisor_name(number):
            if not earlier:
                return
            actor_factory.end_actor(newest, zone)
        cause = str(error.__cause__).strip().rpartition("\n")[2].strip()
        raise PresenceError(
            f"the new supervisor of cluster {zone} cannot start: {cause}"
        ) from error

    def _require_possible(
        self, running: Settings, wanted: Settings, *, refuse_old_tokens: bool
    ) -> None:
        config, directory = wanted.config, self.directory()
        if not directory.workers:
            raise Unavailable(
                what="the supervisor has not reached the workers yet; try again",
                where=f"cluster {config.zone}",
            )
        in_use = self._settings_in_use() or [running]
        change_rules.require_upgradable(in_use)  # An earlier upgrade may have halted midway.
        change_rules.require_coexistence(in_use, wanted)
        described = self.descriptions()
        restarts = {running.generation, *(one.generation for one in described)} != {
            wanted.generation
        }
        if restarts:
            inspections, is_exposed = self.inspect().values(), self._relies_on_exposed_ray(wanted)
            change_rules.require_choices(running, wanted, inspections, is_ray_exposed=is_exposed)
            preconditions.require_valid(wanted, self._folder)
            change_rules.require_no_split(running, wanted, inspections, directory)
        if restarts and not refuse_old_tokens:
            change_rules.require_same_tokens(in_use, wanted)
        if restarts:
            change_rules.require_stand_ins(directory, config)
        if self._state.local_ray is not None:
            preconditions.require_usable_certificate(config)
            preconditions.require_free_ports(
                config, besides=preconditions.own_ports(config, running.config, directory)
            )

    def _settings_in_use(self) -> list[Settings]:
        """Return the settings of one actor of each generation that answers."""
        found: dict[str, Any] = {}
        for one in self.descriptions():
            actor: Any = None if one.generation in found else self._find(one.actor)
            if actor is not None:
                with contextlib.suppress(RayError):
                    found[one.generation] = ray.get(actor.settings.remote(), timeout=_CALL_SECONDS)
        return list(found.values())

    def _is_restarting(self, running: Settings) -> bool:
        return running.order.is_restart and self.change() is not None

    def _overview(self) -> Overview:
        overview: Overview = self._ask_supervisor("overview")
        return overview

    # Giving up zones, machines and records.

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
        return self._tell_actors("retire_zone", zone)

    def restore_zone(self, zone: str) -> list[str]:
        """Undo `retire_zone`. Returns and raises the same."""
        self._require_known(zone)
        return self._tell_actors("restore_zone", zone)

    def remove_machine(self, machine: str) -> list[str]:
        """Declare a lost machine switched off for good. Return the same as `inject`.

        Raises:
            UsageError: The zone has no machine with this address, or Ray still has it.
        """
        return self._tell_actors("remove_machine", machine)

    def open_shards(self) -> list[int]:
        """Let the shards that lack their records serve without them, and return those."""
        workers = self._seats("worker")
        return sorted({shard for seat in workers for shard in self.ask(seat, "open_shards")})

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

    # Injecting faults.

    def kill_worker(self, index: int, *, hard: bool = False) -> None:
        """Kill a worker's node through Ray, or with SIGKILL if `hard`. It is started again."""
        self._kill(Seat(self.config.zone, "worker", index), hard=hard)

    def kill_gateway(self, index: int, *, hard: bool = False) -> None:
        """Kill a gateway's node. This is the same as `kill_worker`."""
        self._kill(Seat(self.config.zone, "gateway", index), hard=hard)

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
        return self._tell_actors(
            "inject",
            [
                Fault(kind, source, target, delay_ms=delay_ms, loss=loss)
                for source, target in directions
            ],
        )

    def shift_clock(self, seat: str, offset_ms: int) -> list[str]:
        """Make the clock of a seat's process run ahead, or behind if negative, until `heal`.

        Returns:
            The same as `inject`.

        Raises:
            UsageError: The cluster does not allow faults, or the seat does not exist.
        """
        name = find_seat(self.config, seat).node_name
        return self._tell_actors("inject", [Fault("clock", name, name, delay_ms=-offset_ms)])

    def cut_zone(self, zone: str, workers: int, *, is_scripted: bool = False) -> list[str]:
        """Silently drop all frames between this zone's workers and another's, until `heal`.

        Args:
            zone: The other zone.
            workers: The number of workers in that zone.
            is_scripted: Whether the faults are those of the demo.

        Returns:
            The same as `inject`.
        """
        if zone == self.config.zone:
            raise UsageError(
                f"zone {zone} cannot be partitioned from itself", remedy="name two zones"
            )
        ours = [seat.node_name for seat in self._seats("worker")]
        theirs = [NodeName(f"{zone}/w{index}") for index in range(workers)]
        directions = [*product(ours, theirs), *product(theirs, ours)]
        return self._tell_actors(
            "inject", [Fault("cut", *ends, is_scripted=is_scripted) for ends in directions]
        )

    def heal(self) -> list[str]:
        """Remove all faults. Return the actors that could not be reached, like `inject`."""
        return self._tell_actors("heal")

    def set_faults(self, faults: list[Fault]) -> list[str]:
        """Replace all faults in one step. A fault that stays is not interrupted.

        Returns:
            The same as `inject`.
        """
        return self._tell_actors("set_faults", faults)

    def _kill(self, seat: Seat, *, hard: bool) -> None:
        if not hard:
            ray.kill(self._require(self._actor_of(seat)), no_restart=False)
            return
        if self._state.local_ray is None:
            raise UsageError("only processes of a local Ray can be killed hard")
        description: Description = self.ask(seat, "describe")
        os.kill(description.process_id, signal.SIGKILL)

    # Stopping.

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

    def backup_trouble(self) -> str:
        """Return why the running cluster cannot write its backups, or ""."""
        if self.config.backups and self.is_alive():
            with contextlib.suppress(RayError, PresenceError):
                return self.directory().backups.trouble
        return ""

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

    def _last_end(self) -> WallMs | None:
        """Return when clients lose this cluster: 0 if unknown, None if it has no clients."""
        if not self.is_alive():
            return self._folder.read_end()
        with contextlib.suppress(RayError, PresenceError):
            self._refresh()
            gateways = self._inspect_seats(self._seats("gateway")).values()
            return end_of_run(gateways, before=self._previous_end(), now=SystemClock().now().wall)
        return WallMs(0)

    def _previous_end(self) -> WallMs | None:
        """Return the end of the run before this one, or 0 if the supervisor does not say."""
        with contextlib.suppress(RayError, PresenceError):
            return self.settings().ended
        return WallMs(0)

    def _refresh(self) -> None:
        self._connect()
        with contextlib.suppress(PresenceError, OSError):  # The state folder may be full.
            self._learn_config()  # Another process may have changed the cluster.

    def _wait_until_saved(self) -> str | None:
        """Describe the changes that are still unsaved after `_SAVE_SECONDS`, if there are any."""
        if self.config.data == NO_DATA:
            return None
        workers = self._seats("worker")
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

    def _is_running(self, progress: Progress, deadline: float) -> bool:
        """Return whether the zone has a supervisor at work. Otherwise end what is left of it."""
        zone = self.config.zone
        while True:
            if self._has_supervisor():
                with contextlib.suppress(Unavailable):
                    if not self._learn_config().is_stopped:
                        return True
                    break
            elif not (guardian.NAME in actor_factory.actor_names(zone) and head.is_wanted(zone)):
                break
            if time.monotonic() > deadline:
                raise Unavailable(what="its supervisor does not answer", where=f"cluster {zone}")
            progress("the supervisor")
            time.sleep(_RAY_POLL_SECONDS)
        progress("the end of an earlier run")
        self.stop()
        return False

    def _end_local(self) -> None:
        connection.close()
        if self._state.local_ray is not None:
            local_ray.stop(self._state.local_ray)
        stored = self._folder.read()
        # Keep the state of another zone of this name that runs here, so that it can be stopped.
        if stored is None or stored.is_external or not stored.is_alive():
            self._folder.forget()

    def _close_actors(self) -> None:
        zone = self.config.zone
        supervisor: Any = self._find(SUPERVISOR)
        # Stop these first. Otherwise they would re-create the killed actors.
        actor_factory.end_actor(guardian.NAME, zone)
        if supervisor is not None:
            timeout_s = _SUPERVISOR_SECONDS + LAST_BACKUP_SECONDS * bool(self.config.backups)
            self.missing_backup = "the supervisor did not answer" if self.config.backups else None
            with contextlib.suppress(RayError):
                call: ray.ObjectRef[str | None] = supervisor.stop.remote()
                self.missing_backup = ray.get(call, timeout=timeout_s)
                if self.config.data != NO_DATA and (roll := head.roll_of(zone)):
                    self._folder.note_roll(roll)
                elif self.config.data != NO_DATA and head.has_no_records(zone):
                    self._folder.note_roll(None)
        head.note_wanted(zone, None)

    def _end_actors(self) -> None:
        zone = self.config.zone
        for name in actor_factory.supervisors_among(actor_factory.actor_names(zone)):
            actor_factory.end_actor(name, zone)
        for name in actor_factory.actor_names(zone):  # The configuration may be unknown.
            actor_factory.end_actor(name, zone)

    # Keeping the state folder up to date.

    def _learn_config(self) -> Overview:
        """Adopt the wanted configuration, and bring the state folder up to date after a change.

        Every command does this, since the one that ordered the change may have been interrupted.
        """
        overview = self._overview()
        self._generation = overview.generation
        self._state = replace(self._state, config=overview.config)
        if overview.change is None:
            self._state = replace(self._state, generation=overview.generation)
            if self._is_recorded() and self._folder.read() != self._state:
                self._record_change(self.settings(), with_key=True)
        return overview

    def _record_change(self, settings: Settings, *, with_key: bool) -> None:
        if not self._is_recorded():
            return
        urls = [one.url for one in self._descriptions_or_empty() if one.url is not None]
        # If the folder is locked, the cluster is stopping, or another command is recording it.
        with contextlib.suppress(UsageError), self._folder.locked():
            if self._is_recorded():
                self._record_secrets(settings, with_key=with_key)
                if urls:
                    self._folder.note_gateways(urls)
                self._folder.write(self._state)

    def _is_recorded(self) -> bool:
        """Return whether the state folder is that of this cluster, and not of another machine's."""
        recorded = self._folder.read()
        return recorded is not None and recorded.address == self._state.address

    def _record_secrets(self, settings: Settings, *, with_key: bool = True) -> None:
        """Write the secrets with which other commands join the cluster and sign tokens."""
        self._folder.write_link_secret(settings.link_secret.value)
        key = settings.token_key
        if with_key:
            self._folder.write_client_key(None if key is None else key.value)

    # Calling actors through Ray.

    def ask(self, seat: Seat, method: str, *arguments: object) -> Any:  # noqa: ANN401
        """Call a method of a worker or a gateway, and return the result.

        Raises:
            Unavailable: The actor does not exist or does not respond.
        """
        actor: Any = self._require(self._actor_of(seat))
        call = actor.ask.remote(seat, method, *arguments)
        with connection.translated(f"{seat.node_name} of cluster {self.config.zone}"):
            return ray.get(call, timeout=_CALL_SECONDS)

    def _seats(self, role: Role | None = None) -> list[Seat]:
        """Return the seats, also the separate ones of 0.5.0, so that these can stop in order."""
        if self.config.nodes:
            return seats_of(self.config, role)
        zone = self.config.zone
        seats = (seat for name in actor_factory.actor_names(zone) for seat in seats_in(name, zone))
        return sorted(seat for seat in seats if role in (None, seat.role))

    def _actor_of(self, seat: Seat) -> str:
        return actor_of(seat) if self.config.nodes else seat.actor_name

    def _ask_supervisor(self, method: str, *arguments: object) -> Any:  # noqa: ANN401
        ask = getattr(self._require(SUPERVISOR), method)
        with connection.translated(f"{SUPERVISOR} of cluster {self.config.zone}"):
            return ray.get(ask.remote(*arguments), timeout=_SUPERVISOR_SECONDS)

    def _tell_actors(self, method: str, *arguments: object) -> list[str]:
        """Have the supervisor change the directory. Return the actors that it has not reached."""
        unreached: list[str] = self._ask_supervisor(method, *arguments)
        return unreached

    def _inspect_seats(
        self, seats: list[Seat], method: str = "inspect"
    ) -> dict[str, Inspection | None]:
        """Inspect seats side by side. A worker's `report` omits the digests of all its entries."""
        calls: dict[Seat, Any] = {}
        for seat in seats:
            handle: Any = self._find(self._actor_of(seat))
            calls[seat] = None if handle is None else handle.ask.remote(seat, method)
        deadline = time.monotonic() + _CALL_SECONDS
        inspections: dict[str, Inspection | None] = {}
        for seat, call in calls.items():
            inspections[seat.actor_name] = None
            with contextlib.suppress(RayError):
                if call is not None:
                    left = max(0.1, deadline - time.monotonic())
                    inspections[seat.actor_name] = ray.get(call, timeout=left)
        return inspections

    def _has_supervisor(self) -> bool:
        return self._find(SUPERVISOR) is not None

    def _find(self, name: str) -> ActorHandle[Any] | None:
        try:
            return actor_factory.find_actor(name, self.config.zone)
        except ValueError:
            return None

    def _require(self, name: str) -> ActorHandle[Any]:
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


def start_or_attach(  # noqa: PLR0913  # the arguments of `Cluster.start_with`
    requested: Settings,
    *,
    machines: int,
    require_same: Callable[[Settings], None],
    state_dir: Path,
    address: str | None,
    wait: bool,
    timeout_s: float,
    tied: bool,
    progress: Progress,
) -> Cluster:
    """Start a cluster like `Cluster.start_with`, or return the one that is running.

    An external Ray may be booting or have lost its state. The start waits until it has `machines`
    machines; with 0, it must already be running. `require_same` gets the settings of a running
    cluster, and raises if they will not do.

    Raises:
        UsageError: The cluster is running on another Ray.
        Unavailable: Ray does not answer, or has too few machines in time.
    """
    cluster = find_running(requested, state_dir, address, machines, timeout_s, progress)
    if cluster is None:
        if machines and requested.config.nodes_per_machine:
            requested = replace(requested, config=sized_for(requested.config, machines))
        return Cluster.start_with(
            requested,
            state_dir=state_dir,
            address=address,
            wait=wait,
            timeout_s=timeout_s,
            tied=tied,
            progress=progress,
        )
    require_same(cluster.settings())
    if wait:
        cluster.wait_ready(progress, timeout_s=timeout_s)
    return cluster


def find_running(
    requested: Settings,
    state_dir: Path,
    address: str | None,
    machines: int,
    timeout_s: float,
    progress: Progress,
) -> Cluster | None:
    """Return the running zone. Otherwise clean up after it, and wait as `start_or_attach` does."""
    zone, folder = requested.config.zone, StateFolder(state_dir)
    deadline, state = time.monotonic() + timeout_s, folder.read()
    if state is not None and state.is_alive():
        if address != (state.address if state.is_external else None):
            raise UsageError(
                f"cluster {zone} is already running with different --address "
                f"({command_for(zone, 'status')})",
                remedy=f"stop it with: {command_for(zone, 'down')}",
            )
        if address is None:
            return Cluster.attach(zone, state_dir=state_dir)
    if address is None or (state is not None and state.local_ray is not None):
        return None  # The start cleans up after a local Ray.
    preconditions.require_valid(requested, folder)
    _wait_for_ray(address, zone, progress, deadline=deadline if machines else 0)
    if actor_factory.actor_names(zone):
        cluster = Cluster.find(zone, state_dir=state_dir, address=address)
        if cluster._is_running(progress, deadline):  # noqa: SLF001  # a part of its start
            return cluster
        _wait_for_ray(address, zone, progress, deadline=deadline)
    elif state is not None:
        with folder.locked():
            folder.note_end(folder.read_end())
            folder.forget()
    label = requested.config.machine_label
    while machines and len(present := actor_factory.answering_machines(label)) < machines:
        if time.monotonic() > deadline:
            raise Unavailable(
                what=f"Ray has {len(present)} of {machines} machines ({', '.join(present)}); "
                f"start Ray on the others{', or lower --machines' * (machines > 1)}",
                where=address,
            )
        progress(f"{machines - len(present)} of {machines} machines")
        time.sleep(_RAY_POLL_SECONDS)
    return None


def _wait_for_ray(address: str, zone: str, progress: Progress, *, deadline: float) -> None:
    while True:
        try:
            connection.open_to(address, zone=zone, settings={})
        except Unavailable:
            if time.monotonic() > deadline:
                raise
            progress("Ray")
            time.sleep(_RAY_POLL_SECONDS)
        else:
            return


def _with_arguments(
    settings: Settings,
    allowed_origins: Sequence[str],
    webhook_key: bytes | Sequence[bytes] | None,
    **keys: bytes | None,
) -> Settings:
    """Return the settings with those arguments of `start` or `restart` that are not `_KEEP`."""
    fields: dict[str, Any] = {
        name: None if key is None else Secret(key) for name, key in keys.items() if key is not _KEEP
    }
    if allowed_origins is not _KEEP:
        fields["allowed_origins"] = tuple(allowed_origins)
    if webhook_key is not _KEEP:
        signing = [webhook_key] if isinstance(webhook_key, bytes) else webhook_key or ()
        fields["webhook_keys"] = tuple(map(Secret, signing))
    return replace(settings, **fields)


def _unsized(config: ClusterConfig) -> ClusterConfig:
    """Return a configuration without the counts that a pool changes by itself."""
    return sized_for(config, 0) if config.nodes_per_machine else config


def _create_supervisor(settings: Settings) -> Any:  # noqa: ANN401  # Ray's handle
    """Create the supervisor for an order. Raises like `actor_factory.create_supervisor`."""
    # Imported lazily: most commands create none.
    from presence_actors.actors.supervisor import SupervisorActor  # noqa: PLC0415

    return actor_factory.create_supervisor(SupervisorActor, settings)


def _release(watchdog: RayWatchdog | None) -> None:
    if watchdog is not None:
        watchdog.release()

"""Starts, inspects, changes and stops a cluster, and injects faults into it.

Used by the command line, the demo, benchmarks and tests. Every start, also that of a
`ClusterProcess`, goes through `Cluster.start_with`. Every call blocks for a bounded time; in an
event loop, use `asyncio.to_thread`. A process can be connected to only one Ray at a time.

This module has the calls and their documentation. `operations` does the work.
"""

from collections.abc import Callable, Sequence
from functools import wraps
from pathlib import Path
from typing import Any, Final, Self

import msgspec
from msgspec.structs import replace

from presence_actors.actors.control import change_rules, preconditions
from presence_actors.actors.control.readiness import (
    READY_SECONDS,
    START_SECONDS,
    Contact,
    Progress,
)
from presence_actors.actors.directory import (
    Fault,
    LinkSample,
    Seat,
)
from presence_actors.actors.health.diagnosis import (
    restart_wait,
    unposted_triggers,
)
from presence_actors.actors.local.state_folder import (
    ClusterState,
    StateFolder,
    not_running,
)
from presence_actors.actors.operations import starting
from presence_actors.actors.operations.changing import Changes
from presence_actors.actors.operations.faults import Faults
from presence_actors.actors.operations.handle import ZoneHandle
from presence_actors.actors.operations.stopping import Stopping
from presence_actors.actors.release import require_ray
from presence_actors.actors.settings import OVER_MS, Secret, Settings
from presence_actors.config import ClusterConfig, refuse_removed
from presence_actors.errors import UsageError

__all__ = ["Cluster"]

#: The default of an argument whose value stays as it is in the running cluster.
_KEEP: Final[Any] = msgspec.UNSET


def _of_nodes[**Arguments](method: Callable[Arguments, None]) -> Callable[Arguments, None]:
    """Let a method name the changelog's step if it is given `workers` or `gateways`."""

    @wraps(method)
    def checked(*arguments: Arguments.args, **options: Arguments.kwargs) -> None:
        refuse_removed(options)
        method(*arguments, **options)

    return checked


class Cluster(ZoneHandle):
    """Controls the cluster of one zone. Create it with `start` or `attach`."""

    # Starting and finding.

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
        return starting.start(
            cls,
            requested,
            state_dir=state_dir,
            address=address,
            wait=wait,
            timeout_s=timeout_s,
            tied=tied,
            progress=progress,
        )

    def wait_ready(
        self, progress: Progress = lambda _stage: None, *, timeout_s: float = READY_SECONDS
    ) -> None:
        """Wait until all gateways are ready, then wait briefly for links to the joined zones.

        Also returns if shards stay closed because they lack their records; see `unread`.

        Raises:
            Unavailable: An actor is not ready within `timeout_s`.
            UsageError: An actor reports that it cannot start, or a joined zone refuses this one.
        """
        starting.Start(self).wait_ready(progress, timeout_s=timeout_s)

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

    # Inspecting.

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

    def other_zones(self) -> list[str]:
        """Return the other zones that this one knows, except those that it has retired."""
        directory = self.directory()
        return sorted({str(report.zone) for report in directory.zones} - {*directory.retired})

    def restart_wait(self) -> str | None:
        """Describe the gateways' wait for the clients of an earlier run, if they are waiting."""
        gateways = self.seats("gateway")
        return restart_wait(self.inspect_seats(gateways).values())

    def unposted(self) -> str | None:
        """Describe the stored triggers that cannot be posted for want of a webhook, if any."""
        workers = self.seats("worker")
        return unposted_triggers(self.inspect_seats(workers, "report").values())

    def sample_links(self) -> list[LinkSample]:
        """Return the counters of each seat's links. Raises the same errors as `ask`."""
        return [self.ask(seat, "sample_links") for seat in self.seats()]

    def supervisor_process_id(self) -> int:
        """Return the process id of the supervisor's current incarnation."""
        process_id: int = self.ask_supervisor("process_id")
        return process_id

    # Scaling and restarting.

    @property
    def changes(self) -> Changes:
        """Orders changes, also with whole `Settings`."""
        return Changes(self)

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
        self.changes.scale(nodes=nodes, replicas=replicas, over_ms=over_ms)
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
        running = self.changes.settings_to_restart()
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
        self.changes.restart_with(wanted, refuse_old_tokens=refuse_old_tokens, over_ms=over_ms)
        if wait:
            self.wait_changed(progress, timeout_s=timeout_s)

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
        self.changes.wait(progress, timeout_s=timeout_s)

    # Giving up zones, machines and records.

    def retire_zone(self, zone: str) -> list[str]:
        """Retire another zone: this zone reports its users as gone and stops waiting for it.

        Returns:
            The same as `cut`.

        Raises:
            UsageError: `zone` is this zone, or is unknown.
        """
        if zone == self.config.zone:
            raise UsageError(
                f"zone {zone} cannot retire itself", remedy="run this in another zone with --zone"
            )
        self._require_known(zone)
        return self.tell_actors("retire_zone", zone)

    def restore_zone(self, zone: str) -> list[str]:
        """Undo `retire_zone`. Returns and raises the same."""
        self._require_known(zone)
        return self.tell_actors("restore_zone", zone)

    def remove_machine(self, machine: str) -> list[str]:
        """Declare a lost machine switched off for good. Return the same as `cut`.

        Raises:
            UsageError: The zone has no machine with this address, or Ray still has it.
        """
        return self.tell_actors("remove_machine", machine)

    def open_shards(self) -> list[int]:
        """Let the shards that lack their records serve without them, and return those."""
        workers = self.seats("worker")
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

    @property
    def faults(self) -> Faults:
        """Injects all kinds of faults."""
        return Faults(self)

    def kill_worker(self, index: int, *, hard: bool = False) -> None:
        """Kill a worker's node through Ray, or with SIGKILL if `hard`. It is started again."""
        self.faults.kill(Seat(self.config.zone, "worker", index), hard=hard)

    def kill_gateway(self, index: int, *, hard: bool = False) -> None:
        """Kill a gateway's node. This is the same as `kill_worker`."""
        self.faults.kill(Seat(self.config.zone, "gateway", index), hard=hard)

    def cut(self, source: str, target: str, *, one_way: bool = False) -> list[str]:
        """Silently drop all frames between two actors; if `one_way`, only those from `source`.

        Returns:
            The actors that could not be reached. They are told before they use a link again.

        Raises:
            UsageError: The cluster does not allow faults, or an actor does not exist.
        """
        return self.faults.inject("cut", source, target, one_way=one_way)

    def cut_zone(self, zone: str, workers: int, *, is_scripted: bool = False) -> list[str]:
        """Cut this zone off from another, as `Faults.cut_zone` does."""
        return self.faults.cut_zone(zone, workers, is_scripted=is_scripted)

    def heal(self) -> list[str]:
        """Remove all faults. Return the actors that could not be reached, like `cut`."""
        return self.tell_actors("heal")

    def set_faults(self, faults: list[Fault]) -> list[str]:
        """Replace all faults in one step. A fault that stays is not interrupted.

        Returns:
            The same as `cut`.
        """
        return self.tell_actors("set_faults", faults)

    # Stopping.

    @property
    def stopping(self) -> Stopping:
        """Says what a stop would lose."""
        return Stopping(self)

    def stop(self) -> str | None:
        """Stop the cluster and every process of its local Ray, and clean up after them.

        Returns:
            A description of the changes that could not be saved and are lost, or None.

        Raises:
            Unavailable: The Ray is external and does not respond, so the actors may still run.
        """
        return self.stopping.stop()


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

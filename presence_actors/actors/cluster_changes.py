"""Orders changes of a running cluster, and follows them. The supervisor carries them out."""

import contextlib
import time
from collections.abc import Sequence
from typing import Any, Final

import msgspec
import ray
from ray.exceptions import RayError

from presence_actors.actors import actor_factory, connection, release_check
from presence_actors.actors.changes import rules
from presence_actors.actors.changes.generations import generation_of
from presence_actors.actors.changes.secret_change import require_no_split
from presence_actors.actors.cluster_calls import CALL_SECONDS, ClusterCalls
from presence_actors.actors.directory import SUPERVISOR, Change, Directory, Overview, seats_of
from presence_actors.actors.preconditions import (
    require_free_ports,
    require_usable_certificate,
    require_valid,
)
from presence_actors.actors.readiness import READY_SECONDS, Progress
from presence_actors.actors.release import this_release
from presence_actors.actors.settings import OVER_MS, Order, Secret, Settings
from presence_actors.actors.state_folder import command_for
from presence_actors.actors.zone_join import require_zones_follow_layouts
from presence_actors.config import ClusterConfig
from presence_actors.errors import PresenceError, Unavailable, UsageError

_POLL_SECONDS: Final = 0.2
#: The default of an argument whose value stays as it is in the running cluster.
_KEEP: Final[Any] = msgspec.UNSET


class ClusterChanges(ClusterCalls):
    """The part of `Cluster` that changes it without a lost session or an event at subscribers.

    A change goes on if this process exits. A later one replaces it, wherever it has got to.
    """

    #: The wanted generation, as last ordered or learnt.
    _generation = ""

    def scale(  # each is an option of the command
        self,
        *,
        nodes: int | None = None,
        workers: int | None = None,
        gateways: int | None = None,
        replicas: int | None = None,
        over_ms: int = OVER_MS,
        wait: bool = True,
        timeout_s: float | None = None,
        progress: Progress = lambda _stage: None,
    ) -> None:
        """Add or remove processes, or change the number of replicas. Other counts stay.

        Args:
            nodes: The number of nodes.
            workers: The number of workers. Sets workers and gateways apart.
            gateways: The number of gateways. Sets them apart too.
            replicas: Replicas per shard. The default follows the size: 2, or 1 on one worker.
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
        config = rules.resized(
            running.config, nodes=nodes, workers=workers, gateways=gateways, replicas=replicas
        )
        order = msgspec.structs.replace(
            running.order, is_restart=self._is_restarting(running), over_ms=over_ms
        )
        self._order(running, msgspec.structs.replace(running, config=config, order=order))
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
        running = self.settings()
        keys = {
            "link_secret": link_secret,
            "token_key": token_key,
            "old_token_key": old_token_key,
            "idp_key": idp_key,
            "metrics_token": metrics_token,
        }
        fields: dict[str, Any] = {
            name: None if key is None else Secret(key)
            for name, key in keys.items()
            if key is not _KEEP
        }
        if allowed_origins is not _KEEP:
            fields["allowed_origins"] = tuple(allowed_origins)
        if webhook_key is not _KEEP:
            signing = [webhook_key] if isinstance(webhook_key, bytes) else webhook_key or ()
            fields["webhook_keys"] = tuple(map(Secret, signing))
        wanted = msgspec.structs.replace(running, config=config or running.config, **fields)
        self.restart_with(wanted, refuse_old_tokens=refuse_old_tokens, over_ms=over_ms)
        if wait:
            self.wait_changed(progress, timeout_s=timeout_s)

    def restart_with(
        self, changed: Settings, *, refuse_old_tokens: bool = False, over_ms: int = OVER_MS
    ) -> None:
        """Order a restart like `restart`, with a changed copy of `settings()`. Does not wait."""
        running, release = self.settings(), this_release()
        wanted = msgspec.structs.replace(
            changed,
            release=release,
            has_own_environment=running.has_own_environment or release != running.release,
        )
        # Unchanged settings restart every process, unless the command only continues a restart.
        is_repeated = generation_of(wanted) == running.generation and not self._is_restarting(
            running
        )
        order = Order(
            number=changed.order.number,
            restarts=changed.order.restarts + is_repeated,
            is_restart=True,
            over_ms=over_ms,
        )
        wanted = msgspec.structs.replace(wanted, order=order)
        wanted = msgspec.structs.replace(wanted, generation=generation_of(wanted))
        self._order(running, wanted, refuse_old_tokens=refuse_old_tokens)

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
            PresenceError: The change has halted, or another has replaced it.
            Unavailable: The time is up, or the supervisor does not answer.
        """
        zone, awaited = self.config.zone, (self.config, self._generation)
        answered = began = time.monotonic()
        while timeout_s is None or time.monotonic() - began < timeout_s:
            try:
                overview = self._learn_config()
            except Unavailable:
                # Ray restarts a supervisor that has died. No supervisor is left after `stop`.
                if time.monotonic() - answered > READY_SECONDS or not self._has_supervisor():
                    raise
            else:
                answered = time.monotonic()
                if (overview.config, overview.generation) != awaited:
                    raise PresenceError(
                        f"another command has replaced this change of cluster {zone}"
                    )
                if overview.change is None:
                    return
                if overview.change.is_halted:
                    raise PresenceError(overview.change.explain_halt())
                action, step = overview.change.action or "preparing", overview.change.step
                progress(step if step == action else f"{action}: {step}")
            time.sleep(_POLL_SECONDS)
        raise Unavailable(
            what=f"the change is not complete in time, and goes on ({command_for(zone, 'status')})",
            where=f"cluster {zone}",
        )

    def _order(
        self, running: Settings, wanted: Settings, *, refuse_old_tokens: bool = False
    ) -> None:
        """Check a change, and hand it to a new supervisor."""
        # This comes first, because Ray cannot call an actor whose class fails to load here.
        if wanted.release == this_release() and wanted.has_own_environment:
            release_check.require_installed()
        self._require_possible(running, wanted, refuse_old_tokens=refuse_old_tokens)
        zone = wanted.config.zone
        order = msgspec.structs.replace(wanted.order, number=wanted.order.number + 1)
        try:
            successor = create_supervisor(msgspec.structs.replace(wanted, order=order))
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
        self._state = msgspec.structs.replace(self._state, config=wanted.config)
        self._generation = wanted.generation
        # Commands keep signing with the earlier key until all gateways accept the new one.
        old = wanted.old_token_key
        is_kept = old is not None and old.value == self._folder.read_client_key()
        self._record_change(wanted, with_key=not is_kept)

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
        rules.require_coexistence(in_use, wanted)
        described = self.descriptions()
        restarts = {running.generation, *(one.generation for one in described)} != {
            wanted.generation
        }
        inspections = self.inspect().values()
        require_zones_follow_layouts(inspections, directory)
        if restarts:
            require_valid(wanted, self._folder)
            require_no_split(running, wanted, inspections, directory)
        if restarts and not refuse_old_tokens:
            rules.require_same_tokens(in_use, wanted)
        if restarts or bool(config.nodes) != bool(running.config.nodes):
            rules.require_stand_ins(directory, config)
        if self._state.local_ray is not None:
            require_usable_certificate(config)
            require_free_ports(config, besides=_own_ports(config, running.config, directory))

    def _settings_in_use(self) -> list[Settings]:
        """Return the settings of one actor of each generation that answers."""
        found: dict[str, Any] = {}
        for one in self.descriptions():
            actor: Any = None if one.generation in found else self._find(one.actor)
            if actor is not None:
                with contextlib.suppress(RayError):
                    found[one.generation] = ray.get(actor.settings.remote(), timeout=CALL_SECONDS)
        return list(found.values())

    def _is_restarting(self, running: Settings) -> bool:
        return running.order.is_restart and self.change() is not None

    def _has_supervisor(self) -> bool:
        return self._find(SUPERVISOR) is not None

    def _overview(self) -> Overview:
        overview: Overview = self._ask_supervisor("overview")
        return overview

    def _learn_config(self) -> Overview:
        """Adopt the wanted configuration, and bring the state folder up to date after a change.

        Every command does this, since the one that ordered the change may have been interrupted.
        """
        overview = self._overview()
        self._generation = overview.generation
        self._state = msgspec.structs.replace(self._state, config=overview.config)
        if overview.change is None:
            self._state = msgspec.structs.replace(self._state, generation=overview.generation)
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
                self._folder.update(self._state)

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


def create_supervisor(settings: Settings) -> Any:  # noqa: ANN401  # Ray's handle
    """Create the supervisor for an order. Raises like `actor_factory.create_supervisor`."""
    # Imported lazily: most commands create none.
    from presence_actors.actors.supervisor import SupervisorActor  # noqa: PLC0415

    return actor_factory.create_supervisor(SupervisorActor, settings)


def _own_ports(config: ClusterConfig, ordered: ClusterConfig, directory: Directory) -> set[int]:
    """Return the ports that are to stay with the seats that listen on them, or are about to."""
    gateways = {entry.name for entry in directory.gateways}
    gateways.update(seat.node_name for seat in seats_of(ordered) if seat.role == "gateway")
    links = {one.name: one.link_address[1] for one in directory.workers if one.link_address}
    ports: set[int] = set()
    for seat in seats_of(config):
        if seat.node_name in gateways:
            ports.add(config.port + seat.index)
        if links.get(seat.node_name) == config.link_port + seat.index:
            ports.add(config.link_port + seat.index)
    return ports

"""Orders a change of a running zone, and waits for it. The supervisor carries it out."""

import contextlib
import time
from collections.abc import Collection
from typing import Any, Final

import ray
from msgspec.structs import replace
from ray.exceptions import RayError

from presence_actors.actors import machine_checks
from presence_actors.actors.control import change_rules, preconditions
from presence_actors.actors.control.readiness import (
    READY_SECONDS,
    Progress,
)
from presence_actors.actors.control.sizes import resized, sized_for
from presence_actors.actors.directory import (
    Overview,
)
from presence_actors.actors.local.state_folder import (
    command_for,
)
from presence_actors.actors.operations.handle import (
    CALL_SECONDS,
    POLL_SECONDS,
    ZoneHandle,
)
from presence_actors.actors.operations.starting import (
    create_supervisor,
    guard,
    relies_on_exposed_ray,
)
from presence_actors.actors.ray import actor_factory, connection, head, machine_tasks
from presence_actors.actors.release import this_release
from presence_actors.actors.settings import OVER_MS, Order, Settings, generation_of
from presence_actors.config import ClusterConfig
from presence_actors.errors import PresenceError, Unavailable, UsageError

_TAKE_BACK_SECONDS: Final = 45.0


class Changes:
    """The scaling and the rolling restarts of one zone."""

    def __init__(self, handle: ZoneHandle) -> None:
        self._handle = handle

    def scale(self, *, nodes: int | None, replicas: int | None, over_ms: int) -> None:
        """Order another size; see `Cluster.scale`. Does not wait."""
        running = self._handle.settings()
        if running.release.digest != this_release().digest:
            restart = command_for(self._handle.config.zone, "restart --rolling")
            raise UsageError(
                f"cluster {self._handle.config.zone} runs release {running.release} from "
                f"{running.release.python}, and this is {this_release()}",
                remedy=f"scale with that release, or change to this one with: {restart}",
            )
        if running.config.nodes_per_machine and nodes is not None:
            raise UsageError(
                f"cluster {self._handle.config.zone} follows its machines",
                remedy="add or drain a machine, or restart it with another --nodes-per-machine",
            )
        config = resized(running.config, nodes=nodes, replicas=replicas)
        order = replace(running.order, is_restart=self._is_restarting(running), over_ms=over_ms)
        self._order(running, replace(running, config=config, order=order))

    def settings_to_restart(self) -> Settings:
        """Return `settings()`, or raise `UsageError` if that release cannot run beside ours."""
        running = self._handle.settings()
        change_rules.require_upgradable([running])
        change_rules.require_nodes(running.config, self._handle.descriptions())
        return running

    def restart_with(
        self,
        changed: Settings,
        *,
        refuse_old_tokens: bool = False,
        over_ms: int = OVER_MS,
        repeats: bool = True,
    ) -> None:
        """Order a restart with a changed copy of `settings()`; see `Cluster.restart`.

        It does not wait. Without `repeats`, processes that have these settings keep running.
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
        if self._handle.state.local_ray is None:
            wanted = machine_checks.for_this_release(wanted)
        if (config := wanted.config).nodes_per_machine:
            # The supervisor counts the machines. It shrinks a pool only after its wait.
            hosts = {*self._handle.directory().files.running.values()}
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
        guard(self._handle, wanted)

    def wait(self, progress: Progress, *, timeout_s: float | None) -> None:
        """Wait until the change is complete; see `Cluster.wait_changed`."""
        zone, awaited = (
            self._handle.config.zone,
            (_unsized(self._handle.config), self._handle.generation),
        )
        answered = began = going = time.monotonic()
        taken_back: head.FailedRelease | None = None
        while timeout_s is None or time.monotonic() - began < timeout_s:
            try:
                overview = self._handle.learn_config()
            except Unavailable:
                # Ray restarts a supervisor that has died. No supervisor is left after `stop`.
                if time.monotonic() - answered > READY_SECONDS or not self._handle.has_supervisor():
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
            time.sleep(POLL_SECONDS)
        raise Unavailable(
            what=f"the change is not complete in time, and goes on ({command_for(zone, 'status')})",
            where=f"cluster {zone}",
        )

    def _halt_seconds(self, overview: Overview, taken_back: object) -> float:
        """Return how long to wait for the supervisor to end a halt by taking a release back."""
        with contextlib.suppress(Unavailable):
            is_new = (
                overview.change and overview.change.starting and self._handle.settings().fallback
            )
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
            successor = create_supervisor(replace(wanted, order=order))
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
        self._handle.state = replace(self._handle.state, config=wanted.config)
        self._handle.generation = wanted.generation
        # Commands keep signing with the earlier key until all gateways accept the new one.
        old = wanted.old_token_key
        is_kept = old is not None and old.value == self._handle.folder.read_client_key()
        self._handle.record_change(wanted, with_key=not is_kept)

    def _checked_machines(self, wanted: Settings) -> tuple[str, ...]:
        """Check the machines with nodes, and return their Ray nodes. The supervisor checks others.

        Raises:
            UsageError: One of them cannot run the release.
        """
        used: Collection[str] = ()
        with contextlib.suppress(PresenceError, RayError):
            used = [one.host for one in self._handle.descriptions()]
        machines = actor_factory.wanted_machines(wanted.config, used)
        machines = {at: node for at, node in machines.items() if at in used} or machines
        if wanted.release == this_release() and (wanted.has_own_environment or wanted.environment):
            machine_checks.require_ready(wanted, machines)
        return tuple(machines.values()) if wanted.environment else ()

    def _abandon(self, number: int, error: Unavailable) -> None:
        """End a successor that has not started, unless it has taken over after all."""
        zone = self._handle.config.zone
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
        config, directory = wanted.config, self._handle.directory()
        if not directory.workers:
            raise Unavailable(
                what="the supervisor has not reached the workers yet; try again",
                where=f"cluster {config.zone}",
            )
        in_use = self._settings_in_use() or [running]
        change_rules.require_upgradable(in_use)  # An earlier upgrade may have halted midway.
        change_rules.require_coexistence(in_use, wanted)
        described = self._handle.descriptions()
        restarts = {running.generation, *(one.generation for one in described)} != {
            wanted.generation
        }
        if restarts:
            inspections, is_exposed = (
                self._handle.inspect().values(),
                relies_on_exposed_ray(self._handle, wanted),
            )
            change_rules.require_choices(running, wanted, inspections, is_ray_exposed=is_exposed)
            preconditions.require_valid(wanted, self._handle.folder)
            change_rules.require_no_split(running, wanted, inspections, directory)
        if restarts and not refuse_old_tokens:
            change_rules.require_same_tokens(in_use, wanted)
        if restarts:
            change_rules.require_stand_ins(directory, config)
        if self._handle.state.local_ray is not None:
            preconditions.require_usable_certificate(config)
            preconditions.require_free_ports(
                config, besides=preconditions.own_ports(config, running.config, directory)
            )

    def _settings_in_use(self) -> list[Settings]:
        """Return the settings of one actor of each generation that answers."""
        found: dict[str, Any] = {}
        for one in self._handle.descriptions():
            actor: Any = None if one.generation in found else self._handle.find_actor(one.actor)
            if actor is not None:
                with contextlib.suppress(RayError):
                    found[one.generation] = ray.get(actor.settings.remote(), timeout=CALL_SECONDS)
        return list(found.values())

    def _is_restarting(self, running: Settings) -> bool:
        return running.order.is_restart and self._handle.change() is not None


def _unsized(config: ClusterConfig) -> ClusterConfig:
    """Return a configuration without the counts that a pool changes by itself."""
    return sized_for(config, 0) if config.nodes_per_machine else config

"""Decides when a supervisor orders its own successor, as a command would. Does no I/O.

It does so to leave a machine that Ray drains or that is unfit, to take back a release that does not
start, and to give a pool another size. A pool grows as soon as a machine has passed its check. It
shrinks only by machines that are no longer expected back, so that a reboot moves no shard. Their
nodes have long moved to the others by then, and a zone in doubt keeps its size. So a change of size
never decides which side of a cut has the majority.
"""

from collections import Counter
from collections.abc import Mapping

from msgspec.structs import replace

from presence_actors.actors.control.sizes import sized_for
from presence_actors.actors.control.spreading import AWAY_MS_MAX
from presence_actors.actors.control.supervision import Supervision
from presence_actors.actors.directory import Machine
from presence_actors.actors.settings import Settings
from presence_actors.core.instants import Instant


class Succession:
    """Compares the machines with those that a supervisor was made for."""

    def __init__(self, settings: Settings, supervision: Supervision, started: Instant) -> None:
        self._settings, self._supervision = settings, supervision
        self._await_ms = min(settings.config.knobs.unreachable_ms_max, AWAY_MS_MAX)
        per_machine = settings.config.nodes_per_machine or 1
        #: {a number of machines: when Ray last had it}. A restart begins the wait anew.
        self._counts = {-(-settings.config.nodes // per_machine): started}

    def successor(
        self, machines: Mapping[str, Machine], here: str, now: Instant, *, is_changing: bool
    ) -> Settings | None:
        """Return the settings of a successor, if one is due.

        Args:
            machines: The live machines.
            here: The address of the supervisor's own.
            now: The current time.
            is_changing: Whether a change is under way. A successor continues it.
        """
        settings, usable = self._settings, [at for at, one in machines.items() if one.is_usable]
        self._counts = {
            count: at for count, at in self._counts.items() if now < at + self._await_ms
        }
        self._counts[len(usable)] = now
        config = settings.config
        is_at_rest = not is_changing and self.is_calm()
        if config.nodes_per_machine and usable and is_at_rest:
            config = sized_for(config, len(usable))
            if config.nodes < settings.config.nodes:
                awaited = sized_for(config, max(self._counts))
                config = min(awaited, settings.config, key=lambda one: one.nodes)
        is_resized = config.nodes != settings.config.nodes
        # A supervisor on a full disk cannot prepare a backup for a bucket. It leaves only when all
        # nodes run, because its successor would not know on which machines they have failed.
        is_unfit = is_at_rest and here in machines and bool(machines[here].hindrance)
        if not (usable and (is_resized or is_unfit or self._is_exposed(machines, here))):
            return None
        order = replace(
            settings.order,
            number=settings.order.number + 1,
            machines=tuple(machines[at].ray_node for at in usable),
            is_restart=settings.order.is_restart and is_changing,
            is_handover=not (is_resized or is_changing),
        )
        return replace(settings, config=config, order=order)

    def fallback(self) -> Settings | None:
        """Return the settings to go back to, if a node of a new release has failed to start.

        If the last node fails, the release has worked on all others, and the change only halts.
        """
        settings, change = self._settings, self._supervision.change
        fallback = settings.fallback
        is_failed = change is not None and change.is_halted and change.starting
        if not (fallback and is_failed and self._supervision.runs(fallback)):
            return None
        order = replace(settings.order, restarts=fallback.order.restarts, is_handover=False)
        return replace(fallback, order=replace(order, number=order.number + 1))

    def is_even(self, machines: Mapping[str, Machine]) -> bool:
        """Return whether this is a pool whose machines all have the same number of nodes."""
        load = Counter(one.host for one in self._supervision.describe())
        counts = {load[at] for at, one in machines.items() if one.is_usable or at in load}
        return bool(self._settings.config.nodes_per_machine) and len(counts) == 1

    def is_calm(self) -> bool:
        """Return whether all nodes answer, and no earlier gateway may still be serving."""
        supervision, directory = self._supervision, self._supervision.directory
        return supervision.is_settled() and not (
            supervision.silent or directory.replaced(directory.roster)
        )

    def _is_exposed(self, machines: Mapping[str, Machine], here: str) -> bool:
        """Return whether Ray is about to end this supervisor, or could restart it where it fails.

        Ray prefers the machines of its order, and takes any other once those are gone.
        """
        if here in machines and machines[here].ends_at is not None:
            return True
        others = {one.ray_node for at, one in machines.items() if one.is_usable and at != here}
        is_outdated = bool(others) and others.isdisjoint(self._settings.order.machines)
        return is_outdated and any(one.hindrance for one in machines.values())

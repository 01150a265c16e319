"""Creates Ray actors and tasks, with names, lifetimes, resources and placement.

No other module calls `ray.remote`, except `guardian`, which cannot import this one.
"""

from __future__ import annotations

import asyncio
import contextlib
import json
import os
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from itertools import compress
from pathlib import Path
from types import FunctionType
from typing import TYPE_CHECKING, Any, Final

import msgspec
import ray
from ray.exceptions import GetTimeoutError, RayError
from ray.experimental.internal_kv import _internal_kv_del, _internal_kv_get, _internal_kv_put
from ray.util.scheduling_strategies import NodeAffinitySchedulingStrategy

from presence_actors.actors.directory import SUPERVISOR, Machine, actors_of
from presence_actors.actors.ray import context, guardian
from presence_actors.actors.release import this_release
from presence_actors.actors.settings import Settings, namespace_of
from presence_actors.config import ClusterConfig
from presence_actors.core.shared.doubt_lease import MACHINES_MIN

if TYPE_CHECKING:
    from ray.actor import ActorHandle

#: Any fraction of a CPU would block a task that needs them all. An actor that requests nothing at
#: all is placed at random, so each requests one byte.
_RESOURCES: Final = {"num_cpus": 0, "memory": 1}
_TASK_SECONDS: Final = 120.0
#: Timeout of each call to Ray's control service, which may start a process.
_RAY_SECONDS: Final = 30.0
#: The label with which `deploy/ray-node` identifies a machine's Ray across restarts.
_MACHINE_LABEL: Final = "presence-machine"
#: The label that Ray's autoscaler and KubeRay give the machines which they start.
_GROUP_LABEL: Final = "ray.io/node-group"
#: The labels that tell nodes apart. The last two also match a node after its restart.
_NODE_LABELS: Final = ("ray.io/node-id", _GROUP_LABEL, _MACHINE_LABEL)
#: Ray remembers for ten minutes that an environment has failed to install. So ours differ in this
#: variable, which changes every so many seconds, and does not change what is installed.
ATTEMPT: Final = "PRESENCE_ATTEMPT"
_ATTEMPT_SECONDS: Final = 15
#: Ray's `EXPECTED_TERMINATION`: the machine has signed off itself. A preemption is no evidence,
#: because Ray also infers one for a machine that falls silent while it drains.
_SHUT_DOWN: Final = 1


def create_actor(
    kind: type, name: str, settings: Settings, *, first: bool, machine: str
) -> ActorHandle[Any]:
    """Return the actor with this name, creating it if necessary.

    Args:
        kind: The actor's class.
        name: A name from `actors_of`.
        settings: The cluster's configuration and secrets.
        first: Whether this is the first incarnation, which has no earlier state to recover.
        machine: The address of the only machine on which Ray may start it.

    Raises:
        ValueError: Ray has no such machine.
    """
    options, nodes = _options(name, settings), _usable_nodes()
    if machine not in nodes:
        raise ValueError(machine)
    # The actor ends with its node. The supervisor decides whether another may take its place.
    there = NodeAffinitySchedulingStrategy(nodes[machine]["NodeID"], soft=False)
    # When memory runs short, Ray first kills what it would restart. So the supervisor does that.
    options |= {"scheduling_strategy": there, "max_restarts": 0}
    seats, home = actors_of(settings.config)[name], machine if len(nodes) > 1 else ""
    return _create(kind, options, seats, settings, first=first, home=home)


def store(key: str, zone: str, value: bytes | None) -> None:
    """Keep a value in Ray's control service for as long as the actors' names. None removes it."""
    if value is None:
        _internal_kv_del(key, namespace=namespace_of(zone))
    else:
        _internal_kv_put(key, value, namespace=namespace_of(zone))


def stored(key: str, zone: str) -> bytes | None:
    """Return the value that `store` has kept."""
    found: bytes | None = _internal_kv_get(key, namespace=namespace_of(zone))
    return found


def create_supervisor(kind: type, settings: Settings) -> ActorHandle[Any]:
    """Create a supervisor of this class. It ends those of earlier orders once it runs.

    Raises:
        ValueError: A supervisor for this order exists, because another command was first.
    """
    number, selectors = settings.order.number, _selectors(settings.config)
    if fit := settings.order.machines:
        selectors.insert(0, {_NODE_LABELS[0]: f"in({','.join(fit)})"})
    options = _options(supervisor_name(number), settings) | _selecting(*selectors)
    # Ray files methods under their class's name. A successor that looks this supervisor up would
    # replace its own methods with these, and with errors if its release lacks one of them.
    named = type(f"{kind.__name__}_{number}", (kind,), {"__module__": kind.__module__})
    return _create(named, options | {"get_if_exists": False}, settings)


def create_supervisor_of(settings: Settings) -> None:
    """Create a supervisor of another release than this process's, with that release's class."""
    start, here = guardian.start_supervisor, context.ray_node_id()
    # A copy, which Ray sends with its code. The other release may lack the module.
    portable = FunctionType(start.__code__, {"__name__": "__main__"})
    run_on(here, portable, msgspec.msgpack.encode(settings), settings=settings)


def ensure_guardian(zone: str) -> None:
    """Create a zone's guardian, unless it has one. Without it, the zone runs all the same."""
    if guardian.NAME not in actor_names(zone):
        arguments = [sys.executable, "-P", "-", context.control_address(), namespace_of(zone)]
        plain = {key: value for key, value in os.environ.items() if not key.startswith("RAY_JOB")}
        source = Path(guardian.__file__).read_bytes()
        with contextlib.suppress(subprocess.TimeoutExpired):
            subprocess.run(  # noqa: S603  # our own file
                arguments,
                input=source,
                env=plain,
                cwd="/",
                timeout=_TASK_SECONDS,
                check=False,
                capture_output=True,
            )


def supervisor_name(number: int) -> str:
    """Return the name of the supervisor for an order. The start of a cluster is order 0."""
    return f"{SUPERVISOR}-{number}" if number else SUPERVISOR


def supervisors_among(names: Iterable[str]) -> list[str]:
    """Return the names of supervisors, the newest last.

    >>> supervisors_among(["node-0", "supervisor-10", "supervisor", "supervisor-9"])
    ['supervisor', 'supervisor-9', 'supervisor-10']
    """
    found = [name for name in names if name.startswith(SUPERVISOR)]
    return sorted(found, key=lambda name: (len(name), name))


def machines(config: ClusterConfig, used: Collection[str] = ()) -> dict[str, Machine]:
    """Return the machines of `machine_addresses`, and which a zone on the `used` ones is to use.

    GPUs are dear, and an actor would keep Ray from giving up an idle machine.
    """
    draining = _draining()
    staying = [
        one for one in _usable_nodes(config.machine_label).values() if one["NodeID"] not in draining
    ]
    plain = [one for one in staying if config.machine_label or not one["Resources"].get("GPU")]
    suitable = {one["NodeManagerAddress"]: one["Labels"] for one in plain or staying}
    scaled = [
        address
        for address, labels in suitable.items()
        if labels.get(_GROUP_LABEL) and _MACHINE_LABEL not in labels
    ]
    wanted = _affordable(config, [*suitable], scaled, used)
    return {
        address: Machine(node, address in wanted, draining.get(node))
        for address, node in machine_addresses().items()
    }


def _affordable(
    config: ClusterConfig, machines: Sequence[str], scaled: Collection[str], used: Collection[str]
) -> list[str]:
    """Return the machines that a zone may take, if an autoscaler has started those in `scaled`.

    That never finds a machine with a node idle, and may have started it for a neighbour. So a pool
    takes one only to keep its size, unless its label says which machines are its own.

    >>> _affordable(ClusterConfig(nodes_per_machine=1), "abcdef", scaled="bcdef", used="f")
    ['a', 'f', 'b']
    """
    if config.machine_label or not config.nodes_per_machine:
        return [*machines]
    ours = [one for one in machines if one not in scaled or one in used]
    size = max(MACHINES_MIN, config.nodes // config.nodes_per_machine)
    return [*ours, *(one for one in machines if one not in ours)][: max(size, len(ours))]


def wanted_machines(config: ClusterConfig, used: Collection[str] = ()) -> dict[str, str]:
    """Return the part of `machine_addresses` that a zone is to use."""
    return {
        address: one.ray_node for address, one in machines(config, used).items() if one.is_wanted
    }


def machine_addresses(label: str = "") -> dict[str, str]:
    """Return {address: node id} for Ray's live nodes with CPUs, in the order that they get actors.

    The order is by address, which outlives a restart of Ray. A worker thus returns to its file.
    """
    return {address: node["NodeID"] for address, node in _usable_nodes(label).items()}


def all_machines() -> list[str]:
    """Return the ids of Ray's live nodes, also of those without CPUs, such as a head."""
    return [one["NodeID"] for one in _nodes() if one["Alive"]]


def answering_machines(label: str) -> list[str]:
    """Return those of `machine_addresses` that run a task.

    A restarted head lists its earlier nodes as alive until their health checks fail. This waits
    for that, also where a new node already has the same address.
    """

    def answers(node: dict[str, Any]) -> bool:
        with contextlib.suppress(RayError):
            return bool(run_on(node["NodeID"], lambda: True))
        return False

    nodes = [one for one in _nodes() if _is_usable(one, label)]
    with ThreadPoolExecutor(len(nodes) or 1) as threads:
        answering = compress(nodes, threads.map(answers, nodes))
        return sorted({one["NodeManagerAddress"] for one in answering})


def stopped_machines(ray_nodes: Mapping[str, str]) -> list[str]:
    """Return the addresses at which Ray has shut down in order, and so ended its actors.

    Only the node in `ray_nodes` counts. At another address, all that Ray has had there do.
    """
    reasons: dict[str, set[int | None]] = {}
    for one in _nodes():
        if ray_nodes.get(address := one["NodeManagerAddress"]) in (None, one["NodeID"]):
            reasons.setdefault(address, set()).add(one.get("DeathReason"))
    return sorted(address for address, found in reasons.items() if found == {_SHUT_DOWN})


def run_on(
    machine: str,
    function: Callable[..., Any],
    *arguments: object,
    settings: Settings | None = None,
    timeout_s: float = _TASK_SECONDS,
) -> Any:  # noqa: ANN401
    """Call a function on a Ray node, in the environment of `settings` if given."""
    task: Any = ray.remote(function)
    there = NodeAffinitySchedulingStrategy(machine, soft=False)
    options = _environment(settings) if settings else _without_own_python()
    call = task.options(num_cpus=0, scheduling_strategy=there, **options).remote(*arguments)
    try:
        return ray.get(call, timeout=timeout_s)
    except GetTimeoutError:
        ray.cancel(call)
        raise


async def in_thread(function: Callable[..., Any], *arguments: object) -> Any:  # noqa: ANN401
    """Make a blocking call to Ray from an event loop, or raise `TimeoutError`."""
    async with asyncio.timeout(_RAY_SECONDS):
        return await asyncio.to_thread(function, *arguments)


def find_actor(name: str, zone: str) -> ActorHandle[Any]:
    """Return the actor with this name; for `SUPERVISOR`, the newest supervisor.

    Raises:
        ValueError: The actor does not exist.
    """
    if name == SUPERVISOR:
        *_, name = name, *supervisors_among(actor_names(zone))
    return ray.get_actor(name, namespace=namespace_of(zone))


def end_actor(name: str, zone: str) -> None:
    """Kill the actor with exactly this name for good, if it exists."""
    with contextlib.suppress(ValueError):
        ray.kill(ray.get_actor(name, namespace=namespace_of(zone)), no_restart=True)


def end_stalled_actor(name: str, settings: Settings) -> None:
    """Kill an actor and its process, which Ray only asks to exit. It would keep its ports."""
    with contextlib.suppress(ValueError):
        handle: Any = ray.get_actor(name, namespace=namespace_of(settings.config.zone))
        # Ray has no public API for this, and a later one may lack it.
        with contextlib.suppress(AttributeError, KeyError, RayError):
            found = ray._private.state.state.actor_table(handle._actor_id.hex())  # noqa: SLF001
            if found["State"] == "ALIVE":
                run_on(
                    found["Address"]["NodeID"],
                    lambda process: os.kill(process, signal.SIGKILL),
                    found["Pid"],
                    settings=settings,
                    timeout_s=_RAY_SECONDS,
                )
        ray.kill(handle, no_restart=True)


def actor_names(zone: str) -> list[str]:
    """Return the names of all actors of a zone."""
    actors: list[dict[str, str]] = ray.util.list_named_actors(all_namespaces=True)
    return sorted(one["name"] for one in actors if one["namespace"] == namespace_of(zone))


def _create(
    kind: type, options: dict[str, Any], *arguments: object, **named: object
) -> ActorHandle[Any]:
    remote: Any = ray.remote(kind)
    handle: ActorHandle[Any] = remote.options(**options).remote(*arguments, **named)
    return handle


def _nodes() -> list[dict[str, Any]]:
    return list(ray.nodes())  # type: ignore[no-untyped-call]  # ships no types


def _draining() -> dict[str, int]:
    """Return the deadline of each node that Ray drains. Ray has no public API for this."""
    with contextlib.suppress(AttributeError):  # A later Ray may lack it, and must still start us.
        return dict(ray._private.state.state.get_draining_nodes())  # noqa: SLF001
    return {}


def _is_usable(node: dict[str, Any], label: str) -> bool:
    key, _, value = label.partition("=")
    has_label = node["Labels"].get(key, "") == value
    return bool(node["Alive"] and node["Resources"].get("CPU") and has_label)


def _usable_nodes(label: str = "") -> dict[str, dict[str, Any]]:
    usable = {one["NodeManagerAddress"]: one for one in _nodes() if _is_usable(one, label)}
    return dict(sorted(usable.items()))


def _selectors(config: ClusterConfig) -> list[dict[str, str]]:
    """Return the selectors for a supervisor, best first. None takes a node without CPUs."""
    usable = _selector(lambda has: has.get("CPU"))
    if config.machine_label:
        key, _, value = config.machine_label.partition("=")
        return [usable | {key: value}]
    plain = _selector(lambda has: has.get("CPU") and not has.get("GPU"))
    return [usable] if plain == usable else [plain, usable]


def _selector(suits: Callable[[dict[str, float]], object]) -> dict[str, str]:
    """Return a selector that excludes the nodes whose resources do not suit."""
    nodes, selector = _nodes(), {}
    for label in _NODE_LABELS:
        labelled = [one for one in nodes if one["Alive"] and one["Labels"].get(label)]
        usable = {one["Labels"][label] for one in labelled if suits(one["Resources"])}
        if excluded := {one["Labels"][label] for one in labelled} - usable:
            selector[label] = f"!in({','.join(sorted(excluded))})"
    return selector


def _selecting(first: dict[str, str], *others: dict[str, str]) -> dict[str, Any]:
    fallbacks = [{"label_selector": one} for one in others]
    return {"label_selector": first, "fallback_strategy": fallbacks or None}


def _options(name: str, settings: Settings) -> dict[str, Any]:
    return {
        "name": name,
        "namespace": namespace_of(settings.config.zone),
        "get_if_exists": True,
        "lifetime": "detached",
        "max_restarts": -1,
        # Ray must not retry lost calls: callers have their own timeouts.
        "max_task_retries": 0,
        **_RESOURCES,
        **_environment(settings),
    }


def _environment(settings: Settings) -> dict[str, Any]:
    """Return the options for the release's environment. Ray's own has processes in stock."""
    environment = json.loads(settings.environment or "{}")
    environment |= settings.release.for_ray() if settings.has_own_environment else {}
    if settings.release.is_shipped and environment:
        environment["env_vars"][ATTEMPT] = str(time.time() // _ATTEMPT_SECONDS)
        environment = _without_own_python().get("runtime_env", {}) | environment
    return {"runtime_env": environment} if environment else {}


def _without_own_python() -> dict[str, Any]:
    """Return the options with which a task does not inherit a Python that its machine may lack."""
    has_own = ray.get_runtime_context().runtime_env.get("py_executable")
    is_inherited = has_own and not this_release().is_shipped
    return {"runtime_env": {"py_executable": ""}} if is_inherited else {}

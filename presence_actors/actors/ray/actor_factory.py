"""Creates Ray actors and tasks, with names, lifetimes, resources and placement.

No other module calls `ray.remote`.
"""

import contextlib
from collections.abc import Callable, Iterable
from typing import TYPE_CHECKING, Any, Final

import ray
from ray.util.scheduling_strategies import NodeAffinitySchedulingStrategy

from presence_actors.actors.directory import SUPERVISOR, actors_of
from presence_actors.actors.settings import Settings, namespace_of

if TYPE_CHECKING:
    from ray.actor import ActorHandle

#: Any fraction of a CPU would block a task that needs them all. An actor that requests nothing at
#: all is placed at random, so each requests one byte.
_RESOURCES: Final = {"num_cpus": 0, "memory": 1}
_TASK_SECONDS: Final = 120.0
#: The label with which `deploy/ray-node` identifies a machine's Ray across restarts.
_MACHINE_LABEL: Final = "presence-machine"
#: The labels that tell nodes apart. The last two also match a node after its restart.
_NODE_LABELS: Final = ("ray.io/node-id", "ray.io/node-group", _MACHINE_LABEL)
#: Ray's `EXPECTED_TERMINATION`: the machine has signed off itself.
_SHUT_DOWN: Final = 1


def create_actor(
    kind: type, name: str, settings: Settings, *, first: bool, machine: str | None = None
) -> "ActorHandle[Any]":
    """Return the actor with this name, creating it if necessary.

    Args:
        kind: The actor's class.
        name: A name from `actors_of`.
        settings: The cluster's configuration and secrets.
        first: Whether this is the first incarnation, which has no earlier state to recover.
        machine: The address of the machine to prefer.
    """
    seats = actors_of(settings.config)[name]
    options = _options(name, settings)
    nodes = _usable_nodes()
    home = ""
    if len(nodes) > 1:
        # Place actors round-robin, so that two replicas rarely share a machine.
        home = machine if machine in nodes else [*nodes][seats[0].index % len(nodes)]
        options |= _preference(nodes[home], [*nodes.values()])
    return _create(kind, options, seats, settings, first=first, home=home)


def _preference(node: dict[str, Any], nodes: list[dict[str, Any]]) -> dict[str, Any]:
    """Return the options that keep an actor on a node, and let it move if that node is lost.

    A label also brings the actor back after a reboot, which changes the node's id.
    """
    label = node["Labels"].get(_MACHINE_LABEL)
    if label and sum(one["Labels"].get(_MACHINE_LABEL) == label for one in nodes) == 1:
        anywhere = {"label_selector": _usable_selector()}
        return {"label_selector": {_MACHINE_LABEL: label}, "fallback_strategy": [anywhere]}
    return {"scheduling_strategy": NodeAffinitySchedulingStrategy(node["NodeID"], soft=True)}


def create_supervisor(kind: type, settings: Settings) -> "ActorHandle[Any]":
    """Create a supervisor of this class. It ends those of earlier orders once it runs.

    Raises:
        ValueError: A supervisor for this order exists, because another command was first.
    """
    number = settings.order.number
    options = _options(supervisor_name(number), settings)
    # Ray files methods under their class's name. A successor that looks this supervisor up would
    # replace its own methods with these, and with errors if its release lacks one of them.
    named = type(f"{kind.__name__}_{number}", (kind,), {"__module__": kind.__module__})
    return _create(named, options | {"get_if_exists": False}, settings)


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


def machines() -> list[str]:
    """Return the ids of the Ray nodes in `machine_addresses`."""
    return [*machine_addresses().values()]


def machine_addresses() -> dict[str, str]:
    """Return {address: node id} for Ray's live nodes with CPUs, in the order that they get actors.

    The order is by address, which outlives a restart of Ray. A worker thus returns to its file.
    """
    return {address: node["NodeID"] for address, node in _usable_nodes().items()}


def stopped_machines() -> list[str]:
    """Return the addresses at which Ray has always shut down in order, and so ended its actors."""
    nodes: list[dict[str, Any]] = ray.nodes()  # type: ignore[no-untyped-call]  # ships no types
    others = {one["NodeManagerAddress"] for one in nodes if one.get("DeathReason") != _SHUT_DOWN}
    return sorted({one["NodeManagerAddress"] for one in nodes} - others)


def run_on(
    machine: str,
    function: Callable[..., Any],
    *arguments: object,
    settings: Settings | None = None,
) -> Any:  # noqa: ANN401
    """Call a function on a Ray node, in the environment of `settings` if given."""
    task: Any = ray.remote(function)
    there = NodeAffinitySchedulingStrategy(machine, soft=False)
    options = {} if settings is None else _environment(settings)
    call = task.options(num_cpus=0, scheduling_strategy=there, **options).remote(*arguments)
    return ray.get(call, timeout=_TASK_SECONDS)


def find_actor(name: str, zone: str) -> "ActorHandle[Any]":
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


def actor_names(zone: str) -> list[str]:
    """Return the names of all actors of a zone."""
    actors: list[dict[str, str]] = ray.util.list_named_actors(all_namespaces=True)
    return sorted(one["name"] for one in actors if one["namespace"] == namespace_of(zone))


def _create(
    kind: type, options: dict[str, Any], *arguments: object, **named: object
) -> "ActorHandle[Any]":
    remote: Any = ray.remote(kind)
    handle: ActorHandle[Any] = remote.options(**options).remote(*arguments, **named)
    return handle


def _usable_nodes() -> dict[str, dict[str, Any]]:
    nodes: list[dict[str, Any]] = ray.nodes()  # type: ignore[no-untyped-call]  # ships no types
    usable = (one for one in nodes if one["Alive"] and one["Resources"].get("CPU"))
    return dict(sorted({one["NodeManagerAddress"]: one for one in usable}.items()))


def _usable_selector() -> dict[str, str]:
    """Return a selector that excludes nodes without CPUs, such as a head kept free of work."""
    nodes: list[dict[str, Any]] = ray.nodes()  # type: ignore[no-untyped-call]  # ships no types
    selector = {}
    for label in _NODE_LABELS:
        labelled = [one for one in nodes if one["Alive"] and one["Labels"].get(label)]
        usable = {one["Labels"][label] for one in labelled if one["Resources"].get("CPU")}
        if excluded := {one["Labels"][label] for one in labelled} - usable:
            selector[label] = f"!in({','.join(sorted(excluded))})"
    return selector


def _options(name: str, settings: Settings) -> dict[str, Any]:
    return {
        "name": name,
        "namespace": namespace_of(settings.config.zone),
        "get_if_exists": True,
        "lifetime": "detached",
        "max_restarts": -1,
        # Ray must not retry lost calls: callers have their own timeouts.
        "max_task_retries": 0,
        "label_selector": _usable_selector(),
        **_RESOURCES,
        **_environment(settings),
    }


def _environment(settings: Settings) -> dict[str, Any]:
    """Return the options for the release's environment. Ray's own has processes in stock."""
    return {"runtime_env": settings.release.for_ray()} if settings.has_own_environment else {}

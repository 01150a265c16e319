"""Describes what the code offers its users, in the lines of `released.txt`."""

import enum
import importlib
import inspect
import re
from collections import Counter
from types import SimpleNamespace

from msgspec.structs import replace
from typer.main import get_command

from presence_actors.actors.directory import Usage
from presence_actors.actors.health import metrics
from presence_actors.cli.commands import app
from presence_actors.core.gateway.measures import GatewayMeasures
from presence_actors.core.shared.histogram import Histogram
from presence_actors.core.views import ZoneView
from presence_actors.edge.routes import document
from tests.project_files import ROOT, text_of
from tests.unit.actors.surveys import Zone, link

#: {module: the names whose members and arguments are released; None for all of `__all__`}
#: The other names in its `__all__` must only stay importable.
RELEASED = {
    "crdt": None,
    "presence_actors": None,
    "presence_actors.actors.apart": "ClusterApart",
    "presence_actors.actors.cluster": "Cluster",
    "presence_actors.actors.cluster_process": "ClusterProcess",
    "presence_actors.backend": None,
    "presence_actors.cli": "main",
    "presence_actors.client": "",
    "presence_actors.client.blocking": None,
    "presence_actors.client.events": "Status translate",
    "presence_actors.config": None,
    "presence_actors.core.effects": "Send",
    "presence_actors.core.epochs": "entry_epoch",
    "presence_actors.core.events": None,
    "presence_actors.core.ids": "NodeId NodeName ShardId Topic",
    "presence_actors.core.instants": "Instant Now WallMs",
    "presence_actors.core.messages": "PRESENCE Attach",
    "presence_actors.core.replica": "ReplicaMachine",
    "presence_actors.core.values": "EntryStatus EntryValue encode_value pack_status",
    "presence_actors.core.vocabulary": None,
    "presence_actors.embedded": None,
    "presence_actors.sim.client": "",
    "presence_actors.sim.network": "Faults",
    "presence_actors.sim.strategy": None,
    "presence_actors.sim.world": "Client World",
}
_PACKAGES = ("crdt", "presence_actors")
_PUBLIC = re.compile(r"[^_].*|__(a?(enter|exit|iter|next)|await|call|contains|len|\w+item)__")


def python_objects():
    """Yield each released path with its object, or with None if only the name is released."""
    for path, listed in RELEASED.items():
        module = importlib.import_module(path)
        whole = module.__all__ if listed is None else listed.split()
        for name in sorted({*whole, *getattr(module, "__all__", ())}):
            value = getattr(module, name)
            if name not in whole:
                yield f"{path}.{name}", None
            elif isinstance(value, enum.EnumType):
                for member, one in value.__members__.items():
                    yield f"{path}.{name}.{member} = {one.value!r}", None
            else:
                yield f"{path}.{name}", value
                for member in sorted(filter(_PUBLIC.fullmatch, _members(value))):
                    yield f"{path}.{name}.{member}", getattr(value, member, None)


def _is_ours(value):
    is_code = inspect.isclass(value) or inspect.isroutine(value)
    return is_code and (getattr(value, "__module__", "") or "").startswith(_PACKAGES)


def _members(value):
    """Leave out what built-in types contribute, which depends on the version of Python."""
    found = set()
    for base in value.__mro__ if inspect.isclass(value) and _is_ours(value) else ():
        if _is_ours(base) or base.__module__ == "collections.abc":
            found.update(vars(base))
        start = vars(base).get("__init__")
        if _is_ours(start) and start.__code__.co_filename.endswith(".py"):
            found.update(re.findall(r"self\.(\w+)(?:: .+)? = ", inspect.getsource(start)))
    return found - {"__class_getitem__"}


def _python():
    for name, value in python_objects():
        try:
            is_called = _is_ours(value) and not getattr(value, "_is_protocol", False)
            found = inspect.signature(value).parameters.values() if is_called else None
        except ValueError:  # the constructor of a built-in type
            found = None
        if found is None:
            yield f"python {name}"
            continue
        bare = [
            one.replace(annotation=one.empty, default=one.empty if one.default is one.empty else 0)
            for one in found
            if one.name != "self" and not (one.kind is one.KEYWORD_ONLY and one.name[0] == "_")
        ]
        awaited = " async" if inspect.iscoroutinefunction(value) else ""
        yield f"python {name}{awaited}{inspect.Signature(bare)}".replace("=0", "?")


def _arguments(positional=(), named=()):
    """Format pairs of a name and whether it is required."""
    first, rest = (
        [name if required else f"{name}?" for name, required in part]
        for part in (positional, sorted(named))
    )
    return f"({', '.join((first and [*first, '/']) + (rest and ['*', *rest]))})"


def commands():
    """Return each command with the words that lead to it."""
    found = [((), get_command(app))]
    for words, command in found:
        found.extend(
            ((*words, name), one) for name, one in getattr(command, "commands", {}).items()
        )
    return found


def _command_line():
    for words, command in commands():
        name = " ".join(("command presence", *words))
        flags = [one for one in command.params if one.param_type_name == "option"]
        plain = [one for one in command.params if one not in flags]
        yield name + _arguments((one.name, one.required) for one in plain)
        yield from (f"{name} takes many arguments" for one in plain if one.nargs == -1)
        for one in flags:
            if one.required:
                yield f"{name} requires {one.opts[0]}"
            kind = one.type_descriptor.annotation
            choices = kind if isinstance(kind, enum.EnumType) else ()
            for flag in (*one.opts, *one.secondary_opts):
                yield f"{name} {flag}" + ("" if one.is_flag else " VALUE")
                yield from (f"{name} {flag} {word.value}" for word in choices)
                if one.multiple:
                    yield f"{name} {flag} repeats"
            if one.envvar:
                yield f"{name} ${one.envvar}"


def _http():
    api = document()
    schemas = api["components"]["schemas"]
    for path, operations in api["paths"].items():
        for method, operation in operations.items():
            name = f"route {path} {method.upper()}"
            query = [one for one in operation.get("parameters", ()) if one["in"] != "path"]
            yield name + _arguments(named=[(one["name"], one.get("required")) for one in query])
            for body in re.findall(r"schemas/(\w+)", str(operation.get("requestBody"))):
                yield from (f"{name} requires {one}" for one in schemas[body].get("required", ()))
                yield from (f"{name} takes {one}" for one in schemas[body].get("properties", ()))
    for name, schema in schemas.items():
        yield from (f"schema {name}.{field}" for field in schema.get("properties", ()))
        yield from (f"schema {name} = {value!r}" for value in schema.get("enum", ()))


def metric_families():
    """Return the series of a zone that has something to report for each metric."""
    zone = Zone()
    zone.change(
        "a/w0",
        usage=Usage(cpu_wait_ms=1, throttled_ms=1),
        links=[replace(link("a/w1"), rtt_ms=1)],
        disk=SimpleNamespace(trouble=None, size_bytes=1),
        certificate=SimpleNamespace(expires=1),
    )
    zone.change("a/g0", "view", zones=[ZoneView("b", 1, 1, silent=False)])
    measures = GatewayMeasures(
        users=1,
        changes=1,
        slow_readers=1,
        unacknowledged=1,
        uncertain_share=0,
        delays={"a": Histogram()},
    )
    driver = SimpleNamespace(
        connections=1,
        limits=SimpleNamespace(connections_max=1),
        counts=Counter(),
        refusals=SimpleNamespace(counts={"denied": 1}),
        abuse=SimpleNamespace(refusals={}),
        queue_lengths=dict,
    )
    readings = [
        *metrics.of_survey(Zone().survey()),
        *metrics.of_seat(zone.seats["a/w0"]),
        *metrics.of_seat(zone.seats["a/g0"]),
        *metrics.of_edge("a/g0", measures, driver, SimpleNamespace(waits=Histogram(), waiting=1)),
    ]
    unread = set(metrics.METRICS) - {one.name for one in readings}
    assert not unread, f"the zone above has no series of {unread}"
    return metrics.families(readings)


def _metrics():
    for family in metric_families():
        for sample in family.samples:
            labels = _arguments(named=[(label, False) for label in sample.labels])
            yield f"metric {sample.name} {family.type}{labels}"


def _alerts():
    rules = text_of(ROOT / "deploy/prometheus/alerts.yml")
    return (f"alert {name}" for name in re.findall(r"- alert: (\w+)", rules))


def _javascript():
    """Read the declarations. The members of an export are indented by two spaces."""
    start = re.compile(r"^(?:export \w+ (\w+)|  (?:readonly )?(\w+)(\??)(?=[:(<]))", re.MULTILINE)
    for path in (ROOT / "js").glob("*.d.ts"):
        text, end = re.sub(r"/\*.*?\*/", "", text_of(path), flags=re.DOTALL), 0
        while found := start.search(text, end):
            exported, member, optional = found.groups()
            if exported:
                owner = f"js {path.name.removesuffix('.d.ts')}.{exported}"
            elif not optional and re.search(r"(Options?|Props|Range)$", owner):
                yield f"{owner} requires {member}"
            arguments, end = _javascript_arguments(text, found.end())
            yield (owner if exported else f"{owner}.{member}") + arguments


def _javascript_arguments(text, start):
    """Return the arguments that begin at `start`, if any, and where they end."""
    if generics := re.compile(r"<[^(\n]*>(?=\()").match(text, start):
        start = generics.end()
    if text[start] != "(":
        return "", start
    depth, outermost, end = 1, "", start + 1
    while depth:
        depth += (text[end] in "({[") - (text[end] in ")}]")
        outermost += text[end] if depth == 1 else ""
        end += 1
    found = re.findall(r"(\w+)(\??):", outermost)
    return _arguments((name, not optional) for name, optional in found), end


def surface():
    """Return all lines."""
    return {*_python(), *_command_line(), *_http(), *_metrics(), *_alerts(), *_javascript()}

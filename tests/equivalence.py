"""Records what a refactoring must leave equal: `python -m tests.equivalence FOLDER`.

Run it before and after the change, and compare the two folders with `diff -r`. The record names no
module but the released ones, so code may move.
"""

import argparse
import enum
import hashlib
import importlib
import inspect
import json
import os
import re
import tempfile
from pathlib import Path

import msgspec
import pytest
from typer.main import get_command
from typer.testing import CliRunner

from presence_actors.actors.health.metrics import METRICS
from presence_actors.cli.commands import app
from presence_actors.core.effects import Answer, CloseClient, CommandResult, Deliver, Notify, Send
from presence_actors.core.gateway.machine import GatewayMachine
from presence_actors.core.replica.worker import WorkerMachine
from presence_actors.edge.routes import document
from presence_actors.lab.sim.cluster.disks import Disks
from presence_actors.lab.sim.plan_generator import Options
from presence_actors.lab.sim.run import new_run
from presence_actors.wire.peer import encode_frame

#: {module: its released names; None for all of `__all__`}
RELEASED = {
    "crdt": None,
    "presence_actors": None,
    "presence_actors.actors.apart": "ClusterApart",
    "presence_actors.actors.cluster": "Cluster",
    "presence_actors.actors.cluster_process": "ClusterProcess",
    "presence_actors.backend": None,
    "presence_actors.cli": "main",
    "presence_actors.client.blocking": None,
    "presence_actors.client.events": "Status translate",
    "presence_actors.config": "ClusterConfig Knobs",
    "presence_actors.core.effects": "Send",
    "presence_actors.core.epochs": "entry_epoch",
    "presence_actors.core.events": None,
    "presence_actors.core.ids": "NodeId NodeName ShardId Topic",
    "presence_actors.core.instants": "Instant Now WallMs",
    "presence_actors.core.messages": "PRESENCE Attach",
    "presence_actors.core.replica": "ReplicaMachine",
    "presence_actors.core.values": "EntryStatus EntryValue encode_value pack_status",
    "presence_actors.core.vocabulary": None,
    "presence_actors.sim.network": "Faults",
    "presence_actors.sim.strategy": None,
    "presence_actors.sim.world": "Client World",
}
#: Seeds take these scenarios in turn.
SCENARIOS = ("swarm", "permissions", "changes", "promise", *["swarm"] * 5, "permissions")


def parameters(function):
    """Return a signature without its annotations, which may name modules."""
    try:
        found = inspect.signature(function).parameters.values()
    except (TypeError, ValueError):
        return ""
    bare = inspect.Signature([one.replace(annotation=one.empty) for one in found])
    return re.sub(r"<[^=]* at 0x\w+>", "...", str(bare))


def names():
    for path, listed in RELEASED.items():
        module = importlib.import_module(path)
        for name in sorted(listed.split() if listed else module.__all__):
            value = getattr(module, name)
            if isinstance(value, enum.EnumType):
                yield from (f"{path}.{name}.{one.name} = {one.value!r}" for one in value)
                continue
            yield f"{path}.{name}{parameters(value)}"
            for member in dir(value) if inspect.isclass(value) else ():
                if not member.startswith("_"):
                    yield f"{path}.{name}.{member}{parameters(getattr(value, member, None))}"


def presence(*words):
    result = CliRunner().invoke(app, words, catch_exceptions=False)
    assert result.exit_code == 0, result.output
    return result.output


def helps(command, *words):
    yield presence(*words, "--help")
    for name, below in getattr(command, "commands", {}).items():
        yield from helps(below, *words, name)


def experiment():
    with tempfile.TemporaryDirectory() as folder:
        presence("experiment", "halves", "--seed", "7", "--out", folder)
        for path in sorted(Path(folder).glob("*.json")):
            text = json.dumps(json.loads(path.read_text()), indent=1)
            yield re.sub(r'"commit": "[^"]*"', '"commit": ""', text)


def trace(seed):
    """Hash a run's verdict, every peer frame and other output, and its files' final content."""
    outputs, files, all_disks = hashlib.sha256(), hashlib.sha256(), {}

    def noting(handle):
        def noted(machine, event, now):
            effects = handle(machine, event, now)
            for effect in effects:
                if isinstance(effect, Send):
                    outputs.update(f"{now.instant} {effect.to}".encode())
                    outputs.update(encode_frame(effect.messages))
                elif isinstance(effect, Answer | CloseClient | CommandResult | Deliver | Notify):
                    outputs.update(encoded(effect))
            return effects

        return noted

    def start(disks, *args, original=Disks.start, **kwargs):
        all_disks[disks] = None
        original(disks, *args, **kwargs)

    scenario = SCENARIOS[seed % len(SCENARIOS)]
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(Disks, "start", start)
        for machine in (GatewayMachine, WorkerMachine):
            patch.setattr(machine, "handle", noting(machine.handle))
        verdict = new_run(seed, Options(scenario=scenario)).execute()
    for disks in all_disks:
        for name, file in sorted(disks.files.items()):
            files.update(encoded((name, file.read())))
    hashes = (one.hexdigest()[:16] for one in (hashlib.sha256(encoded(verdict)), outputs, files))
    return " ".join((str(seed), scenario, verdict.outcome, verdict.trace_hash, *hashes))


def encoded(value):
    return msgspec.msgpack.encode(
        value, enc_hook=lambda one: sorted(one.items()) if hasattr(one, "items") else list(one)
    )


def main():
    parts = {
        "names": names,
        "help": lambda: helps(get_command(app)),
        "openapi": lambda: [json.dumps(document(), indent=1)],
        "metrics": lambda: map(repr, METRICS.items()),
        "experiment": experiment,
        "traces": lambda: map(trace, range(options.seeds)),
    }
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("folder", type=Path)
    parser.add_argument("--seeds", type=int, default=200)
    parser.add_argument("--only", nargs="+", choices=parts, default=parts)
    options = parser.parse_args()
    os.environ["COLUMNS"] = "120"
    options.folder.mkdir(parents=True, exist_ok=True)
    for part in options.only:
        with (options.folder / f"{part}.txt").open("w", buffering=1) as file:
            file.writelines(f"{line}\n" for line in parts[part]())


if __name__ == "__main__":
    main()

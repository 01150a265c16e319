"""Records what a refactoring must leave equal: `python -m tests.equivalence FOLDER`.

Run it before and after the change, and compare the two folders with `diff -r`. The record names no
module but the public ones, so code may move.
"""

import argparse
import hashlib
import json
import os
import re
import tempfile
from pathlib import Path

import msgspec
import pytest
from typer.testing import CliRunner

from presence_actors.actors.health.metrics import METRICS
from presence_actors.cli.commands import app
from presence_actors.core.effects import Answer, CloseClient, CommandResult, Deliver, Notify, Send
from presence_actors.core.gateway.machine import GatewayMachine
from presence_actors.core.replica.worker import WorkerMachine
from presence_actors.edge.routes import document
from presence_actors.lab.sim.cluster.disks import Disks
from presence_actors.lab.sim.draw import Options
from presence_actors.lab.sim.seeds import new_run
from presence_actors.wire.peer import encode_frame
from tests.reference_sources import commands

#: Seeds take these scenarios in turn.
SCENARIOS = ("swarm", "permissions", "changes", *["swarm"] * 7)


def presence(*words):
    result = CliRunner().invoke(app, words, catch_exceptions=False)
    assert result.exit_code == 0, result.output
    return result.output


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
        "help": lambda: (presence(*words, "--help") for words, _ in commands()),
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

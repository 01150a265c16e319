"""Runs the worker for `lone_gateway` in a separate process, as in a cluster but without Ray."""

from __future__ import annotations

import asyncio
import signal
from functools import partial
from multiprocessing.connection import Connection
from typing import Final

import uvloop

from benchmarks.own_process import OwnProcess
from crdt import KeyHasher
from presence_actors.actors.directory import (
    Description,
    Directory,
    GatewayEntry,
    Seat,
    WorkerEntry,
)
from presence_actors.actors.process import Process
from presence_actors.actors.settings import Secret, Settings
from presence_actors.config import ClusterConfig, Knobs
from presence_actors.core.effects import Send, WorkerEffect
from presence_actors.core.events import DeadlineReached, WorkerEvent
from presence_actors.core.replica.worker import WorkerMachine
from presence_actors.runtime.gc_tuning import tune_collector
from presence_actors.runtime.host import MachineHost
from presence_actors.runtime.ticker import Ticker

__all__ = ["LoneWorker", "broken", "directory_of", "process_at", "settings"]

_HOST: Final = "127.0.0.1"


def settings() -> Settings:
    """Return the settings of both processes."""
    config = ClusterConfig(
        workers=1,
        gateways=1,
        shards=4,
        replicas=1,
        # Synthetic users send no heartbeats, so their leases must outlast the run.
        knobs=Knobs(client_lease_ms=900_000),
    )
    return Settings(config=config, link_secret=Secret(b"the secret of a benchmark"))


def process_at(role: str) -> Process:
    """Return a new `Process` for the only seat with this role."""
    seat = Seat("a", "worker" if role == "worker" else "gateway", 0)
    return Process(seat=seat, settings=settings(), ray_node="here", link_host=_HOST)


def directory_of(worker: Description, gateway: Description, *, version: int) -> Directory:
    """Return a directory that lists the worker and the gateway."""
    assert worker.link_address is not None
    assert gateway.url is not None
    return Directory(
        version=version,
        workers=(WorkerEntry(worker.name, worker.node, worker.host, worker.link_address),),
        gateways=(GatewayEntry(gateway.name, gateway.node, gateway.url),),
    )


def broken(error: BaseException) -> None:
    """Re-raise the error of a failed machine."""
    raise error


def _serve(pipe: Connection, *, first: bool) -> None:
    signal.signal(signal.SIGINT, signal.SIG_IGN)

    async def serve() -> None:
        process = process_at("worker")
        config = settings().config
        machine = WorkerMachine(
            process.node,
            shards=config.shards,
            replicas=config.replicas,
            knobs=config.knobs,
            hasher=KeyHasher.derived_from(settings().link_secret.value),
            first=first,
            now=process.born,
        )

        def carry_out(effect: WorkerEffect) -> None:
            if isinstance(effect, Send):
                process.send(effect.to, effect.messages)

        host: MachineHost[WorkerEvent, WorkerEffect] = MachineHost(
            machine,
            carry_out=carry_out,
            deadline_reached=DeadlineReached(),
            on_broken=broken,
            timer=Ticker(config.knobs).timer_for("worker"),
            name=process.node,
        )
        process.drive(host, machine.inspect)
        await process.start()
        tune_collector()
        while True:
            try:
                command, arguments = await asyncio.to_thread(pipe.recv)
            except (EOFError, OSError):
                return
            pipe.send(getattr(process, command)(**arguments))

    uvloop.run(serve())


class LoneWorker(OwnProcess):
    """A handle to the worker's process. Its commands are the methods of `Process`.

    Args:
        first: Whether this is the first worker, rather than a replacement.
    """

    def __init__(self, *, first: bool = True) -> None:
        super().__init__(partial(_serve, first=first), "worker")

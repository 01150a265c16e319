"""The worker actor: a process with the replicas of several shards."""

import asyncio

import msgspec

from crdt import KeyHasher
from presence_actors.actors.directory import Description, Directory, Inspection, Seat
from presence_actors.actors.process import Process, end_process, exit_on_failure, log_to_stderr
from presence_actors.actors.ray_node import is_restarted, link_host, ray_node
from presence_actors.actors.settings import Settings
from presence_actors.core.effects import Dial, Notify, Report, Send, WorkerEffect
from presence_actors.core.events import DeadlineReached, WorkerEvent
from presence_actors.core.replica.worker import WorkerMachine
from presence_actors.edge.webhooks import WebhookSender
from presence_actors.runtime.host import MachineHost


class WorkerActor:
    """Hosts a `WorkerMachine`. Starts itself, including after a restart by Ray."""

    def __init__(self, seat: Seat, settings: Settings, *, first: bool) -> None:
        log_to_stderr()
        config = settings.config
        self._process = Process(
            seat=seat, settings=settings, ray_node=ray_node(), link_host=link_host(config)
        )
        machine = WorkerMachine(
            self._process.node,
            shards=config.shards,
            replicas=config.replicas,
            knobs=config.knobs,
            hasher=KeyHasher.derived_from(settings.link_secret.value),
            # A zone that joins others must sync with them before it reports users as absent.
            first=first and not is_restarted() and not config.join,
            now=self._process.born,
            speaks=bool(config.webhook),
        )
        host: MachineHost[WorkerEvent, WorkerEffect] = MachineHost(
            machine,
            carry_out=self._carry_out,
            deadline_reached=DeadlineReached(),
            on_broken=end_process,
            name=self._process.node,
        )
        keys = [key.value for key in settings.webhook_keys]
        self._webhooks = WebhookSender(config.webhook, keys, answered=host.post) if keys else None
        self._process.drive(host, machine.inspect)
        self._machine = machine
        self._starting = asyncio.get_running_loop().create_task(self._process.start())
        exit_on_failure(self._starting)

    def _carry_out(self, effect: WorkerEffect) -> None:
        match effect:
            case Send(to=to, messages=messages):
                self._process.send(to, messages)
            case Report():
                self._process.report(effect)
            case Dial():
                self._process.dial(effect)
            case Notify() if self._webhooks is not None:
                self._webhooks.send(effect)
            case Notify():
                pass

    async def describe(self) -> Description:
        """Return this actor's identity, addresses and health."""
        reports = tuple(self._machine.zone_reports)
        return msgspec.structs.replace(self._process.describe(), zones=reports)

    async def directory(self) -> Directory:
        """Return the current directory."""
        return self._process.directory()

    async def set_directory(self, directory: Directory) -> int:
        """Apply a directory if it is newer. Return the current version."""
        return self._process.set_directory(directory)

    async def inspect(self) -> Inspection:
        """Return this actor's state, for operators and tests."""
        return self._process.inspect()

"""Hosts a worker: the replicas of several shards."""

import msgspec

from crdt import KeyHasher
from presence_actors.actors.directory import Description
from presence_actors.actors.process import HostedSeat, Process, end_process
from presence_actors.actors.settings import Settings
from presence_actors.core.effects import Dial, Notify, Report, Send, WorkerEffect
from presence_actors.core.events import DeadlineReached, WorkerEvent
from presence_actors.core.replica.worker import WorkerMachine
from presence_actors.edge.webhooks import WebhookSender
from presence_actors.runtime.host import MachineHost
from presence_actors.runtime.ticker import Ticker


class HostedWorker(HostedSeat):
    """Hosts a `WorkerMachine`. With `first`, the worker has no earlier state to recover."""

    def __init__(
        self, process: Process, settings: Settings, ticker: Ticker, *, first: bool
    ) -> None:
        super().__init__(process)
        config = settings.config
        machine = WorkerMachine(
            process.node,
            shards=config.shards,
            replicas=config.replicas,
            knobs=config.knobs,
            hasher=KeyHasher.derived_from(settings.link_secret.value),
            # A zone that joins others must sync with them before it reports users as absent.
            first=first and not config.join,
            now=process.born,
            speaks=bool(config.webhook),
        )
        host: MachineHost[WorkerEvent, WorkerEffect] = MachineHost(
            machine,
            carry_out=self._carry_out,
            deadline_reached=DeadlineReached(),
            on_broken=end_process,
            timer=ticker.timer_for("worker"),
            name=process.node,
        )
        keys = [key.value for key in settings.webhook_keys]
        self._webhooks = WebhookSender(config.webhook, keys, answered=host.post) if keys else None
        process.drive(host, machine.inspect)
        self._machine = machine

    def _carry_out(self, effect: WorkerEffect) -> None:
        match effect:
            case Send(to=to, messages=messages):
                self.process.send(to, messages)
            case Report():
                self.process.report(effect)
            case Dial():
                self.process.dial(effect)
            case Notify() if self._webhooks is not None:
                self._webhooks.send(effect)
            case Notify():
                pass

    def describe(self) -> Description:
        """Return the description, with the worker's reports of other zones."""
        reports = tuple(self._machine.zone_reports)
        return msgspec.structs.replace(self.process.describe(), zones=reports)

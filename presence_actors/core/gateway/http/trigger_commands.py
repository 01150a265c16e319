"""Passes the commands for triggers to the replicas, and their answers back."""

from collections.abc import Iterable

from presence_actors.core.commands import WhenGone
from presence_actors.core.effects import CommandResult
from presence_actors.core.events import ActRequested
from presence_actors.core.gateway.state import GatewayState
from presence_actors.core.gateway.upstream.shard import Upstream
from presence_actors.core.limits import COMMANDS_PENDING_MAX, TRIGGER_AFTER_MS_MAX
from presence_actors.core.messages import TriggerOrder, Verdict
from presence_actors.core.shared.trigger_records import home_of, trigger_key
from presence_actors.core.vocabulary import Err, ErrorCode


class TriggerCommands:
    """Executes `WhenGone`."""

    def __init__(self, gateway: GatewayState) -> None:
        self._gateway = gateway

    def execute(self, event: ActRequested, command: WhenGone) -> None:
        """Queue the order for a command, or refuse that."""
        gateway = self._gateway
        key = trigger_key(
            event.namespace, command.id, command.user, command.room, is_back=command.is_back
        )
        queue, refusal = gateway.upstreams.of(home_of(key)).queue, self._refusal(command)
        if refusal is None and len(queue.orders) >= COMMANDS_PENDING_MAX:
            error = f"{COMMANDS_PENDING_MAX} triggers already wait for a replica; try again"
            refusal = Err(code=ErrorCode.UNAVAILABLE, message=error)
        if refusal is not None:
            gateway.effects.append(CommandResult(event.request, refusal=refusal))
            return
        at, is_repeat = event.made or gateway.now.wall, event.made is not None
        queue.order(
            TriggerOrder(event.request, key, at, is_repeat, command.after_ms, command.cancels)
        )

    def note_answers(self, upstream: Upstream, answers: Iterable[Verdict]) -> None:
        """Answer the commands that a replica has saved or refused."""
        for one in answers:
            if (order := upstream.queue.orders.pop(one.request, None)) is not None:
                result = CommandResult(one.request, order.at, one.refusal, ended=one.ended)
                self._gateway.effects.append(result)

    def _refusal(self, command: WhenGone) -> Err | None:
        least_ms = self._gateway.knobs.margin_ms
        if not (command.user or command.room):
            return Err(code=ErrorCode.BAD_FRAME, message="a trigger needs a user, a room or both")
        if (
            command.cancels
            or command.is_back
            or least_ms <= command.after_ms <= TRIGGER_AFTER_MS_MAX
        ):
            return None
        error = (
            f"after is {command.after_ms / 1_000:.12g} s; give from {least_ms / 1_000:g} s, in "
            f"which a silent server is noticed, to {TRIGGER_AFTER_MS_MAX // 86_400_000} days"
        )
        return Err(code=ErrorCode.BAD_FRAME, message=error)

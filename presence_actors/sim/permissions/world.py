"""Lets clients talk to the gateway machines directly, so that every frame can be judged."""

from __future__ import annotations

from collections.abc import Callable

import msgspec

from presence_actors.core.effects import (
    Answer,
    CloseClient,
    CommandResult,
    Deliver,
    GatewayEffect,
    LimitReached,
    Mark,
    PassOn,
    Send,
    WorkerEffect,
)
from presence_actors.core.ids import ConnectionId, RequestId
from presence_actors.core.messages import Said
from presence_actors.core.vocabulary import ServerMessage
from presence_actors.sim.plan import Plan
from presence_actors.sim.process import Process
from presence_actors.sim.world import World

__all__ = ["Output", "TappedWorld"]

#: What a gateway sends to one connection, or in answer to one request.
Output = ServerMessage | Said | Mark | CloseClient | Answer | CommandResult


class TappedWorld(World):
    """Passes a gateway's output to its receiver at the moment of sending."""

    def __init__(self, plan: Plan) -> None:
        self.seed = plan.seed
        #: {connection or request: the receiver of its output}. Other output is lost.
        self.receivers: dict[int, Callable[[Output], None]] = {}
        #: Called before anything leaves a worker.
        self.before_output: Callable[[Process], None] | None = None
        super().__init__(plan.config(), seed=plan.seed, zones=tuple(plan.zones), disks=plan.disks)

    def new_connection(self, receiver: Callable[[Output], None]) -> ConnectionId:
        """Return the id for a connection."""
        return ConnectionId(self.new_request(receiver))

    def new_request(self, receiver: Callable[[Output], None]) -> RequestId:
        """Return the id for an HTTP request."""
        request = RequestId(next(self._requests))
        self.receivers[request] = receiver
        return request

    def _carry_out_for_worker(self, process: Process, effect: WorkerEffect) -> None:
        if self.before_output is not None:
            self.before_output(process)
        super()._carry_out_for_worker(process, effect)

    def _carry_out(self, process: Process, effect: GatewayEffect) -> None:
        if isinstance(effect, Send | LimitReached):
            super()._carry_out(process, effect)
        elif isinstance(effect, Deliver | PassOn):
            for connection in list(effect.connections):
                self._hand(
                    connection, effect.said if isinstance(effect, PassOn) else effect.message
                )
        elif isinstance(effect, Mark | CloseClient):
            self._hand(effect.connection, effect)
        else:
            self._hand(effect.request, effect)

    def _hand(self, to: int, output: Output) -> None:
        receiver = self.receivers.get(to)
        if receiver is not None:
            self._trace.note(self.elapsed_ms, str(to), msgspec.msgpack.encode(output))
            receiver(output)

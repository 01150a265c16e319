"""The context that all parts of a gateway share: its settings, the time, and the effects.

A part reads the time from here, and adds its effects here. Only plain data structures, and reads
from outside an event, take the time as an argument.
"""

from presence_actors.config import Knobs
from presence_actors.core.effects import Deliver, GatewayEffect
from presence_actors.core.gateway.scheduler import Scheduler
from presence_actors.core.ids import ConnectionId, NodeId
from presence_actors.core.instants import Instant, Now, WallMs
from presence_actors.core.shared.lease import StallGuard
from presence_actors.core.shared.returns import GatewayReturns
from presence_actors.core.vocabulary import Err, ErrorCode, Ok, ServerMessage


class Context:
    """Collects the effects of all parts of a gateway in one order."""

    def __init__(self, node: NodeId, knobs: Knobs, now: Now, ended: WallMs | None = None) -> None:
        self.node = node
        self.knobs = knobs
        #: The time of the event that is being handled, or else of the last one.
        self.now = now
        self.started = now.instant
        self.returns = GatewayReturns(knobs, now, ended)
        self.stall_guard = StallGuard(
            now.instant, stall_ms=knobs.stall_ms, span_ms=knobs.gateway_beat_ms
        )
        self.scheduler = Scheduler(self.stall_guard)
        self.effects: list[GatewayEffect] = []

    def after(self, span_ms: int) -> Instant:
        """Return the instant `span_ms` from now."""
        return Instant(self.now.instant + span_ms)

    def instant_of(self, wall: int) -> Instant:
        """Return when the wall clock will show this time, or the present if that is past."""
        return self.after(max(0, wall - self.now.wall))

    def send(self, connection: ConnectionId, message: ServerMessage) -> None:
        """Send a frame to one client."""
        self.effects.append(Deliver([connection], message))

    def accept(
        self, connection: ConnectionId, request: int | str | None, since: WallMs | None = None
    ) -> None:
        """Answer a request with `ok`, if it has an id."""
        if request is not None:
            self.send(connection, Ok(id=request, since=since))

    def refuse(
        self, connection: ConnectionId, request: int | str | None, code: ErrorCode, message: str
    ) -> None:
        """Answer a request with `err`."""
        self.send(connection, Err(code=code, message=message, id=request))

    def take_effects(self) -> list[GatewayEffect]:
        """Return the effects collected so far, and start a new list."""
        effects, self.effects = self.effects, []
        return effects

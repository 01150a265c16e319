"""Keeps connections that come, go or have no token yet from crowding out the open ones."""

import asyncio
from collections import Counter, OrderedDict, deque
from collections.abc import Callable
from dataclasses import dataclass, field
from functools import partial
from time import perf_counter
from typing import Final

from presence_actors.core.ids import DEFAULT_NAMESPACE
from presence_actors.edge.driver.connection import Client
from presence_actors.edge.driver.limits import EdgeLimits
from presence_actors.edge.driver.tenants import KnownTenants

#: The queue's time budget, as a fraction of the previous iteration's duration.
_SHARE: Final = 0.5
#: The largest budget. Otherwise the queue would prolong a stall.
_BUDGET_S_MAX: Final = 0.03
#: How long a handshake may wait. Our clients give one of two gateways 3.75 s.
_HANDSHAKE_S_MAX: Final = 3.0
#: Beyond a tenant's share of this many, it is a third. They have also waited in the kernel's
#: queue then, their `hello` will wait too, and a client that gives up first gets no retry slot.
_CROWD: Final = 200
#: The time between two looks at handshakes that are held.
_HELD_S: Final = 0.002

#: Queued frames per connection. At this many, they are handled at once.
_QUEUED_FRAMES_MAX: Final = 16
#: Frames behind a `hello` that waits for admission. At this many, the client is refused.
_HELD_FRAMES_MAX: Final = 32


@dataclass(slots=True)
class _Line:
    """What waits of one tenant."""

    callbacks: deque[Callable[[], None]] = field(default_factory=deque)
    #: Each with its arrival, its callback, and the callback for after its expiry.
    handshakes: deque[tuple[float, Callable[[], None], Callable[[], None]]] = field(
        default_factory=deque
    )


class FairQueue:
    """Runs a limited number of callbacks per iteration, immediately while none is queued.

    A handshake, a hello or a disconnect costs a few tenths of a millisecond, and after a network
    outage thousands arrive in one iteration. Each iteration runs only some, so that open
    connections are still served. Tenants take turns, each in order of arrival.

    The budget depends on time. Under light load iterations are short, and one callback in each is
    enough. Under heavy load that would be far too few, so the queue gets a share of the time.

    A tenant's handshakes come last, and expire. Otherwise a storm would fill the queue until every
    client had given up before its turn, and the gateway would do nothing but greet them.

    Args:
        per_turn: Callbacks allowed in even the shortest iteration. More run if they fit in
            half of the time.
        clock: Returns the time in seconds.
    """

    def __init__(self, per_turn: int, *, clock: Callable[[], float] = perf_counter) -> None:
        self._per_turn = per_turn
        self._clock = clock
        #: When the current iteration began, after its refusals. These get as long as the rest took.
        self._began = 0.0
        #: How many more callbacks may run in this iteration.
        self._left = per_turn
        #: In the order of their turns. No line is empty.
        self._lines: OrderedDict[str, _Line] = OrderedDict()
        self._scheduled = False
        #: Turns the claim of a handshake into a tenant.
        self.tenants = KnownTenants()
        #: Says whether a tenant's handshakes have to wait, even if there is time for them.
        self.holds_handshakes: Callable[[str], bool] = lambda _tenant: False

    def __len__(self) -> int:
        return sum(len(line.callbacks) + len(line.handshakes) for line in self._lines.values())

    def add(self, callback: Callable[[], None], tenant: str = DEFAULT_NAMESPACE) -> None:
        """Run a callback after all of the tenant that are already queued, except handshakes."""
        if self._take_turn():
            callback()
        else:
            self._line_of(tenant).callbacks.append(callback)

    def add_handshake(
        self, callback: Callable[[], None], expired: Callable[[], None], claim: str = ""
    ) -> None:
        """Run a callback when its tenant has no other, or `expired` if that takes too long."""
        tenant = self.tenants.tenant_of(claim)
        if self._take_turn() and not self.holds_handshakes(tenant):
            callback()
        else:
            self._line_of(tenant).handshakes.append((self._clock(), callback, expired))

    def _line_of(self, tenant: str) -> _Line:
        return self._lines.get(tenant) or self._lines.setdefault(tenant, _Line())

    def _take_turn(self) -> bool:
        if not self._scheduled:
            self._scheduled = True
            self._began = self._clock()
            asyncio.get_running_loop().call_soon(self._run_batch)
        is_free = self._left > 0 and not self._lines
        self._left -= is_free
        return is_free

    def _run_batch(self) -> None:
        if self._left == self._per_turn and not self._lines:
            # No callback ran in the last iteration.
            self._scheduled = False
            return
        if self._lines and not any(map(self._has_work, self._lines)):
            asyncio.get_running_loop().call_later(_HELD_S, self._run_batch)
        else:
            asyncio.get_running_loop().call_soon(self._run_batch)
        began = self._clock()
        self._expire(began, until=began + (began - self._began))
        now = self._clock()
        until, self._began = now + min(_SHARE * (began - self._began), _BUDGET_S_MAX), now
        self._left = self._per_turn
        turns = deque(self._lines)
        while turns and (self._left or self._clock() < until):
            if self._has_work(tenant := turns.popleft()):
                turns.append(tenant)
                self._left = max(0, self._left - 1)
                self._take_next(tenant, now)()

    def _expire(self, now: float, *, until: float) -> None:
        """Refuse overdue handshakes. Thousands at once would stall the logins of other tenants."""
        for tenant, line in [*self._lines.items()]:
            while line.handshakes and self._is_overdue(line, now):
                expired = line.handshakes.popleft()[2]
                self._drop_if_empty(tenant)
                expired()
                if self._clock() > until:
                    return

    def _has_work(self, tenant: str) -> bool:
        line = self._lines.get(tenant)
        return line is not None and bool(line.callbacks or not self.holds_handshakes(tenant))

    def _is_overdue(self, line: _Line, now: float, share: float = 1.0) -> bool:
        """Return whether the oldest handshake has waited for this share of its time."""
        is_crowd = len(line.handshakes) * len(self._lines) > _CROWD
        return now - line.handshakes[0][0] >= share * _HANDSHAKE_S_MAX / (3 if is_crowd else 1)

    def _take_next(self, tenant: str, now: float) -> Callable[[], None]:
        """Take the oldest. Of many handshakes take the newest, whose client is sure to wait."""
        line = self._lines[tenant]
        if line.callbacks:
            callback = line.callbacks.popleft()
        elif self._is_overdue(line, now, share=0.5):
            callback = line.handshakes.pop()[1]
        else:
            callback = line.handshakes.popleft()[1]
        self._lines.move_to_end(tenant)
        self._drop_if_empty(tenant)
        return callback

    def _drop_if_empty(self, tenant: str) -> None:
        line = self._lines[tenant]
        if not (line.callbacks or line.handshakes):
            del self._lines[tenant]


class UnauthenticatedClients:
    """Limits the number and lifetime of unauthenticated connections, and queues their frames.

    Args:
        fair_queue: Schedules the handling of their frames.
        handle_frame: Called with each frame that leaves the queue.
    """

    def __init__(
        self, fair_queue: FairQueue, handle_frame: Callable[[Client, str | bytes], None]
    ) -> None:
        self._fair_queue = fair_queue
        self._handle_frame = handle_frame
        self._per_address: Counter[str] = Counter()
        self._count = 0

    def __len__(self) -> int:
        return self._count

    def refusal(self, address: str, limits: EdgeLimits) -> str | None:
        """Return why a new connection is refused, or None."""
        if self.is_crowded(address, limits):
            return "too many connections from this address have not sent hello yet"
        if len(self) >= limits.unauthenticated_max:
            return "too many connections have not sent hello yet"
        return None

    def is_crowded(self, address: str, limits: EdgeLimits) -> bool:
        """Return whether an address is at its limit. An empty one is unknown, and exempt."""
        limit = limits.unauthenticated_per_address_max
        return bool(address) and self._per_address[address] >= limit

    def note(self, client: Client) -> None:
        """Count a new connection if it is unauthenticated."""
        if client.pending:
            self._per_address[client.address] += 1
            self._count += 1

    def expect(self, client: Client, within_ms: int, missed: Callable[[Client], None]) -> None:
        """Start a timeout that calls `missed` after `within_ms`, unless `settle` cancels it.

        If frames are still queued when it expires, it restarts, because they arrived in time.
        """
        if client.deadline is not None:
            client.deadline.cancel()
        client.deadline = asyncio.get_running_loop().call_later(
            within_ms / 1_000, self._missed, client, within_ms, missed
        )

    def settle(self, client: Client) -> None:
        """Cancel the connection's timeout and stop counting it. Idempotent."""
        if client.deadline is not None:
            client.deadline.cancel()
            client.deadline = None
        if client.pending:
            client.pending = False
            self._per_address[client.address] -= 1
            self._count -= 1
            if self._per_address[client.address] <= 0:
                del self._per_address[client.address]
            # The address was needed only for the count.
            client.address = ""

    def received(self, client: Client, frame: str | bytes) -> None:
        """Queue a frame behind the connection's earlier frames."""
        if client.queued_frames:
            client.queued_frames.append(frame)
            if len(client.queued_frames) >= _QUEUED_FRAMES_MAX:
                self.handle_queued(client)
        else:
            client.queued_frames = [frame]
            self._fair_queue.add(partial(self.handle_queued, client), client.tenant)

    def is_overflowing(self, client: Client) -> bool:
        """Return whether a client has sent too many frames without waiting for its `welcome`."""
        return len(client.queued_frames or ()) >= _HELD_FRAMES_MAX

    def handle_queued(self, client: Client) -> None:
        """Handle a connection's queued frames, up to a `hello` that has to wait."""
        frames, client.queued_frames = client.queued_frames or [], None
        for index, frame in enumerate(frames):
            if client.awaits_admission:
                client.queued_frames = frames[index:]
                return
            self._handle_frame(client, frame)

    def _missed(self, client: Client, within_ms: int, missed: Callable[[Client], None]) -> None:
        client.deadline = None
        if client.queued_frames:
            self.expect(client, within_ms, missed)
        else:
            missed(client)

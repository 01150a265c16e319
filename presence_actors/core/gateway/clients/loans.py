"""Borrows the revocations of a shard that this gateway has never reached from one that has.

The revocations of a whole namespace are in one shard, and no token is accepted without them. A
gateway that starts while that shard is closed would serve nobody. With the loan it knows what the
other gateways know. If none of them has reached the shard either, tokens keep waiting.
"""

import heapq
from collections.abc import Callable
from operator import attrgetter

from msgspec.structs import replace

from crdt import Key, Row
from presence_actors.core.gateway.state import GatewayState
from presence_actors.core.ids import NodeId, NodeName, ShardId, Topic, name_of
from presence_actors.core.limits import ROWS_PER_SEGMENT_MAX
from presence_actors.core.messages import Loan, PeerMessage
from presence_actors.core.shared.contact import ShardState


class Loans:
    """Asks the other gateways in turn, and answers them. Any worker passes the messages on."""

    def __init__(
        self, gateway: GatewayState, send: Callable[[dict[NodeName, list[PeerMessage]]], None]
    ) -> None:
        self._gateway, self._send = gateway, send
        #: {shard: the last key that has arrived}.
        self._after: dict[ShardId, Key] = {}

    def ask(self) -> None:
        """Ask for what is missing. A lost message is repeated by the next call."""
        gateway = self._gateway
        unseen = [one.shard for one in gateway.upstreams if one.health.state is ShardState.UNSEEN]
        missing = [shard for shard in unseen if not gateway.revocations.has_all_of(shard)]
        # The markers of forgotten users come from the other shards.
        if not missing or len(unseen) == len(gateway.upstreams.by_shard):
            return
        lenders = [name for name in gateway.urls if name != name_of(gateway.node)]
        if lenders and (workers := gateway.upstreams.workers.timely()):
            turn = gateway.now.instant // gateway.knobs.gateway_beat_ms
            lender, worker = (
                lenders[turn % len(lenders)],
                workers[turn // len(lenders) % len(workers)],
            )
            loans = (Loan(gateway.node, lender, one, self._after.get(one)) for one in missing)
            self._send({worker: [*loans]})

    def on_loan(self, worker: NodeId, loan: Loan) -> list[Row]:
        """Answer a request, or return the revocations of an answer."""
        gateway, shard = self._gateway, loan.shard
        if not loan.is_answer:
            if gateway.upstreams.at(shard) and gateway.revocations.has_all_of(shard):
                answer = replace(loan, is_answer=True, rows=self._part(loan))
                self._send({name_of(worker): [answer]})
            return []
        if (loan.borrower, loan.after) != (gateway.node, self._after.get(shard)):
            return []
        if loan.rows:
            after = self._after[shard] = loan.rows[-1].key
            self._send({name_of(worker): [Loan(gateway.node, loan.lender, shard, after)]})
        else:
            gateway.revocations.borrowed.add(shard)
        return loan.rows

    def _part(self, loan: Loan) -> list[Row]:
        gateway = self._gateway
        later = (row for row in gateway.revocations.rows if row.key > (loan.after or ()))
        rows = (row for row in later if gateway.upstreams.of(Topic(row.key[0])).shard == loan.shard)
        return heapq.nsmallest(ROWS_PER_SEGMENT_MAX, rows, key=attrgetter("key"))

"""The replica: stores one shard, gossips with its peers, and serves attached gateways.

Start with `machine`, which connects the other parts. `worker` runs the replicas of one process.

* State: `store` has the two maps and the clock. `unsure_rows` and `user_records` prepare writes.
  `invisible_intents` corrects merges.
* Peers: `gossip_rounds` decides when to send, and to which peers. `zones` tracks the other zones.
* Gateways: `merge_result` selects the changed rows that they need; `attached_gateways` sends them.
* Failures: `gateway_liveness` finds silent gateways, and `orphans` the entries left behind.
* Moves: `membership` lists a shard's replicas, and `departure` decides when one may go.
* Webhooks: `notifications`.
* The disk: `persistence` connects `disk_writer`, `handover`, `adoption` and `session_notes`.

Two replicas repair a difference in `repair`: `Transfer.next_range` selects the rows that the
peer's version vector does not cover, and the peer applies them in `ShardStore.merge`. After a
partition longer than the horizon, all rows of an origin are replaced instead (`origin_resync`).

A change must keep the machine contract and invariants A3 to A10 of ARCHITECTURE.md. They are tested
in `tests/unit/core/replica`, `tests/property` and `tests/simulation`.
"""

from presence_actors.core.replica.machine import ReplicaMachine

__all__ = ["ReplicaMachine"]

"""The replica: stores one shard, gossips with its peers, and serves attached gateways.

Start with `machine`, which has a handler for each message, and then read `writer`. No item below
imports from one above it.

* A process: `worker` runs its replicas. `authorship` screens their messages, `persistence` and
  `disk_writer` connect them to the disk, `last_files` looks for a lost file, and `coverage`
  compares them with another zone's.
* One replica: `machine`.
* Its steps: `writer` writes rows and publishes changes. `reachability` decides when the replica is
  synced and which nodes are silent, and `departure` when it may go.
* Its neighbours and records: `peers`, `gateways` and `records`; for explanations, `row_history`.
* Which files a start must find: `witnesses`, and `roll` with the rule.
* What app servers are told: `webhooks`.
* What all parts share: `context`, and `store` with the two maps and the clock.

A change must keep the machine contract and invariants A3 to A10 of ARCHITECTURE.md. They are tested
in `tests/unit/core/replica`, `tests/property` and `tests/simulation`.
"""

from presence_actors.core.replica.machine import ReplicaMachine

__all__ = ["ReplicaMachine"]

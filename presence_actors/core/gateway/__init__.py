"""The gateway: holds the sessions of clients and publishes changes to subscribers.

Start with `machine`, which dispatches each event to these parts:

* Connections: `admission`, `connections`, `connection_state`, `heartbeats`, `drain`.
* Requests from clients: `client_requests`, `subscription_requests`, `broadcasts`.
* Requests over HTTP: `queries`, `commands`.
* Sessions: `sessions` (the data of one), `session_states` (its states), `session_table` (storage
  and deadlines), `session_registry` (operations), `derived_sessions` (ids for guests).
* Intents: `intents`, `intent_expiry`, `invisible_users`, `cluster_clock`.
* Topics: `topic_table`, `topic_view`, `sweeps`.
* Watching users: `friend_lists`, `audiences`, `doubts`.
* Publishing: `subscriptions`, `room_view`, `topic_subscribers`, `publish_schedule`,
  `subscriber_frames`, `snapshots`, `slow_reader_policy`.
* Resuming from a cursor: `resumed_subscribers`, `resumed_topics`, `stream_cursors`.
* Replicas: `upstreams`, `upstream`, `shard_progress`, `pending_acks`, `restart_grace`.
* The time and the effects of the current event: `event_context`.

A change must keep the rules listed in `machine`, and must not do I/O or read a clock.
`tests/unit/core/gateway` tests the parts, and `tests/simulation` tests the rules under faults.
"""

from presence_actors.core.gateway.machine import GatewayMachine

__all__ = ["GatewayMachine"]

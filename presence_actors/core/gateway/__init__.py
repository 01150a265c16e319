"""The gateway: holds the sessions of clients and publishes changes to subscribers.

Each of these imports only those below it:

* `machine` passes each event to its handler, and runs the ticks.
* `http` handles queries and commands, and `clients` connections and their frames.
* `state` is what every handler gets: the context, and the tables of the next four groups.
* `sessions` holds the sessions, and writes their entries.
* `access` decides what a client may do, and how often.
* `topics` keeps copies of rooms and users, and publishes their changes.
* `upstream` attaches each shard to a replica.
* `context` has the settings, the time and the effects of the current event.
* `scheduler` runs the jobs of a tick, which `machine` lists.

A change goes out to a replica, and comes back like a change of any other gateway:

1. A `set` reaches `_on_set` in `clients.requests`, and a login `on_hello` in `clients.admission`.
2. `set_entry` in `sessions.registry` makes a row in the room, or in the user's own topic. The rows
   of a new session wait for the user's intent, until `_release_entries`.
3. `ShardQueue` in `upstream.shard` keeps the row, and the machine's `_tick` sends it.
4. The row returns to `_on_changed` in `machine`, and `merge` in `topics.merging` stores it.
5. On a tick, `topics.publishing` sends a room's diff (`take_diff` in `topics.rooms`), or a user's
   status to the friends (`Audiences` in `topics.statuses`).

A change of the code must keep the rules listed in `machine`, and must not do I/O or read a clock.
`tests/unit/core/gateway` tests the parts, and `tests/simulation` tests the rules under faults.
"""

from presence_actors.core.gateway.machine import GatewayMachine

__all__ = ["GatewayMachine"]

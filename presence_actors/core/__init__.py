"""The presence logic, as state machines without I/O. Drivers perform their effects.

Start with `contract`, `events` and `effects`, then read `machine` in `gateway`, `replica` or
`session`. The other modules define the data that machines and drivers exchange:

* with clients: `vocabulary`, built on `entries`, `grants`, `ids`, `instants` and `limits`. The
  Python client loads these, so they must not import `crdt`.
* between servers: `messages`, whose rows have `values` and `epochs`.
* with app servers and disks: `commands` and `stored`.
* with operators: `views`, `explanation`, and the steps of a `rollout`.
"""

"""The scenario `swarm`: random users and faults, and a checker for each invariant.

It also plays `changes`, and the scenarios with fewer kinds of fault. Start with `scenario`, which
lists all checkers.

A checker yields one message per violation. These terms are used throughout:

- Calm period: no fault is active, and all expected processes are alive and ready.
- Core: the processes that are alive and connected after the final heal.
- Home: a worker that a gateway is attached to.
- Separated: out of reliable contact, due to an impaired link or a dead, paused or zombie process.
- Up: a device that is awake and has an established session.
- Watcher, reader: a device that subscribes to rooms or users.

A checker must not change the world, and must be able to fail. In `tests/simulation/`,
`test_checkers.py` and `test_broken_*.py` violate invariants on purpose, and `test_sim.py` verifies
that the checkers have cases to evaluate.

With nodes, the checkers make these allowances. With disks, the last three also apply to workers and
gateways that run apart.

- While a zombie runs, any intent may be lost, and I13 skips the clients of both incarnations.
- After a zone has lost all its nodes, it may report the leaves of remote users while it cannot sync
  from their zone.
- If a process stays down for good, I4 waits `unreachable_ms_max` longer for a watcher whose node
  died while it was cut off.
- I6 allows an older version if the newer one died with an isolated node, or if the reader's node
  has only just restarted or continued, and so has detected no silence yet.
"""

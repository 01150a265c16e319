"""Checks the invariants of a simulated run. Start with `checkers`, which lists all checks.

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
"""

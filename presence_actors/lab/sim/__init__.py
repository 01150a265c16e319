"""Simulates a whole cluster in one thread, under a virtual clock, from one seed.

Start with `cluster.world`, which drives the production machines, then read `run`. A run plays a
`plan`, drawn by `plan_generator`, in a `scenario` with a workload and checks of its own: `swarm`,
`permissions` or `promise`. Only `command` and its `journal` do I/O.

A seed must always produce the same run: use no real clock, no I/O, no unseeded randomness and no
iteration order of sets. Increment `PLAN_VERSION` if a seed draws a different plan. See
`test_trace.py`, `test_sim.py` and `test_sim_command.py` in `tests/simulation/`.
"""

"""Simulates a whole cluster in one thread, under a virtual clock, from one seed.

Start with `world`, which drives the production machines, then read `run`. A run takes a `plan`
drawn by `plan_generator`, plays its `workload`, injects its faults (`nemesis`), and evaluates
`checks`.

A seed must always produce the same run: use no real clock, no I/O, no unseeded randomness and no
iteration order of sets. Increment `PLAN_VERSION` if a seed draws a different plan. See
`test_determinism.py`, `test_sim.py` and `test_sim_command.py` in `tests/simulation/`.
"""

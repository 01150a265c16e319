"""Simulates a whole cluster in one thread, under a virtual clock, from one seed.

Start with `cluster.world`, which drives the production machines, then read `scenario`. It plays a
`plan`, which `draw` makes from a seed or `plan_file` reads. The `nemesis` injects the faults, and
`promise`, `permissions` and `replicas` check the run. Only `command` and its `journal` do I/O.

A seed must always produce the same run: use no real clock, no I/O, no unseeded randomness and no
iteration order of sets. Increment `PLAN_VERSION` if a seed draws a different plan.
"""

"""Runs a partition experiment on our service and on other strategies, and judges all alike.

Read in the order in which data flows. A `definition` has a workload, and `fault_lines`, its own or
from one of the `topologies`. `workload` turns it into a `schedule`. A driver (`simulated`, `real`,
`strategies`) plays the schedule and returns a history of what each site showed. The `judge`
compares that history with the schedule, `runner` collects the `results`, and `report` draws them. A
user's `trace` can supply the workload, and `own_strategy` plays a user's file like a model.

The truth comes from the schedule alone, and the judge knows nothing about any strategy. The tests
are in `tests/unit/lab/experiments`, `tests/simulation/experiments` and
`tests/integration/experiments`.
"""

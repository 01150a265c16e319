"""The capacity model behind `presence plan`. docs/internals/capacity-model.md has its formulas.

`work` counts what a zone does for a workload, `costs` prices each count, and `planner` searches for
the fewest machines. `benchmarks/bench_plan.py` measures the costs, and writes `costs.json`.
Nothing here does I/O.
"""

"""The capacity model behind `presence plan`. docs/internals/capacity-model.md has its formulas.

`model` counts what a zone does for a workload and prices each count, and `planner` searches for the
fewest machines. `benchmarks/bench_plan.py` measures the costs, and writes `costs.json`. Only
`command` does I/O.
"""

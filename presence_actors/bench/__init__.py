"""`presence bench`, and the tools that it shares with the benchmarks of the repository.

Start with `measure.py`, which takes one system through all sections. To add a system, describe it
as in `system.py`, list it in `systems.py`, and give it a dialect in `raw/change_load/`. The tests
are in `tests/unit/bench` and `tests/integration/bench`.
"""

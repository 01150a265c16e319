"""`presence bench`, and the tools that it shares with the benchmarks of the repository.

Start with `day_measure.py` for the day, and with `measure.py` for busy rooms. To add a system to
the rooms, describe it as in `system.py`, list it in `systems.py`, and give it a dialect in
`raw/change_load/`. The tests are in `tests/unit/lab/bench` and `tests/integration/bench`.
"""

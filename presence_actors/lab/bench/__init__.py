"""`presence bench`, and the tools that it shares with the benchmarks of the repository.

Start with `day.py` for the day, and with `rooms.py` for busy rooms; `comparison.py` runs both.
`growth_simulated.py` and `growth_real.py` compare sizes of a cluster. `systems.py` starts the
systems, and `raw/load/` is the load generator. `modes.py` says which run takes which options.

The tests are in `tests/unit/lab/bench` and `tests/integration/bench`.

A system could look cheap by losing changes. So one generator drives every system, and compares its
clients' state with what the schedule should have produced. Counting frames would prove nothing,
since systems batch differently.
"""

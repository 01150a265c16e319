"""Turns connections into events for the gateway machine, and its effects into writes.

Start with `driver.py`; `limits.py` lists the limits and what happens beyond each. No write may wait
for a client, and a storm of new connections must not starve open ones. See `tests/unit/edge/driver`
and `tests/integration/edge/test_storms.py`.
"""

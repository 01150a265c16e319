"""Places, starts and restarts the cluster's processes on Ray. No other folder imports Ray.

Start with `cluster.py` (the operator's API), then `supervisor.py`, `node.py` and `process.py`.
Presence data must never pass through Ray, and a failed start must leave no process running. The
tests are in `tests/unit/actors` and, on real Ray, in `tests/integration/ray` and
`tests/integration/cli`.
"""

"""Places, starts and restarts the cluster's processes on Ray. No other folder imports Ray.

Start with `cluster.py`, the operator's API, whose work is in `operations/`. Then read the two
actors, `supervisor.py` and `node.py`. They decide in `control/` and host the machines in `seats/`.
Below these lie `health/`, `ray/` and `local/`, and the data that all share: `directory.py` and
`settings.py`. The actors and that data keep their modules, because other releases name them (see
`portable.py`). `one_process.py` runs the same seats without Ray.

Presence data must never pass through Ray, and a failed start must leave no process running. The
tests are in `tests/unit/actors` and, on real Ray, in `tests/integration/ray` and
`tests/integration/cli`.
"""

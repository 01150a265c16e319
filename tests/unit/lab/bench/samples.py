"""Measurements for the tests of the search and the report."""

from presence_actors.lab.bench.results import Changes


def changes(rate, **fields):
    """Return a timely section of one second, on a machine with time to spare."""
    usual = {
        "changes": int(rate),
        "deliveries": int(rate) * 20,
        "merged": 0,
        "seconds": 1.0,
        "cpu_s": 0.1,
        "ray_cpu_s": 0.0,
        "p50_ms": 1.0,
        "p99_ms": 2.0,
        "load_cpu_s": 0.1,
        "load_lag_p99_ms": 0.1,
        "other_cpu_s": 0.0,
    }
    return Changes(rate=rate, **usual | fields)
